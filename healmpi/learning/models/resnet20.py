"""ResNet-20: 269,722 parameters for CIFAR-10.

Sources: He, Zhang, Ren, Sun 2016, section 4.2. Group normalization with two groups, for nodes whose
data differ: Hsieh, Phanishayee, Mutlu, Gibbons 2020.
"""

from __future__ import annotations

import functools
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, ClassVar

from healmpi.learning.model import Model
from healmpi.learning.models.cnn import image_shape
from healmpi.settings import Section, option

if TYPE_CHECKING:
    from torch import nn

BATCH, GROUP = "batch", "group"

_WIDTHS, _BLOCKS, _GROUPS = (16, 32, 64), 3, 2


class Resnet20(Model):
    """ResNet-20: the residual network of He et al. for CIFAR, for images of any size."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'resnet20'."""

        title: ClassVar[str] = "model"
        norm: str = option(
            BATCH,
            "'resnet20': 'batch' normalization, as published, or 'group' normalization, which "
            "keeps no statistics of a node's samples and so suits nodes whose data differ.",
            choices=(BATCH, GROUP),
        )

    name: ClassVar[str] = "resnet20"
    may_convolve: ClassVar[bool] = True
    cost: ClassVar[float] = 700.0
    settings: Settings

    def sizes(self, input_shape: tuple[int, ...], classes: int) -> tuple[int, int]:
        channels, rows, columns = image_shape(self, input_shape)
        return 268_640 + 144 * channels + 65 * classes, 450 * rows * columns

    def build(self, input_shape: tuple[int, ...], classes: int) -> nn.Module:
        from torch import nn

        from healmpi.learning.residual import Block, MeanOfPixels, convolution

        channels, rows, columns = image_shape(self, input_shape)
        norm: Callable[[int], nn.Module] = nn.BatchNorm2d
        if self.settings.norm == GROUP:
            norm = functools.partial(nn.GroupNorm, _GROUPS)
        elif max(rows, columns) <= 4:
            why = "the last layers see one pixel, which has no variance in a batch of one"
            raise self.settings.refusal("norm", f"expected {GROUP!r} for such small images: {why}")
        inside = _WIDTHS[0]
        layers = OrderedDict[str, nn.Module](
            conv1=convolution(channels, inside), bn1=norm(inside), relu=nn.ReLU()
        )
        for number, width in enumerate(_WIDTHS, 1):
            blocks = [Block(width if at else inside, width, norm) for at in range(_BLOCKS)]
            layers[f"layer{number}"], inside = nn.Sequential(*blocks), width
        layers["pool"], layers["fc"] = MeanOfPixels(), nn.Linear(inside, classes)
        return nn.Sequential(layers)
