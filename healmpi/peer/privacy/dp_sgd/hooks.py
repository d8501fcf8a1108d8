"""Hooks on the user's layers that a copy of the model does not inherit."""

import functools
from collections.abc import Callable
from typing import Any

from torch import nn


def surround(
    model: nn.Module, layer: nn.Module, before: Callable[..., Any], after: Callable[..., Any]
) -> None:
    """Call before(layer, args, kwargs) and after(layer, args, kwargs, output) around each call.

    `after` is called after an exception too. The hooks are removed with those of Opacus.
    """
    handles = vars(model)["autograd_grad_sample_hooks"]
    handles.append(layer.register_forward_pre_hook(_Hook(before), with_kwargs=True))
    handles.append(layer.register_forward_hook(_Hook(after), with_kwargs=True, always_call=True))


class _Hook:
    def __init__(self, function: Callable[..., Any]):
        self._function = function

    def __call__(self, *arguments: Any) -> Any:
        return self._function(*arguments)

    def __reduce__(self) -> tuple[Any, ...]:
        return functools.partial, (_nothing,)


def _nothing(*arguments: Any) -> None:
    """What a hook does in a copy."""
