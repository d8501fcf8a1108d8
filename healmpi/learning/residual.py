"""The layers of residual networks for small images (He, Zhang, Ren, Sun 2016, section 4.2)."""

from collections.abc import Callable

import torch
from torch import nn


def convolution(inside: int, outside: int, stride: int = 1) -> nn.Conv2d:
    """A 3 x 3 convolution without bias, initialized as in He et al. 2015."""
    layer = nn.Conv2d(inside, outside, 3, stride, padding=1, bias=False)
    nn.init.kaiming_normal_(layer.weight, nonlinearity="relu")
    return layer


class Block(nn.Module):
    """Two convolutions and a shortcut. A block that adds channels halves rows and columns.

    Its shortcut then takes every second pixel, and zeros for the new channels (option A).
    """

    def __init__(self, inside: int, outside: int, norm: Callable[[int], nn.Module]):
        super().__init__()
        self.added = outside - inside
        self.conv1, self.bn1 = convolution(inside, outside, 2 if self.added else 1), norm(outside)
        self.conv2, self.bn2 = convolution(outside, outside), norm(outside)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        out = self.bn2(self.conv2(torch.relu(self.bn1(self.conv1(x)))))
        if self.added:
            x = nn.functional.pad(x[:, :, ::2, ::2], (0, 0, 0, 0, self.added // 2, self.added // 2))
        return torch.relu(out + x)


class MeanOfPixels(nn.Module):
    """Global average pooling: [batch, channels, rows, columns] -> [batch, channels]."""

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return x.mean(dim=(2, 3))
