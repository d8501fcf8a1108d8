"""The carried state whose shape or type is not fixed, as named records (protocol/records.py).

These are the buffers that begin infinite, NaN, huge or complex, those that the loop has resized,
and what layers return from `get_extra_state`. Newcomers and checkpoints get them, and they are
never averaged. They are copied whenever the loop submits an update, since the background thread
could meet a buffer while it is resized, and must not call the user's code.
"""

import hashlib
import logging
from collections.abc import Collection, Mapping
from typing import Any

import torch
from torch import nn

from healmpi.peer.protocol import records
from healmpi.peer.protocol.records import CHANGED, DIGEST, INHERITED, INITIAL, Record
from healmpi.peer.training.model.carried import serialization
from healmpi.peer.training.model.carried.buffer_roles import BufferRoles
from healmpi.peer.training.model.carried.carried_state import bytes_of, sample_of
from healmpi.peer.training.model.vector.plain_names import PlainNames, listed
from healmpi.peer.training.model.vector.tensor_kinds import is_dense

LOG = logging.getLogger("healmpi.peer")

SMALL_BUFFER_VALUES = 1024
"""A buffer with more values, such as a mask, travels only once it has changed."""

ZERO_POINT = "zero_point"
"""An integer buffer of torch's quantization. It follows from the ranges, so it goes with them."""


class DynamicState:
    """Captures and loads a model's dynamic state. Other threads may only call `pack` and `digests`.

    - shared: the names of all buffers and extra states that are not local
    """

    def __init__(self, names: PlainNames, shared: Collection[str], roles: BufferRoles):
        self.shared = [*shared]
        self._adopted = roles.adopted
        self._shapes = {
            name: buffer.shape
            for name, buffer in (roles.averaged | roles.counters).items()
            if not (name in roles.counters and name.rpartition(".")[2] == ZERO_POINT)
        }
        self._records: dict[str, Record] = {}  # it is replaced, and never changed
        self._stamps: dict[str, object] = {}  # of the buffers of which only a digest is kept
        # The names that the first load should have.
        self._expected = sorted(roles.adopted - {*roles.averaged, *roles.counters})
        self._told: set[str] = set()
        self.capture(names)

    def pack(self) -> bytes:
        return records.pack(self._records)

    def digests(self) -> dict[str, str]:
        return {name: _digest_in(record).decode() for name, record in self._records.items()}

    def capture(self, names: PlainNames) -> None:
        """Note the present values."""
        captured = {}
        room = records.MOST_BYTES
        for name, value in self._present(names).items():
            try:
                record = self._record_of(name, value)
            except TypeError as error:
                self._warn([name], f"it holds {error}, and only tensors and plain data travel")
                continue
            size_bytes = records.HEAD.size + len(name.encode()) + len(record.data)
            if size_bytes > room:
                self._warn([name], f"such state may have only {records.MOST_BYTES:,} bytes in all")
                self.shared.remove(name)
                continue
            room -= size_bytes
            captured[name] = record
        self._records = captured

    def _present(self, names: PlainNames) -> dict[str, Any]:
        present = {}
        for name in self.shared:
            if (layer := names.extra_states.get(name)) is not None:
                if takes_extra_state(layer):
                    present[name] = layer.get_extra_state()
                else:
                    self._warn([name], "its layer has no set_extra_state")
            elif name in names.buffers and names.buffers[name].shape != self._shapes.get(name):
                present[name] = names.buffers[name]
        return present

    def _record_of(self, name: str, value: Any) -> Record:
        earlier = self._records.get(name)
        stamp = _stamp_of(value) if earlier is None or earlier.kind == DIGEST else None
        if earlier is not None and stamp is not None and stamp == self._stamps.get(name):
            return earlier
        self._stamps[name] = stamp
        record = Record(CHANGED, serialization.encode(value))
        if earlier is not None:
            return earlier if _is_same(earlier, record) else record
        if name in self._adopted or name in self._shapes:
            return record
        return Record(INITIAL, record.data) if stamp is None else Record(DIGEST, _digest_in(record))

    def decode(self, given: Mapping[str, Record], names: PlainNames) -> dict[str, Any]:
        """The values in the records that this model has a place for. Raises ValueError."""
        decoded = {}
        for name in self.shared:
            if name in given and given[name].kind != DIGEST:
                value = serialization.decode(given[name].data, name)
                if name in names.buffers and not isinstance(value, torch.Tensor):
                    raise ValueError(f"the carried {name} is no tensor")
                decoded[name] = value
        return decoded

    def load(
        self, given: Mapping[str, Record], decoded: Mapping[str, Any], names: PlainNames
    ) -> None:
        """Take the team's values. Constants that differ, such as a mask for each peer, stay."""
        self.capture(names)
        if lacking := [name for name in self._expected if name not in given]:
            LOG.warning(
                "the team has no values for %s, so this peer keeps its own", listed(lacking)
            )
        self._expected = []
        taken = []
        kept = []
        for name, record in given.items():
            own = self._records.get(name)
            if own is not None and record.kind <= INITIAL and _is_same(own, record):
                continue
            if name in decoded and _gives_way(name, record, names):
                store_value(name, decoded[name], names)
                taken.append(name)
            elif own is not None and own.kind <= INITIAL:
                kept.append(name)
        self._warn(kept, "this peer has begun with other values than its team, and keeps them")
        self.capture(names)
        self._records = {
            name: record._replace(kind=INHERITED)
            if name in taken and record.kind != DIGEST
            else record
            for name, record in self._records.items()
        }

    def _warn(self, unshared: list[str], why: str) -> None:
        if new := [name for name in unshared if name not in self._told]:
            self._told.update(new)
            LOG.warning(
                "not shared with the team or its checkpoints: %s, since %s. If that is meant, use "
                "model.local",
                listed(new),
                why,
            )


def takes_extra_state(layer: nn.Module) -> bool:
    return type(layer).set_extra_state is not nn.Module.set_extra_state


def _gives_way(name: str, record: Record, names: PlainNames) -> bool:
    """Whether a record replaces this peer's value. A buffer without a finite value is blank."""
    if name in names.extra_states:
        return takes_extra_state(names.extra_states[name])
    buffer = names.buffers.get(name)
    if buffer is None or not is_dense(buffer):
        return False
    return record.kind > INITIAL or not buffer.isfinite().any()


def store_value(name: str, value: Any, names: PlainNames) -> None:
    if name in names.extra_states:
        names.extra_states[name].set_extra_state(value)
        return
    buffer = names.buffers[name]
    if buffer.shape == value.shape and buffer.is_contiguous() and not buffer.is_inference():
        buffer.detach().copy_(value)
    else:
        buffer.data = value.to(buffer)


def _stamp_of(value: Any) -> object:
    """What changes with a large tensor, and costs less than its digest. None for other values."""
    if not (
        isinstance(value, torch.Tensor) and is_dense(value) and value.numel() > SMALL_BUFFER_VALUES
    ):
        return None
    version = 0 if value.is_inference() else value._version
    return value.data_ptr(), version, bytes_of(sample_of(value)).tobytes()


def _digest_in(record: Record) -> bytes:
    if record.kind == DIGEST:
        return record.data
    return hashlib.sha256(record.data).hexdigest()[:12].encode()


def _is_same(first: Record, second: Record) -> bool:
    if DIGEST in (first.kind, second.kind):
        return _digest_in(first) == _digest_in(second)
    return first.data == second.data
