"""A node's copy of the global model, and how it enters the model that the node trains.

A node that has trained since it sent continues from the answer plus its progress since then (eager
updates: Kale, Douillard and Donchev 2025, arXiv 2502.12996). Every node also derives the outer
momentum from the answers, so any node can take over any slice.

Slices are cut from the *dealt* model, whose values are dealt out like cards. So a slice has a little
of each layer, and a model that lacks the latest version of some slices lies between two versions.
"""

from __future__ import annotations

import itertools

import numpy as np

from healmpi.algorithms.outer_optimizers import outer_of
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
    - lacks: for each value, whether it is out of date; None: none is
    """

    def __init__(self, setup: Setup):
        size, self._buffers = len(setup.model), setup.buffers
        self._height = (size - setup.buffers) // PILES  # the rest keeps its place at the end
        self.dealt = self._dealt(setup.model)
        self.lacks = np.ones(size, bool) if setup.joins else None
        self._versions = np.full(size, setup.shared, np.int32)  # see hub.numbered
        self._outer = outer_of(setup.settings)
        if self._outer and setup.shared:
            self._outer.take(self.dealt)
        self._arrived: list[tuple[int, int, np.ndarray]] = []
        self._news: np.ndarray | None = None  # the values that the node's model has not taken
        self._base = self.dealt  # the node's model without the progress that it has not sent
        self._guess: np.ndarray | None = None  # what `ahead` has added to it
        self._unsettled = 0  # global models that it still needs for the momentum

    def _dealt(self, model: np.ndarray) -> np.ndarray:
        return _transposed(model, self._height, PILES)

    def _gathered(self, dealt: np.ndarray) -> np.ndarray:
        return _transposed(dealt, PILES, self._height)

    @property
    def model(self) -> np.ndarray:
        """The last global model, in the order of the network."""
        return self._gathered(self.dealt)

    @property
    def momentum(self) -> np.ndarray | None:
        return self._outer.memory() if self._outer else None

    @property
    def standing(self) -> int:
        """What the leader must know to choose hubs."""
        return OUTDATED if self.lacks is not None else CURRENT if self._unsettled else SETTLED

    def version(self, span: tuple[int, int]) -> int:
        """Return the version of a slice; 0 if it consists of several."""
        versions = self._versions[slice(*span)]
        return int(versions[0]) if versions.min() == versions.max() else 0

    # The global model.

    def add(self, start: int, version: int, vector: np.ndarray) -> None:
        """Keep a slice for `assemble`."""
        self._arrived.append((start, version, vector))

    def assemble(self) -> bool:
        """Take the slices that have arrived. Returns whether there is a new global model."""
        if not self._arrived:
            return False
        dealt, is_new = self.dealt.copy(), np.zeros(len(self.dealt), bool)
        for start, version, vector in self._arrived:
            span = slice(start, start + len(vector))
            dealt[span], is_new[span], self._versions[span] = vector, True, version
        is_new &= np.isfinite(dealt)
        self.dealt, self._arrived = _read_only(_where(is_new, dealt, self.dealt)), []
        if self.lacks is not None:
            self.lacks = self.lacks & ~is_new
            if self.lacks.any():
                return False
            self.begin_again()
            return True
        self._news = is_new if self._news is None else self._news | is_new
        self._unsettled = max(0, self._unsettled - 1)
        if self._outer:
            before = self.momentum
            self._outer.take(self.dealt)
            if before is not None and (after := self.momentum) is not None:
                self._outer.recall(np.where(is_new, after, before))
        return True

    def lose(self, instead: np.ndarray | None = None) -> None:
        """Note that the others have gone on without this node. instead: a model of one of them."""
        self.lacks, self._arrived = np.ones(len(self.dealt), bool), []
        if instead is not None:
            self.dealt = self._dealt(instead)

    def begin_again(self) -> None:
        """Count what the node has as the global model. Its momentum and progress are gone."""
        self._base, self.lacks, self._news, self._guess = self.dealt, None, None, None
        if self._outer:
            self._outer.take(self.dealt)
            self._outer.forget()
            self._unsettled = SETTLING

    # The node's model.

    def to_send(self, model: np.ndarray) -> np.ndarray:
        """Return the dealt model for the hubs, without guesses that no answer has replaced."""
        dealt = self._dealt(model)
        self._base = dealt if self._guess is None else _read_only(dealt - self._guess)
        self._guess = None
        return self._base

    def after_sending(self, trains_on: bool) -> np.ndarray:
        """Return the model that was sent. To train on, it is moved by the outer momentum.

        That much of the answer is known in advance.
        """
        if trains_on and self._outer:
            self._guess = self._without_buffers(self._outer.step(self.dealt) - self.dealt)
            self._base = self._base + self._guess
        return self._gathered(self._base)

    def merged(self, model: np.ndarray) -> np.ndarray:
        """Return the new slices plus the unsent progress of the model; elsewhere the model."""
        if self._news is None or self.lacks is not None:
            return model
        dealt, news, self._news = self._dealt(model), self._news, None
        moved = self.dealt + self._without_buffers(dealt - self._base)
        buffers = slice(len(dealt) - self._buffers, None)  # trained ones stay until they are sent
        np.copyto(moved[buffers], dealt[buffers], where=dealt[buffers] != self._base[buffers])
        self._base = _where(news, self.dealt, self._base)
        if self._guess is not None:
            self._guess = np.where(news, np.float32(0), self._guess)
        return self._gathered(_where(news, moved, dealt))

    def _without_buffers(self, change: np.ndarray) -> np.ndarray:
        change[len(change) - self._buffers :] = 0  # a sum could make a variance negative
        return change


def _transposed(vector: np.ndarray, rows: int, columns: int) -> np.ndarray:
    """A read-only copy in which the first values, taken as a matrix, are transposed."""
    found, count = np.empty_like(vector), rows * columns
    found[count:] = vector[count:]
    source, target = vector[:count].reshape(rows, columns), found[:count].reshape(columns, rows)
    for row, column in itertools.product(range(0, rows, BLOCK), range(0, columns, BLOCK)):
        down, across = slice(row, row + BLOCK), slice(column, column + BLOCK)
        target[across, down] = source[down, across].T
    return _read_only(found)


def _where(is_new: np.ndarray, new: np.ndarray, old: np.ndarray) -> np.ndarray:
    """Like np.where, without a copy in the usual case that all values are new."""
    return new if is_new.all() else np.where(is_new, new, old)


def _read_only(vector: np.ndarray) -> np.ndarray:
    vector.flags.writeable = False
    return vector
