"""The change that loads have made to a parameter, kept until its master weights are found.

What a step does to the parameter is judged by a sample of its values, so no copy of it is needed.
"""

from __future__ import annotations

import math
import mmap

import torch

from healmpi.peer.training.model.blocks import Block

SAMPLED_VALUES = 4096
"""Limit of the values in the sample of a parameter."""


class PendingChange:
    """The sum of the loads into one parameter that its master, if it has one, still lacks.

    - change: float32, of the parameter's shape; None after `keep_sample_only`
    - sampled: the sample of the change
    - written: the sample of the parameter after the last load
    """

    def __init__(self, parameter: torch.Tensor):
        size = parameter.numel()
        self._stride = (
            math.ceil(size / SAMPLED_VALUES) | 1
        )  # an even one meets few columns of a matrix
        with torch.inference_mode(False):  # or they could be written in that mode only
            self._positions = torch.arange(0, size, self._stride, device=parameter.device)
            self.change: torch.Tensor | None = _zeros(parameter)
        self.sampled = self.change.take(self._positions)
        self.written = self.sample_of(parameter)

    def sample_of(self, parameter: torch.Tensor) -> torch.Tensor:
        return parameter.detach().take(self._positions).float()

    def follow(self, parameter: torch.Tensor) -> None:
        """Move to the parameter's present device and dtype, which the loop may have changed."""
        with torch.inference_mode(False):
            self._positions = self._positions.to(parameter.device)
            self.change = None if self.change is None else self.change.to(parameter.device)
        self.sampled = self.sampled.to(parameter.device)
        self.written = self.written.to(parameter).float()

    def add(self, parameter: torch.Tensor, block: Block, change: torch.Tensor) -> None:
        """Add the change that a load has just made to a block of the parameter."""
        if self.change is None:
            self.sampled = self.sampled + (self.sample_of(parameter) - self.written)
        else:
            total = block.of(self.change).add_(change)
            # A load may change a few rows only, and the sample must show it.
            largest = block.start + int(total.abs().argmax())
            self._positions[largest // self._stride] = largest
            self.sampled = self.change.take(self._positions)
        self.written = self.sample_of(parameter)

    def tensors(self) -> list[torch.Tensor]:
        """This object's tensors, which a search for master weights must skip."""
        return [
            tensor for tensor in (self.change, self.sampled, self.written) if tensor is not None
        ]

    def keep_sample_only(self) -> None:
        self.change = None

    def is_as_written(self, parameter: torch.Tensor) -> bool:
        return torch.equal(self.sample_of(parameter), self.written)

    def has_gone_back(self, parameter: torch.Tensor) -> bool:
        """Whether the parameter is nearer to its values without the change than with it."""
        step = self.sample_of(parameter) - self.written
        return bool((step + self.sampled).norm() < step.norm())


def _zeros(parameter: torch.Tensor) -> torch.Tensor:
    if parameter.is_cpu and parameter.numel() > SAMPLED_VALUES:
        # These pages cost nothing until written, and go back to the system. malloc kept 70 %.
        pages = mmap.mmap(-1, torch.float32.itemsize * parameter.numel(), flags=mmap.MAP_PRIVATE)
        return torch.frombuffer(pages, dtype=torch.float32).view(parameter.shape)
    return torch.zeros(parameter.shape, dtype=torch.float32, device=parameter.device)
