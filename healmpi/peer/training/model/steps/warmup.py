"""A linear warm-up of the learning rate, for a fresh optimizer on a model that is far ahead of it.

Without moments, Adam moves every value by the whole rate, however small its gradient is. A
schedule's warm-up covers that at the start, but is over when a newcomer arrives, or when a
straggler has made a few steps.

With the plain mean, only newcomers get it, and only with optimizer_probe.py's TORCH_ADAMS.
"""

import weakref
from collections.abc import Iterable, Mapping
from typing import Any

import torch
from torch.optim import Optimizer

from healmpi.peer.training.model.optimizers.optimizer_state import states_of

WARMUP_STEPS = 20
"""Step n has n / WARMUP_STEPS of the rate. With 10 the loss still rises; 50 delay the learning."""


class Warmup:
    """That of the first optimizer that steps each of these parameters, if it is fresh."""

    def __init__(self, parameters: Iterable[torch.Tensor]):
        self._without_optimizer = {*parameters}
        self._steps = weakref.WeakKeyDictionary[Optimizer, int]()

    def next_factor(self, optimizer: Optimizer) -> float:
        """Count a step that begins, and return the factor of its rate."""
        if optimizer not in self._steps:
            self._steps[optimizer] = 0 if self._admit(optimizer) else WARMUP_STEPS
        # A GradScaler calls a fused step even if that must do nothing.
        if self._steps[optimizer] < WARMUP_STEPS and not getattr(optimizer, "found_inf", False):
            self._steps[optimizer] += 1
        return self._steps[optimizer] / WARMUP_STEPS

    def _admit(self, optimizer: Optimizer) -> bool:
        parameters = {tensor for group in optimizer.param_groups for tensor in group["params"]}
        is_first = not self._without_optimizer.isdisjoint(parameters)
        self._without_optimizer -= parameters
        states = filter(None, states_of(optimizer).values())
        is_fresh = not any(state.get("step", 1) for state in states)
        has_fixed_rates = all(map(has_fixed_rate, optimizer.param_groups))
        return is_first and is_fresh and not has_fixed_rates


def has_fixed_rate(group: Mapping[str, Any]) -> bool:
    """A CUDA graph would keep the rate of the step that it has captured."""
    return bool(group.get("capturable")) or group.get("lr") is None
