"""Tells the weights in an optimizer's state from its moments.

Lookahead keeps slow weights there, schedule-free methods their `z`, and some optimizers a master
copy. Weights must move with the model, and moments must not.
"""

from collections.abc import Iterator, Mapping
from typing import Any

import torch
from torch.optim import Optimizer

from healmpi.peer.training.model.vector.local_shards import part_of, whole_of
from healmpi.peer.training.model.vector.tensor_kinds import is_ordinary

WEIGHT_KEYS = frozenset(
    (
        "cached_params",
        "lookahead_slow_buff",
        "master",
        "master_param",
        "master_weight",
        "slow",
        "slow_buffer",
        "slow_param",
        "slow_params",
    )
)
"""Keys that mean weights. Under any other key they are known by being near the parameters."""

NON_WEIGHT_WORDS = ("exp_avg", "mom", "grad", "velocity", "anchor", "prox")
"""Words in the keys of what must not move, but may be near the parameters."""

WEIGHT_RTOL = 0.25
"""Weights first appear at most so far from the parameters, relative to their norm."""

FEW_VALUES = 16
WEIGHT_RTOL_IF_FEW = 0.001
"""The tolerance for fewer than FEW_VALUES values, which a moment could come near by chance."""


class StateWeights:
    """The weights in the state of one optimizer. It holds no reference to the optimizer."""

    def __init__(self) -> None:
        self._judged: set[Any] = set()
        self.keys: list[Any] = []

    def judge(self, optimizer: Optimizer, pending: Mapping[int, torch.Tensor]) -> None:
        """Decide for each new key of the optimizer's state whether it holds weights.

        - pending: by the id of a parameter, the change of it that its state may not have had
        """
        states = states_of(optimizer)
        for key in set().union(*states.values()) - self._judged:
            self._judged.add(key)
            is_of_torch = type(optimizer).__module__.startswith("torch.optim.")
            may_be = not is_of_torch and not any(word in str(key) for word in NON_WEIGHT_WORDS)
            if key in WEIGHT_KEYS or (may_be and _is_near(states, key, pending)):
                self.keys.append(key)

    def of(self, optimizer: Optimizer, parameter: torch.Tensor) -> Iterator[torch.Tensor]:
        """The weights that the optimizer keeps for this one of its parameters."""
        state = optimizer.state.get(whole_of(parameter), {}) if self.keys else {}  # type: ignore[arg-type]
        values = (part_of(state.get(key)) for key in self.keys)
        return (value for value in values if _is_like(value, parameter))


def states_of(optimizer: Optimizer) -> dict[torch.Tensor, dict[Any, Any]]:
    """The state of each parameter. Some optimizers keep more in `state`, or have none."""
    states = getattr(optimizer, "state", None)
    if not isinstance(states, dict):
        return {}
    return {
        parameter: state
        for parameter, state in [*states.items()]
        if isinstance(parameter, torch.Tensor) and isinstance(state, dict)
    }


def distance(first: torch.Tensor, second: torch.Tensor) -> float:
    """The Euclidean distance of two tensors of one size, whatever their types and devices."""
    difference = first.detach().cpu().float().reshape(second.shape) - second.detach().cpu()
    return float(difference.norm())


def _is_like(value: Any, parameter: torch.Tensor) -> bool:
    if not is_ordinary(value):
        return False
    is_flat = value.shape == (parameter.numel(),) and value.is_contiguous()
    return bool(value.shape == parameter.shape or is_flat)


def _is_near(
    states: dict[torch.Tensor, dict[Any, Any]], key: Any, pending: Mapping[int, torch.Tensor]
) -> bool:
    count = 0
    squared_distance = 0.0
    squared_norm = 0.0
    for whole, state in states.items():
        parameter = part_of(whole)
        kept = part_of(state.get(key))
        if _is_like(kept, parameter):
            kept = kept.detach().cpu()
            present = parameter.detach().cpu().float()
            earlier = present - pending.get(id(parameter), 0.0)
            count += parameter.numel()
            squared_distance += min(distance(kept, present), distance(kept, earlier)) ** 2
            squared_norm += float(kept.float().norm()) ** 2
    near = WEIGHT_RTOL if count >= FEW_VALUES else WEIGHT_RTOL_IF_FEW
    return squared_distance < near**2 * squared_norm
