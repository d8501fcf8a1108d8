"""Converts columns of Arrow to the numbers and texts that a csv file of them would have."""

from __future__ import annotations

import datetime
import hashlib
import json
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np

from healmpi.datasets.tables.table import Coded

_EXACT = 2**53  # float64 has all whole numbers up to this one


def plain(column: Any) -> Any:
    """A column as one array, without extension types, dictionaries and views."""
    import pyarrow as pa

    kind = column.type
    if isinstance(kind, pa.BaseExtensionType):
        chunks = [chunk.storage for chunk in getattr(column, "chunks", [column])]
        return plain(pa.chunked_array(chunks, kind.storage_type))
    if pa.types.is_dictionary(kind):
        return plain(column.cast(kind.value_type))
    if is_text(kind):
        column = column.cast(pa.large_string())
    return column.combine_chunks() if isinstance(column, pa.ChunkedArray) else column


def stored(kind: Any) -> Any:
    """The type of `plain` for a column of this type, up to the size of offsets."""
    import pyarrow as pa

    if isinstance(kind, pa.BaseExtensionType):
        return stored(kind.storage_type)
    return stored(kind.value_type) if pa.types.is_dictionary(kind) else kind


def is_text(kind: Any) -> bool:
    """Whether a type is one of strings."""
    return str(kind) in ("string", "large_string", "string_view")


def is_list(kind: Any) -> bool:
    """Whether a type is one of lists."""
    return str(stored(kind)).startswith(("list", "large_list", "fixed_size_list"))


def is_number(kind: Any) -> bool:
    """Whether the values of a type are numbers or booleans."""
    import pyarrow as pa

    kinds = pa.types.is_integer, pa.types.is_floating, pa.types.is_decimal, pa.types.is_boolean
    return any(is_of_kind(stored(kind)) for is_of_kind in kinds)


def is_single(kind: Any) -> bool:
    """Whether `cells` reads the values of a type."""
    import pyarrow as pa

    kind = stored(kind)
    is_time = pa.types.is_temporal(kind) and not pa.types.is_interval(kind)
    return is_number(kind) or is_text(kind) or is_time or pa.types.is_null(kind)


def cells(column: Any) -> np.ndarray | Coded:
    """The cells of a column: float64 with NaN for empty ones, or texts.

    Booleans are 1 and 0, durations are seconds, and dates are texts in ISO 8601. Whole numbers that
    float64 would round are texts too, since they may name owners.
    """
    import pyarrow as pa
    import pyarrow.compute as pc

    array = plain(column)
    kind = array.type
    if pa.types.is_duration(kind):
        per_second = {"s": 1, "ms": 1e3, "us": 1e6, "ns": 1e9}[kind.unit]
        return floats(array.cast(pa.int64())) / per_second
    if pa.types.is_decimal(kind):
        return floats(array.cast(pa.string()))  # a direct cast does not round to the nearest
    if pa.types.is_integer(kind):
        ends = pc.min_max(array).as_py().values()
        if any(abs(end or 0) > _EXACT for end in ends):
            return cells(array.cast(pa.string()))
    if is_number(kind) or pa.types.is_null(kind):
        return floats(array)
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


def texts(column: np.ndarray | Coded) -> list[str]:
    """The result of `cells` with a text for each cell; '' for an empty one."""
    if not isinstance(column, Coded):
        return [
            "" if number != number else repr(number).removesuffix(".0")
            for number in column.tolist()
        ]
    return [column.names[code] for code in column.codes.tolist()]


def text_of(value: Any) -> str:
    """The text of a single value of Python, as `cells` and `texts` would give it."""
    if isinstance(value, datetime.datetime):
        return _short(value.replace(tzinfo=None).isoformat(timespec="microseconds"), False)
    if isinstance(value, datetime.timedelta):
        value = value.total_seconds()
    if isinstance(value, float):
        return "" if value != value else repr(value).removesuffix(".0")
    return "" if value is None else str(value)


def column_of(values: Sequence[Any], decimal: str = ".") -> Any:
    """The array of values of Python. If their types differ, they become texts.

    Nested values of differing types become bytes, which are refused unless they are dropped.

    - decimal: the decimal mark of numbers that become texts
    """
    import pyarrow as pa

    kinds = {*map(type, values)} - {type(None)}
    # pyarrow would make dates of the numbers among dates, and cut off the times among them.
    if len(kinds) < 2 or kinds == {int, float}:
        try:
            return pa.array(values)
        except pa.ArrowException, OverflowError:
            pass
    if kinds & {list, dict}:
        return pa.array([json.dumps(value, default=str).encode() for value in values])
    marks = (decimal if isinstance(value, float) else "." for value in values)
    return pa.array(
        [text_of(value).replace(".", mark) for value, mark in zip(values, marks, strict=True)]
    )


def lengths(column: Any) -> np.ndarray:
    """The length of each list of a column, int64; -1 for an empty cell."""
    return plain(column).value_lengths().fill_null(-1).to_numpy().astype(np.int64)


def digest_of(table: Any) -> str:
    """The SHA-256 of the names and values of a table, however it lies in memory."""
    digest = hashlib.sha256(repr(table.column_names).encode())
    for column in table.columns:
        for part in _contents(column):
            digest.update(part)
    return digest.hexdigest()


def _contents(column: Any) -> Iterator[bytes]:
    import pyarrow as pa

    kind = stored(column.type)
    if is_single(kind):
        own_cells = cells(column)
        yield (
            repr(texts(own_cells)).encode() if isinstance(own_cells, Coded) else own_cells.tobytes()
        )
    elif is_list(kind):
        yield lengths(column).tobytes()
        yield from _contents(plain(column).flatten())
    elif pa.types.is_struct(column.type):
        for inner in column.flatten():
            yield from _contents(inner)
    else:
        for cell in column:
            value = cell.as_py()
            content = value if isinstance(value, bytes) else repr(value).encode()
            yield hashlib.sha256(content).digest()


def floats(array: Any) -> np.ndarray:
    """An array as float64, with NaN for empty cells."""
    import pyarrow as pa

    return array.cast(pa.float64(), safe=False).to_numpy(zero_copy_only=False)


def _short(time: str, is_utc: bool) -> str:
    """A time such as 2024-01-31T10:00:00.000000, without the zeros at its end."""
    time = time.replace("T", " ").removesuffix(".000000")
    return f"{time}Z" if is_utc else time.removesuffix(" 00:00:00")
