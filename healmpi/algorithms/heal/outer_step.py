"""An outer optimizer in HEAL's round (`rule.outer`), as in DiLoCo and FedAdam.

A hub takes a step from the last global model towards the average of its clients' models, before it
averages with the other hubs. Members of a group thus end with the same model, whatever models and
momentum they started with. The optimizers are in algorithms/outer_optimizers.py.

This equals one step with the common average, for `adam` and `yogi` approximately. Buffers are
averaged without a step. A new hub without a global model passes on the plain average.
"""

import copy
from typing import ClassVar

import numpy as np

from healmpi.algorithms.heal.roles import RuleWithHubs
from healmpi.algorithms.heal.settings import BY_HUBS
from healmpi.algorithms.heal.variant import Variant
from healmpi.algorithms.outer_optimizers import Adam, Outer


class OuterStep(Variant):
    """Shows each global model to the node's outer optimizer, so that any node can become a hub."""

    takes_steps: ClassVar[bool] = True

    def __init__(self, rule: RuleWithHubs, outer: Outer):
        super().__init__(rule)
        self.outer = outer

    def step(self, average: np.ndarray) -> np.ndarray:
        # The audit repeats the step.
        self._rule.record = self._rule.record._replace(outer=copy.copy(self.outer))
        return self.outer.step(average)

    def expected_step(self, average: np.ndarray) -> np.ndarray:
        # Only hubs have the moments of Adam.
        return average if isinstance(self.outer, Adam) else self.outer.step(average)

    def take(self, vector: np.ndarray) -> np.ndarray:
        self.outer.take(vector)
        return vector

    def answered(self) -> None:
        if self._rule.settings.outer_memory == BY_HUBS:
            self.outer.forget()

    def adopt(self, model: np.ndarray) -> None:
        self.outer.take(model)

    def forget(self) -> None:
        self.outer.forget()

    def momentum(self) -> np.ndarray | None:
        return None if isinstance(self.outer, Adam) else self.outer.memory()

    def recall(self, momentum: np.ndarray) -> None:
        self.outer.recall(momentum)
