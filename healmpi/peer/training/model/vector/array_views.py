"""Flat numpy views of contiguous float32 tensors on the CPU.

A step may read and load hundreds of small tensors, and slicing an array costs a fraction of slicing
a tensor. `Tensor.numpy` is of no use here: after it, torch refuses to resize the tensor's storage,
which FSDP and quantization observers do.
"""

from types import SimpleNamespace
from typing import NamedTuple

import numpy as np
import torch

from healmpi.peer.training.model.vector.tensor_kinds import is_ordinary


class _View(NamedTuple):
    tensor: torch.Tensor
    address: int
    array: np.ndarray

    def shows(self, tensor: torch.Tensor) -> bool:
        has_same_memory = self.address == tensor.data_ptr() and len(self.array) == tensor.numel()
        return self.tensor is tensor and has_same_memory


class ArrayViews:
    """Keeps a view for each name."""

    def __init__(self) -> None:
        self._views: dict[str, _View] = {}

    def of(self, name: str, tensor: torch.Tensor) -> np.ndarray | None:
        """A writable view, if the tensor allows one. It is valid until the user's code runs."""
        view = self._views.pop(name, None)
        if tensor.dtype != torch.float32 or not tensor.is_cpu:
            return None
        if view is None or not view.shows(tensor):
            view = _view_of(tensor)
        if view is None or not tensor.is_contiguous():
            return None
        self._views[name] = view
        return view.array


def _view_of(tensor: torch.Tensor) -> _View | None:
    if not (is_ordinary(tensor) and tensor.is_contiguous()):
        return None
    if not 0 < tensor.nbytes <= tensor.untyped_storage().nbytes():  # it is empty, or freed
        return None
    return _View(tensor, tensor.data_ptr(), array_on(tensor))


def array_on(tensor: torch.Tensor) -> np.ndarray:
    """A flat view of a contiguous tensor in host memory: of float32, or of bfloat16's bits."""
    interface = {
        "data": (tensor.data_ptr(), False),
        "shape": (tensor.numel(),),
        "typestr": {torch.float32: "=f4", torch.bfloat16: "=u2"}[tensor.dtype],
        "version": 3,
    }
    owner = SimpleNamespace(__array_interface__=interface, storage=tensor.untyped_storage())
    return np.asarray(owner)
