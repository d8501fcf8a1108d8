"""Tells listeners of each torch optimizer of this process that makes a step.

All listeners share one hook. torch walks its hooks without a lock, so adding or removing a second
one would raise in a step that another thread is making.
"""

from __future__ import annotations

import inspect
import threading
import weakref
from typing import Any, Protocol

import torch
from torch.optim.optimizer import Optimizer, register_optimizer_step_pre_hook
from torch.utils.hooks import RemovableHandle


class Listener(Protocol):
    def before_step(self, optimizer: Optimizer) -> None:
        """Called in the thread that makes the step."""


class StepHook:
    """A global pre-step hook, registered while it has listeners. It does not keep them alive."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._listeners: tuple[weakref.ref[Listener], ...] = ()
        self._handle: RemovableHandle | None = None

    def listeners(self) -> list[Any]:
        alive = (reference() for reference in self._listeners)
        return [listener for listener in alive if listener is not None]

    def add(self, listener: Listener) -> None:
        with self._lock:
            self._listeners = tuple(map(weakref.ref, [*self.listeners(), listener]))
            if self._handle is None:
                self._handle = register_optimizer_step_pre_hook(self._tell)

    def remove(self, listener: Listener) -> None:
        with self._lock:
            others = [other for other in self.listeners() if other is not listener]
            self._listeners = tuple(map(weakref.ref, others))
            if not others and self._handle is not None:
                self._handle.remove()
                self._handle = None

    def _tell(self, optimizer: Optimizer, *_: object) -> None:
        if not torch.compiler.is_compiling():
            for listener in self.listeners():
                listener.before_step(optimizer)


STEP_HOOK = StepHook()


def stepping_optimizers() -> list[Optimizer]:
    """The optimizers whose `step` this thread is in.

    Wrappers such as Lookahead often skip `Optimizer.__init__`, and torch calls no hook for them.
    """
    optimizers = []
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_code.co_name == "step" and isinstance(frame.f_locals.get("self"), Optimizer):
            optimizers.append(frame.f_locals["self"])
        frame = frame.f_back
    return optimizers
