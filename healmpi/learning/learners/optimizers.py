"""Optimizers, whose state is kept for each node. They do not load torch's compiler."""

import inspect
import itertools
import math
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import numpy as np
import torch

from healmpi.learning.learners.options import REPLACED_BY_TASK, LearnerSettings
from healmpi.learning.models.flat import FlatModel
from healmpi.learning.task import Task
from healmpi.plugins import global_generators
from healmpi.plugins.finding import importable_here
from healmpi.settings import UsageError, error_text
from healmpi.state import encode


def proximal_term(gradient: torch.Tensor, weights: torch.Tensor, mu: float) -> Callable[[], object]:
    """A function that adds FedProx's term to a gradient: mu times how far the weights have moved."""
    start = weights.clone()
    return lambda: gradient.add_(weights - start, alpha=mu)


def make(settings: LearnerSettings, parameters: Sequence[torch.nn.Parameter]) -> Adam | Sgd:
    """Create the configured optimizer.

    The fused variant passes over memory once. For Adam it takes half the time of the others. Weight
    decay is an L2 term in the gradient, except for 'adamw'.
    """
    rate, decay = settings.learning_rate, settings.weight_decay
    groups: list[dict[str, Any]] = [{"params": list(parameters)}]
    if settings.weight_decay_on == "matrices":
        matrices = [one for one in parameters if one.dim() > 1]
        others = [one for one in parameters if one.dim() < 2]
        groups = [{"params": matrices}, {"params": others, "weight_decay": 0.0}]
    if settings.optimizer != "sgd":
        apart = settings.optimizer == "adamw"
        return Adam(groups, lr=rate, weight_decay=decay, decoupled_weight_decay=apart, fused=True)
    return Sgd(groups, lr=rate, momentum=settings.momentum, weight_decay=decay, fused=True)


def shared(weights: torch.Tensor, gradient: torch.Tensor | None) -> torch.nn.Parameter:
    """A parameter for an optimizer that shares the memory of weights and gradient."""
    parameter = torch.nn.Parameter(weights, requires_grad=False)
    parameter.grad = gradient
    return parameter


class _WithoutCompiler:
    """Removes what torch's compiler and profiler add to an optimizer's methods.

    The compiler would be loaded in each process, which takes longer than loading torch itself.
    Profiling and hooks take longer than a step of a small model. The parameters need no gradient,
    so steps work in any autograd mode.
    """

    add_param_group = inspect.unwrap(torch.optim.Optimizer.add_param_group)


class Adam(_WithoutCompiler, torch.optim.Adam):
    bare_step = inspect.unwrap(torch.optim.Adam.step)


class Sgd(_WithoutCompiler, torch.optim.SGD):
    bare_step = inspect.unwrap(torch.optim.SGD.step)


class NodeOptimizer:
    """An optimizer that trains the nodes of a rank, one after another.

    A node's state includes the options of the optimizer, since some optimizers change them.

    - step: does a step
    """

    def __init__(self, optimizer: torch.optim.Optimizer):
        self.step = getattr(optimizer, "bare_step", optimizer.step)
        self._optimizer, self._groups = optimizer, optimizer.param_groups
        self._parameters = [one for group in self._groups for one in group["params"]]
        self._places = {id(one): place for place, one in enumerate(self._parameters)}
        self._rates = [group.get("lr", 0.0) for group in self._groups]
        self._new = _copy(self.state())

    def scale_rate(self, factor: float) -> None:
        """Multiply the learning rate that was configured by this factor."""
        for group, rate in zip(self._groups, self._rates, strict=True):
            group["lr"] = factor * rate

    def load(self, state: Any) -> None:
        """Continue with the state of a node; None: start without one."""
        values, options = _copy(self._new) if state is None else state
        self._optimizer.state.clear()
        for place, value in values.items():
            key = self._parameters[place] if isinstance(place, int) else place
            self._optimizer.state[key] = value
        for group, one in zip(self._groups, options, strict=True):
            group.update(one)

    def state(self) -> Any:
        """The state of the node, for `load`."""
        values = {self._places.get(id(key), key): one for key, one in self._optimizer.state.items()}
        options = [
            {name: one for name, one in group.items() if name != "params"} for group in self._groups
        ]
        return values, options


# Schedules of the learning rate. The formulas are those of nanoGPT (warm-up) and of torch's
# CosineAnnealingLR and LinearLR.


