"""Puts the columns of JSON records into the order in which the records have their keys.

A parser appends a key when it first meets it. One that the first record lacks would then be the
last column, which is taken for the labels.
"""

from __future__ import annotations

import graphlib
import heapq
import itertools
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import numpy as np

from healmpi.datasets import corrections

_FIRST_ROWS = 1000
"""Number of records that show the order of frequent keys. Python parses all of them too slowly."""


def has_all_keys(record: Any, fields: Iterable[Any]) -> bool:
    """Whether a record has a key for each field of a schema, also in the records within it."""
    return isinstance(record, dict) and all(
        field.name in record
        and (not _has_fields(field.type) or has_all_keys(record[field.name], field.type))
        for field in fields
    )


def telling_rows(table: Any) -> list[int]:
    """Rows that show the order: the first ones, and for each key the fullest row that has it."""
    leaves = [*_leaves(table.columns)]
    filled = sum(_has_value(leaf).astype(np.int32) for leaf in leaves)
    fullest = {int(np.where(_has_value(leaf), filled, 0).argmax()) for leaf in leaves}
    return sorted(fullest.union(range(min(len(table), _FIRST_ROWS))))


def in_order_of(records: Sequence[Any], table: Any) -> Any:
    """The table with its columns, and the fields within them, in the order of these records."""
    import pyarrow as pa

    schema = pa.schema(_ordered_fields(table.schema, records))
    if schema == table.schema:
        return table
    corrections.record(corrections.KEY_ORDER)
    return table.select(schema.names).cast(schema)


def _has_fields(kind: Any) -> bool:
    import pyarrow as pa

    return bool(pa.types.is_struct(kind) and kind.num_fields)


def _has_value(column: Any) -> np.ndarray:
    return np.asarray(column.is_valid())


def _leaves(columns: Iterable[Any]) -> Iterator[Any]:
    for column in columns:
        if _has_fields(column.type):
            yield from _leaves(column.flatten())
        else:
            yield column


def _ordered_fields(fields: Iterable[Any], values: Sequence[Any]) -> list[Any]:
    import pyarrow as pa

    records = [value for value in values if isinstance(value, dict)]
    by_name = {field.name: field for field in fields}
    for name, field in by_name.items():
        if _has_fields(field.type):
            inner = _ordered_fields(field.type, [record.get(name) for record in records])
            by_name[name] = field.with_type(pa.struct(inner))
    return [by_name[name] for name in _merged([*by_name], {*map(tuple, records)})]


def _merged(names: list[str], orders: Iterable[Sequence[str]]) -> list[str]:
    """The names in an order that agrees with all of these; as they are if there is none."""
    places = {name: place for place, name in enumerate(names)}
    sorter = graphlib.TopologicalSorter[int](dict.fromkeys(places.values(), ()))
    for before, behind in {pair for order in orders for pair in itertools.pairwise(order)}:
        sorter.add(places[behind], places[before])
    try:
        sorter.prepare()
    except graphlib.CycleError:
        return names
    merged = []
    ready: list[int] = []
    while sorter.is_active():
        for place in sorter.get_ready():
            heapq.heappush(ready, place)
        earliest = heapq.heappop(ready)
        merged.append(names[earliest])
        sorter.done(earliest)
    return merged
