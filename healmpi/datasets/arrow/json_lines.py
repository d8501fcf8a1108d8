"""Reads JSON Lines, and JSON files with a list of records. Both can be gzipped."""

from __future__ import annotations

import codecs
import json
import re
from pathlib import Path
from typing import Any

from healmpi.datasets.arrow.piece import Piece, from_extra
from healmpi.datasets.arrow.values import column_of
from healmpi.nesting import TooDeep, is_too_deep, parse_json
from healmpi.text_tables import packed
from healmpi.text_tables.dialect import TableError

_HEAD_BYTES = 2**20

_RECORDS = re.compile(rb"\s*(?:\[\s*\{|\{[^\n]*\}\s*\n\s*\{)")
"""The start of a list of records, or of two lines with a record each."""


def has_records(path: Path) -> bool:
    """Whether a file starts like records in JSON. False if it cannot be read."""
    try:
        return bool(_RECORDS.match(_content(path, _HEAD_BYTES)))
    except (OSError, ValueError):
        return False


def read(path: Path) -> Piece:
    """The records of a file; absent keys are empty cells. Raises TableError and OSError."""
    with from_extra():
        import pyarrow as pa
        import pyarrow.json as reader
    content = _content(path)
    if not (re.match(rb"\s*\[", content) or is_too_deep(content)):
        try:
            # With threads, the order of the columns would depend on which block is ready first.
            options = reader.ReadOptions(use_threads=False, block_size=2**24)
            table = reader.read_json(pa.BufferReader(content), options)
            table.validate(full=True)
            return Piece(table)
        except pa.ArrowException:
            pass  # Python reads columns of several types, and names the line of a mistake
    records = _records(content)
    names = dict.fromkeys(name for record in records for name in record)
    return Piece(pa.table({name: column_of([one.get(name) for one in records]) for name in names}))


def _content(path: Path, size: int = -1) -> bytes:
    with path.open("rb") as raw, packed.unpacked(raw) as stream:
        return stream.read(size).removeprefix(codecs.BOM_UTF8)


def _records(content: bytes) -> list[dict[str, Any]]:
    is_list = re.match(rb"\s*\[\s*[{\]]", content)
    records: list[dict[str, Any]] = []
    for number, line in enumerate([content] if is_list else content.split(b"\n")):
        try:
            found = parse_json(line.decode()) if line.strip() else {}
        except json.JSONDecodeError as error:
            where = f"line {number + error.lineno}, character {error.colno}"
            raise TableError(f"records in JSON; there is a mistake in {where}") from error
        except TooDeep as error:
            where = "" if is_list else f"in line {number + 1}, "
            raise TableError(f"flatter records; {where}{error}") from error
        except UnicodeDecodeError as error:
            what = "Parquet, Arrow, a workbook, or records in JSON as UTF-8"
            raise TableError(f"{what}; the file is none of these") from error
        if line.strip():
            records += found if is_list else [found]
    for number, record in enumerate(records, 1):
        if not isinstance(record, dict):
            like = '{"age": 52, "label": 1}'
            raise TableError(f"records such as {like}; record {number} is {record!r:.40}")
    return records
