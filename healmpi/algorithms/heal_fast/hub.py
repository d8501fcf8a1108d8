"""A hub: it averages one slice of the models of all nodes, and takes the outer step for it.

It answers when all clients have sent, or a short while after half of them have. So neither a slow
link nor a lost message holds up a round. A slice that comes late is moved by what the global model
has moved since, and counts in the next average.

The outer step needs the global model from which the clients have trained. If most of them continue
a version that the hub does not have, as after a crash or a partition, it takes their plain mean.
"""

from __future__ import annotations

import statistics
from collections.abc import Mapping
from typing import Any

import numpy as np

from healmpi.algorithms.averaging import Average, with_buffers
from healmpi.algorithms.heal_fast.client import GlobalCopy
from healmpi.algorithms.outer_optimizers import outer_of
from healmpi.messages import CLIENTS, Message, kind, message_of
from healmpi.node import NEVER
from healmpi.state import Stateful

SLICE = kind("slice", carries_model=True)
"""A slice of a client's model. number: see `numbered`, with the version that it continues."""

GLOBAL_SLICE = kind("global_slice", carries_model=True, serves=CLIENTS)
"""A slice of the global model. number: see `numbered`."""

SLICE_REQUEST = kind("slice_request")
"""The sender lacks the global model."""

KINDS = (SLICE, GLOBAL_SLICE, SLICE_REQUEST)

REMEMBERED = 4
"""Versions of its slice that a hub keeps."""

ANSWERS = 2
"""Versions that a client gets for one message, so that a lost slice does not cost the answer."""


def numbered(start: int, version: int, is_counted: bool = False) -> int:
    """The `number` of a slice.

    - start: its place in the model
    - version: of the global model in this slice, counted from 1; 0: unknown
    - is_counted: whether the average contains the receiver's slice
    """
    return (2 * version + is_counted) << 32 | start


def start_of(number: int) -> int:
    return number & 0xFFFFFFFF


def version_of(number: int) -> int:
    return number >> 33


def is_counted(number: int) -> bool:
    return bool(number >> 32 & 1)


class Hub(Stateful):
    """The slice that a node serves, if any.

    - span: start and stop of the slice in the model; None: the node is no hub
    - wake: when the hub stops waiting
    """

    def __init__(self, node: int, settings: Any, average: Average, trained: int):
        """trained: number of values of a model before its buffers."""
        self._node, self._settings, self._average, self._trained = node, settings, average, trained
        self.resign()

    def resign(self) -> None:
        """Serve no slice."""
        self.span: tuple[int, int] | None = None
        self.wake, self._outer = NEVER, outer_of(self._settings)
        self._versions: dict[int, np.ndarray] = {}  # ascending
        self._slices: dict[int, tuple[int, np.ndarray]] = {}  # client -> version and slice
        self._owed: dict[int, int] = {}  # client -> how many answers it still gets
        self._requesters: set[int] = set()  # those that were sent the slice on request

    def serve(self, span: tuple[int, int], known: GlobalCopy) -> None:
        """Take over a slice, with the node's copy of the global model."""
        self.resign()
        self.span, model, momentum = span, known.dealt[slice(*span)], known.momentum
        self._versions[known.version(span)] = model
        if self._outer and momentum is not None:
            self._outer.take(model)
            self._outer.recall(momentum[slice(*span)])

    def collect(self, message: Message) -> None:
        """Keep a client's slice, unless it is meant for another roster."""
        start, vector = start_of(message.number), message.payload
        if self.span == (start, start + len(vector)):
            version = version_of(message.number)
            if self._settings.keeps_slices and message.source in self._slices:
                vector = self._with_progress_of(*self._slices[message.source], version, vector)
            self._slices[message.source] = version, vector
            self._owed[message.source] = ANSWERS

    def _with_progress_of(
        self, earlier: int, late: np.ndarray, version: int, vector: np.ndarray
    ) -> np.ndarray:
        """Add the progress of a client's late slice to its next one, if an answer has erased it."""
        if not 0 < earlier < version or earlier not in self._versions:
            return vector
        return with_buffers(vector + (late - self._versions[earlier]), self._buffers(vector))

    def _buffers(self, vector: np.ndarray) -> np.ndarray:
        assert self.span is not None
        return vector[max(0, self._trained - self.span[0]) :]

    def expect(self, tick: int, clients: int, grace: int, patience: int) -> None:
        """Set `wake`: `grace` after half of the clients, or `patience` after the first one."""
        if count := len(self._slices):
            wait = 0 if count >= clients else grace if 2 * count >= clients else patience
            self.wake = min(self.wake, tick + wait)

    def requested(self, tick: int, cycle: int, client: int) -> list[Message]:
        """Send the global slice to a node that lacks it: at once, and then with the answers."""
        if self.span is None:
            return []
        self._owed[client] = ANSWERS
        if client in self._requesters:
            return []
        self._requesters.add(client)
        version, vector = next(reversed(self._versions.items()))
        number = numbered(self.span[0], version)
        return [Message(GLOBAL_SLICE, self._node, client, cycle, tick, vector, number)]

    def answer(self, tick: int, cycle: int, first: int) -> list[Message]:
        """Average, and answer all clients. first: selects the one that is served first."""
        assert self.span is not None
        slices, self._slices, self.wake = self._slices, {}, NEVER
        vector, counted = self._next(slices)
        if vector is None:
            return []
        if self._outer:
            self._outer.take(vector)
        claimed = statistics.median_low(version for version, _ in slices.values())
        version = max(*self._versions, claimed) + 1
        self._versions = dict([*self._versions.items(), (version, vector)][-REMEMBERED:])
        clients, node = sorted(self._owed), self._node
        self._requesters = set()
        self._owed = {client: owed - 1 for client, owed in self._owed.items() if owed > 1}
        first %= len(clients)
        numbers = [numbered(self.span[0], version, flag) for flag in (False, True)]
        return [
            message_of((GLOBAL_SLICE, node, one, cycle, tick, vector, numbers[one in counted]))
            for one in clients[first:] + clients[:first]
        ]

    def _next(
        self, slices: Mapping[int, tuple[int, np.ndarray]]
    ) -> tuple[np.ndarray | None, set[int]]:
        """Return the next version of the slice, and the clients that count in it."""
        known = self._versions.keys() - {0}
        clients = [one for one in sorted(slices) if slices[one][0] in known]
        if is_in_line := 2 * len(clients) > len(slices):
            clients = sorted(slices) if self._settings.keeps_slices else clients
            vectors = [self._caught_up(*slices[one]) for one in clients]
        else:
            clients = sorted(slices)
            vectors = [slices[one][1] for one in clients]
        mean, places = self._average.sift(vectors)
        # The progress of one node alone is no step for all.
        if mean is not None and self._outer and is_in_line and len(places) > 1:
            mean = with_buffers(self._outer.step(mean), self._buffers(mean))
        return mean, {clients[place] for place in places}

    def _caught_up(self, version: int, vector: np.ndarray) -> np.ndarray:
        latest = next(reversed(self._versions))
        if version in (0, latest) or version not in self._versions:
            return vector
        moved = vector + (self._versions[latest] - self._versions[version])
        return with_buffers(moved, self._buffers(vector))
