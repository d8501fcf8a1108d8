"""This rank's part of a sharded tensor (DTensor), as an ordinary parameter with the same memory."""

from __future__ import annotations

import weakref
from typing import Any

import torch
from torch import nn
from torch.utils.weak import WeakIdKeyDictionary

_PARTS = WeakIdKeyDictionary()
_WHOLES = WeakIdKeyDictionary()


def is_dtensor(value: Any) -> bool:
    """Importing the class would take half a second, also where nothing is sharded."""
    return isinstance(value, torch.Tensor) and hasattr(value, "to_local")


def part_of(value: Any) -> Any:
    """The same object for as long as the shard stays in place. Any other value is returned as it is."""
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
    """The reverse of `part_of`. None if the sharded tensor is gone."""
    whole = _WHOLES.get(tensor)
    return tensor if whole is None else whole()
