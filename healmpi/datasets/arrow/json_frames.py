"""Reads a table that is one JSON document, in the orients of pandas' `to_json`.

columns     {"age": {"0": 52, "1": 47}, ...}, or with lists: {"age": [52, 47], ...}
index       {"0": {"age": 52, ...}, "1": {"age": 47, ...}}
split       {"columns": ["age", ...], "index": [0, 1], "data": [[52, ...], [47, ...]]}
table       {"schema": {"fields": [{"name": "age"}, ...]}, "data": [{"age": 52, ...}, ...]}
values      [[52, ...], [47, ...]]
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from healmpi.files.text_tables.dialect import TableError

_UNNAMED_INDEX = re.compile(r"index|level_\d+")


class Frame(NamedTuple):
    """The cells of a table.

    - names: those of the columns; None if they have none
    - had_index: whether the names of the rows were left out
    """

    names: Sequence[str] | None
    columns: Sequence[Sequence[Any]]
    had_index: bool = False


def frame_of(document: Any) -> Frame | None:
    """The table in a parsed document; None if it is none. Raises TableError."""
    if _is_list_of(list, document):
        return _from_values(document)
    if not isinstance(document, dict):
        return None
    match document:
        case {"columns": list(names), "data": rows} if _is_list_of(list, rows):
            return Frame([*map(str, names)], _columns(rows, len(names)), "index" in document)
        case {"schema": {"fields": fields} as schema, "data": rows} if _is_list_of(dict, rows):
            return _from_schema(schema, rows) if _is_list_of(dict, fields) else None
    groups = [*document.values()]
    if _is_list_of(list, groups) and len({*map(len, groups)}) == 1:
        return Frame([*document], groups)
    if _is_list_of(dict, groups) and all(group.keys() == groups[0].keys() for group in groups):
        return _from_two_axes(document)
    return None


def _is_list_of(kind: type, value: Any) -> bool:
    return isinstance(value, list) and {*map(type, value)} == {kind}


def _columns(rows: Sequence[Sequence[Any]], width: int) -> list[Sequence[Any]]:
    for number, row in enumerate(rows, 1):
        if len(row) != width:
            raise TableError(f"{width} values in each row; row {number} has {len(row)}")
    return [*zip(*rows, strict=True)]


def _from_values(rows: list[list[Any]]) -> Frame:
    """A first row of texts above a row with other values has the names."""
    first, *others = rows
    has_values_below = any(isinstance(cell, int | float) for row in others[:1] for cell in row)
    if _is_list_of(str, first) and has_values_below:
        return Frame(first, _columns(others, len(first)))
    return Frame(None, _columns(rows, len(first)))


def _from_schema(schema: dict[str, Any], records: list[dict[str, Any]]) -> Frame:
    declared = [str(field.get("name")) for field in schema["fields"]]
    index = schema["primaryKey"] if isinstance(schema.get("primaryKey"), list) else declared[:1]
    names = [name for name in declared if not (name in index and _UNNAMED_INDEX.fullmatch(name))]
    columns = [[record.get(name) for record in records] for name in names]
    return Frame(names, columns, had_index=names != declared)


def _from_two_axes(document: dict[str, dict[str, Any]]) -> Frame:
    """The orients 'columns' and 'index' look alike. Columns have one type, and rows have numbers."""
    outer = [*document]
    inner = [*document[outer[0]]]
    groups = [[group[key] for key in inner] for group in document.values()]
    by_columns = Frame(outer, groups, had_index=True)
    by_index = Frame(inner, _columns(groups, len(inner)), had_index=True)
    are_groups_uniform = all(map(_has_one_type, groups))
    if are_groups_uniform != all(map(_has_one_type, by_index.columns)):
        return by_columns if are_groups_uniform else by_index
    if _are_numbers(inner) != _are_numbers(outer):
        return by_columns if _are_numbers(inner) else by_index
    if len(inner) >= len(outer):
        return by_columns  # the default of pandas
    raise TableError(
        f"JSON that shows what its rows are; it can have {len(outer)} or {len(inner)}; save it "
        "with to_json(orient='records')"
    )


def _has_one_type(cells: Iterable[Any]) -> bool:
    kinds = {*map(type, cells)} - {type(None)}
    return len(kinds) < 2 or kinds == {int, float}


def _are_numbers(keys: Iterable[str]) -> bool:
    return all(key.removeprefix("-").isdecimal() for key in keys)
