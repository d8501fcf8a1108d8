"""Reads a file in the format that its first bytes reveal; JSON is known by its ending."""

import re
from pathlib import Path

import pyarrow as pa

from healmpi.datasets.arrow import text
from healmpi.datasets.arrow.piece import Piece
from healmpi.datasets.formats.options import TableSettings
from healmpi.files.text_tables.dialect import TableError
from healmpi.files.text_tables.packed import ArchiveError
from healmpi.settings import error_text


def read(path: Path, settings: TableSettings) -> Piece:
    """The table in a file. Raises TableError and UsageError."""
    try:
        match format_of(path):
            case "text":
                return text.read(path, settings)
            case "json":
                from healmpi.datasets.arrow import json_files

                return json_files.read(path)
            case "workbook":
                from healmpi.datasets.arrow import workbooks

                return workbooks.read(path, settings)
            case "parquet":
                from pyarrow import parquet

                with parquet.ParquetFile(pa.OSFile(str(path))) as file:
                    table = file.read(use_threads=False)
            case kind:
                opened = pa.ipc.open_file if kind == "arrow" else pa.ipc.open_stream
                table = opened(pa.memory_map(str(path))).read_all()
        table.validate(full=True)  # wrong offsets in a damaged file would crash the process
    except MemoryError:
        raise
    except (pa.ArrowException, OSError, UnicodeError, ArchiveError) as error:
        raise TableError(f"a readable, complete file ({error_text(error)})") from error
    return Piece(table)


def format_of(path: Path) -> str:
    """The format of a file. Raises OSError."""
    with path.open("rb") as file:
        begin = file.read(64)
    marks = {
        rb"PAR1.*\0|PAR1\x15": "parquet",
        rb"ARROW1\0": "arrow",
        rb"\xff{4}": "stream",
        rb"\xd0\xcf\x11\xe0": "workbook",
    }
    if begin.startswith(b"PK\x03\x04") and re.search(r"(?i)\.(xls.?|ods)$", path.name):
        return "workbook"
    is_json = re.search(r"(?i)\.(nd)?jsonl?(\.gz)?$", path.name)
    kinds = (kind for mark, kind in marks.items() if re.match(mark, begin))
    return next(kinds, "json" if is_json else "text")
