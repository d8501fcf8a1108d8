"""This rank's part of a sharded tensor (DTensor), as an ordinary parameter with the same memory."""

import weakref
from typing import Any

import torch
from torch import nn
from torch.utils.weak import WeakIdKeyDictionary

_PARTS = WeakIdKeyDictionary()
_WHOLES = WeakIdKeyDictionary()


def is_dtensor(value: Any) -> bool:
    """Whether a value is a DTensor, without importing that class, which takes half a second."""
    return isinstance(value, torch.Tensor) and hasattr(value, "to_local")


def part_of(value: Any) -> Any:
    """The local shard of a DTensor, or any other value as it is.

    The result is the same object for as long as the shard stays in place.
    """
    if not is_dtensor(value):
        return value
    with torch.no_grad():
        shard = value.to_local()
    part = _PARTS.get(value)
    if part is None or part.data_ptr() != shard.data_ptr():
        part = nn.Parameter(shard.detach(), requires_grad=False)
        _PARTS[value] = part
        _WHOLES[part] = weakref.ref(value)
    return part.requires_grad_(value.requires_grad)


def whole_of(tensor: torch.Tensor) -> torch.Tensor | None:
    """The DTensor of a result of `part_of`, or None if it is gone. Other tensors are their own."""
    whole = _WHOLES.get(tensor)
    return tensor if whole is None else whole()
