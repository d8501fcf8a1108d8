"""Converts between Python's values, columns of Arrow, and numbers or texts in numpy."""

import datetime
import hashlib
import json
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
import pyarrow as pa

from healmpi.datasets.tables.summary import Cells, Coded, number_text
from healmpi.files.text_tables import numbers

_PER_SECOND = {"s": 1, "ms": 1e3, "us": 1e6, "ns": 1e9}
_EXACT = 2**53  # float64 has all whole numbers up to this one


def stored(kind: Any) -> Any:
    """The type of the values of a column, without extension types and dictionaries."""
    if isinstance(kind, pa.BaseExtensionType):
        return stored(kind.storage_type)
    return stored(kind.value_type) if pa.types.is_dictionary(kind) else kind


def plain(column: Any) -> Any:
    """A column as one array of its stored type."""
    if isinstance(column.type, pa.BaseExtensionType):
        chunks = [chunk.storage for chunk in getattr(column, "chunks", [column])]
        return plain(pa.chunked_array(chunks, column.type.storage_type))
    if pa.types.is_dictionary(column.type):
        return plain(column.cast(column.type.value_type))
    column = column.cast(pa.large_string()) if is_text(column.type) else column
    if isinstance(column, pa.ChunkedArray):
        return column.chunk(0) if column.num_chunks == 1 else column.combine_chunks()
    return column


def is_text(kind: Any) -> bool:
    return str(stored(kind)) in ("string", "large_string", "string_view")


def is_list(kind: Any) -> bool:
    return str(stored(kind)).startswith(("list", "large_list", "fixed_size_list"))


def is_number(kind: Any) -> bool:
    return str(stored(kind)).startswith(("int", "uint", "half", "float", "double", "dec", "bool"))


def is_single(kind: Any) -> bool:
    """Whether `cells` reads the values of a type."""
    is_time = str(stored(kind)).startswith(("time", "date", "duration"))
    return is_number(kind) or is_text(kind) or is_time or pa.types.is_null(stored(kind))


def axes(kind: Any) -> int:
    """How deep lists of numbers are nested; 0 for other types."""
    depth = 0
    while is_list(kind):
        depth += 1
        kind = stored(kind).value_type
    return depth if is_number(kind) else 0


def lengths(column: Any) -> np.ndarray:
    """The length of each list of a column, int64; -1 for an empty cell."""
    return plain(column).value_lengths().fill_null(-1).to_numpy().astype(np.int64)


def cells(column: Any) -> Cells:
    """The cells of a column. Booleans are 1 and 0, durations seconds, and dates texts in ISO 8601.

    Whole numbers that float64 would round are texts too, since they may name owners.
    """
    # The columns of a csv file take the first two ways, since all others import pandas.
    if str(column.type).startswith("dictionary<values=string") and not column.null_count:
        array = column.combine_chunks() if isinstance(column, pa.ChunkedArray) else column
        if not array.dictionary.null_count:
            return Coded(array.dictionary.to_pylist(), np.from_dlpack(array.indices))
    array = plain(column)
    kind = array.type
    if pa.types.is_float64(kind) and not array.null_count:
        return np.from_dlpack(array)
    if pa.types.is_duration(kind):
        return _floats(array.cast(pa.int64())) / _PER_SECOND[kind.unit]
    if is_number(kind) or pa.types.is_null(kind):
        # A direct cast of decimals does not round to the nearest.
        values = _floats(array.cast(pa.string()) if pa.types.is_decimal(kind) else array)
        is_rounded = pa.types.is_integer(kind) and (np.abs(values) >= _EXACT).any()
        return cells(array.cast(pa.string())) if is_rounded else values
    coded = array.dictionary_encode()
    names = coded.dictionary
    if pa.types.is_timestamp(kind):
        times = names.to_numpy(zero_copy_only=False).astype("datetime64[us]")  # in UTC
        texts = [_short(time, bool(kind.tz)) for time in np.datetime_as_string(times).tolist()]
    elif pa.types.is_time(kind):
        texts = [*map(text_of, names.cast(pa.time64("us"), safe=False).to_pylist())]
    else:
        texts = names.cast(pa.large_string()).to_pylist()
    return Coded([*texts, ""], coded.indices.fill_null(len(texts)).to_numpy())


def text_of(value: Any) -> str:
    """The text of a single value of Python, as `cells` would give it."""
    if isinstance(value, datetime.datetime):
        return _short(value.replace(tzinfo=None).isoformat(timespec="microseconds"), False)
    value = value.total_seconds() if isinstance(value, datetime.timedelta) else value
    if value is None:
        return ""
    return number_text(value) if isinstance(value, float) else str(value)


def column_of(values: Sequence[Any]) -> Any:
    """The array of values of Python. If their types differ, they become texts, or if nested bytes."""
    kinds = {*map(type, values)} - {type(None)}
    # pyarrow would make dates of the numbers among dates, and cut off the times among them.
    if len(kinds) < 2 or kinds == {int, float}:
        try:
            return pa.array(values)
        except pa.ArrowException, OverflowError:
            pass
    if kinds & {list, dict}:
        return pa.array([json.dumps(value, default=str).encode() for value in values])
    # Beside texts with decimal commas, 1.234 would be a thousand.
    marks, _ = numbers.marks_in(value for value in values if isinstance(value, str))
    mark = "," if marks == {","} else "."
    texts = [
        number_text(value).replace(".", mark) if isinstance(value, float) else text_of(value)
        for value in values
    ]
    return pa.array(texts)


def digest_of(table: Any) -> str:
    """The SHA-256 of the names and values of a table, however it lies in memory."""
    digest = hashlib.sha256(repr(table.column_names).encode())
    for part in (part for column in table.columns for part in _contents(column)):
        digest.update(part)
    return digest.hexdigest()


def _contents(column: Any) -> Iterator[bytes]:
    if is_single(column.type):
        own = cells(column)
        yield repr(own.tolist()).encode() if isinstance(own, Coded) else own.tobytes()
    elif is_list(column.type):
        yield lengths(column).tobytes()
        yield from _contents(plain(column).flatten())
    elif pa.types.is_struct(column.type):
        for inner in column.flatten():
            yield from _contents(inner)
    else:
        for value in (cell.as_py() for cell in column):
            content = value if isinstance(value, bytes) else repr(value).encode()
            yield hashlib.sha256(content).digest()


def _floats(array: Any) -> np.ndarray:
    return array.cast(pa.float64(), safe=False).to_numpy(zero_copy_only=False)


def _short(time: str, is_utc: bool) -> str:
    """A time such as 2024-01-31T10:00:00.000000, without the zeros at its end."""
    time = time.replace("T", " ").removesuffix(".000000")
    return f"{time}Z" if is_utc else time.removesuffix(" 00:00:00")
