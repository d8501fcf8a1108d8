"""The carried state: what newcomers and checkpoints get with the model, but is never averaged.

This file has its tensors of fixed shape: integer and boolean buffers, and frozen parameters that
the loop has changed, such as a moving average. Each becomes a numbered record: its index among the
sorted names, then its bytes. The named records of dynamic_state.py come before these.
"""

import hashlib
import math
import struct
from collections.abc import Container, Mapping
from dataclasses import dataclass

import numpy as np
import torch

from healmpi.peer.protocol.records import split
from healmpi.peer.training.model.vector.tensor_kinds import is_dense, is_ordinary

TENSOR_NUMBER = struct.Struct("<I")

SAMPLED_VALUES = 4096
"""About so many values of a frozen parameter are compared to see whether it has changed."""

ROUNDING_ERRORS = 8
"""So many count as no change. Merging an adapter and taking it out again leaves about one."""

BATCH_NORM_COUNTER = "num_batches_tracked"
"""The buffer in which BatchNorm counts its steps. Peers differ in it, which changes no result."""

Tensors = Mapping[str, torch.Tensor]


@dataclass(frozen=True, slots=True)
class TensorSpec:
    shape: torch.Size
    dtype: torch.dtype

    @property
    def size_bytes(self) -> int:
        return self.shape.numel() * self.dtype.itemsize


class CarriedTensors:
    """The carried tensors of one model. Each method takes the model's present tensors by name.

    - unused: the names of frozen parameters that may differ between peers, and so have no digest
    - trained_shapes: a frozen parameter with one of these may be a moving average
    - most_bytes: no result of `pack` is longer
    """

    def __init__(
        self,
        buffers: Tensors,
        frozen: Tensors,
        unused: Container[str] = (),
        trained_shapes: Container[torch.Size] = (),
    ):
        self._trained_shapes = trained_shapes
        self._unused = unused
        tensors = {**buffers, **frozen}
        self._names = sorted(tensors)
        self._specs = {
            name: TensorSpec(tensor.shape, tensor.dtype) for name, tensor in tensors.items()
        }
        self._first_digests = {name: _digest(tensor) for name, tensor in frozen.items()}
        self._first_samples = {name: sample_of(tensor) for name, tensor in frozen.items()}
        self._changed = set(buffers)
        self.most_bytes = sum(TENSOR_NUMBER.size + spec.size_bytes for spec in self._specs.values())

    def description(self) -> dict[str, str]:
        """What two models must have in common to understand each other's records."""
        return {
            f"the shape of {name}": f"{[*spec.shape]} of {str(spec.dtype).removeprefix('torch.')}"
            for name, spec in self._specs.items()
        }

    def _usable(self, tensors: Tensors) -> dict[str, torch.Tensor]:
        """The carried tensors that the loop has neither removed nor resized."""
        return {
            name: tensors[name].detach()
            for name, spec in self._specs.items()
            if name in tensors and tensors[name].shape == spec.shape
        }

    def _has_changed(self, name: str, tensor: torch.Tensor) -> bool:
        if name not in self._changed:
            first = self._first_samples[name].to(tensor.dtype)  # a cast of the model is no change
            present = sample_of(tensor)
            is_equal = np.array_equal(bytes_of(first), bytes_of(present))
            if not (is_equal or self._is_rounding(first, present, tensor.shape)):
                self._changed.add(name)
        return name in self._changed

    def _is_rounding(self, first: torch.Tensor, present: torch.Tensor, shape: torch.Size) -> bool:
        if not first.is_floating_point():
            return False
        error = torch.finfo(first.dtype).eps
        if shape in self._trained_shapes:  # in 16 bits, an average moves by few such errors
            error = min(error, torch.finfo(torch.float32).eps)
        distance = torch.dist(first.double(), present.double())
        return bool(distance <= ROUNDING_ERRORS * error * first.double().norm())

    def frozen_digests(self, tensors: Tensors) -> dict[str, str]:
        """The digests of the frozen parameters that still have their first values."""
        return {
            f"the digest of the frozen {name}": self._first_digests[name]
            for name, tensor in self._usable(tensors).items()
            if name not in self._unused and not self._has_changed(name, tensor)
        }

    def digests(self, tensors: Tensors) -> dict[str, str]:
        """The digests of the present values by name, without BatchNorm's counters."""
        return {
            name: _digest(tensor) if self._has_changed(name, tensor) else self._first_digests[name]
            for name, tensor in self._usable(tensors).items()
            if name not in self._unused and name.rpartition(".")[2] != BATCH_NORM_COUNTER
        }

    def pack(self, tensors: Tensors) -> bytes:
        """The records of the buffers, and of the frozen parameters that have changed."""
        usable = self._usable(tensors)
        parts: list[bytes] = []
        for number, name in enumerate(self._names):
            if name in usable and self._has_changed(name, usable[name]):
                parts.append(TENSOR_NUMBER.pack(number))
                parts.append(bytes_of(usable[name].to(self._specs[name].dtype)).tobytes())
        return b"".join(parts)

    def unpack(self, data: bytes, tensors: Tensors) -> None:
        """Set the tensors that have a record. Raises ValueError, and has changed nothing then."""
        records = self.records(data)
        for name, tensor in self._usable(tensors).items():
            if name in records:
                self._changed.add(name)
                tensor.copy_(records[name])

    def records(self, data: bytes) -> dict[str, torch.Tensor]:
        """The tensors in a result of `pack`, by name. Raises ValueError."""
        records: dict[str, torch.Tensor] = {}
        _, numbered = split(data)
        rest = memoryview(numbered)
        last_number = -1
        while rest:
            if len(rest) < TENSOR_NUMBER.size:
                raise ValueError("the carried state ends within the number of a tensor")
            (number,) = TENSOR_NUMBER.unpack_from(rest)
            if not last_number < number < len(self._names):
                raise ValueError(f"the carried state has the unexpected tensor number {number}")
            name = self._names[number]
            stop = TENSOR_NUMBER.size + self._specs[name].size_bytes
            records[name] = tensor_of(rest[TENSOR_NUMBER.size : stop], self._specs[name], name)
            rest = rest[stop:]
            last_number = number
        return records


