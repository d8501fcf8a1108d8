"""Adjusts each step of a model's optimizers to the team: its rate, and its gradients if asked.

That happens inside the optimizer's `step`, and after its closure. So the loop has clipped or
unscaled the gradients, and it and its scheduler see only their own rate.
"""

import math
import weakref
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import numpy as np
import torch
from torch.optim import Optimizer
from torch.utils.hooks import RemovableHandle

from healmpi.peer.protocol.layout import Span
from healmpi.peer.shared_state import OptimizerKind, Tuning
from healmpi.peer.training.model.optimizers.optimizers import Optimizers, parameters_of, unwrapped
from healmpi.peer.training.model.optimizers.step_hook import has_hooks
from healmpi.peer.training.model.steps import optimizer_probe as probe
from healmpi.peer.training.model.steps.gradient_corrections import GradientCorrections, has_room_for
from healmpi.peer.training.model.steps.warmup import Warmup, has_fixed_rate
from healmpi.peer.training.model.vector.local_shards import whole_of

LARGEST_MOMENTUM = 0.999

ROOM_INTERVAL_STEPS = 32
"""How often the free memory is measured, as long as there are no control variates."""


class _Replaced(NamedTuple):
    """An entry of a parameter group during a step. ours: the user's, times the factor."""

    group: dict[str, Any]
    key: str
    users: Any
    ours: Any
    factor: float


