"""A multilayer perceptron."""

from __future__ import annotations

import itertools
import math
import os
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, ClassVar

from healmpi.learning.model import Model
from healmpi.settings import Section, option

if TYPE_CHECKING:
    from torch import nn


COPIES = 3
"""Least memory to train a node, in model sizes: the node's model, the network, the gradients."""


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
    settings: Settings

    @property
    def hidden_widths(self) -> tuple[int, ...]:
        return self.settings.hidden

    def build(self, input_shape: tuple[int, ...], classes: int) -> nn.Module:
        """Create the network. Raises UsageError if the machine has too little memory."""
        widths = (math.prod(input_shape), *self.settings.hidden, classes)
        size = sum((inside + 1) * outside for inside, outside in itertools.pairwise(widths))
        needed = COPIES * 4 * size
        there = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
        if needed > there:
            allowed = (
                "the network does not fit into memory: training it takes "
                f"{needed / 1e9:.3g} GB, but the machine has {there / 1e9:.3g} GB; use smaller widths"
            )
            raise self.settings.refusal("hidden", allowed)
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
