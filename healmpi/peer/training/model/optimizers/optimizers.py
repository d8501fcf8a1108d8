"""The optimizers that train a model: those that the user has named, or else any of the process.

Only the second case needs torch's global hook, and a search through the garbage collector.
"""

from collections.abc import Collection
from typing import Any

import torch
from torch.optim import Optimizer

from healmpi.peer.training.model.carried.carried_state import sample_of
from healmpi.peer.training.model.optimizers.master_weights import living_tensors, memory_of
from healmpi.peer.training.model.optimizers.optimizer_state import WEIGHT_RTOL, distance, states_of
from healmpi.peer.training.model.optimizers.step_hook import STEP_HOOK, StepHook
from healmpi.peer.training.model.vector.local_shards import part_of
from healmpi.peer.training.model.vector.tensor_kinds import is_ordinary
from healmpi.settings import UsageError


class Optimizers:
    """Where to look for the steps and the master weights of one model. Raises UsageError.

    - given: the argument `optimizer` of Peer
    - parameters: all that the model has
    - named: those in `given`, and all that they wrap
    - hook: tells of the steps
    """

    def __init__(self, given: Any, parameters: Collection[torch.Tensor]):
        self.named = unwrapped(given)
        if self.named and not any(_trains(parameters_of(one), parameters) for one in self.named):
            why = (
                "it has neither parameters of the model nor master copies of them; expected the "
                "optimizer that trains this model, made after the model was wrapped or sharded"
            )
            raise UsageError("optimizer", type(given).__name__, why)
        self.hook = StepHook(self.named) if self.named else STEP_HOOK

    def masters_of(self, parameters: Collection[torch.Tensor]) -> set[torch.Tensor]:
        """The tensors in the named groups that train these parameters. Ask before any load."""
        groups = [group["params"] for one in self.named for group in one.param_groups]
        ours = (group for group in groups if _trains([*map(part_of, group)], parameters))
        return {tensor for group in ours for tensor in group}

    def possible_masters(self, most_values: int) -> list[torch.Tensor]:
        """The tensors up to this size among which the loop may keep copies of the weights."""
        if not self.named:
            return [*living_tensors(most_values)]
        held: list[Any] = []
        for optimizer in self.named:
            held += parameters_of(optimizer)
            held += _attributes_of(optimizer)
            held += [value for state in states_of(optimizer).values() for value in state.values()]
        return [value for value in held if is_ordinary(value) and value.numel() <= most_values]


def unwrapped(given: Any) -> list[Optimizer]:
    """The optimizers in the argument `optimizer`, and all that they wrap. Raises UsageError."""
    if given is None:
        return []
    waiting = [*given] if isinstance(given, list | tuple) and given else [given]
    for value in waiting:
        if not _is_optimizer(value):
            why = "expected a torch optimizer, or a list of one or more"
            raise UsageError("optimizer", type(value).__name__, why)
    by_id: dict[int, Optimizer] = {}
    while waiting:
        optimizer = waiting.pop()
        if id(optimizer) not in by_id:
            by_id[id(optimizer)] = optimizer
            waiting += filter(_is_optimizer, _attributes_of(optimizer))
    return [*by_id.values()]


def parameters_of(optimizer: Optimizer) -> list[torch.Tensor]:
    groups = getattr(optimizer, "param_groups", ())
    return [part_of(parameter) for group in groups for parameter in group["params"]]


def _is_optimizer(value: Any) -> bool:
    """Some wrappers have only the interface of torch's class."""
    if isinstance(value, Optimizer):
        return True
    return hasattr(type(value), "step") and hasattr(value, "param_groups")


def _attributes_of(optimizer: Optimizer) -> list[Any]:
    """The values of its attributes, with the items of a list or dictionary in its place."""
    values: list[Any] = []
    for value in getattr(optimizer, "__dict__", {}).values():
        items = [*value.values()] if type(value) is dict else value
        values += items if type(items) in (list, tuple) else [items]
    return values


def _trains(optimized: list[torch.Tensor], parameters: Collection[torch.Tensor]) -> bool:
    """Whether an optimizer's tensors have one of these parameters, or seem to be master weights."""
    if not optimized:
        return False
    if {*map(id, optimized)} & {*map(id, parameters)}:
        return True
    if {*map(memory_of, optimized)} & {*map(memory_of, parameters)}:
        return True
    # Small tensors, such as those of a norm, begin alike in all models.
    largest = max(optimized, key=torch.numel)
    alike = [parameter for parameter in parameters if parameter.numel() == largest.numel()]
    if alike:
        return any(_is_near(largest, parameter) for parameter in alike)
    has_room = any(parameter.numel() < largest.numel() for parameter in parameters)
    return largest.dim() == 1 and has_room  # a flat buffer


def _is_near(master: torch.Tensor, parameter: torch.Tensor) -> bool:
    sample = sample_of(parameter).float()
    return distance(sample_of(master), sample) <= WEIGHT_RTOL * float(sample.norm())
