"""A multilayer perceptron."""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, ClassVar

from healmpi.learning.model import Model
from healmpi.settings import Section, option

if TYPE_CHECKING:
    from torch import nn


class Mlp(Model):
    """Linear layers of widths `hidden`, with ReLU between them."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'mlp'."""

        title: ClassVar[str] = "model"
        hidden: tuple[int, ...] = option(
            (200, 200), "'mlp': widths of the hidden layers.", low=1, high=1_000_000
        )

    name: ClassVar[str] = "mlp"
    sized_by: ClassVar[str] = " (model.hidden)"
    settings: Settings

    @property
    def hidden_widths(self) -> tuple[int, ...]:
        return self.settings.hidden

    def build(self, input_shape: tuple[int, ...], classes: int) -> nn.Module:
        return perceptron(self.settings.hidden, input_shape, classes)


def perceptron(hidden: Sequence[int], input_shape: tuple[int, ...], classes: int) -> nn.Module:
    """Create a perceptron: linear layers with ReLU between them.

    - hidden: widths of all layers but the last
    """
    from torch import nn

    widths = (math.prod(input_shape), *hidden, classes)
    layers: list[nn.Module] = [nn.Flatten()] if len(input_shape) > 1 else []
    for number, (inside, outside) in enumerate(itertools.pairwise(widths)):
        layers += [nn.ReLU()] if number else []
        layers.append(nn.Linear(inside, outside))
    return nn.Sequential(*layers)
