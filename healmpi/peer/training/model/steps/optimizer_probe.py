"""Finds out by a trial whether an optimizer's step depends on the size of the gradient.

Class and keys do not tell: a hand-written Muon has those of SGD. So a twin of the optimizer makes
some steps on tiny tensors. It shares no object with the original that a step could change.
"""

from __future__ import annotations

import collections
import contextlib
from collections.abc import Mapping
from typing import Any, NamedTuple

import torch
from torch import optim

TORCH_ADAMS = optim.Adam, optim.AdamW, optim.Adamax, optim.NAdam, optim.SparseAdam, optim.RMSprop
TORCH_SGDS = optim.SGD, optim.ASGD, optim.LBFGS
"""These need no trial."""

SIDE = 8
STEPS = 8
"""RAdam begins with five steps of SGD."""

RATE = 0.01
RATE_FACTOR = 4
GRADIENT_FACTOR = 0.01
"""The second trial has these multiples of the first one's rate and gradients."""

DECAY_KEYS = "weight_decay", "wd"
DECAY = 1000.0
"""The third trial has this decay at a hundredth of the rate. Only a decoupled one moves it far."""

PLAIN = bool, int, float, str, type(None), torch.dtype, torch.device


class Traits(NamedTuple):
    """Those of a parameter group.

    - normalizes: its step follows the rate, but not the gradient's size; None: unknown, or neither
    - decay_keys: of a decay that grows with the rate, as in AdamW. One in the gradient does not
    """

    normalizes: bool | None
    decay_keys: tuple[str, ...] = ()


SGD = Traits(normalizes=False)


def traits_of(optimizer: optim.Optimizer) -> list[Traits]:
    groups = optimizer.param_groups
    if isinstance(optimizer, TORCH_SGDS):
        return [SGD] * len(groups)
    if not isinstance(optimizer, TORCH_ADAMS):
        with contextlib.suppress(Exception):  # a foreign class may need what the twin lacks
            first = _last_steps(optimizer, RATE)
            second = _last_steps(optimizer, RATE * RATE_FACTOR, gradient=GRADIENT_FACTOR)
            third = _last_steps(optimizer, RATE / 100, decay=DECAY)
            return [*map(_traits_by_steps, first, second, third, strict=False)]
    is_usually_decoupled = not isinstance(optimizer, (optim.Adamax, optim.RMSprop))
    return [
        Traits(
            has_adams_keys(group) or None,
            DECAY_KEYS if group.get("decoupled_weight_decay", is_usually_decoupled) else (),
        )
        for group in groups
    ]


def _traits_by_steps(first: float, second: float, third: float) -> Traits:
    if second / first <= 0.5:
        return SGD
    return Traits(second / first >= 2 or None, DECAY_KEYS if 1 < third / first < DECAY else ())


def has_adams_keys(group: Mapping[str, Any]) -> bool:
    return "betas" in group or "eps" in group


@torch.no_grad()
def _last_steps(
    optimizer: optim.Optimizer, rate: float, gradient: float = 1, decay: float = 0
) -> list[float]:
    """The length of a twin's last step in each group."""
    twin = object.__new__(type(optimizer))
    vars(twin).update(_settings_in(vars(optimizer)), defaults=_settings_in(optimizer.defaults))
    groups = [_settings_in(group) | {"lr": rate} for group in optimizer.param_groups]
    weights = []
    for group, original in zip(groups, optimizer.param_groups, strict=True):
        tensor = original["params"][0]
        weights.append(torch.ones([SIDE] * tensor.dim(), device=tensor.device).requires_grad_())
        group.update(dict.fromkeys(group.keys() & DECAY_KEYS, decay), params=weights[-1:])
    optim.Optimizer.__setstate__(
        twin, {"state": collections.defaultdict(dict), "param_groups": groups}
    )
    generator = torch.Generator().manual_seed(0)
    for _ in range(STEPS):
        before = [weight.clone() for weight in weights]
        for weight in weights:
            weight.grad = gradient * torch.randn(weight.shape, generator=generator).to(weight)
        twin.step()
    return [float(weight.dist(former)) for weight, former in zip(weights, before, strict=True)]


def _settings_in(values: Mapping[str, Any]) -> dict[str, Any]:
    """Copies of those that are plain."""
    settings: dict[str, Any] = {}
    for name, value in values.items():
        if isinstance(value, torch.Tensor) and value.numel() == 1:
            settings[name] = value.clone()
        elif isinstance(value, PLAIN):
            settings[name] = value
        elif isinstance(value, tuple | list) and all(isinstance(item, PLAIN) for item in value):
            settings[name] = value[:]
    return settings
