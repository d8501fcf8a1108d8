"""Reads a file in the format that its first bytes reveal, whatever its name."""

from __future__ import annotations

import zlib
from pathlib import Path

from healmpi.datasets.arrow import json_lines, workbooks
from healmpi.datasets.arrow.piece import Piece, from_extra
from healmpi.datasets.formats.options import TableSettings
from healmpi.datasets.other_formats.advice import what_is
from healmpi.files.text_tables.dialect import TableError
from healmpi.files.text_tables.recognition import format_of
from healmpi.settings import error_text

_PARQUET = b"PAR1"
_ARROW_FILE = b"ARROW1"
_ARROW_STREAM = b"\xff\xff\xff\xff"
_WORKBOOK_MARKS = b"PK\x03\x04", b"\xd0\xcf\x11\xe0"


def begins_with_types(path: Path) -> bool:
    """Whether a file begins like one that `read` takes. False if it cannot be read."""
    try:
        with path.open("rb") as file:
            begin = file.read(64)
    except OSError:
        return False
    if begin.startswith(_WORKBOOK_MARKS):
        return path.suffix.lower() != ".zip"
    return begin.startswith((_PARQUET, _ARROW_FILE, _ARROW_STREAM)) or json_lines.has_records(path)


def read(path: Path, settings: TableSettings) -> Piece:
    """The table in a file. Raises TableError and UsageError."""
    with from_extra():
        import pyarrow as pa
        import pyarrow.parquet as pq
    try:
        with path.open("rb") as file:
            begin = file.read(64)
        if begin.startswith(_WORKBOOK_MARKS):
            return workbooks.read(path, settings.sheet, settings.named_columns(), settings.decimal)
        if begin.startswith(_PARQUET):
            with pq.ParquetFile(pa.OSFile(str(path))) as file:
                table = file.read(use_threads=False)
        elif begin.startswith(_ARROW_FILE):
            table = pa.ipc.open_file(pa.memory_map(str(path))).read_all()
        elif begin.startswith(_ARROW_STREAM):
            table = pa.ipc.open_stream(pa.memory_map(str(path))).read_all()
        elif format_of(path).kind not in ("", "json"):
            raise TableError(f"a table; it is {what_is(path)}")
        else:
            return json_lines.read(path)
        table.validate(full=True)  # wrong offsets in a damaged file would crash the process
    except MemoryError:
        raise
    except (pa.ArrowException, OSError, EOFError, UnicodeError, zlib.error) as error:
        raise TableError(f"a readable, complete file ({error_text(error)})") from error
    return Piece(table)
