"""The change that loads have made to a parameter, kept until its master weights are found.

What a step does to the parameter is judged by a sample of its values, so no copy of it is needed.
Change and samples are in host memory, wherever the parameter is.
"""

import math
import mmap

import numpy as np
import torch

from healmpi.peer.training.model.vector.blocks import Block, blocks
from healmpi.peer.training.model.vector.staging import Staging

SAMPLED_VALUES = 4096
"""Limit of the values in the sample of a parameter."""


class PendingChange:
    """The sum of the loads into one parameter that its master, if it has one, still lacks.

    - sampled: the sample of the change
    - written: the sample of the parameter after the last load
    """

    def __init__(self, parameter: torch.Tensor, staging: Staging):
        size = parameter.numel()
        self._staging = staging
        self._shape = parameter.shape
        # An even stride would meet few columns of a matrix.
        self._stride = math.ceil(size / SAMPLED_VALUES) | 1
        self._positions = np.arange(0, size, self._stride)
        self._values: np.ndarray | None = _zeros(size)
        self.written = self.sample_of(parameter)
        self.sampled = torch.zeros_like(self.written)

    @property
    def change(self) -> torch.Tensor | None:
        """float32, of the parameter's shape; None after `keep_sample_only`."""
        values = self._values
        return None if values is None else torch.from_numpy(values).view(self._shape)

    def sample_of(self, parameter: torch.Tensor) -> torch.Tensor:
        positions = torch.as_tensor(self._positions, device=parameter.device)
        return self._on_host(parameter.detach().take(positions))

    def _on_host(self, tensor: torch.Tensor) -> torch.Tensor:
        """The values as a flat float32 tensor."""
        if tensor.is_cpu:
            return tensor.float().flatten()
        values = np.empty(tensor.numel(), np.float32)
        for block in blocks(tensor.shape, 0, len(values)):
            self._staging.fetch(block.of(tensor), values[block.start : block.stop])
        return torch.from_numpy(values)

    def follow(self, parameter: torch.Tensor) -> None:
        """Round to the parameter's present dtype, which the loop may have changed."""
        self.written = self.written.to(parameter.dtype).float()

    def add(self, parameter: torch.Tensor, block: Block, change: torch.Tensor) -> None:
        """Add the change that a load has just made to a block of the parameter."""
        if self._values is None:
            self.sampled = self.sampled + (self.sample_of(parameter) - self.written)
        else:
            total = torch.from_numpy(self._values[block.start : block.stop])
            total += self._on_host(change)
            # A load may change a few rows only, and the sample must show it.
            largest = block.start + int(total.abs().argmax())
            self._positions[largest // self._stride] = largest
            self.sampled = torch.from_numpy(self._values[self._positions])
        self.written = self.sample_of(parameter)

    def tensors(self) -> list[torch.Tensor]:
        """This object's tensors, which a search for master weights must skip."""
        return [
            tensor for tensor in (self.change, self.sampled, self.written) if tensor is not None
        ]

    def keep_sample_only(self) -> None:
        self._values = None

    def is_as_written(self, parameter: torch.Tensor) -> bool:
        return torch.equal(self.sample_of(parameter), self.written)

    def has_gone_back(self, parameter: torch.Tensor) -> bool:
        """Whether the parameter is nearer to its values without the change than with it."""
        step = self.sample_of(parameter) - self.written
        return bool((step + self.sampled).norm() < step.norm())


def _zeros(size: int) -> np.ndarray:
    if size <= SAMPLED_VALUES:
        return np.zeros(size, np.float32)
    # These pages cost nothing until written, and go back to the system. malloc kept 70 %.
    pages = mmap.mmap(-1, torch.float32.itemsize * size, flags=mmap.MAP_PRIVATE)
    return np.frombuffer(pages, np.float32)
