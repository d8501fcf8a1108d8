"""Reads JSON Lines, and JSON documents in the orients of pandas' `to_json`.

records     [{"age": 52, ...}, {"age": 47, ...}]; absent keys are empty cells
columns     {"age": {"0": 52, "1": 47}, ...}, or with lists: {"age": [52, 47], ...}
index       {"0": {"age": 52, ...}, "1": {"age": 47, ...}}
split       {"columns": ["age", ...], "index": [0, 1], "data": [[52, ...], [47, ...]]}
table       {"schema": {"fields": [...]}, "data": [{"age": 52, ...}, ...]}
values      [[52, ...], [47, ...]]
"""

import codecs
import contextlib
import json
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pyarrow as pa
from pyarrow import json as arrow_json

from healmpi.datasets import corrections
from healmpi.datasets.arrow.piece import INDEX, Piece
from healmpi.datasets.arrow.values import column_of
from healmpi.files.nesting import TooDeep, is_too_deep, parse_json
from healmpi.files.text_tables import packed
from healmpi.files.text_tables.dialect import TableError

_BLOCK_BYTES = 2**24
"""How much pyarrow parses at once. Python reads files with lines that are too long for it."""


def read(path: Path) -> Piece:
    """The table in a file. Raises TableError, ArchiveError and OSError."""
    with packed.opened(path) as stream:
        content = stream.read().removeprefix(codecs.BOM_UTF8)
    is_document = path.name.lower().endswith((".json", ".json.gz"))
    if is_document and not re.search(rb"\}\s*\n\{", content):
        return _of_document(_parsed(content, 0))
    if not is_too_deep(content):
        with contextlib.suppress(pa.ArrowException, json.JSONDecodeError):
            # With threads, the order of the columns would depend on which block is ready first.
            options = arrow_json.ReadOptions(use_threads=False, block_size=_BLOCK_BYTES)
            table = arrow_json.read_json(pa.BufferReader(content), options)
            table.validate(full=True)
            if len(table):
                start = content[:_BLOCK_BYTES].decode(errors="ignore").lstrip()
                first, _ = json.JSONDecoder().raw_decode(start)
                corrections.record(corrections.LATE_KEYS, len(first or ()) < table.num_columns)
            return Piece(table)
    # Python also reads columns of several types, and names the line of a mistake.
    lines = enumerate(content.split(b"\n"))
    return _of_records([_parsed(line, before) for before, line in lines if line.strip()])


def _parsed(content: bytes, lines_before: int) -> Any:
    try:
        return parse_json(content.decode())
    except json.JSONDecodeError as error:
        where = f"line {lines_before + error.lineno}, character {error.colno}"
        raise TableError(f"records in JSON; there is a mistake in {where}") from error
    except TooDeep as error:
        raise TableError(f"flatter records; from line {lines_before + 1}, {error}") from error


def _of_document(document: Any) -> Piece:
    match document:
        case {"columns": list(names), "data": list(rows)}:
            return _of_rows([*map(str, names)], rows)
        case {"schema": {"fields": _}, "data": list(records)}:
            table = _of_records(records).table
            index = [name for name in table.column_names[:1] if name == "index"]
            return Piece(table.drop_columns(index), left=[INDEX for _ in index])
        case [list(first), list(second), *rows]:
            has_names = {*map(type, first)} == {str} and bool({*map(type, second)} & {int, float})
            if has_names:
                return _of_rows(first, [second, *rows])
            return _of_rows([""] * len(first), document)
        case dict() if {*map(type, document.values())} == {list}:
            return Piece(pa.table({name: column_of(cells) for name, cells in document.items()}))
        case dict() if {*map(type, document.values())} == {dict}:
            return _of_two_axes(document)._replace(left=[INDEX])
    return _of_records(document if isinstance(document, list) else [document])


def _of_rows(names: Sequence[str], rows: Sequence[Any]) -> Piece:
    for number, row in enumerate(rows, 1):
        if not isinstance(row, list) or len(row) != len(names):
            raise TableError(f"{len(names)} values in each row; row {number} is {row!r:.40}")
    columns = [column_of([row[at] for row in rows]) for at in range(len(names))]
    return Piece(pa.table(columns, names))


def _of_records(records: Sequence[Any]) -> Piece:
    for number, record in enumerate(records, 1):
        if not isinstance(record, dict):
            like = '{"age": 52, "label": 1}'
            raise TableError(f"records such as {like}; record {number} is {record!r:.40}")
    names = dict.fromkeys(name for record in records for name in record)
    corrections.record(corrections.LATE_KEYS, records and len(records[0]) < len(names))
    return Piece(pa.table({name: column_of([row.get(name) for row in records]) for name in names}))


def _of_two_axes(document: dict[str, dict[str, Any]]) -> Piece:
    """The orients 'columns' and 'index' look alike. Columns have one type, and rows have numbers."""
    inner = dict.fromkeys(key for group in document.values() for key in group)
    turned = {key: {name: group.get(key) for name, group in document.items()} for key in inner}

    def is_like_columns(groups: dict[str, dict[str, Any]]) -> tuple[bool, bool]:
        kinds = [
            {isinstance(cell, str) for cell in group.values() if cell is not None}
            for group in groups.values()
        ]
        return all(len(own) < 2 for own in kinds), not all(map(str.isdecimal, groups))

    if is_like_columns(document) == is_like_columns(turned) and len(document) > len(turned):
        problem = f"JSON that shows what its rows are; it can have {len(document)} or {len(turned)}"
        raise TableError(f"{problem}; save it with to_json(orient='records')")
    are_rows = is_like_columns(turned) > is_like_columns(document)
    return _of_records([*(document if are_rows else turned).values()])
