"""A small convolutional network for images of any size: 122,570 parameters for CIFAR-10."""

from __future__ import annotations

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
    cost: ClassVar[float] = 150.0

    def build(self, input_shape: tuple[int, ...], classes: int) -> nn.Module:
        from torch import nn

        channels, rows, columns = image_shape(self, input_shape)
        layers: OrderedDict[str, nn.Module] = OrderedDict()
        number = 0
        while number < 2 or max(rows, columns) > _LAST_SIDE:
            number += 1
            width = _FIRST_WIDTH if number == 1 else _WIDTH
            layers[f"conv{number}"] = nn.Conv2d(channels, width, 3, padding=1)
            # Pooling before ReLU gives the same result with a quarter of the work.
            layers[f"pool{number}"] = nn.MaxPool2d(2, ceil_mode=True)
            layers[f"relu{number}"] = nn.ReLU()
            channels, rows, columns = width, (rows + 1) // 2, (columns + 1) // 2
        layers["flatten"] = nn.Flatten()
        layers["hidden"] = nn.Linear(channels * rows * columns, _WIDTH)
        layers["relu"] = nn.ReLU()
        layers["output"] = nn.Linear(_WIDTH, classes)
        return nn.Sequential(layers)


def image_shape(model: Model, input_shape: tuple[int, ...]) -> tuple[int, int, int]:
    """Channels, rows and columns. Raises UsageError if the samples are not images."""
    if len(input_shape) != 3:
        raise model.refusal(
            f"expected another model, such as 'mlp': {model.name} needs images, [channels, rows, "
            f"columns], not samples of shape {tuple(input_shape)}"
        )
    return input_shape
