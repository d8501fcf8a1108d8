"""A node's copy of the global model, with all that it needs to take over any slice of it.

Slices are cut from the *dealt* model, whose values are dealt out like cards. So a slice has a little
of each layer, and a model that lacks the latest version of some slices lies between two versions.
"""

import itertools
import math
from typing import Any

import numpy as np

from healmpi.algorithms.averaging import is_finite
from healmpi.algorithms.heal_fast.marks import Marks, ids_of
from healmpi.algorithms.heal_fast.momentum import coast_after
from healmpi.algorithms.heal_fast.notes import (
    FINE,
    FIRST_VERSION,
    LACKING,
    LAST_VERSION,
    PRIVATE,
    Receipt,
    State,
    span_in,
)
from healmpi.algorithms.heal_fast.piecewise import Piece, Piecewise, Span
from healmpi.algorithms.outer_optimizers import NONE
from healmpi.node import Setup
from healmpi.overlay.roster.leader import CURRENT, OUTDATED, SETTLED
from healmpi.state import Stateful

PILES = 127
"""Number of piles into which the values are dealt. It is prime, so it divides few layers."""

BLOCK = 512
"""Values of each pile that are dealt at a time, so that they stay in the processor's cache."""

SETTLING = 3
"""Global models after which the momentum of a node that was outdated is off by about a tenth."""


class GlobalCopy(Stateful):
    """Collects the slices of the global model. Its attributes are dealt; models of the node are not.

    - dealt: the last global model; where no slice has come yet, the node's first model
    - coast: see momentum.py; None without an outer optimizer
    - trained: number of values before the buffers
    - is_outdated: whether it lacks a slice
    """

    def __init__(self, setup: Setup):
        self._settings: Any = setup.settings
        size = len(setup.model)
        self.trained = size - setup.buffers
        self._height = self.trained // PILES  # the rest keeps its place at the end
        self.dealt = self.deal(setup.model)
        self.coast = None if setup.settings.outer == NONE else np.zeros(size, np.float32)
        self._unsettled = 0  # global models that it still needs for the momentum
        self._versions = Piecewise(size, FIRST_VERSION if setup.shared else PRIVATE)
        self._receipts = Piecewise(size, None)  # as ids; None: nothing has been added there
        self.is_outdated = False
        if setup.joins:
            self.lose()

    def deal(self, model: np.ndarray) -> np.ndarray:
        return _transposed(model, self._height, PILES)

    def gather(self, dealt: np.ndarray) -> np.ndarray:
        return _transposed(dealt, PILES, self._height)

    @property
    def model(self) -> np.ndarray:
        """The last global model, in the order of the network."""
        return self.gather(self.dealt)

    @property
    def standing(self) -> int:
        """What the leader must know to choose hubs."""
        if self.is_outdated:
            return OUTDATED
        return CURRENT if self._unsettled else SETTLED

    def version(self, span: Span) -> int:
        """The oldest version in a span."""
        return self._versions.least(span)

    def state_of(self, span: Span) -> State:
        """How new it is in a span. That is LACKING or PRIVATE if any part of it is."""
        pieces = self._versions.pieces(span)
        versions = [version for _, _, version in pieces]
        if min(versions) < FIRST_VERSION:
            return State(min(versions))
        newest = max(versions)
        missed = sum((high - low) * (newest - version) for low, high, version in pieces)
        start, stop = span
        behind = math.ceil(FINE * missed / (stop - start))
        return State(newest, min(LAST_VERSION, behind))

    def receipt(self, span: Span) -> Receipt:
        """What the values in a span contain, put together from the receipts of their slices."""
        start, stop = span
        pieces = [
            (low, high, Receipt.of(ids) if ids else _empty_receipt(low, high))
            for low, high, ids in self._receipts.pieces(span)
        ]
        return Receipt(
            start,
            stop,
            version=max(FIRST_VERSION, self.state_of(span).version),
            parts=0,
            clients=max(receipt.clients for *_, receipt in pieces),
            marks=ids_of(_joined_marks(pieces, span)),
        )

    def take(self, slices: list[tuple[tuple[int, ...], np.ndarray]]) -> None:
        """Continue with these slices, each with the ids of its receipt. Some must be given."""
        # If each value is replaced once, the old ones need not be copied first.
        is_replaced = _cover_once([span_in(ids) for ids, _ in slices], len(self.dealt))
        dealt = np.empty_like(self.dealt) if is_replaced else self.dealt.copy()
        old = self.dealt if is_replaced else dealt
        for ids, vector in slices:
            receipt = Receipt.of(ids)
            start, stop = receipt.span
            if not is_finite(vector):
                vector = np.where(np.isfinite(vector), vector, old[start:stop])
            self._follow_momentum(receipt, vector, old[start:stop])
            dealt[start:stop] = vector
            self._versions.put(start, stop, receipt.version)
            self._receipts.put(start, stop, ids)
        dealt.flags.writeable = False
        self.dealt = dealt
        if not self.is_outdated:
            self._unsettled = max(0, self._unsettled - 1)
        elif self.version((0, len(dealt))) != LACKING:
            self._become_current()

    def _follow_momentum(self, receipt: Receipt, new: np.ndarray, old: np.ndarray) -> None:
        if self.coast is None or not receipt.parts:
            return
        before = self.version(receipt.span)
        if PRIVATE < before < receipt.version:
            passes = (receipt.version - before) * receipt.parts / receipt.clients
            coast = self.coast[receipt.start : receipt.stop]
            coast[:] = coast_after(self._settings, new - old, coast, passes)
            self.coast[self.trained :] = 0

    def lose(self, instead: np.ndarray | None = None) -> None:
        """Note that the others have gone on without this node. instead: a model of one of them."""
        self.is_outdated = True
        self._versions.put(0, len(self.dealt), LACKING)
        if instead is not None:
            self.dealt = self.deal(instead)

    def begin_again(self) -> None:
        """Count what the node has as its own model, since no node has the global one."""
        self._versions.put(0, len(self.dealt), PRIVATE)
        self._receipts.put(0, len(self.dealt), None)
        self._become_current()

    def _become_current(self) -> None:
        self.is_outdated = False
        if self.coast is not None:
            self.coast[:] = 0
            self._unsettled = SETTLING


