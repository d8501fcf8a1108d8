"""Passes images through a network with their channels last in memory, if a trial shows it works.

Convolutions and pooling on a CPU are faster in this memory format, and torch's layers pass it on
from their input to their output. So the network itself stays as it is. Only last bits change, and
which elements dropout drops.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Any

import torch
from torch import nn
from torch.overrides import TorchFunctionMode
from torch.utils._pytree import tree_leaves, tree_map_only

from healmpi.learning.models.flat import FlatModel
from healmpi.plugins import global_generators

FEWEST_CHANNELS = 16
"""A network gains if a convolution has so many outputs. With 4, it trains a fifth slower."""

OUTPUT_TOLERANCE = 1e-4
"""The share by which rounding may change outputs and buffers."""

GRADIENT_TOLERANCE = 0.05
"""The same for gradients, which jump where rounding turns a ReLU on or moves a maximum."""

Network = Callable[[torch.Tensor], Any]


def gains(module: nn.Module, input_shape: tuple[int, ...]) -> bool:
    """Whether a network is one of those that are faster with channels last."""
    convolutions = [part for part in module.modules() if isinstance(part, nn.Conv2d)]
    is_wide = any(part.out_channels >= FEWEST_CHANNELS for part in convolutions)
    return is_wide and len(input_shape) == 3


class ChannelsLast:
    """Calls a network with channels-last images. Its outputs are contiguous, as a task expects."""

    def __init__(self, flat: FlatModel):
        self._module = flat.module
        self._untrained = [*flat.module.buffers(), *flat.unused]

    def __call__(self, x: torch.Tensor) -> Any:
        # `contiguous` would leave images with one channel as they are.
        outputs = self._module(x.clone(memory_format=torch.channels_last))
        return tree_map_only(torch.Tensor, torch.Tensor.contiguous, outputs)

    def attempt[Value](self, compute: Callable[[Network], Value]) -> Value:
        """Return `compute(network)`, with channels last unless that fails.

        No trial reaches a branch that a network takes rarely. If that calls `view` on a feature map,
        the batch passes again in the usual format, with the same buffers and random numbers.
        """
        generators = global_generators.states()
        before = [tensor.detach().clone() for tensor in self._untrained]
        try:
            return compute(self)
        except RuntimeError, AssertionError:
            global_generators.restore(generators)
            for tensor, values in zip(self._untrained, before, strict=True):
                tensor.data.copy_(values)
        return compute(lambda x: self._module(x.clone()))


def works(flat: FlatModel, x: torch.Tensor, sizes: Collection[int]) -> bool:
    """Whether a network computes the same outputs, gradients and buffers in both formats.

    - flat: a network that is used for nothing else
    - x: as many samples as the largest of `sizes`, the same on every rank
    - sizes: the numbers of samples in the batches that are tried
    """
    trained = flat.parameters_view
    cases = [(True, size) for size in sorted(sizes)]
    cases += [(False, size) for size in sorted({1, *sizes})]
    with global_generators.seeded(0):
        # A layer that begins with zeros would hide what the layers before it compute.
        trained.add_(torch.randn_like(trained) * (trained == 0), alpha=0.01)
        start = flat.vector.clone()
        for seed, (is_training, size) in enumerate(cases):
            results = []
            for network in (ChannelsLast(flat), flat.module):
                flat.vector.copy_(start)
                flat.reset_others()
                flat.module.train(is_training)
                global_generators.seed_all(seed)
                try:
                    results.append(_pass(flat, network, x[:size].clone()))
                except Exception, SystemExit:
                    return False
            (values, gradients), (usual_values, usual_gradients) = results
            if not _are_close(values, usual_values, OUTPUT_TOLERANCE):
                return False
            if not _are_close(gradients, usual_gradients, GRADIENT_TOLERANCE):
                return False
    return True


def keeps_samples_apart(flat: FlatModel, x: torch.Tensor) -> bool:
    """Whether an evaluation gives the same tensor for these samples together and in two parts."""
    # With other scales, no statistic of the samples is the same in both parts.
    x = x * torch.linspace(0.5, 2, len(x)).view(-1, 1, 1, 1)
    network, start = ChannelsLast(flat), flat.vector.clone()
    flat.module.eval()
    with global_generators.seeded(0), torch.no_grad():
        try:
            together = network(x)
            apart = torch.cat([network(part) for part in x.tensor_split(2)])
        except Exception, SystemExit:
            return False
    is_same = _are_close(_copies([apart]), _copies([together]), OUTPUT_TOLERANCE)
    return is_same and torch.equal(flat.vector, start)


def _pass(
    flat: FlatModel, network: Network, x: torch.Tensor
) -> tuple[list[torch.Tensor], list[torch.Tensor]]:
    """The outputs and buffers after a batch, and the gradients if the network is training."""
    flat.gradient.zero_()
    with _SameRandomNumbers(), torch.set_grad_enabled(flat.module.training):
        # Any other object could hide feature maps from `ChannelsLast`. It has no `detach`, and fails.
        outputs = [leaf for leaf in tree_leaves(network(x)) if leaf is not None]
    # A random direction stands for the loss, since a custom task may depend on the rank's data.
    # Passed as a gradient, it would make torch import sympy, which takes a second.
    losses = [(output * torch.randn(output.shape)).sum() for output in outputs]
    torch.autograd.backward([loss for loss in losses if loss.requires_grad])
    values = [*outputs, flat.vector[len(flat.gradient) :]]
    gradients = [parameter.grad for parameter in flat.trainable if parameter.grad is not None]
    return _copies(values), _copies(gradients)


def _copies(tensors: Sequence[torch.Tensor]) -> list[torch.Tensor]:
    return [tensor.detach().to(torch.float32, copy=True) for tensor in tensors]


def _are_close(
    found: Sequence[torch.Tensor], usual: Sequence[torch.Tensor], tolerance: float
) -> bool:
    if [tensor.shape for tensor in found] != [tensor.shape for tensor in usual]:
        return False
    norms = [tensor.norm().item() for tensor in usual]
    least = 1e-3 * max(norms)  # a gradient that is zero in theory has rounding errors
    return all(
        (tensor - other).norm() <= tolerance * (norm + least)
        for tensor, other, norm in zip(found, usual, norms, strict=True)
    )


class _SameRandomNumbers(TorchFunctionMode):
    """Lets dropout and noise hit the same elements in both formats. torch draws in memory order."""

    NAMES = ("dropout", "rand", "bernoulli", "normal_", "uniform_", "rrelu")

    def __torch_function__(
        self, function: Any, types: Any, arguments: Sequence[Any] = (), keywords: Any = None
    ) -> Any:
        keywords = keywords or {}
        is_random = any(name in getattr(function, "__name__", "") for name in self.NAMES)
        if not (is_random and arguments and isinstance(arguments[0], torch.Tensor)):
            return function(*arguments, **keywords)
        given, *others = arguments
        plain = given.contiguous()
        version = plain._version
        result = function(plain, *others, **keywords)
        if result is plain:  # it was changed in place, or not at all
            return given if plain is given or plain._version == version else given.copy_(result)
        return torch.empty_like(given, dtype=result.dtype).copy_(result)
