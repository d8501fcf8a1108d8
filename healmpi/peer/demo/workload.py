"""A transformer with 31,000 parameters that predicts letters of Shakespeare, and its data."""

import functools
import gzip
import importlib.resources
from typing import NamedTuple

import torch
from torch import nn

POSITIONS = 16
WIDTH = 48
HEADS = 3
LETTERS = 70
HELD_OUT_SAMPLES = 2000


class Samples(NamedTuple):
    """Inputs and their targets. The first dimension of both counts the samples."""

    inputs: torch.Tensor
    targets: torch.Tensor

    def at(self, index: torch.Tensor | slice) -> Samples:
        return Samples(self.inputs[index], self.targets[index])

    def loss(self, model: nn.Module) -> torch.Tensor:
        scores = model(self.inputs)
        return nn.functional.cross_entropy(scores.flatten(0, -2), self.targets.flatten())


class Split(NamedTuple):
    """The samples that the processes share out, and those on which their models are tested."""

    training: Samples
    held_out: Samples


class Transformer(nn.Module):
    """One layer that predicts the next letter. healmpi's 'gpt' learns too little in 400 steps."""

    def __init__(self) -> None:
        super().__init__()
        self.letters = nn.Embedding(LETTERS, WIDTH)
        self.positions = nn.Embedding(POSITIONS, WIDTH)
        self.attention_in = nn.Sequential(
            nn.LayerNorm(WIDTH), nn.Linear(WIDTH, 3 * WIDTH, bias=False)
        )
        self.attention_out = nn.Linear(WIDTH, WIDTH, bias=False)
        self.perceptron = nn.Sequential(
            nn.LayerNorm(WIDTH),
            nn.Linear(WIDTH, 3 * WIDTH, bias=False),
            nn.ReLU(),
            nn.Linear(3 * WIDTH, WIDTH, bias=False),
        )
        self.head = nn.Sequential(nn.LayerNorm(WIDTH), nn.Linear(WIDTH, LETTERS))
        for embedding in (self.letters, self.positions):
            nn.init.normal_(embedding.weight, std=0.05)

    def forward(self, text: torch.Tensor) -> torch.Tensor:
        x = self.letters(text) + self.positions.weight
        parts = self.attention_in(x).view(len(text), POSITIONS, 3, HEADS, -1)
        query, key, value = parts.permute(2, 0, 3, 1, 4)
        gathered = nn.functional.scaled_dot_product_attention(query, key, value, is_causal=True)
        x = x + self.attention_out(gathered.transpose(1, 2).flatten(2))
        return self.head(x + self.perceptron(x))


@functools.cache
def split_shakespeare() -> Split:
    """Cut the text into pieces. Those held out are spread over its last tenth."""
    packed = (
        importlib.resources.files("healmpi").joinpath("data", "shakespeare.txt.gz").read_bytes()
    )
    codes = torch.frombuffer(bytearray(gzip.decompress(packed)), dtype=torch.uint8)
    alphabet, text = codes.unique(return_inverse=True)
    assert len(alphabet) == LETTERS
    pieces = text.unfold(0, POSITIONS + 1, POSITIONS + 1)
    samples = Samples(pieces[:, :-1], pieces[:, 1:])
    border = len(pieces) * 9 // 10
    held_out = torch.linspace(border, len(pieces) - 1, HELD_OUT_SAMPLES).long()
    return Split(samples.at(slice(border)), samples.at(held_out))