def factors(settings: LearnerSettings, cycle: int, cycles: int, steps: int) -> Iterator[float]:
    """Yield the factor of the learning rate for each step, from the start of a cycle.

    - cycle: its number, from 1. It alone decides where in the schedule a node is, so a newcomer or
      a node that was absent has the learning rate of the others
    - cycles: number of cycles of the run
    - steps: number of steps that the node does in each cycle
    """
    total, warmup = cycles * steps, settings.warmup
    rising = warmup if warmup >= 1 else int(warmup * total)
    # Cycle 0 occurs when training is timed before the run.
    for step in itertools.count(max(0, cycle - 1) * steps):
        if step < rising:
            yield (step + 1) / (rising + 1)
            continue
        passed = min(1.0, (step - rising) / max(1, total - rising))
        yield settings.final_share + (1 - settings.final_share) * _left(settings.schedule, passed)


def _left(schedule: str, passed: float) -> float:
    """The remaining share of the learning rate, from 1 to 0, after this share of the steps."""
    if schedule == "cosine":
        return (1 + math.cos(math.pi * passed)) / 2
    return 1 - passed if schedule == "linear" else 1.0


# The optimizer of a custom task.


def of_task(task: Task, flat: FlatModel, settings: LearnerSettings) -> NodeOptimizer | None:
    """The optimizer of a custom task; None if it has none.

    Raises UsageError if it cannot train several nodes, one after another.
    """

    def refusal(allowed: str) -> UsageError:
        return UsageError("task.factory", type(task).__name__, allowed)

    try:
        with importable_here():
            found = task.optimizer(flat.trainable)
    except Exception as error:
        raise refusal(f"its optimizer(parameters) failed ({error_text(error)})") from error
    if found is None:
        return None
    if not isinstance(found, torch.optim.Optimizer):
        allowed = "its optimizer(parameters) must return a torch.optim.Optimizer"
        raise refusal(f"{allowed}, not {type(found).__name__}")
    usual = LearnerSettings().of_task(task)
    for name in REPLACED_BY_TASK:
        if getattr(settings, name) != getattr(usual, name):
            allowed = f"the task has its own optimizer, so leave this option at its default, {getattr(usual, name)!r}"
            raise settings.refusal(name, allowed)
    optimizer = NodeOptimizer(found)
    try:
        same = _tried(optimizer, flat) == _tried(optimizer, flat)
    except Exception as error:
        raise refusal(
            f"its optimizer must support step() without arguments and keep only numbers and tensors in its state "
            f"({error_text(error)})"
        ) from error
    if not same:
        raise refusal(
            "its optimizer gave different results for two identical nodes; it is shared by several nodes, so it "
            "must keep everything in `state` and `param_groups`, as torch's optimizers do"
        )
    return optimizer


def _tried(optimizer: NodeOptimizer, flat: FlatModel) -> bytes:
    """The parameters of a new node after two steps. The model is restored."""
    before = flat.vector.clone()
    flat.gradient.copy_(torch.linspace(-1, 1, len(flat.gradient)))
    optimizer.load(None)
    with global_generators.seeded(1, before.is_cuda):
        optimizer.step()
        optimizer.step()
    encode(as_arrays(optimizer.state()))
    found = flat.vector.cpu().numpy().tobytes()
    flat.vector.copy_(before)
    flat.gradient.zero_()
    return found


# States as plain data.


def as_arrays(state: Any) -> Any:
    """An optimizer state with arrays instead of tensors."""
    return _converted(state, torch.Tensor, lambda one: one.cpu().numpy())


def as_tensors(state: Any, device: torch.device) -> Any:
    """The reverse of `as_arrays`. The tensors share the arrays' memory on the CPU."""
    return _converted(state, np.ndarray, lambda one: torch.from_numpy(one).to(device))


def _copy(state: Any) -> Any:
    """A copy of a state, with copies of its tensors."""
    return _converted(state, torch.Tensor, torch.clone)


def _converted(state: Any, kind: type, convert: Callable[[Any], Any]) -> Any:
    """A copy of lists and dictionaries in which objects of a kind are converted."""
    if isinstance(state, kind):
        return convert(state)
    if isinstance(state, (list, tuple)):
        return type(state)(_converted(one, kind, convert) for one in state)
    if isinstance(state, dict):
        return {name: _converted(one, kind, convert) for name, one in state.items()}
    return state