def _empty_receipt(start: int, stop: int) -> Receipt:
    """The receipt of values to which nothing has been added."""
    return Receipt(start, stop, version=PRIVATE, parts=0, clients=0, marks=())


def _joined_marks(receipts: list[Piece], span: Span) -> dict[int, Marks]:
    """The marks of all clients that have changes in a span. receipts: those of its pieces."""
    _, stop = span
    named = [receipt.all_marks() for *_, receipt in receipts]
    joined = {}
    for client in dict.fromkeys(itertools.chain(*named)):
        known = Piecewise(stop, 0)
        for (low, high, _), marks in zip(receipts, named, strict=True):
            for first, last, number in marks.get(client, ()):
                if max(low, first) < min(high, last):
                    known.put(max(low, first), min(high, last), number)
        joined[client] = known.pieces(span)
    return joined


def _cover_once(spans: list[Span], size: int) -> bool:
    starts, stops = zip(*sorted(spans), strict=True)
    return (0, *stops) == (*starts, size)


def _transposed(vector: np.ndarray, rows: int, columns: int) -> np.ndarray:
    """A read-only vector in which the first values, taken as a matrix, are transposed."""
    transposed = np.empty_like(vector)
    count = rows * columns
    transposed[count:] = vector[count:]
    source = vector[:count].reshape(rows, columns)
    target = transposed[:count].reshape(columns, rows)
    for row, column in itertools.product(range(0, rows, BLOCK), range(0, columns, BLOCK)):
        down = slice(row, row + BLOCK)
        across = slice(column, column + BLOCK)
        target[across, down] = source[down, across].T
    transposed.flags.writeable = False
    return transposed
