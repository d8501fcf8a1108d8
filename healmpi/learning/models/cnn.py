"""A small convolutional network for images of any size: 122,570 parameters for CIFAR-10."""

from __future__ import annotations

import itertools
import math
from collections import OrderedDict
from typing import TYPE_CHECKING, ClassVar

from healmpi.learning.model import Model

if TYPE_CHECKING:
    from torch import nn

_FIRST_WIDTH, _WIDTH = 32, 64
_LAST_SIDE = 4


class Cnn(Model):
    """3 x 3 convolutions, each with max pooling, down to 4 x 4 pixels; then two linear layers."""

    name: ClassVar[str] = "cnn"
    may_convolve: ClassVar[bool] = True
    cost: ClassVar[float] = 150.0

    def sizes(self, input_shape: tuple[int, ...], classes: int) -> tuple[int, int]:
        shapes = _shapes(image_shape(self, input_shape))
        kernels = sum((9 * one[0] + 1) * other[0] for one, other in itertools.pairwise(shapes))
        parameters = kernels + (math.prod(shapes[-1]) + 1) * _WIDTH + (_WIDTH + 1) * classes
        # Four values before pooling, their gradients, and the result with its index.
        return parameters, 10 * sum(map(math.prod, shapes[1:]))

    def build(self, input_shape: tuple[int, ...], classes: int) -> nn.Module:
        from torch import nn

        shapes = _shapes(image_shape(self, input_shape))
        layers: OrderedDict[str, nn.Module] = OrderedDict()
        for number, (before, after) in enumerate(itertools.pairwise(shapes), 1):
            layers[f"conv{number}"] = nn.Conv2d(before[0], after[0], 3, padding=1)
            # Pooling before ReLU gives the same result with a quarter of the work.
            layers[f"pool{number}"] = nn.MaxPool2d(2, ceil_mode=True)
            layers[f"relu{number}"] = nn.ReLU()
        layers["flatten"] = nn.Flatten()
        layers["hidden"] = nn.Linear(math.prod(shapes[-1]), _WIDTH)
        layers["relu"] = nn.ReLU()
        layers["output"] = nn.Linear(_WIDTH, classes)
        return nn.Sequential(layers)


def _shapes(image: tuple[int, int, int]) -> list[tuple[int, int, int]]:
    """Channels, rows and columns of an image, and of the output of each pooling."""
    shapes = [image]
    while len(shapes) < 3 or max(shapes[-1][1:]) > _LAST_SIDE:
        _, rows, columns = shapes[-1]
        width = _FIRST_WIDTH if len(shapes) == 1 else _WIDTH
        shapes.append((width, (rows + 1) // 2, (columns + 1) // 2))
    return shapes


def image_shape(model: Model, input_shape: tuple[int, ...]) -> tuple[int, int, int]:
    """Channels, rows and columns. Raises UsageError if the samples are not images."""
    if len(input_shape) != 3:
        raise model.refusal(
            f"expected another model, such as 'mlp': {model.name} needs images, [channels, rows, "
            f"columns], not samples of shape {tuple(input_shape)}"
        )
    return input_shape
