"""A linear warm-up of the learning rate, for a fresh Adam on a model that is already trained.

Without moments, Adam moves every value by the whole rate, however small its gradient is. A
schedule's warm-up covers that at the start, but is over when a newcomer arrives
(jobs/benchmarks/newcomer.py). The rate is lower only inside the optimizer's `step`, so the loop and
its scheduler see their own.
"""

from __future__ import annotations

import weakref
from collections.abc import Iterable
from typing import Any, NamedTuple

import torch
from torch import optim
from torch.utils.hooks import RemovableHandle

from healmpi.peer.training.model.local_shards import whole_of
from healmpi.peer.training.model.step_hook import StepHook

WARMUP_STEPS = 20
"""Step n has n / WARMUP_STEPS of the rate. With 10 the loss still rises; 50 delay the learning."""

ADAPTIVE_OPTIMIZERS = (
    optim.Adam,
    optim.AdamW,
    optim.Adamax,
    optim.NAdam,
    optim.SparseAdam,
    optim.RMSprop,
)
"""The optimizers that get a warm-up. Others may only look fresh: a wrapper's state can be empty."""


class _Lowered(NamedTuple):
    """A parameter group during a step."""

    group: dict[str, Any]
    users_rate: float | torch.Tensor
    lower_rate: float | torch.Tensor


class Warmup:
    """Warms up the first optimizer that steps each of these parameters, until `close`.

    It depends only on the optimizer's count of steps, so the ranks of a site have the same rates.
    """

    def __init__(self, parameters: Iterable[torch.Tensor], step_hook: StepHook):
        self._step_hook = step_hook
        self._parameters = {*map(whole_of, parameters)}
        self._without_optimizer = {*self._parameters}
        self._is_rising = weakref.WeakKeyDictionary[optim.Optimizer, bool]()
        self._lowered: list[_Lowered] = []
        self._hook: RemovableHandle | None = None
        self._step_hook.add(self)

    def close(self) -> None:
        self._step_hook.remove(self)
        self.after_step()

    def before_step(self, optimizer: optim.Optimizer) -> None:
        """Lower the rates for one step. Any thread may call this, for any model's optimizer."""
        if optimizer not in self._is_rising:
            self._is_rising[optimizer] = self._admit(optimizer)
        if not self._is_rising[optimizer]:
            return
        self.after_step()  # the last step may have raised, or a subclass calls `super().step()`
        factor = (_steps_of(optimizer) + 1) / WARMUP_STEPS
        if factor < 1:
            self._lower_rates(optimizer, factor)
        else:
            self._is_rising[optimizer] = False

    def after_step(self) -> None:
        """Leave the optimizer as it was, even if its step has raised."""
        self._restore_rates()
        if self._hook is not None:
            self._hook.remove()
            self._hook = None

    def _admit(self, optimizer: optim.Optimizer) -> bool:
        """Whether a new optimizer gets the warm-up. One that replaces another does not."""
        if not isinstance(optimizer, ADAPTIVE_OPTIMIZERS):
            return False
        parameters = {tensor for group in optimizer.param_groups for tensor in group["params"]}
        if self._without_optimizer.isdisjoint(parameters):
            return False
        self._without_optimizer -= parameters
        return _steps_of(optimizer) == 0

    def _lower_rates(self, optimizer: optim.Optimizer, factor: float) -> None:
        for group in optimizer.param_groups:
            # A CUDA graph would keep the rate of the step that it has captured.
            if group.get("capturable") or self._parameters.isdisjoint(group["params"]):
                continue
            users_rate = group["lr"]
            group["lr"] = users_rate * factor
            self._lowered.append(_Lowered(group, users_rate, lower_rate=group["lr"]))
        self._hook = optimizer.register_step_post_hook(self._restore_rates)
        # It comes first, since a hook of the user may step a scheduler.
        optimizer._optimizer_step_post_hooks.move_to_end(self._hook.id, last=False)  # type: ignore[attr-defined]

    def _restore_rates(self, *_: object) -> None:
        while self._lowered:
            group, users_rate, lower_rate = self._lowered.pop()
            if group["lr"] is lower_rate:  # or the loop has set a new one meanwhile
                group["lr"] = users_rate


def _steps_of(optimizer: optim.Optimizer) -> int:
    """An optimizer's steps, without those that a GradScaler has skipped.

    A subclass that does not count its steps is taken as warmed up.
    """
    counts = [int(state.get("step", WARMUP_STEPS)) for state in optimizer.state.values() if state]
    return max(counts, default=0)
