"""Fast convolution and pooling layers for training LeNet5 on a CPU.

They use matrix products and hand-written gradients. Arrays of samples have the shape
[channels, rows, columns, samples]. With the samples last, patches are copied in long contiguous
pieces, and the processor can use vector instructions.

A convolution and its pooling are one matrix product: patches at every second row and column times
four shifted copies of each kernel. With average pooling, one merged 6 x 6 kernel of stride 2
replaces both. torch's own layers take almost twice as long. Batching several nodes gains nothing,
whether as a grouped convolution or as one matrix product.
"""

from collections.abc import Sequence
from typing import Any

import torch
from torch import nn
from torch.nn.functional import avg_pool2d, conv2d, pad

from healmpi.learning import cross_entropy


class PooledConv2d(nn.Conv2d):
    """Conv2d followed by AvgPool2d(2), as one convolution with stride 2.

    Averaging four neighbouring outputs equals convolving with a kernel that is one row and one
    column larger. This takes a third of the arithmetic and needs no intermediate array. The
    parameters are those of Conv2d.
    """

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return conv2d(x, merged(self.weight), self.bias, stride=2, padding=self.padding)


def merged(weight: torch.Tensor) -> torch.Tensor:
    """Kernels combined with 2 x 2 averaging: [..., side, side] -> [..., side + 1, side + 1]."""
    return avg_pool2d(pad(weight, (1, 1, 1, 1)), 2, stride=1)


def through_relu(gradient: torch.Tensor, out: torch.Tensor) -> torch.Tensor:
    """The gradient of ReLU: passed on where its output `out` is above 0."""
    return torch.ops.aten.threshold_backward(gradient, out, 0)


Kept = tuple[torch.Tensor, ...]
"""Arrays that a layer stores in its forward pass to compute its gradient."""