def can_be_carried(buffer: torch.Tensor) -> bool:
    """Whether a buffer is a dense tensor of integers or booleans."""
    return is_dense(buffer) and not (buffer.is_floating_point() or buffer.is_complex())


def tensor_of(data: memoryview, spec: TensorSpec, name: str) -> torch.Tensor:
    if len(data) != spec.size_bytes:
        raise ValueError(f"the carried state ends within {name}")
    octets = np.frombuffer(data, np.uint8)
    if spec.dtype == torch.bool and (octets > 1).any():
        raise ValueError(f"the carried {name} has values that are neither true nor false")
    tensor = torch.empty(spec.shape, dtype=spec.dtype, device="cpu")
    tensor.view(-1).view(torch.uint8).numpy()[:] = octets
    return tensor


def bytes_of(tensor: torch.Tensor) -> np.ndarray:
    values = tensor.detach().cpu().resolve_conj().resolve_neg().contiguous()
    if values.numel() <= SAMPLED_VALUES:  # torch never resizes memory that numpy has seen
        values = values.clone()
    return values.as_strided([values.numel()], [1]).view(torch.uint8).numpy()


def _digest(tensor: torch.Tensor) -> str:
    return hashlib.sha256(bytes_of(tensor).data).hexdigest()[:12]


def sample_of(tensor: torch.Tensor) -> torch.Tensor:
    stride = max(1, tensor.numel() // SAMPLED_VALUES)
    while stride > 1 and math.gcd(stride, tensor.numel()) > 1:  # or it would miss whole columns
        stride += 1
    # `reshape` would copy all of a tensor in another layout, such as channels-last.
    if stride > 1 and is_ordinary(tensor) and tensor.itemsize > 1 and not tensor.is_contiguous():
        positions = torch.arange(0, tensor.numel(), stride, device=tensor.device)
        return tensor.detach().take(positions).cpu()
    return tensor.detach().reshape(-1)[::stride].to("cpu", copy=True)