class StepAdjuster:
    """The hooks in the optimizers of one model.

    - starts: where each trained parameter begins in the vector
    - rate: the highest learning rate that the loop had set before the last `after_step`, or 0
    - on_begin: called before each step of these optimizers
    """

    def __init__(self, starts: Mapping[torch.Tensor, int], optimizers: Optimizers):
        self._starts = starts
        self._parameters: set[Any] = {*map(whole_of, starts)}
        self._has_plain_weights = self._parameters <= starts.keys()
        self._ours = self._parameters | optimizers.masters_of(starts)
        self._step_hook = optimizers.hook
        self._seen = weakref.WeakSet[Optimizer]()
        self._traits = weakref.WeakKeyDictionary[Optimizer, list[probe.Traits]]()  # by group
        self._hooks: list[RemovableHandle] = []
        self._pre_hook_ids = weakref.WeakKeyDictionary[Optimizer, int]()
        self._tuning = Tuning()
        self._warmup = Warmup(self._ours)
        self._corrections: GradientCorrections | None = None
        self._stepping: set[Optimizer] = set()
        self._replaced: list[_Replaced] = []
        self._missed: set[str] = set()
        self._named = [optimizer for optimizer in optimizers.named if self._is_ours(optimizer)]
        self._steps = 0
        self._has_room = True
        self._used_factor = 1.0  # the largest since `after_step`
        self._warmth = 1.0
        self._highest_rate = 0.0
        self.rate = 0.0
        self.on_begin: Callable[[], None] = lambda: None
        self.kind = _kind_of(optimizers.named, has_gradients=False)
        for optimizer in optimizers.named:
            self.before_step(optimizer)
        if not optimizers.named:
            self._step_hook.add(self)

    def before_step(self, optimizer: Optimizer) -> None:
        """Hook into a new optimizer. Any thread may call this, for any model's optimizer."""
        if optimizer in self._seen or not has_hooks(optimizer):
            return
        self._seen.add(optimizer)
        if self._is_ours(optimizer):
            self._hooks.append(optimizer.register_step_pre_hook(self._begin_step))
            self._pre_hook_ids[optimizer] = self._hooks[-1].id
            self._hooks.append(optimizer.register_step_post_hook(self._end_step))
            # It comes first, since a hook of the user may step a scheduler.
            optimizer._optimizer_step_post_hooks.move_to_end(self._hooks[-1].id, last=False)  # type: ignore[attr-defined]

    def _is_ours(self, optimizer: Optimizer) -> bool:
        """A wrapper is not, since it calls the steps of those inside."""
        has_ours = any(self._has_ours(group) for group in optimizer.param_groups)
        return has_ours and len(unwrapped(optimizer)) == 1

    def _has_ours(self, group: Mapping[str, Any]) -> bool:
        return not self._ours.isdisjoint(group["params"])

    # From the loop, between two steps.

    def tune(self, tuning: Tuning) -> None:
        if tuning.corrects != self._tuning.corrects:
            self._corrections = GradientCorrections(self._starts) if tuning.corrects else None
        self._tuning = tuning

    def unreached(self) -> list[str]:
        """The optimizers that may need the factor, and have not had it."""
        if self._traits:
            return sorted(self._missed)
        if self._named:
            others = (one for one in self._named if not isinstance(one, probe.TORCH_SGDS))
            return [type(optimizer).__name__ for optimizer in others]
        has_gradients = any(tensor.grad is not None for tensor in self._parameters)
        return ["your loop"] if has_gradients else []

    def take_gradient(self, span: Span) -> np.ndarray | None:
        """As GradientCorrections.take_mean."""
        return None if self._corrections is None else self._corrections.take_mean(span)

    def set_correction(self, start: int, correction: np.ndarray) -> None:
        if self._corrections is not None:
            self._corrections.set(start, correction)

    def after_step(self) -> None:
        """Leave the optimizers as they were, even if a step has raised."""
        self._stepping.clear()
        self._restore(is_in_step=False)
        for optimizer, hook_id in [*self._pre_hook_ids.items()]:
            # It comes last, since a later hook of the user may set the rate.
            if hook_id in (hooks := optimizer._optimizer_step_pre_hooks):
                hooks.move_to_end(hook_id)  # type: ignore[attr-defined]
        self._review_room()
        self.kind = self.kind._replace(step_factor=self._used_factor, warmth=self._warmth)
        self._used_factor = self._warmth = 1.0
        self.rate = self._highest_rate
        self._highest_rate = 0.0

    def _review_room(self) -> None:
        """After a step, the optimizer's state has its memory, and the peak of a batch is known."""
        if self._corrections is None and not self._steps % ROOM_INTERVAL_STEPS:
            self._has_room = has_room_for(self._starts)
        self._steps += 1
        self.kind = self.kind._replace(has_room=self._has_room)

    def close(self) -> None:
        self._step_hook.remove(self)
        self._corrections = None
        self.after_step()
        while self._hooks:
            self._hooks.pop().remove()

    # Inside a step.

    def _begin_step(self, optimizer: Optimizer, args: Any, kwargs: Any) -> tuple[Any, Any] | None:
        # A subclass calls `super().step()`, which may have the hooks too.
        if torch.compiler.is_compiling() or optimizer in self._stepping:
            return None
        self._stepping.add(optimizer)
        self.on_begin()
        self._highest_rate = max([self._highest_rate, *_rates_of(optimizer)])
        if optimizer not in self._traits:
            self._traits[optimizer] = []
            self._renew_kind()
        warmth = None

        def adjust() -> None:
            nonlocal warmth
            if self._corrections is not None:
                self._corrections.correct(optimizer)
            warmth = self._warmth_of(optimizer) if warmth is None else warmth
            self._replace_rates(optimizer, warmth)

        closure = args[1] if len(args) > 1 else kwargs.get("closure")
        if not callable(closure):
            adjust()
            return None

        def adjusted_closure() -> Any:
            self._restore()
            loss = closure()
            adjust()
            return loss

        if len(args) > 1:
            return (optimizer, adjusted_closure, *args[2:]), kwargs
        return args, kwargs | {"closure": adjusted_closure}

    def _renew_kind(self) -> None:
        stepped = [*self._traits]
        trained = {tensor for optimizer in stepped for tensor in parameters_of(optimizer)}
        trained &= self._starts.keys()
        kind = _kind_of(stepped, has_gradients=self._has_plain_weights and bool(trained))
        part = _size_of(trained) / max(1, _size_of({*self._starts}))
        self.kind = kind._replace(trained_part=part if trained else 1.0)

    def _warmth_of(self, optimizer: Optimizer) -> float:
        self._warmth = self._warmup.next_factor(optimizer)
        may_ease = self._tuning.is_scaled or isinstance(optimizer, probe.TORCH_ADAMS)
        return self._warmth if self._tuning.is_eased and may_ease else 1.0

    def _replace_rates(self, optimizer: Optimizer, warmth: float) -> None:
        groups = optimizer.param_groups
        are_filled = [bool(group["params"]) for group in groups]
        were_filled = [traits is not probe.EMPTY for traits in self._traits[optimizer]]
        if are_filled != were_filled and self._tuning.factor * warmth != 1:
            self._traits[optimizer] = probe.traits_of(optimizer)
        for group, traits in zip(groups, self._traits[optimizer], strict=False):
            if (warmth == 1 and traits == probe.SGD) or not self._has_ours(group):
                continue
            is_fixed = has_fixed_rate(group)
            if traits.normalizes is None or (traits.normalizes and is_fixed):
                self._missed.add(type(optimizer).__name__)
            if is_fixed:
                continue
            factor = self._tuning.factor if traits.normalizes else 1.0
            self._used_factor = max(self._used_factor, factor)
            self._replace(group, "lr", factor * warmth)
            for key in filter(group.get, traits.decay_keys):
                self._replace(group, key, (1 - self._tuning.momentum) / factor)

    def _replace(self, group: dict[str, Any], key: str, factor: float) -> None:
        ours = group[key] * factor
        self._replaced.append(_Replaced(group, key, group[key], ours, factor))
        group[key] = ours

    def _end_step(self, optimizer: Optimizer, *_: object) -> None:
        if not torch.compiler.is_compiling():
            self._stepping.discard(optimizer)
            self._restore()

    def _restore(self, is_in_step: bool = True) -> None:
        """What the optimizer has written has the factor in it. What the loop has written has not."""
        while self._replaced:
            group, key, users, ours, factor = self._replaced.pop()
            present = group[key]
            if present is ours or (isinstance(present, float) and present == ours):
                group[key] = users
            elif is_in_step and factor and present is not None:
                group[key] = present / factor


def _rates_of(optimizer: Optimizer) -> list[float]:
    """Without those in tensors, since reading one may wait for a GPU."""
    rates = (group.get("lr") for group in optimizer.param_groups)
    return [rate for rate in rates if isinstance(rate, float) and math.isfinite(rate)]


def _size_of(tensors: set[torch.Tensor]) -> int:
    return sum(tensor.numel() for tensor in tensors)


def _momentum_of(group: Mapping[str, Any]) -> float:
    momentum, *_ = group.get("betas") or [group.get("momentum")]
    return min(momentum, LARGEST_MOMENTUM) if isinstance(momentum, float) else 0.0


def _kind_of(optimizers: list[Optimizer], has_gradients: bool) -> OptimizerKind:
    groups = [group for one in optimizers for group in getattr(one, "param_groups", ())]
    if not any(probe.has_adams_keys(group) or "momentum" in group for group in groups):
        return OptimizerKind()
    is_sgd = all(isinstance(optimizer, torch.optim.SGD) for optimizer in optimizers)
    return OptimizerKind(True, max(map(_momentum_of, groups)), has_gradients, is_sgd)
