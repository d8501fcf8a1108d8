"""Stores all parameters of a network in one flat vector.

Nodes send and average this vector. The technique is that of the gradient buckets of torch's
DistributedDataParallel and of the flat master parameters of Apex.

Frozen parameters (requires_grad = False) are not part of the vector. All nodes of a rank use those
of the module, so they are neither sent nor stored for each node.

Floating-point buffers, such as BatchNorm's running statistics, are part of the vector, so they are
sent and averaged. Those that training never changes keep their values, see constants.py. Other
buffers (integers, booleans, complex numbers) are not part of the vector. They are reset to their
initial values before each training and before each batch of an evaluation.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

from healmpi.learning.models.constants import Constants, constant_names
from healmpi.learning.models.huggingface import adapters
from healmpi.settings import UsageError

if TYPE_CHECKING:
    import torch
    from torch import nn


class FlatModel:
    """A module whose parameters are stored in one vector.

    - module: the module; its parameters and floating-point buffers are views into `vector`, its
      gradients are views into `gradient`; frozen parameters keep their own memory
    - vector: float32 [size]: trained parameters, then unused ones, then floating-point buffers,
      each in the module's order; shared ones occur once
    - gradient: float32 [number of trainable values]; the backward pass adds to it, so it must be
      set to zero before
    - parameters_view: the trainable part of `vector` as one parameter for torch.optim, with
      `gradient` as its .grad
    - size: length of `vector`
    - places: for each name of a tensor in `vector`, in that order: start, stop and shape
    - constants: the buffers that `separate_constants` has found; they are no views into `vector`
    """

    def __init__(self, module: nn.Module, unused: Collection[str] = ()):
        """unused: names of parameters that never get a gradient, but are part of the vector.

        As in torch, they are not optimized. Frozen parameters can be among them: those that the
        module itself changes.
        """
        import torch

        named = dict(module.named_parameters())
        self._trainable = {
            name: p for name, p in named.items() if p.requires_grad and name not in unused
        }
        trainable = list(self._trainable.values())
        others = [p for name, p in named.items() if name in unused]
        buffers = list(module.buffers())
        floats = [b for b in buffers if b.is_floating_point()]

        self.module = module
        self.size = sum(t.numel() for t in (*trainable, *others, *floats))
        device = trainable[0].device
        self.vector = torch.empty(self.size, device=device)
        count = sum(p.numel() for p in trainable)
        self.gradient = torch.zeros(count, device=device)
        # The tensor objects stay the same, so tied parameters stay tied.
        for tensor, view in _views(trainable + others + floats, self.vector):
            view.copy_(tensor.detach())
            tensor.data = view
        names = {id(one): name for name, one in (*module.named_buffers(), *named.items())}
        self.places: dict[str, tuple[int, int, tuple[int, ...]]] = {}
        for tensor in trainable + others + floats:
            start = int(tensor.storage_offset())
            self.places[names[id(tensor)]] = start, start + tensor.numel(), tuple(tensor.shape)
        for tensor, view in _views(trainable, self.gradient):
            tensor.grad = view
        # The backward pass never uses this parameter. Without requires_grad, an optimizer can
        # change it in place in any autograd mode.
        self.parameters_view = torch.nn.Parameter(self.vector[:count], requires_grad=False)
        self.parameters_view.grad = self.gradient

        self._others = OtherBuffers(module)
        self.constants = Constants({})
        self._names = _addresses(module)
        self._parameters = [(name, p.data_ptr()) for name, p in named.items()]
        self._unused = [(name, named[name]) for name in unused]
        lent = adapters.lent(module)
        self._frozen = [
            (name, p, _changes(p))
            for name, p in named.items()
            if not p.requires_grad and name not in unused and id(p) not in lent
        ]
        self._counts: dict[str, int] = {}

    @property
    def trainable(self) -> list[nn.Parameter]:
        """The module's parameters that are trained, in the order of `vector`."""
        return list(self._trainable.values())

    @property
    def unused(self) -> list[nn.Parameter]:
        """The parameters in `vector` that are not trained."""
        return [parameter for _, parameter in self._unused]

    def statistics(self) -> list[str]:
        """The names of the buffers and frozen parameters that the module changes in training."""
        frozen = [name for name, parameter in self._unused if not parameter.requires_grad]
        return sorted(frozen) + [name for name in self._names if name not in self.constants]

    def separate_constants(self, step: Callable[[], object]) -> None:
        """Find the buffers that training never changes, and make them independent of `vector`.

        - step: computes the gradient of a batch
        """
        before, buffers = self.vector.clone(), dict(self.module.named_buffers())
        names = constant_names(self.module, step)
        self.vector.copy_(before)
        self.gradient.zero_()
        self._counts |= dict.fromkeys(self._counts, 0)
        found = {}
        for name in names:
            buffer, start = buffers[name], int(buffers[name].storage_offset())
            buffer.data = buffer.detach().clone()
            found[name] = buffer, slice(start, start + buffer.numel())
            self._names[name] = buffer.data_ptr()
        self.constants = Constants(found)
        self.reset_others()

    def reset_others(self) -> None:
        """Reset buffers that do not follow the vector, so that nodes do not influence each other."""
        self._others.restore()
        self.constants.restore()
        self.constants.fill(self.vector)

    def check_views(self) -> None:
        """Raise UsageError if the module has replaced a buffer, which then is not in the vector."""
        if self._names:
            self._check_places("buffer", self._names.items(), dict(self.module.named_buffers()))

    def check_parameters(self) -> None:
        """Raise UsageError if a parameter was replaced, or if an unused one got a gradient."""
        self._check_places("parameter", self._parameters, dict(self.module.named_parameters()))
        self.check_unused()

    def _check_places(
        self, kind: str, places: Iterable[tuple[str, int]], now: Mapping[str, torch.Tensor]
    ) -> None:
        for name, address in places:
            if name not in now or now[name].data_ptr() != address:
                allowed = f"the module replaced {kind} {name}; it must change it in place instead"
                raise self._refusal(allowed)

    def count_gradients(self) -> None:
        """Start to count the gradients of each parameter for `check_training`.

        This takes a microsecond for each gradient.
        """
        for name, parameter in self._trainable.items():
            self._counts[name] = 0
            # A hook that referred to `self` would make a cycle that Python cannot collect.
            count = functools.partial(_count, self._counts, name)
            parameter.register_post_accumulate_grad_hook(count)

    def check_training(self, steps: int) -> None:
        """Raise UsageError if the module has not trained as `model_checks` expect.

        - steps: number of steps since the last call
        """
        self.check_views()
        self.check_unused()
        self.check_frozen()
        self.check_constants()
        # Torch does not update a parameter without a gradient. Here it would have a gradient of
        # zero, and Adam or weight decay would change it.
        for name, count in self._counts.items():
            self._counts[name] = 0
            if count < steps:
                raise self._refusal(
                    f"its module must use the same parameters in each step; {name} got a gradient "
                    f"in only {count} of the {steps} steps of a node's training"
                )

    def check_unused(self) -> None:
        """Raise UsageError if a parameter got a gradient that should never get one."""
        for name, parameter in self._unused:
            if parameter.grad is not None:
                raise self._refusal(
                    f"its module must use the same parameters in each step; {name} is "
                    "used only in some steps"
                )

    def check_frozen(self) -> None:
        """Raise UsageError if a frozen parameter was changed, since all nodes of a rank use it."""
        for name, parameter, changes in self._frozen:
            if _changes(parameter) != changes:
                raise self._refusal(
                    f"frozen parameter {name} changed partway through the run; it must change in every step or never"
                )

    def check_constants(self) -> None:
        """Raise UsageError if training has changed a buffer that was taken for a constant."""
        if name := self.constants.changed():
            raise self._refusal(
                f"buffer {name} seemed constant, but changed partway through the run; change it "
                f"by name in a method of the module, as in self.{name.rpartition('.')[2]}.copy_(...)"
            )

    def _refusal(self, allowed: str) -> UsageError:
        return UsageError("model.factory", type(self.module).__name__, allowed)


