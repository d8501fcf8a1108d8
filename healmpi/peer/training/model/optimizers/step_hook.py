"""Tells listeners of the steps of some torch optimizers, or of all in this process.

There is only one global hook. torch walks its hooks without a lock, so adding or removing a second
one would raise in a step that another thread is making.
"""

import inspect
import threading
import traceback
import weakref
from collections.abc import Sequence
from typing import Any, Protocol

import torch
from torch.optim.optimizer import Optimizer, register_optimizer_step_pre_hook
from torch.utils.hooks import RemovableHandle


class Listener(Protocol):
    def before_step(self, optimizer: Optimizer) -> None:
        """Called in the thread that makes the step."""


class StepHook:
    """A pre-step hook, registered while it has listeners. It does not keep them alive.

    - optimizers: those that get the hook. By default it is global
    """

    def __init__(self, optimizers: Sequence[Optimizer] | None = None):
        self._optimizers = optimizers
        self._lock = threading.Lock()
        self._listeners: tuple[weakref.ref[Listener], ...] = ()
        self._handles: list[RemovableHandle] = []

    def listeners(self) -> list[Any]:
        alive = (reference() for reference in self._listeners)
        return [listener for listener in alive if listener is not None]

    def add(self, listener: Listener) -> None:
        with self._lock:
            self._listeners = tuple(map(weakref.ref, [*self.listeners(), listener]))
            if not self._handles:
                self._handles = self._register()

    def _register(self) -> list[RemovableHandle]:
        if self._optimizers is None:
            return [register_optimizer_step_pre_hook(self._tell)]
        hooked = filter(has_hooks, self._optimizers)
        return [optimizer.register_step_pre_hook(self._tell) for optimizer in hooked]

    def remove(self, listener: Listener) -> None:
        with self._lock:
            others = [other for other in self.listeners() if other is not listener]
            self._listeners = tuple(map(weakref.ref, others))
            while self._handles and not others:
                self._handles.pop().remove()

    def _tell(self, optimizer: Optimizer, *_: object) -> None:
        if not torch.compiler.is_compiling():
            for listener in self.listeners():
                listener.before_step(optimizer)


STEP_HOOK = StepHook()


def has_hooks(optimizer: Any) -> bool:
    """A wrapper has none, or shows those of the optimizer inside."""
    return isinstance(optimizer, Optimizer) and "_optimizer_step_pre_hooks" in vars(optimizer)


def stepping_optimizers() -> list[Optimizer]:
    """The optimizers whose `step` this thread is in.

    Wrappers such as Lookahead often skip `Optimizer.__init__`, and torch calls no hook for them.
    """
    frames = (frame for frame, _ in traceback.walk_stack(inspect.currentframe()))
    owners = (frame.f_locals.get("self") for frame in frames if frame.f_code.co_name == "step")
    return [owner for owner in owners if isinstance(owner, Optimizer)]
