"""Finds out which kind of optimizer trains a model, and corrects its gradients if the team asks.

That happens inside the optimizer's `step`, and so after the loop has clipped or unscaled them.
"""

from __future__ import annotations

import weakref
from collections.abc import Mapping
from typing import Any

import numpy as np
import torch
from torch.optim import Optimizer
from torch.utils.hooks import RemovableHandle

from healmpi.peer.protocol.layout import Span
from healmpi.peer.shared_state import OptimizerKind
from healmpi.peer.training.model.gradient_corrections import GradientCorrections
from healmpi.peer.training.model.local_shards import whole_of
from healmpi.peer.training.model.optimizers import Optimizers, parameters_of

LARGEST_MOMENTUM = 0.999


class StepAdjuster:
    """starts: where each trained parameter begins in the vector."""

    def __init__(self, starts: Mapping[torch.Tensor, int], optimizers: Optimizers):
        self._starts = starts
        self._parameters = {*map(whole_of, starts)}
        self._step_hook = optimizers.hook
        self._is_ours = weakref.WeakKeyDictionary[Optimizer, bool]()
        self._unhooked = weakref.WeakSet[Optimizer]()
        self._hooks: list[RemovableHandle] = []
        self._corrections: GradientCorrections | None = None
        self._is_in_step = False
        self.kind = _kind_of(optimizers.named, has_gradients=False)
        self._step_hook.add(self)

    def before_step(self, optimizer: Optimizer) -> None:
        """Any thread may call this, for any model's optimizer."""
        if optimizer in self._is_ours:
            return
        tensors = {tensor for group in optimizer.param_groups for tensor in group["params"]}
        self._is_ours[optimizer] = not self._parameters.isdisjoint(tensors)
        if self._is_ours[optimizer]:
            self._unhooked.add(optimizer)
            ours = [other for other, is_ours in [*self._is_ours.items()] if is_ours]
            kind = _kind_of(ours, has_gradients=self._parameters <= self._starts.keys())
            trained = {tensor for other in ours for tensor in parameters_of(other)}
            part = _size_of(trained & self._starts.keys()) / max(1, _size_of({*self._starts}))
            self.kind = kind._replace(trained_part=part)

    def use_corrections(self, corrects: bool) -> None:
        self._corrections = GradientCorrections(self._starts) if corrects else None
        self.after_step()

    def take_gradient(self, span: Span) -> np.ndarray | None:
        """As GradientCorrections.take_mean."""
        return None if self._corrections is None else self._corrections.take_mean(span)

    def set_correction(self, start: int, correction: np.ndarray) -> None:
        if self._corrections is not None:
            self._corrections.set(start, correction)

    def after_step(self) -> None:
        """Hook into the optimizers once that is needed, and tidy up after a step that has raised."""
        self._end_step()
        while self._unhooked and self._corrections is not None:
            optimizer = self._unhooked.pop()
            self._hooks.append(optimizer.register_step_pre_hook(self._begin_step))
            self._hooks.append(optimizer.register_step_post_hook(self._end_step))

    def close(self) -> None:
        self._step_hook.remove(self)
        self._corrections = None
        while self._hooks:
            self._hooks.pop().remove()

    def _begin_step(self, optimizer: Optimizer, args: Any, kwargs: Any) -> tuple[Any, Any] | None:
        if self._is_in_step or torch.compiler.is_compiling():  # a subclass calls `super().step()`
            return None
        self._is_in_step = True
        if (corrections := self._corrections) is None:
            return None
        closure = args[1] if len(args) > 1 else kwargs.get("closure")
        if not callable(closure):
            corrections.correct(optimizer)
            return None

        def corrected_closure() -> Any:
            loss = closure()
            corrections.correct(optimizer)
            return loss

        if len(args) > 1:
            return (optimizer, corrected_closure, *args[2:]), kwargs
        return args, kwargs | {"closure": corrected_closure}

    def _end_step(self, *_: object) -> None:
        self._is_in_step = False


def _size_of(tensors: set[torch.Tensor]) -> int:
    return sum(tensor.numel() for tensor in tensors)


def _momentum_of(group: Mapping[str, Any]) -> float:
    momentum, *_ = group.get("betas") or [group.get("momentum")]
    return min(momentum, LARGEST_MOMENTUM) if isinstance(momentum, float) else 0.0


def _kind_of(optimizers: list[Optimizer], has_gradients: bool) -> OptimizerKind:
    groups = [group for one in optimizers for group in getattr(one, "param_groups", ())]
    adaptive = ["betas" in group or "eps" in group for group in groups]
    if not (any(adaptive) or any("momentum" in group for group in groups)):
        return OptimizerKind()
    return OptimizerKind(True, all(adaptive), max(map(_momentum_of, groups)), has_gradients)
