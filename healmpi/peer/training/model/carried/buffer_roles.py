"""Decides which buffers are averaged, and which are only copied to newcomers (carried_state.py).

That depends on their values and shapes when a training begins: a fresh quantization observer is
infinite or empty, and one from a checkpoint is not. So a later peer follows its team's description.
"""

import math
import re
from collections.abc import Mapping
from typing import NamedTuple

import torch
from torch import nn

from healmpi.learning.models.constants import LARGEST
from healmpi.peer.protocol.schema import SHAPE
from healmpi.peer.training.model.carried.carried_state import Tensors, can_be_carried
from healmpi.peer.training.model.vector.plain_names import PlainNames
from healmpi.peer.training.model.vector.tensor_kinds import is_dense

SPEC_PATTERN = re.compile(r"\[((?:\d{1,15}(?:, \d{1,15})*)?)\](?: of \w+)?")
"""A tensor's entry in a model's description, such as "[2, 3]" or "[] of int64"."""


class BufferRoles(NamedTuple):
    """A model's buffers by role and name, with the shapes that its description lists.

    - averaged, counters: the floating-point buffers, and the integer and boolean ones
    - stand_ins: what takes a buffer's place in the vector once it has grown from one value or none
    - adopted: the buffers that no longer have the values or shapes with which their team began
    """

    averaged: dict[str, torch.Tensor]
    counters: dict[str, torch.Tensor]
    stand_ins: dict[str, torch.Tensor]
    adopted: set[str]


def roles_of(buffers: Tensors, team: Mapping[str, str] | None) -> BufferRoles:
    """Sort buffers into their roles.

    - team: a description that `can_follow` has accepted. Placeholders grow to its shapes
    """
    roles = BufferRoles({}, {}, {}, set())
    for name, buffer in buffers.items():
        own_shape = tuple(buffer.shape) if _is_listed(buffer) else None
        shape = own_shape if team is None else _shape_in(team.get(SHAPE + name, ""))
        if shape != own_shape:
            roles.adopted.add(name)
        if shape is None:
            continue
        if buffer.shape != shape and not _is_placeholder(shape):
            buffer.data = buffer.new_zeros(shape)
        listed = buffer if buffer.shape == shape else buffer.new_zeros(shape)
        if not buffer.is_floating_point():
            roles.counters[name] = listed
            continue
        roles.averaged[name] = listed
        if _is_placeholder(shape):
            roles.stand_ins[name] = listed.detach().clone()
    return roles


def can_follow(module: nn.Module, own: Mapping[str, str], team: Mapping[str, str]) -> bool:
    """Whether two descriptions differ, but only as those of a fresh and a trained model do."""
    buffers = {SHAPE + name: buffer for name, buffer in PlainNames(module).buffers.items()}
    differing = [key for key in {*own, *team} if own.get(key) != team.get(key)]
    return bool(differing) and all(
        key in buffers and _fits(buffers[key], team.get(key)) for key in differing
    )


def _fits(buffer: torch.Tensor, text: str | None) -> bool:
    if text is None:
        return buffer.is_floating_point()
    shape = _shape_in(text)
    if shape is None or not is_dense(buffer) or buffer.is_complex():
        return False
    return buffer.shape == shape or _is_placeholder(shape) or _is_placeholder(buffer.shape)


def _is_listed(buffer: torch.Tensor) -> bool:
    if is_dense(buffer) and buffer.is_floating_point():
        return bool((buffer.float().abs() <= LARGEST).all())
    return can_be_carried(buffer)


def _is_placeholder(shape: tuple[int, ...]) -> bool:
    """Whether a shape has at most one value, like a buffer that the first batch will resize."""
    return math.prod(shape) <= 1


def _shape_in(text: str) -> tuple[int, ...] | None:
    form = SPEC_PATTERN.fullmatch(text)
    return None if form is None else tuple(map(int, re.findall(r"\d+", form[1])))
