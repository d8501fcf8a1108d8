"""Checks that the samples of a batch do not affect each other's gradients, as DP-SGD needs.

It records the forward calls of the first steps, and replays them (learning/privacy/trial.py).
"""

import contextlib
import functools
from collections import Counter
from collections.abc import Callable
from typing import Any

import torch
from torch import nn
from torch.utils._pytree import tree_flatten, tree_leaves, tree_unflatten

from healmpi.learning.privacy.sample_gradients import SampleGradients
from healmpi.learning.privacy.trial import TOLERANCE, Batch, Trial
from healmpi.peer.privacy.dp_sgd.hooks import surround
from healmpi.peer.privacy.dp_sgd.penalties import Samples, as_plain
from healmpi.settings import UsageError

VALIDATED_STEPS = 2
"""The number of steps that are replayed.

A layer that starts at zero hides the gradients of those before it, but only in the first step.
"""

TOLERANCE_ULPS = 8
"""A gradient may be off by so many units in the last place of its dtype."""

NOT_TRIED = (
    "so healmpi cannot try whether samples affect each other there, which would void epsilon"
)


class ForwardCall:
    """One call of the model, or of a part of it, by the loop."""

    def __init__(self, module: nn.Module, args: Any, kwargs: Any):
        self.module = module
        given, self._form = tree_flatten((args, kwargs))
        self._marked = [place for place, leaf in enumerate(given) if isinstance(leaf, Samples)]
        self._leaves = [_detached(leaf) for leaf in as_plain(given)]
        self._device = next(module.parameters()).device.type
        is_cast = torch.is_autocast_enabled(self._device)
        self._cast = torch.get_autocast_dtype(self._device) if is_cast else None

    def batch(self, samples: int) -> Batch | None:
        """The call as a batch of so many samples; None if these are all equal."""
        places = self._marked or range(len(self._leaves))
        by_sample = [place for place in places if _has_rows(self._leaves[place], samples)]
        tables = [self._leaves[place] for place in by_sample]
        if samples < 2 or (tables and all((table == table[:1]).all() for table in tables)):
            return None
        outputs = functools.partial(self._outputs, by_sample)
        return Batch(samples, outputs, _any_loss, self._tolerance(), can_choose=bool(by_sample))

    def _outputs(self, by_sample: list[int], chosen: torch.Tensor) -> Any:
        leaves = [_detached(leaf) for leaf in self._leaves]
        for place in by_sample:
            leaves[place] = leaves[place][chosen]
        args, kwargs = tree_unflatten(leaves, self._form)
        casting = torch.autocast(self._device, self._cast) if self._cast else None
        with casting or contextlib.nullcontext():
            return self.module(*args, **kwargs)

    def _tolerance(self) -> float:
        types = {parameter.dtype for parameter in self.module.parameters()}
        if self._cast:
            types.add(self._cast)
        if self._device != "cpu":
            types.add(torch.float16)  # TF32 has as few digits
        steps = [torch.finfo(kind).eps for kind in types if kind.is_floating_point]
        return max(TOLERANCE, TOLERANCE_ULPS * max(steps))


def _detached(leaf: Any) -> Any:
    return leaf.detach().clone() if isinstance(leaf, torch.Tensor) else leaf


def _has_rows(leaf: Any, samples: int) -> bool:
    is_dense = isinstance(leaf, torch.Tensor) and leaf.layout == torch.strided
    return is_dense and leaf.shape[:1] == (samples,)


def _tensors_in(outputs: Any) -> list[torch.Tensor]:
    """The tensors with a gradient, also those that are attributes of an object."""
    tensors = []
    for leaf in tree_leaves(outputs):
        if isinstance(leaf, torch.Tensor):
            tensors.append(leaf)
        else:
            tensors += tree_leaves(getattr(leaf, "__dict__", None))
    return [leaf for leaf in as_plain(tensors) if getattr(leaf, "requires_grad", None) is True]


def _any_loss(outputs: Any, places: torch.Tensor, counted: slice) -> torch.Tensor:
    """A stand-in for the loop's unknown loss: the counted samples' outputs, weighted at random."""
    tensors = _tensors_in(outputs)
    by_sample = [tensor for tensor in tensors if _has_rows(tensor, len(places))]
    generator = torch.Generator().manual_seed(1)
    terms = []
    for tensor in by_sample or tensors:
        weights = torch.randn(tensor.shape, generator=generator).to(tensor.device)
        weighted = tensor.float() * weights
        terms.append((weighted[counted] if by_sample else weighted).sum())
    if not terms:
        raise TypeError("it returns no tensor with a gradient")
    return torch.stack(terms).sum()


class ForwardValidator:
    """Records the outermost forward calls of the model and its parts, and replays them.

    - begins: is called before each of them that may lead to gradients
    - warn: logs a warning once
    """

    def __init__(
        self, gradients: SampleGradients, begins: Callable[[], None], warn: Callable[[str], None]
    ):
        self._gradients = gradients
        self._begins = begins
        self._warn = warn
        self._depth = 0
        self._passed = Counter[nn.Module]()
        self._due: dict[nn.Module, ForwardCall] = {}
        inside = {
            part for layer in gradients.layers for part in layer.modules() if part is not layer
        }
        for part in gradients.module.modules():
            if part not in inside and any(weight.requires_grad for weight in part.parameters()):
                surround(gradients.module, part, self._before, self._after)

    def _before(self, module: nn.Module, args: Any, kwargs: Any) -> None:
        self._depth += 1
        if self._depth == 1 and module.training and torch.is_grad_enabled():
            self._begins()
            if self._passed[module] < VALIDATED_STEPS:
                self._due[module] = ForwardCall(module, args, kwargs)

    def _after(self, module: nn.Module, args: Any, kwargs: Any, output: Any) -> None:
        self._depth = max(0, self._depth - 1)

    def forget(self) -> None:
        self._due = {}

    def check(self, samples: int) -> None:
        """Replay the calls recorded in this step. Raises UsageError, and overwrites `grad`."""
        calls = [*self._due.values()]
        self.forget()
        if len(calls) > 1:
            self._warn(f"the loop joins the parts of the model itself, {NOT_TRIED}")
        self._depth += 1  # these are no calls of the loop
        try:
            for call in calls:
                if batch := call.batch(samples):
                    self._try(batch)
                    self._passed[call.module] += 1
        finally:
            self._depth -= 1

    def _try(self, batch: Batch) -> None:
        if not batch.can_choose:
            self._warn(f"no argument of the model has a row for each sample, {NOT_TRIED}")
        trial = Trial(self._gradients, batch)
        try:
            trial.check()
        except UsageError:
            if trial.is_repeatable():
                raise
            self._warn(
                f"the model gives other results in each pass, whatever the seed, {NOT_TRIED}"
            )
