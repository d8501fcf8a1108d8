"""Training while an average is under way (`rule.trains_on`).

A node continues from the average plus its progress since it sent its model: eager updates (Kale,
Douillard and Donchev 2025, arXiv 2502.12996). One whole model is under way at a time.
heal_fast/outbox.py applies the idea to several changes at once, which arrive slice by slice.
"""

from typing import Any

import numpy as np

from healmpi.algorithms.averaging import with_buffers
from healmpi.algorithms.outer_optimizers import Outer
from healmpi.settings import option
from healmpi.state import Stateful


def trains_on_option() -> Any:
    """Return the option `rule.trains_on`."""
    return option(
        False,
        "Simulated and real time: whether a node trains on while it waits for an average, and adds "
        "its progress to it. A client does so once its answer is later than usual; otherwise it "
        "waits for up to two more cycles. A member of an all-reduce does so in every round.",
    )


class Eager(Stateful):
    """What a node must know to add its progress to an average. Models are float32 [size].

    The node's model is the result of its last training, and stays so while the next one runs.

    - trained_in: the cycle in which the last training began
    - sent_at: the tick in which the node last sent its model
    - counts_training: whether the node will continue from the training that is under way
    - has_progress: whether a training has ended since the node last sent its model
    - in_round: whether the node has offered a model, and that round has not ended
    """

    def __init__(self, buffers: int):
        self._buffers = buffers
        self.trained_in = 0
        self.sent_at = 0
        self.is_training = False
        self.counts_training = False
        self.has_progress = False
        self.in_round = False
        self._base: np.ndarray | None = None  # the node's model when it last sent
        self._guess: np.ndarray | None = None  # what `ahead` has added to the node's model
        self._average: np.ndarray | None = None  # it has arrived, but is not merged yet

    def ahead(self, model: np.ndarray, outer: Outer | None) -> np.ndarray:
        """Return the model, moved once by the outer momentum: that much of the average is known."""
        if outer is None or outer.model is None or self._guess is not None:
            return model
        self._guess = outer.step(outer.model) - outer.model
        return _read_only(model + self._guess)

    def to_send(self, model: np.ndarray) -> np.ndarray:
        """Return the model without the guess. Progress counts from here."""
        self._base = model
        self.has_progress = False
        return model if self._guess is None else _read_only(model - self._guess)

    def arrived(self, average: np.ndarray) -> None:
        """Keep the average of the model that was sent, for `merged`."""
        self._average = average

    def merged(self, model: np.ndarray) -> np.ndarray:
        """Return a new average plus the progress since the node sent; without one, the model."""
        average = self._average
        self._average = None
        if average is None:
            return model
        self._guess = None
        if not self.has_progress:
            return average
        moved = _read_only(average + (model - self._base))
        return with_buffers(moved, model[len(model) - self._buffers :])

    def dropped(self, model: np.ndarray) -> np.ndarray:
        """End the round, and ignore the training that is under way. Returns the model, unguessed."""
        model = self.to_send(self.merged(model))
        self._guess = None
        self.counts_training = False
        return model


def _read_only(vector: np.ndarray) -> np.ndarray:
    vector.flags.writeable = False
    return vector
