"""A wider and deeper transformer for the text of the demo. Each layer has 257,000 parameters."""

import torch
from torch import nn

from healmpi.peer.demo.workload import LETTERS, POSITIONS

WIDTH = 160
HEADS = 4


class Layer(nn.Module):
    def __init__(self) -> None:
        super().__init__()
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

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        parts = self.attention_in(x).view(len(x), POSITIONS, 3, HEADS, -1)
        query, key, value = parts.permute(2, 0, 3, 1, 4)
        gathered = nn.functional.scaled_dot_product_attention(query, key, value, is_causal=True)
        x = x + self.attention_out(gathered.transpose(1, 2).flatten(2))
        return x + self.perceptron(x)


class DeepTransformer(nn.Module):
    def __init__(self, layers: int) -> None:
        super().__init__()
        self.letters = nn.Embedding(LETTERS, WIDTH)
        self.positions = nn.Embedding(POSITIONS, WIDTH)
        self.layers = nn.Sequential(*(Layer() for _ in range(layers)))
        self.head = nn.Sequential(nn.LayerNorm(WIDTH), nn.Linear(WIDTH, LETTERS))
        for embedding in (self.letters, self.positions):
            nn.init.normal_(embedding.weight, std=0.05)

    def forward(self, text: torch.Tensor) -> torch.Tensor:
        return self.head(self.layers(self.letters(text) + self.positions.weight))
