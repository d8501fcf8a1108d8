"""The points at which SCAFFOLD and outer optimizers change HEAL's round."""

from typing import ClassVar

import numpy as np

from healmpi.algorithms.heal.roles import Part
from healmpi.node import Train, Trained


class Variant(Part):
    """What a node trains, sends and keeps. This class is HEAL as published: only models.

    A *vector* is what clients send and hubs average, float32. It begins with the model.

    - sends_only_models: a vector is nothing but the model
    - takes_steps: a hub's result is not the average itself, see `step`
    """

    sends_only_models: ClassVar[bool] = True
    takes_steps: ClassVar[bool] = False

    def train(self, model: np.ndarray) -> Train:
        """Return the action that trains this model."""
        self._rule.training_begins()
        return Train(model)

    def to_send(self, event: Trained) -> np.ndarray:
        """Return the vector for the model of a training that has ended."""
        return event.model

    def step(self, average: np.ndarray) -> np.ndarray:
        """Hub: return what it brings to the other hubs, given the average of its clients."""
        return average

    def expected_step(self, average: np.ndarray) -> np.ndarray:
        """Client: return what a hub's `step` would make of this average, as far as it can know."""
        return average

    def take(self, vector: np.ndarray) -> np.ndarray:
        """Return the model in a global vector that the node continues from."""
        return vector

    def answered(self) -> None:
        """Client: the vector that it has just taken is the answer of a hub."""

    def unanswered(self) -> None:
        """Client: no hub has answered its model."""

    def adopt(self, model: np.ndarray) -> None:
        """The node has lost its state, and begins with the model of another."""

    def forget(self) -> None:
        """The node has missed global models before the one that it has just taken."""

    def momentum(self) -> np.ndarray | None:
        """Return what another node needs to take the same steps from this global model."""
        return None

    def recall(self, momentum: np.ndarray) -> None:
        """Continue with the `momentum` of another node."""
