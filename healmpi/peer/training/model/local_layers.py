"""The state of the layers in `model.local`, which only their own peer saves, as local.bin.

That is a value of carried/serialization.py, and then its CRC-32 as a little-endian uint32. The value
has `format`, the tensors and extra states in `values`, and the names without a value in `absent`.
"""

import contextlib
import zlib
from collections.abc import Callable, Container, Sequence
from typing import Any, NamedTuple

import numpy as np
import torch

from healmpi.peer.training.model.carried import serialization
from healmpi.peer.training.model.carried.carried_state import bytes_of, sample_of
from healmpi.peer.training.model.carried.dynamic_state import store_value, takes_extra_state
from healmpi.peer.training.model.optimizers.optimizers import Optimizers
from healmpi.peer.training.model.optimizers.weight_copies import WeightCopies
from healmpi.peer.training.model.vector.blocks import blocks
from healmpi.peer.training.model.vector.plain_names import PlainNames
from healmpi.peer.training.model.vector.staging import Staging
from healmpi.peer.training.model.vector.tensor_kinds import is_dense

FORMAT = "healmpi local 1"
CHECKSUM_BYTES = 4


class LocalState(NamedTuple):
    """Tensors and extra states by name.

    - absent: the local names without a value: frozen parameters that have not changed, and what is
      neither a dense tensor nor plain data
    """

    values: dict[str, Any]
    absent: list[str]

    def as_bytes(self) -> bytes:
        data = serialization.encode({"format": FORMAT} | self._asdict())
        return data + _checksum_of(data)

    @staticmethod
    def from_bytes(data: bytes) -> LocalState:
        """Raises ValueError."""
        content = data[:-CHECKSUM_BYTES]
        if data[-CHECKSUM_BYTES:] != _checksum_of(content):
            raise ValueError("its checksum is wrong")
        match serialization.decode(content, "state"):
            case {"format": name, "values": dict(values), "absent": list(absent)} if name == FORMAT:
                return LocalState(values, absent)
        raise ValueError("it has no format that this healmpi reads")


def _checksum_of(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(CHECKSUM_BYTES, "little")


class LocalLayers:
    """Reads and loads the local part of one model.

    - names: returns the model's present tensors
    - patterns: those of `model.local`, as they apply to it
    - buffers: the names of those that its `state_dict` has
    """

    def __init__(
        self,
        names: Callable[[], PlainNames],
        patterns: Sequence[str],
        buffers: Container[str],
        optimizers: Optimizers,
        staging: Staging,
    ):
        self._names = names
        self._patterns = patterns
        self._buffers = buffers
        parameters = self._among(names().parameters)
        self._trained = {name: one for name, one in parameters.items() if one.requires_grad}
        self._copies = WeightCopies(self._trained, optimizers, staging)
        self._has_loaded = False
        self._unchanged = {
            name: sample_of(parameter)
            for name, parameter in parameters.items()
            if not parameter.requires_grad and is_dense(parameter)
        }

    def _among(self, tensors: dict[str, torch.Tensor]) -> dict[str, torch.Tensor]:
        local_ids = self._names().matching_ids(self._patterns)
        return {name: tensor for name, tensor in tensors.items() if id(tensor) in local_ids}

    def _extra_states(self) -> dict[str, Any]:
        names = self._names()
        layers = names.extra_states.items()
        return {name: layer for name, layer in layers if names.matches(name, self._patterns)}

    def _tensors(self) -> dict[str, torch.Tensor]:
        names = self._names()
        buffers = {name: one for name, one in names.buffers.items() if name in self._buffers}
        return self._among(buffers | names.parameters)

    def state(self) -> LocalState:
        """The present values, not copied."""
        tensors = self._tensors()
        values: dict[str, Any] = {
            name: tensor
            for name, tensor in tensors.items()
            if is_dense(tensor) and self._has_changed(name, tensor)
        }
        layers = self._extra_states()
        for name, layer in layers.items():
            if takes_extra_state(layer) and _is_plain(extra := layer.get_extra_state()):
                values[name] = extra
        return LocalState(values, [name for name in tensors | layers if name not in values])

    def _has_changed(self, name: str, tensor: torch.Tensor) -> bool:
        if (first := self._unchanged.get(name)) is None:
            return True
        return not np.array_equal(bytes_of(first.to(tensor.dtype)), bytes_of(sample_of(tensor)))

    def load(self, values: dict[str, Any]) -> None:
        """Raises ValueError, and has changed nothing then."""
        names = self._names()
        known = self._tensors() | self._extra_states()
        for name, value in values.items():
            if name not in known:
                raise ValueError(f"it has {name}, which is no local part of this model")
            if name in names.parameters:
                check_shape(name, value, names.parameters[name])
        self._has_loaded = True
        self._copies.before_load(is_exact=True)
        for name, value in values.items():
            self._unchanged.pop(name, None)
            if name in names.parameters:
                self._load_parameter(name, value, names.parameters[name])
            else:
                store_value(name, value, names)

    def _load_parameter(self, name: str, value: torch.Tensor, parameter: torch.Tensor) -> None:
        """Its master weights follow, or the next step would undo the load."""
        if self._copies.ignores(name, parameter):
            parameter.detach().copy_(value)
            return
        for block in blocks(parameter.shape, 0, parameter.numel()):
            with self._copies.loading(name, parameter, block):
                block.of(parameter).copy_(block.of(value))

    def after_step(self) -> None:
        if self._has_loaded:
            self._copies.after_step(lambda: self._trained | self._names().parameters)

    def close(self) -> None:
        if self._has_loaded:
            self._copies.close()


def check_shape(name: str, value: torch.Tensor, parameter: torch.Tensor) -> None:
    """Raises ValueError."""
    if value.shape != parameter.shape:
        shapes = f"{[*parameter.shape]} here and {[*value.shape]} there"
        raise ValueError(f"the shape of {name} is {shapes}")


def _is_plain(value: Any) -> bool:
    with contextlib.suppress(TypeError):
        serialization.encode(value)
        return True
    return False
