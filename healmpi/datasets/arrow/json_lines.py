"""Reads JSON Lines, and JSON files with a list of records or another table. All can be gzipped."""

from __future__ import annotations

import codecs
import contextlib
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from healmpi.datasets.arrow import json_frames, key_order
from healmpi.datasets.arrow.piece import INDEX, Piece, from_extra
from healmpi.datasets.arrow.values import column_of
from healmpi.files.nesting import TooDeep, is_too_deep, parse_json
from healmpi.files.text_tables import packed
from healmpi.files.text_tables.dialect import TableError

_HEAD_BYTES = 2**20

_BLOCK_BYTES = 2**24
"""How much pyarrow parses at once. Python reads files with lines that are too long for it."""

_RECORDS = re.compile(rb"\s*(?:\[\s*\{|\{[^\n]*\}\s*\n\s*\{)")
"""The start of a list of records, or of two lines with a record each."""

_FRAME = re.compile(rb'\s*(?:\[\s*\[|\{\s*"(?:[^"\\]|\\.)*"\s*:\s*[\[{])')
"""The start of the documents of json_frames.py."""

_LEAF = re.compile(rb'"user_data"\s*:|"(?:users|num_samples|hierarchies)"\s*:\s*\[')
"""LEAF's files start like these, but have keys of their own."""


def has_records(path: Path) -> bool:
    """Whether a file starts like a table in JSON. False if it cannot be read."""
    try:
        head = _content(path, _HEAD_BYTES)
    except OSError, ValueError:
        return False
    if _RECORDS.match(head):
        return True
    if not _FRAME.match(head) or _LEAF.search(head):
        return False
    try:
        return json_frames.frame_of(parse_json(head)) is not None
    except ValueError:
        return True  # it goes on, or `read` says what is wrong with it


def read(path: Path) -> Piece:
    """The records of a file; absent keys are empty cells. Raises TableError and OSError."""
    with from_extra():
        import pyarrow as pa
    content = _content(path)
    # In JSON Lines, a single record of lists is a sample, although it looks like columns.
    is_document = path.name.lower().endswith((".json", ".json.gz")) and not _RECORDS.match(content)
    if is_document and _FRAME.match(content) and (frame := _frame(content)):
        names = frame.names or [""] * len(frame.columns)
        table = pa.table([*map(column_of, frame.columns)], names)
        return Piece(table, has_names=bool(frame.names), left=(INDEX,) if frame.had_index else ())
    table = _by_arrow(content)
    return Piece(_by_python(content) if table is None else table)


def _frame(content: bytes) -> json_frames.Frame | None:
    try:
        document = parse_json(content)
    except json.JSONDecodeError as error:
        if error.doc[error.pos :].startswith("{"):
            return None  # a further record
        raise _mistake(error, lines_before=0) from error
    except ValueError:
        return None  # `_records` reports it
    return json_frames.frame_of(document)


def _by_arrow(content: bytes) -> Any:
    """The table of JSON Lines; None if pyarrow cannot read it."""
    import pyarrow as pa
    import pyarrow.json as reader

    if re.match(rb"\s*\[", content) or is_too_deep(content):
        return None
    try:
        # With threads, the order of the columns would depend on which block is ready first.
        options = reader.ReadOptions(use_threads=False, block_size=_BLOCK_BYTES)
        table = reader.read_json(pa.BufferReader(content), options)
        table.validate(full=True)
    except pa.ArrowException:
        return None
    first = next(_values_in(content[:_HEAD_BYTES]), None)
    if key_order.has_all_keys(first, table.schema):
        return table
    lines = [*filter(bytes.strip, content.split(b"\n"))]
    if len(lines) != len(table):  # pyarrow also reads records that are not one to a line
        return key_order.in_order_of([*_values_in(content)], table)
    records = [record for row in key_order.telling_rows(table) for record in _values_in(lines[row])]
    return key_order.in_order_of(records, table)


def _values_in(content: bytes) -> Iterator[Any]:
    """The records in a part of what pyarrow has read, up to the first that Python cannot read."""
    text = content.decode(errors="replace")
    decoder = json.JSONDecoder()
    end = 0
    with contextlib.suppress(ValueError):
        while (start := text.find("{", end)) >= 0:
            record, end = decoder.raw_decode(text, start)
            yield record


def _by_python(content: bytes) -> Any:
    """Slower than pyarrow, but reads columns of several types, and names the line of a mistake."""
    import pyarrow as pa

    records = _records(content)
    names = dict.fromkeys(name for record in records for name in record)
    table = pa.table({name: column_of([record.get(name) for record in records]) for name in names})
    if not records or key_order.has_all_keys(records[0], table.schema):
        return table
    return key_order.in_order_of(records, table)


def _mistake(error: json.JSONDecodeError, lines_before: int) -> TableError:
    where = f"line {lines_before + error.lineno}, character {error.colno}"
    return TableError(f"records in JSON; there is a mistake in {where}")


def _content(path: Path, size: int = -1) -> bytes:
    with path.open("rb") as raw, packed.unpacked(raw) as stream:
        return stream.read(size).removeprefix(codecs.BOM_UTF8)


def _records(content: bytes) -> list[dict[str, Any]]:
    is_list = re.match(rb"\s*\[\s*[{\]]", content)
    records: list[dict[str, Any]] = []
    for number, line in enumerate([content] if is_list else content.split(b"\n")):
        try:
            parsed = parse_json(line.decode()) if line.strip() else {}
        except json.JSONDecodeError as error:
            raise _mistake(error, lines_before=number) from error
        except TooDeep as error:
            where = "" if is_list else f"in line {number + 1}, "
            raise TableError(f"flatter records; {where}{error}") from error
        except UnicodeDecodeError as error:
            what = "Parquet, Arrow, a workbook, or records in JSON as UTF-8"
            raise TableError(f"{what}; the file is none of these") from error
        if line.strip():
            records += parsed if is_list else [parsed]
    for number, record in enumerate(records, 1):
        if not isinstance(record, dict):
            like = '{"age": 52, "label": 1}'
            raise TableError(f"records such as {like}; record {number} is {record!r:.40}")
    return records
