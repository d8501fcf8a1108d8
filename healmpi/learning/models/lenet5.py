"""LeNet5 in its common modern form: padding 2, ReLU, max pooling, 61,706 parameters.

Source: LeCun, Bottou, Bengio, Haffner 1998.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from typing import TYPE_CHECKING, ClassVar

from healmpi.learning.model import Model
from healmpi.settings import Section, UsageError, option

if TYPE_CHECKING:
    from torch import nn

_SHAPE = (1, 28, 28)

MAX, AVERAGE = "max", "average"


class Lenet5(Model):
    """LeNet5: two convolutional and three linear layers, for grey images of 28 x 28 pixels."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'lenet5'."""

        title: ClassVar[str] = "model"
        pooling: str = option(
            MAX,
            "'lenet5': 'max' or 'average' pooling. LeCun et al. used average pooling, which"
            " trains faster.",
            choices=(MAX, AVERAGE),
        )

    name: ClassVar[str] = "lenet5"
    needs_images: ClassVar[bool] = True
    cost: ClassVar[float] = 12.0

    def sizes(self, input_shape: tuple[int, ...], classes: int) -> tuple[int, int]:
        return 60_856 + 85 * classes, 20_000

    def build(self, input_shape: tuple[int, ...], classes: int) -> nn.Module:
        from torch import nn

        from healmpi.learning.convolutions import (
            AveragePooled,
            FullyConnected,
            MaxPooled,
            PooledConv2d,
            WithoutAutograd,
        )

        if tuple(input_shape) != _SHAPE:
            allowed = f"expected another model: lenet5 needs samples of shape {_SHAPE}"
            raise UsageError("model.name", "lenet5", f"{allowed}, not {tuple(input_shape)}")
        average = self.settings.pooling == AVERAGE
        convolution = PooledConv2d if average else nn.Conv2d
        conv1, conv2 = convolution(1, 6, 5, padding=2), convolution(6, 16, 5)
        full3, full4, full5 = nn.Linear(400, 120), nn.Linear(120, 84), nn.Linear(84, classes)
        pooled = AveragePooled if average else MaxPooled
        layers = [
            pooled(conv1, first=True),
            pooled(conv2),
            FullyConnected(full3),
            FullyConnected(full4),
            FullyConnected(full5, last=True),
        ]
        # ReLU and max pooling commute, since both are monotonic. Pooling first leaves ReLU a
        # quarter of the work.
        modules = OrderedDict(conv1=conv1, pool1=nn.MaxPool2d(2), relu1=nn.ReLU())
        modules |= OrderedDict(conv2=conv2, pool2=nn.MaxPool2d(2), relu2=nn.ReLU())
        if average:
            del modules["pool1"], modules["pool2"]  # PooledConv2d contains them
        modules |= OrderedDict(flatten=nn.Flatten(), full3=full3, relu3=nn.ReLU())
        modules |= OrderedDict(full4=full4, relu4=nn.ReLU(), full5=full5)
        return WithoutAutograd(modules, layers)
