"""Turns arrays, tensors, tables and lists that are given in Python into checked numpy arrays.

Checks raise ValueError with a message that says what was expected. torch is not imported: whoever
has a tensor has imported it.
"""

import hashlib
import sys
from collections.abc import Iterable, Mapping
from typing import Any

import numpy as np

from healmpi.settings import error_text


def as_array(value: Any, name: str, has_texts: bool = False) -> np.ndarray:
    """An array of numbers, which may share the memory of the value.

    - name: what the value is, for messages
    - has_texts: whether texts are allowed too
    """
    kind = type(value)
    if any(base.__module__.startswith("PIL.") for base in kind.__mro__):
        advice = "add a transform that makes a tensor of it, such as torchvision's ToTensor()"
        raise ValueError(f"{name} is a PIL image; {advice}")
    if isinstance(value, Mapping):
        raise ValueError(f"expected a tensor, an array or a number; {name} is a dictionary")
    if isinstance(value, list | tuple) and value and not np.isscalar(value[0]):
        value = _rows(value, name, has_texts)
    if isinstance(value, np.ma.MaskedArray) and np.ma.is_masked(value):
        raise ValueError(f"expected no missing values; {name} has masked ones")
    try:
        array = np.asarray(_without_torch(value))
    except (TypeError, ValueError, RuntimeError) as error:
        raise ValueError(f"{name} cannot be read as an array ({error_text(error)})") from error
    if array.dtype.kind in "OT" and array.ndim:
        array = _from_objects(array, name, has_texts)
    if array.dtype.kind not in ("buifUS" if has_texts else "buif"):
        expected = "numbers or texts" if has_texts else "numbers"
        own_type = array.dtype if array.ndim else kind.__name__
        actual = "text" if array.dtype.kind in "US" else own_type
        raise ValueError(f"expected {expected}; {name} is {actual}")
    if array.dtype.kind in "US" and isinstance(value, list | tuple):
        _from_objects(np.array(value, object), name, has_texts)  # numpy has made texts of numbers
    return array


def _rows(entries: Iterable[Any], name: str, has_texts: bool) -> list[np.ndarray]:
    """The entries of a list, as arrays of one shape."""
    rows = [as_array(entry, f"{name}[{at}]", has_texts) for at, entry in enumerate(entries)]
    for at, row in enumerate(rows):
        if row.shape != rows[0].shape:
            shapes = f"{name}[{at}] has {row.shape}, but {name}[0] has {rows[0].shape}"
            raise ValueError(f"expected entries of equal shape; {shapes}")
    return rows


def _without_torch(value: Any) -> Any:
    torch = sys.modules.get("torch")
    if torch is None or not isinstance(value, torch.Tensor):
        return value
    return (value.float() if value.dtype == torch.bfloat16 else value).numpy(force=True)


def _from_objects(array: np.ndarray, name: str, has_texts: bool) -> np.ndarray:
    """The entries of an array of objects, as pandas gives for texts and for mixed columns."""
    entries = array.reshape(-1).tolist()
    if entries and hasattr(entries[0], "__len__") and not isinstance(entries[0], str | bytes):
        return as_array(array.tolist(), name, has_texts)
    are_texts = has_texts and any(isinstance(entry, str | bytes) for entry in entries)
    for at, entry in enumerate(entries):
        if not isinstance(entry, str | bytes if are_texts else int | float | np.number | np.bool_):
            place = [*map(int, np.unravel_index(at, array.shape))]
            what = "texts" if are_texts else "numbers"
            raise ValueError(f"expected only {what}; {name}{place} is {entry!r:.40}")
    return np.array(entries).reshape(array.shape)


def digest_of(arrays: Iterable[np.ndarray]) -> str:
    """The SHA-256 of the types, shapes and values of arrays, in hexadecimal."""
    digest = hashlib.sha256()
    for array in arrays:
        digest.update(f"{array.dtype.str} {array.shape}".encode())
        digest.update(np.ascontiguousarray(array).reshape(-1).view(np.uint8).data)
    return digest.hexdigest()
