"""A tensor, or plain data with tensors in it, as bytes. Unlike a pickle, they can name no code.

A line of JSON describes the value, and the bytes of its tensors follow in their order.
"""

import io
import json
from collections import OrderedDict
from typing import Any

import torch

from healmpi.files.nesting import parse_json
from healmpi.peer.training.model.carried.carried_state import TensorSpec, bytes_of, tensor_of
from healmpi.peer.training.model.vector.local_shards import is_dtensor
from healmpi.peer.training.model.vector.tensor_kinds import is_dense

SCALARS = (type(None), bool, int, float, str)
CONTAINERS = {kind.__name__: kind for kind in (list, tuple, dict, OrderedDict)}


def encode(value: Any) -> bytes:
    """Serialize tensors and plain data. Raises TypeError with the name of any other type."""
    parts: list[Any] = []
    line = json.dumps(_described(value, parts), separators=(",", ":"))
    return b"".join([line.encode(), b"\n", *parts])


def _described(value: Any, parts: list[Any]) -> Any:
    kind = type(value)
    if kind in SCALARS:
        return value
    if kind is bytes:
        return ["bytes", value.hex()]
    if kind in CONTAINERS.values():
        items = value.items() if isinstance(value, dict) else value
        return [kind.__name__, [_described(item, parts) for item in items]]
    if not isinstance(value, torch.Tensor):
        raise TypeError(kind.__name__)
    if not is_dense(value) or is_dtensor(value):
        raise TypeError("a sparse, quantized or sharded tensor")
    copy = value.detach().to("cpu", copy=True)  # so that the loop can still resize it
    parts.append(bytes_of(copy).data)
    return [str(value.dtype).removeprefix("torch."), [*value.shape]]


def decode(data: bytes, name: str) -> Any:
    """Deserialize a result of `encode`. Raises ValueError for any other bytes."""
    stream = io.BytesIO(data)
    try:
        return _built(parse_json(stream.readline()), stream)
    except ValueError, TypeError, RuntimeError, OverflowError:
        raise ValueError(f"the carried {name} is damaged, or this torch cannot hold it") from None


def _built(description: Any, stream: io.BytesIO) -> Any:
    if type(description) in SCALARS:
        return description
    kind, content = description
    if kind == "bytes":
        return bytes.fromhex(content)
    if kind in CONTAINERS:
        return CONTAINERS[kind](_built(item, stream) for item in content)
    dtype = vars(torch).get(kind)
    if not isinstance(dtype, torch.dtype) or kind.startswith(("qint", "quint")):
        raise TypeError(kind)
    spec = TensorSpec(torch.Size(content), dtype)
    return tensor_of(memoryview(stream.read(spec.size_bytes)), spec, kind).clone()
