"""The tensors of GPT-2 (Radford et al., 2019), scaled to a number of parameters."""

import math
import zlib

import torch
from torch import nn

GPT2_PARAMETERS = 124_000_000
GPT2_WIDTH = 768
LAYERS = 12
LEAST_POSITIONS = 32


class Block(nn.Module):
    """Attention with one head, and a perceptron."""

    def __init__(self, width: int) -> None:
        super().__init__()
        self.attention = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 3 * width))
        self.projection = nn.Linear(width, width)
        self.perceptron = nn.Sequential(
            nn.LayerNorm(width), nn.Linear(width, 4 * width), nn.GELU(), nn.Linear(4 * width, width)
        )


class Transformer(nn.Module):
    """Its embedding takes the parameters that the layers leave: about a third, as in GPT-2."""

    def __init__(self, parameters: int) -> None:
        super().__init__()
        width = 8 * math.floor(GPT2_WIDTH / 8 * math.sqrt(parameters / GPT2_PARAMETERS))
        self.positions = nn.Parameter(torch.zeros(max(LEAST_POSITIONS, 4 * width // 3), width))
        self.blocks = nn.Sequential(*(Block(width) for _ in range(LAYERS)), nn.LayerNorm(width))
        words = (parameters - sum(map(torch.numel, self.parameters()))) // width
        self.embedding = nn.Parameter(torch.empty(words, width).normal_(std=0.02))

    def checksum(self) -> int:
        checksum = 0
        for parameter in self.parameters():
            checksum = zlib.crc32(parameter.detach().numpy(), checksum)
        return checksum