class OtherBuffers:
    """The buffers of a module that are not floating-point, with their initial values."""

    def __init__(self, module: nn.Module):
        from torch.nn.parameter import is_lazy

        self._first = [
            (part._buffers, name, buffer, buffer.clone())
            for part in module.modules()
            for name, buffer in part._buffers.items()
            if buffer is not None and not is_lazy(buffer) and not buffer.is_floating_point()
        ]

    def restore(self) -> None:
        """Put back the original tensors with their initial values.

        The module may have replaced them.
        """
        for buffers, name, buffer, first in self._first:
            buffers[name] = buffer
            buffer.copy_(first)


def _count(counts: dict[str, int], name: str, parameter: torch.Tensor) -> None:
    counts[name] += 1


def _addresses(module: nn.Module) -> dict[str, int]:
    """The memory address of each floating-point buffer."""
    return {name: one.data_ptr() for name, one in module.named_buffers() if one.is_floating_point()}


def _changes(tensor: torch.Tensor) -> int:
    """How often torch has changed a tensor in place; 0 if torch does not count."""
    return 0 if tensor.is_inference() else tensor._version


def _views(
    tensors: Sequence[torch.Tensor], vector: torch.Tensor
) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
    """Each tensor, and a part of `vector` with its shape, one after another."""
    end = 0
    for tensor in tensors:
        start, end = end, end + tensor.numel()
        yield tensor, vector[start:end].view(tensor.shape)
