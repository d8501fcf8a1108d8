"""Finds out by a trial whether an optimizer's step depends on the size of the gradient.

Class and keys do not tell: a hand-written Muon has those of SGD. So a twin of the optimizer makes
some steps on tiny tensors. It shares no object with the original that a step could change.
"""

import collections
import contextlib
import enum
import functools
import types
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

PLAIN = bool, int, float, str, type(None), enum.Enum, torch.dtype, torch.device


class Traits(NamedTuple):
    """Those of a parameter group.

    - normalizes: its step follows the rate, but not the gradient's size; None: unknown, or neither
    - decay_keys: of a decay that grows with the rate, as in AdamW. One in the gradient does not
    """

    normalizes: bool | None
    decay_keys: tuple[str, ...] = ()


SGD = Traits(normalizes=False)
EMPTY = Traits(normalizes=False)
"""Stands for a group without parameters. Only `is` tells it from SGD."""


def traits_of(optimizer: optim.Optimizer) -> list[Traits]:
    """Those of each group."""
    filled = iter(_traits_of_filled(optimizer))
    return [next(filled) if group["params"] else EMPTY for group in optimizer.param_groups]


def _filled_groups(optimizer: optim.Optimizer) -> list[dict[str, Any]]:
    return [group for group in optimizer.param_groups if group["params"]]


def _traits_of_filled(optimizer: optim.Optimizer) -> list[Traits]:
    groups = _filled_groups(optimizer)
    if isinstance(optimizer, TORCH_SGDS):
        return [SGD] * len(groups)
    if not isinstance(optimizer, TORCH_ADAMS):
        # Most classes need an empty state at first. Some Muons note in it which weights are theirs.
        for keeps_flags in False, True:
            with contextlib.suppress(Exception):  # a foreign class may need what the twin lacks
                trial = functools.partial(_last_steps, optimizer, keeps_flags)
                first = trial(RATE)
                second = trial(RATE * RATE_FACTOR, gradient=GRADIENT_FACTOR)
                third = trial(RATE / 100, decay=DECAY)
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
    optimizer: optim.Optimizer,
    keeps_flags: bool,
    rate: float,
    gradient: float = 1,
    decay: float = 0,
) -> list[float]:
    """The length of a twin's last step in each group that has parameters."""
    twin = object.__new__(type(optimizer))
    vars(twin).update(_settings_in(vars(optimizer)), defaults=_settings_in(optimizer.defaults))
    groups = [_settings_in({**group, "lr": rate}) for group in optimizer.param_groups]
    weights = []
    state = collections.defaultdict[torch.Tensor, dict[str, Any]](dict)
    for group, original in zip(groups, optimizer.param_groups, strict=True):
        group.update(dict.fromkeys(group.keys() & DECAY_KEYS, decay), params=[])
        for tensor in original["params"][:1]:
            weight = torch.ones([SIDE] * tensor.dim(), device=tensor.device).requires_grad_()
            weights.append(weight)
            group["params"].append(weight)
            if keeps_flags:
                entries = optimizer.state.get(tensor, {}).items()
                state[weight] = {key: flag for key, flag in entries if isinstance(flag, bool | str)}
    optim.Optimizer.__setstate__(twin, {"state": state, "param_groups": groups})
    generator = torch.Generator().manual_seed(0)
    for _ in range(STEPS):
        before = [weight.clone() for weight in weights]
        for weight in weights:
            noise = torch.randn(weight.shape, generator=generator, device=generator.device)
            weight.grad = gradient * noise.to(weight)
        twin.step()
    return [float(weight.dist(former)) for weight, former in zip(weights, before, strict=True)]


def _is_plain_function(value: object) -> bool:
    """A closure may hold the original, like the `step` that a scheduler puts into it."""
    return isinstance(value, types.FunctionType) and value.__closure__ is None


def _settings_in(values: Mapping[str, Any]) -> dict[str, Any]:
    """Copies of those that are plain."""
    settings: dict[str, Any] = {}
    for name, value in values.items():
        if isinstance(value, torch.Tensor) and value.numel() == 1:
            settings[name] = value.clone()
        elif isinstance(value, PLAIN) or _is_plain_function(value):
            settings[name] = value
        elif type(value) is dict and all(isinstance(item, PLAIN) for item in value.values()):
            settings[name] = value.copy()
        elif isinstance(value, tuple | list) and all(isinstance(item, PLAIN) for item in value):
            settings[name] = value[:]
    return settings
