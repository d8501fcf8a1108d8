"""Four small models with their data, and the best learning rates of one process."""

import collections
import copy
import functools
import gzip
import re
from collections.abc import Callable
from importlib import resources
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn import functional

DATA = resources.files("healmpi") / "data"
HELD_OUT = 2000
CONTEXT = 12
WORDS = 200
LETTERS = 128


class Data(NamedTuple):
    """Training samples are sorted by their mean label, so a range of them is a peer's own data."""

    inputs: Tensor
    labels: Tensor
    held_out_inputs: Tensor
    held_out_labels: Tensor


def _split(inputs: Tensor, labels: Tensor) -> Data:
    shuffled = torch.randperm(len(labels), generator=torch.Generator().manual_seed(0))
    held_out, rest = shuffled[:HELD_OUT], shuffled[HELD_OUT:]
    rest = rest[labels[rest].view(len(rest), -1).float().mean(1).argsort(stable=True)]
    return Data(inputs[rest], labels[rest], inputs[held_out], labels[held_out])


def _text() -> bytes:
    return gzip.decompress((DATA / "shakespeare.txt.gz").read_bytes())


def _next_tokens(tokens: Tensor) -> Data:
    rows = tokens.unfold(0, CONTEXT + 1, CONTEXT + 1)
    return _split(rows[:, :-1], rows[:, 1:])


@functools.cache
def letters() -> Data:
    return _next_tokens(torch.frombuffer(bytearray(_text()), dtype=torch.uint8).long() % LETTERS)


@functools.cache
def words() -> Data:
    """Rare words share the number 0."""
    tokens = re.findall(rb"\w+|\S", _text().lower())
    common = collections.Counter(tokens).most_common(WORDS - 1)
    numbers = {word: number for number, (word, _) in enumerate(common, 1)}
    return _next_tokens(torch.tensor([numbers.get(token, 0) for token in tokens]))


@functools.cache
def digits() -> Data:
    with (DATA / "mnist10k.npz").open("rb") as file, np.load(file) as arrays:
        images = torch.tensor(arrays["images"]).view(-1, 1, 28, 28) / 255
        labels = torch.tensor(arrays["labels"]).long()
    return _split(3 * functional.avg_pool2d(images, 2) - 0.4, labels)


class Transformer(nn.Module):
    def __init__(self, width: int = 32):
        super().__init__()
        self.letters = nn.Embedding(LETTERS, width)
        nn.init.normal_(self.letters.weight, std=0.1)
        self.places = nn.Parameter(0.1 * torch.randn(CONTEXT, width))
        self.queries = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 3 * width, bias=False))
        self.mix = nn.Linear(width, width, bias=False)
        self.feed = nn.Sequential(
            nn.LayerNorm(width), nn.Linear(width, 2 * width), nn.ReLU(), nn.Linear(2 * width, width)
        )
        self.head = nn.Linear(width, LETTERS)

    def forward(self, tokens: Tensor) -> Tensor:
        hidden = self.letters(tokens) + self.places
        query, key, value = self.queries(hidden).unflatten(2, (3, 2, -1)).permute(2, 0, 3, 1, 4)
        attended = functional.scaled_dot_product_attention(query, key, value, is_causal=True)
        hidden = hidden + self.mix(attended.transpose(1, 2).flatten(2))
        return self.head(hidden + self.feed(hidden))


class Lstm(nn.Module):
    def __init__(self, width: int = 24):
        super().__init__()
        self.words = nn.Embedding(WORDS, width)
        self.lstm = nn.LSTM(width, width, batch_first=True)
        self.head = nn.Linear(width, WORDS)

    def forward(self, tokens: Tensor) -> Tensor:
        return self.head(self.lstm(self.words(tokens))[0])


def cnn() -> nn.Module:
    return nn.Sequential(
        nn.Conv2d(1, 12, 4, stride=2),
        nn.ReLU(),
        nn.Conv2d(12, 24, 3),
        nn.ReLU(),
        nn.Flatten(),
        nn.Linear(384, 10),
    )


class Adapted(nn.Module):
    """A frozen layer with a LoRA adapter (Hu et al. 2021)."""

    def __init__(self, layer: nn.Linear, rank: int = 12):
        super().__init__()
        self.layer = copy.deepcopy(layer).requires_grad_(False)
        self.down = nn.Linear(layer.in_features, rank, bias=False)
        self.up = nn.Linear(rank, layer.out_features, bias=False)
        nn.init.zeros_(self.up.weight)

    def forward(self, inputs: Tensor) -> Tensor:
        return self.layer(inputs) + self.up(self.down(inputs))


@functools.cache
def _pretrained() -> nn.Sequential:
    """A perceptron that has learnt mirrored digits."""
    data = digits()
    with torch.random.fork_rng():
        torch.manual_seed(0)
        model = nn.Sequential(nn.Flatten(), nn.Linear(196, 128), nn.ReLU(), nn.Linear(128, 10))
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        for rows in torch.randint(len(data.labels), (100, 64)):
            optimizer.zero_grad()
            functional.cross_entropy(model(data.inputs[rows].flip(3)), data.labels[rows]).backward()
            optimizer.step()
    return model


def lora() -> nn.Module:
    layers = (Adapted(layer) if isinstance(layer, nn.Linear) else layer for layer in _pretrained())
    return nn.Sequential(*layers)


class Task(NamedTuple):
    """best_rates: by optimizer, as `drawn_teams.py --tune` finds them."""

    model: Callable[[], nn.Module]
    data: Callable[[], Data]
    batch: int
    best_rates: dict[str, float]


TASKS = {
    "transformer": Task(Transformer, letters, 8, {"SGD": 0.2, "AdamW": 0.02}),
    "CNN": Task(cnn, digits, 16, {"SGD": 0.05, "AdamW": 0.02}),
    "LSTM": Task(Lstm, words, 8, {"SGD": 1.6, "AdamW": 0.08}),
    "LoRA": Task(lora, digits, 16, {"SGD": 0.05, "AdamW": 0.02}),
}
