"""Copies blocks between a model and host memory: for a GPU, through one pinned buffer.

Pinned memory is fast to copy and slow to allocate, and the system cannot swap it. Types and layouts
are converted on the GPU, since torch would do that in pageable memory. Untried on a real GPU.
"""

from __future__ import annotations

from types import SimpleNamespace

import numpy as np
import torch

from healmpi.peer.training.model import blocks


class Staging:
    """Copies blocks synchronously. For one thread at a time."""

    def __init__(self) -> None:
        self._pinned: torch.Tensor | None = None

    def fetch(self, block: torch.Tensor, values: np.ndarray) -> None:
        """Copy a block into a flat float32 array of its size."""
        if block.is_cuda:
            block = self._buffer_for(block).copy_(block.float().contiguous())
        torch.from_numpy(values).view(block.shape).copy_(block)

    def store(self, values: np.ndarray, block: torch.Tensor) -> None:
        """Copy a flat array, which may be read-only, into a block of its size."""
        source = _as_tensor(values).view(block.shape)
        if block.is_cuda:
            source = self._buffer_for(block).copy_(source)
            if block.dtype != torch.float32 or not block.is_contiguous():
                source = source.to(block.device)
        block.copy_(source)

    def _buffer_for(self, block: torch.Tensor) -> torch.Tensor:
        if self._pinned is None:
            # As bytes, so that no search takes it for a master, and writable in any mode.
            with torch.inference_mode(False):
                size = torch.float32.itemsize * blocks.MOST_VALUES
                self._pinned = torch.empty(size, dtype=torch.uint8, device="cpu", pin_memory=True)
        octets = self._pinned[: torch.float32.itemsize * block.numel()]
        return octets.view(torch.float32).view(block.shape)


def _as_tensor(values: np.ndarray) -> torch.Tensor:
    """A tensor on an array's memory, for reading, without torch's warning of read-only arrays."""
    values = np.ascontiguousarray(values)
    interface = values.__array_interface__ | {"data": (values.ctypes.data, False)}
    return torch.from_numpy(np.asarray(SimpleNamespace(__array_interface__=interface, base=values)))
