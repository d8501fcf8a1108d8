"""Lets a learning rule compute the gradient of each training step, as sharpness-aware rules do.

The rule may ask for the gradient of the step's batch at several models. Only the first of these
passes counts for the loss, and for statistics such as those of BatchNorm.
"""

from collections.abc import Callable

import numpy as np
import torch

from healmpi.learning.learners.device import Staging
from healmpi.learning.learners.learner import StepGradient
from healmpi.learning.models.flat import FlatModel
from healmpi.settings import Misuse

GradientOf = Callable[[torch.Tensor, torch.Tensor], torch.Tensor]
"""Writes the gradient of samples and their targets into a FlatModel. Returns their loss."""


class GradientByRule:
    """A GradientOf that asks a rule.

    - gradient_of: computes the gradient at the model that `flat` holds
    - step_gradient: the method of the rule
    """

    def __init__(
        self,
        flat: FlatModel,
        staging: Staging,
        gradient_of: GradientOf,
        step_gradient: StepGradient,
    ):
        self._flat = flat
        self._staging = staging
        self._gradient_of = gradient_of
        self._step_gradient = step_gradient
        self._trained = len(flat.gradient)
        self._counters = [one for one in flat.module.buffers() if not one.is_floating_point()]

    def __call__(self, x: torch.Tensor, y: torch.Tensor) -> torch.Tensor:
        weights = self._flat.vector[: self._trained]
        statistics = [self._flat.vector[self._trained :], *self._counters]
        after_first: list[torch.Tensor] = []
        losses: list[torch.Tensor] = []

        def gradient_at(point: np.ndarray) -> np.ndarray:
            self._copy(point, weights)
            # The network may change its input.
            losses.append(self._gradient_of(x.clone(), y))
            if not after_first:
                after_first.extend(one.clone() for one in statistics)
            for tensor, value in zip(statistics, after_first, strict=True):
                tensor.copy_(value)
            gradient = np.zeros(self._flat.size, np.float32)
            gradient[: self._trained] = self._flat.gradient.cpu().numpy()
            return gradient

        model = self._staging.take()
        gradient = self._step_gradient(model, gradient_at)
        if not losses:
            raise Misuse("the rule's step_gradient must call gradient_at at least once in a step")
        self._copy(model, weights)
        self._copy(gradient, self._flat.gradient)
        return losses[0]

    def _copy(self, vector: np.ndarray, target: torch.Tensor) -> None:
        target.copy_(torch.tensor(np.ascontiguousarray(vector[: self._trained])))
