"""The last global models of a node, for rounds that overlap (`rule.trains_ahead`).

A client then sends an update before it knows the global model to which the update will be added. So
it sends the update added to the last one that it knows, its *base*, and names that base. The hub
moves the model from that base to its own newest global model. Without this, each average would fall
back to the global model before the last.

Hubs that have averaged in a group give their global model the same name, so a client can change its
hub. A model whose base the hub does not know is averaged as it is, like any model in HEAL.
"""

import zlib
from collections.abc import Sequence
from typing import Protocol

import numpy as np

from healmpi.algorithms.averaging import with_buffers
from healmpi.algorithms.heal.settings import HEAVIEST
from healmpi.messages import Message
from healmpi.state import Stateful

KEPT = 3
"""Number of global models that a node keeps. A base is one round old, or two if a model is late."""

OWN_SHARE = np.float32(1 / 3)
"""The share of its update under way by which a node expects the global model to move.

With all of it, a client drifts towards its own data for two trainings, and skewed data need a
quarter more rounds. With none, two updates cover the same ground, and long trainings overshoot.
An outer optimizer's momentum builds up any overshoot, so with one the node expects all of it.
"""

NAMES = HEAVIEST + 1
"""Names are below this, and 0 means none. A MODEL's `number` is NAMES * name + weight."""


class Stepping(Protocol):
    """What becomes of a hub's average, see variant.py."""

    @property
    def takes_steps(self) -> bool: ...

    def expected_step(self, average: np.ndarray) -> np.ndarray: ...


def name_for(*numbers: int) -> int:
    """Return the name of the global model that these numbers identify."""
    return zlib.crc32(repr(numbers).encode()) % (NAMES - 1) + 1


class GlobalModels(Stateful):
    """The last global models that a node has received or computed, float32 [size].

    - buffers: number of values at the end of a model that are not trained
    - name, newest: those of the last one; 0 and None before the first
    """

    def __init__(self, buffers: int):
        self._buffers = buffers
        self._by_name: dict[int, np.ndarray] = {}
        self.name = 0

    @property
    def newest(self) -> np.ndarray | None:
        return self._by_name.get(self.name)

    def add(self, name: int, model: np.ndarray) -> None:
        """Keep a new global model, and forget the oldest."""
        older = [(other, kept) for other, kept in self._by_name.items() if other != name]
        self._by_name = dict([*older[1 - KEPT :], (name, model)])
        self.name = name

    def moved(self, model: np.ndarray, update: np.ndarray, trained: np.ndarray) -> np.ndarray:
        """Return the model plus an update, with the buffers of a trained model: read-only."""
        result: np.ndarray = model + update
        result.flags.writeable = False
        return with_buffers(result, trained[len(trained) - self._buffers :])

    def guess(self, updates: Sequence[np.ndarray], variant: Stepping) -> np.ndarray:
        """Return the likely global model once these updates of the node have entered it."""
        model = newest = self._by_name[self.name]
        share = 1 if variant.takes_steps else OWN_SHARE
        for update in updates:
            model = variant.expected_step(self.moved(model, share * update, newest))
        return model

    def rebased(self, message: Message) -> Message:
        """Return a client's MODEL as if its base had been the newest global model."""
        name, weight = divmod(message.number, NAMES)
        model = message.payload
        if name != self.name and name in self._by_name:
            model = self.moved(self._by_name[self.name], model - self._by_name[name], model)
        return message._replace(payload=model, number=weight)