class WithoutAutograd(nn.Sequential):
    """A network that trains on a CPU without autograd.

    Most of its operations are short, so autograd would take a quarter of the training time. If
    autograd is enabled or the input is on a GPU, the network uses torch's layers; otherwise it uses
    `layers`.
    """

    def __init__(self, modules: Any, layers: Sequence[Layer]):
        """Create the network.

        - modules: torch's layers by name, as for Sequential
        - layers: the equivalent layers from this file, which share their parameters
        """
        super().__init__(modules)
        self._layers = layers

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Map float32 [samples, channels, height, width] to float32 [samples, classes]."""
        if torch.is_grad_enabled() or x.device.type != "cpu":
            return super().forward(x)
        x = _samples_last(x)
        for layer in self._layers:
            x, _ = layer.forward(x)
        return x.t()

    @torch.inference_mode()
    def backward(self, x: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        """Compute the gradient of the mean cross entropy. Returns the loss.

        - x: float32 [samples, channels, height, width]
        - labels: int64 [samples]

        The gradient overwrites the parameters' `grad`.
        """
        passed, x = [], _samples_last(x)
        for layer in self._layers:
            x, kept = layer.forward(x)
            passed.append((layer, x, kept))
        found, gradient = cross_entropy.log_likelihood(x, labels[None])
        gradient /= len(labels)
        for layer, out, kept in reversed(passed):
            gradient = layer.back(gradient, out, kept)
        return found.mean().neg_()


def _samples_last(x: torch.Tensor) -> torch.Tensor:
    """[samples, ...] -> [..., samples]."""
    return x.flatten(1).t().contiguous().view(*x.shape[1:], len(x))


class Layer:
    """Base class of layers with a gradient written by hand.

    - module: torch's layer, whose parameters are used
    """

    def __init__(self, module: nn.Conv2d | nn.Linear):
        assert module.bias is not None
        self._weight, self._bias = module.weight, module.bias

    @property
    def _gradients(self) -> tuple[torch.Tensor, torch.Tensor]:
        """The arrays for the gradients of weight and bias."""
        weight, bias = self._weight.grad, self._bias.grad
        assert weight is not None and bias is not None, (
            "FlatModel creates the gradients of parameters"
        )
        return weight, bias

    def forward(self, x: torch.Tensor) -> tuple[torch.Tensor, Kept]:
        """The output, and the arrays that `back` needs."""
        raise NotImplementedError

    def back(self, gradient: torch.Tensor, out: torch.Tensor, kept: Kept) -> torch.Tensor:
        """Write the gradients of the parameters. Returns the gradient of the input.

        - gradient: gradient of the output
        - out: the output
        - kept: what `forward` has stored
        """
        raise NotImplementedError


class FullyConnected(Layer):
    """A linear layer, followed by ReLU unless it is the last layer. Input: [..., samples]."""

    def __init__(self, module: nn.Linear, last: bool = False):
        super().__init__(module)
        self._last = last

    def forward(self, x: torch.Tensor) -> tuple[torch.Tensor, Kept]:
        x = x.view(-1, x.shape[-1])
        out = torch.addmm(self._bias[:, None], self._weight, x)
        return out if self._last else out.clamp_min_(0.0), (x,)

    def back(self, gradient: torch.Tensor, out: torch.Tensor, kept: Kept) -> torch.Tensor:
        (x,) = kept
        if not self._last:
            gradient = through_relu(gradient, out)
        of_weight, of_bias = self._gradients
        torch.mm(gradient, x.t(), out=of_weight)
        torch.sum(gradient, 1, out=of_bias)
        return self._weight.t() @ gradient


class Pooled(Layer):
    """Conv2d with an odd kernel side, 2 x 2 pooling and ReLU.

    The convolution's output has even sides.

    All inputs of a pooled value lie in one patch, which is one row and one column larger than the
    kernel. There are a quarter as many patches as for a plain convolution, and they fit into the
    processor's cache.
    """

    def __init__(self, module: nn.Conv2d, first: bool = False):
        """first: whether this is the first layer, whose input needs no gradient."""
        super().__init__(module)
        self._margin, self._first = int(module.padding[0]), first
        self._out, self._in = module.weight.shape[:2]
        self._side = module.weight.shape[2] + 1  # side of a patch

    def forward(self, x: torch.Tensor) -> tuple[torch.Tensor, Kept]:
        if self._margin:
            x = pad(x, (0, 0, *(self._margin,) * 4))
        side, (channel, row, column, sample) = self._side, x.stride()
        rows, columns = ((length - side) // 2 + 1 for length in x.shape[1:3])
        windows = x.as_strided(
            (self._in, side, side, rows, columns, x.shape[3]),
            (channel, row, column, 2 * row, 2 * column, sample),
        )
        patches = windows.reshape(self._in * side**2, -1)
        kernels = self._kernels()
        out, kept = self._pool(kernels @ patches)
        out = out.add_(self._bias[:, None]).clamp_min_(0.0).view(self._out, rows, columns, -1)
        return out, (x, patches, kernels, *kept)

    def back(self, gradient: torch.Tensor, out: torch.Tensor, kept: Kept) -> torch.Tensor:
        x, patches, kernels, *pooled = kept
        gradient = through_relu(gradient.view(out.shape), out).view(self._out, -1)
        of_weight, of_bias = self._gradients
        torch.sum(gradient, 1, out=of_bias)
        gradient = self._unpool(gradient, pooled)
        self._to_weights(gradient @ patches.t(), of_weight)
        if self._first:
            return gradient
        # The patches are still in the processor's cache, which new memory would not be.
        return self._put_together(torch.mm(kernels.t(), gradient, out=patches), x, out)

    def _put_together(
        self, patches: torch.Tensor, x: torch.Tensor, out: torch.Tensor
    ) -> torch.Tensor:
        """Add up the gradients of all patches at their positions in `x`, without the padding.

        `as_strided` creates the views. Slicing would take as long as the additions.
        """
        _, rows, columns, samples = out.shape
        side, margin, area = self._side, self._margin, rows * columns * samples
        found = torch.zeros_like(x)
        channel, row, column, _ = found.stride()
        # Add two rows and two columns of all patches at a time, since these do not overlap.
        shape = (self._in, rows, 2, columns, 2, samples)
        there = (channel, 2 * row, row, 2 * column, column, 1)
        here = (side**2 * area, columns * samples, side * area, samples, area, 1)
        for down in range(0, side, 2):
            for right in range(0, side, 2):
                taken = patches.as_strided(shape, here, (down * side + right) * area)
                found.as_strided(shape, there, down * row + right * column).add_(taken)
        return found[:, margin : x.shape[1] - margin, margin : x.shape[2] - margin]

    def _kernels(self) -> torch.Tensor:
        """The kernels as a matrix: [products, size of a patch]."""
        raise NotImplementedError

    def _pool(self, products: torch.Tensor) -> tuple[torch.Tensor, Kept]:
        """Pool: [products, patches] -> [output channels, patches], and what `_unpool` needs."""
        raise NotImplementedError

    def _unpool(self, gradient: torch.Tensor, kept: Sequence[torch.Tensor]) -> torch.Tensor:
        """Compute the gradient of the products from the gradient of the pooled values."""
        raise NotImplementedError

    def _to_weights(self, gradient: torch.Tensor, place: torch.Tensor) -> None:
        """Convert the gradient of the `_kernels` matrix to that of the weights, into `place`."""
        raise NotImplementedError


class MaxPooled(Pooled):
    """Max pooling over four values, one for each position of the kernel in the patch.

    The gradient goes to the largest value. In a tie it goes to the first in row-major order, as in
    torch. The masks are floats, since multiplying by booleans takes six times as long.
    """

    def _kernels(self) -> torch.Tensor:
        kernels = self._weight.new_zeros(4 * self._out, self._in * self._side**2)
        self._at_places(kernels).copy_(self._weight)
        return kernels

    def _at_places(self, kernels: torch.Tensor) -> torch.Tensor:
        """A view of the four kernels at the positions of the weights.

        Its shape is [row in the patch, column in the patch, *weights].
        """
        side, length = self._side, kernels.shape[1]
        strides = (2 * self._out * length + side, self._out * length + 1, length, side**2, side, 1)
        return kernels.as_strided((2, 2, *self._weight.shape), strides)

    def _pool(self, products: torch.Tensor) -> tuple[torch.Tensor, Kept]:
        four = products.view(2, 2, self._out, -1)
        pairs = torch.maximum(four[:, 0], four[:, 1])
        return torch.maximum(pairs[0], pairs[1]), (four, pairs)

    def _unpool(self, gradient: torch.Tensor, kept: Sequence[torch.Tensor]) -> torch.Tensor:
        four, pairs = kept
        _divide_gradient(gradient, *pairs.unbind())
        _divide_gradient(pairs, *four.unbind(1))
        return four.view(4 * self._out, -1)

    def _to_weights(self, gradient: torch.Tensor, place: torch.Tensor) -> None:
        four = self._at_places(gradient)
        # This takes a quarter of the time of torch.sum for so few summands.
        torch.add(four[0, 0], four[0, 1], out=place)
        place += four[1, 0] + four[1, 1]


class AveragePooled(Pooled):
    """Average pooling: one kernel that is the mean of the kernels at the four positions."""

    def _kernels(self) -> torch.Tensor:
        return merged(self._weight).view(self._out, -1)

    def _pool(self, products: torch.Tensor) -> tuple[torch.Tensor, Kept]:
        return products, ()

    def _unpool(self, gradient: torch.Tensor, kept: Sequence[torch.Tensor]) -> torch.Tensor:
        return gradient

    def _to_weights(self, gradient: torch.Tensor, place: torch.Tensor) -> None:
        kernels = gradient.view(self._out, self._in, self._side, self._side)
        place.copy_(avg_pool2d(kernels, 2, stride=1))


def _divide_gradient(gradient: torch.Tensor, one: torch.Tensor, other: torch.Tensor) -> None:
    """Replace two values with their gradients: the larger one, or else the first, gets all."""
    one.ge_(other).mul_(gradient)
    torch.sub(gradient, one, out=other)
