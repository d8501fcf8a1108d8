"""A small language model of the GPT family: each position of a text predicts the next token.

Source: Radford et al. 2019 (GPT-2). Default sizes, initial values and the missing biases are those
of nanoGPT's small model for characters.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, ClassVar

from healmpi.datasets.targets import TOKENS
from healmpi.learning.model import Model
from healmpi.learning.task import Task
from healmpi.settings import Section, UsageError, option

if TYPE_CHECKING:
    import torch
    from torch import nn

    from healmpi.datasets.data import Dataset


class Gpt(Model):
    """A transformer that predicts the next token at each position of a text."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'gpt'."""

        title: ClassVar[str] = "model"
        layers: int = option(4, "'gpt': number of layers.", low=1, high=1000)
        heads: int = option(
            4,
            "'gpt': attention heads per layer. `width` must be a multiple of it.",
            low=1,
            high=1000,
        )
        width: int = option(
            128, "'gpt': embedding size, the number of values per position.", low=1, high=100_000
        )
        dropout: float = option(
            0.0, "'gpt': share of the values that are dropped in training.", low=0.0, high=0.99
        )

    name: ClassVar[str] = "gpt"
    reads_tokens: ClassVar[bool] = True
    cost: ClassVar[float] = 400.0
    sized_by: ClassVar[str] = " (model.width, model.layers)"
    settings: Settings

    def expect(self, data: Dataset, task: Task) -> None:
        super().expect(data, task)
        if task.targets not in (TOKENS, ""):
            allowed = "this model needs task.name = 'next-token'; for other tasks use 'huggingface' or 'custom'"
            raise UsageError("model.name", self.name, allowed)

    def sizes(self, input_shape: tuple[int, ...], classes: int) -> tuple[int, int]:
        positions, width, layers = input_shape[0], self.settings.width, self.settings.layers
        parameters = (classes + positions + 1) * width + layers * (12 * width + 2) * width
        return parameters, positions * (layers * 18 * width + 3 * classes)

    def build(self, input_shape: tuple[int, ...], classes: int) -> nn.Module:
        """Create the network. It maps int64 [batch, positions] to [batch, positions, classes]."""
        if self.settings.width % self.settings.heads:
            allowed = f"expected a multiple of model.heads = {self.settings.heads}"
            raise self.settings.refusal("width", allowed)
        return transformer(self.settings, input_shape[0], classes)


def transformer(settings: Gpt.Settings, positions: int, tokens: int) -> nn.Module:
    """Create a network for texts of up to `positions` tokens, out of `tokens` different ones.

    Its classes are in this function, since torch takes seconds to import.
    """
    from torch import nn
    from torch.nn.functional import linear, scaled_dot_product_attention

    width, heads, dropout = settings.width, settings.heads, settings.dropout

    class Attention(nn.Module):
        """Each position gathers values from itself and those before it."""

        def __init__(self) -> None:
            super().__init__()
            self.inputs = nn.Linear(width, 3 * width, bias=False)
            self.output = nn.Linear(width, width, bias=False)

        def forward(self, x: torch.Tensor) -> torch.Tensor:
            batch, length, _ = x.shape
            # [batch, length, 3 * width] -> three times [batch, heads, length, width / heads]
            query, key, value = (
                part.view(batch, length, heads, -1).transpose(1, 2)
                for part in self.inputs(x).split(width, dim=2)
            )
            found = scaled_dot_product_attention(
                query, key, value, is_causal=True, dropout_p=dropout if self.training else 0.0
            )
            return self.output(found.transpose(1, 2).reshape(batch, length, width))

    class Layer(nn.Module):
        """Attention between positions, then a perceptron at each position."""

        def __init__(self) -> None:
            super().__init__()
            self.norm1, self.attention = nn.LayerNorm(width, bias=False), Attention()
            self.norm2 = nn.LayerNorm(width, bias=False)
            self.inner = nn.Linear(width, 4 * width, bias=False)
            self.output = nn.Linear(4 * width, width, bias=False)
            self.gelu, self.dropout = nn.GELU(), nn.Dropout(dropout)

        def forward(self, x: torch.Tensor) -> torch.Tensor:
            x = x + self.dropout(self.attention(self.norm1(x)))
            return x + self.dropout(self.output(self.gelu(self.inner(self.norm2(x)))))

    class Transformer(nn.Module):
        """Embeddings, layers, and a score for each token, with the embeddings as weights."""

        def __init__(self) -> None:
            super().__init__()
            self.tokens = nn.Embedding(tokens, width)
            self.positions = nn.Embedding(positions, width)
            self.dropout = nn.Dropout(dropout)
            self.layers = nn.Sequential(*(Layer() for _ in range(settings.layers)))
            self.norm = nn.LayerNorm(width, bias=False)
            for name, weight in self.named_parameters():
                if weight.dim() == 2:
                    # As in GPT-2, scale down the projections that add to x: each layer has two.
                    parts = 2 * settings.layers if name.endswith("output.weight") else 1
                    nn.init.normal_(weight, std=0.02 / math.sqrt(parts))

        def forward(self, tokens: torch.Tensor) -> torch.Tensor:
            x = self.tokens(tokens) + self.positions.weight[: tokens.shape[1]]
            return linear(self.norm(self.layers(self.dropout(x))), self.tokens.weight)

    return Transformer()
