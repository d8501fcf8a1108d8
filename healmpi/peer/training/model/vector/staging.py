"""Copies blocks between a model and host memory: for a GPU, through one pinned buffer.

Pinned memory is fast to copy and slow to allocate, and the system cannot swap it. Types and layouts
are converted on the GPU, since torch would do that in pageable memory. Untried on a real GPU.

Weights in bfloat16 are copied as they are. Sites, private peers, and fragments with buffers, float16
or mixed types cannot use `rebase`, and so take a slower path.
"""

from types import SimpleNamespace

import numpy as np
import torch
from torch.autograd.graph import increment_version

from healmpi.algorithms.codecs.changes import BFLOAT16, rebase
from healmpi.peer.training.model.vector import blocks
from healmpi.peer.training.model.vector.array_views import array_on


class Staging:
    """Copies blocks synchronously. For one thread at a time."""

    def __init__(self) -> None:
        self._pinned: torch.Tensor | None = None
        self._devices: set[torch.device] = set()

    def fetch(self, block: torch.Tensor, values: np.ndarray) -> None:
        """Copy a block into a flat float32 array of its size, or one of bfloat16 into its bits."""
        if values.dtype == BFLOAT16:
            values[:] = array_on(self._on_host(block))
            return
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

    def rebase(self, block: torch.Tensor, base: np.ndarray, offer: np.ndarray) -> None:
        """Set a block of float32 or bfloat16 to `(block - base) + offer`, in one pass on the host."""
        on_host = self._on_host(block)
        rebase(array_on(on_host), base, offer)
        if on_host is block:
            increment_version(block)
        else:
            block.copy_(on_host if block.is_contiguous() else on_host.to(block.device))

    def _on_host(self, block: torch.Tensor) -> torch.Tensor:
        """The block itself if it is there and contiguous, and otherwise such a copy."""
        if block.is_cuda:
            return self._buffer_for(block, block.dtype).copy_(block.contiguous())
        return block.contiguous().cpu()

    def await_devices(self) -> None:
        """Wait for the work that the loop has queued on its GPUs, as the next copy would."""
        for device in self._devices:
            torch.cuda.current_stream(device).synchronize()

    def _buffer_for(self, block: torch.Tensor, dtype: torch.dtype = torch.float32) -> torch.Tensor:
        self._devices.add(block.device)
        if self._pinned is None:
            # As bytes, so that no search takes it for master weights, and writable in any mode.
            with torch.inference_mode(False):
                size = torch.float32.itemsize * blocks.MOST_VALUES
                self._pinned = torch.empty(size, dtype=torch.uint8, device="cpu", pin_memory=True)
        octets = self._pinned[: dtype.itemsize * block.numel()]
        return octets.view(dtype).view(block.shape)


def _as_tensor(values: np.ndarray) -> torch.Tensor:
    """A tensor on an array's memory, for reading, without torch's warning of read-only arrays."""
    values = np.ascontiguousarray(values)
    interface = values.__array_interface__ | {"data": (values.ctypes.data, False)}
    return torch.from_numpy(np.asarray(SimpleNamespace(__array_interface__=interface, base=values)))
