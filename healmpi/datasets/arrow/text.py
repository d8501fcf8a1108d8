"""Reads a csv file with pyarrow. A file that pyarrow would misread is first tidied by Python.

Columns whose first lines are plain numbers are parsed as such, which is only a shortcut: if a later
cell is something else, the file is read again with that column as texts.
"""

import csv
import functools
import io
import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
from pyarrow import csv as csv_options

from healmpi.datasets.arrow import header
from healmpi.datasets.arrow.piece import Piece
from healmpi.datasets.formats.options import SEPARATOR_NAMES, CsvSettings
from healmpi.datasets.tables.names import folded
from healmpi.files.text_tables import dialect, numbers, packed
from healmpi.files.text_tables.dialect import Line, TableError
from healmpi.settings import plural

_GAPS = ("", "?", "NA", "N/A", "n/a", "#N/A", "nan", "NaN", "null", "NULL", "\\N")
"""The usual spellings of `numbers.MISSING`."""

_CACHED_BYTES = 2**18
_BYTES_PER_COLUMN = 2**11
"""How much pyarrow parses at once. It is half again as fast if that fits into the cache."""

_MARKED_COLUMNS = 1000
"""So many columns show the decimal mark."""

_MOST_REREADS = 3
_TEXTS = pa.dictionary(pa.int32(), pa.string())


def read(path: Path, settings: CsvSettings) -> Piece:
    """The table in a file. Raises TableError."""
    given = SEPARATOR_NAMES.get(settings.separator, settings.separator)
    with dialect.opened(path, ".", given) as text:
        named = text.head[0].cells if text.is_arff and text.head else settings.named_columns()
        top = header.find(text.head, named)
        samples = [line.cells for line in text.head if line.number >= top.first]
        sure, _ = numbers.marks_in(cell for cells in samples for cell in cells[:_MARKED_COLUMNS])
        decimal = sure.pop() if len(sure) == 1 else ""
        mark = decimal or settings.decimal or ("," if text.separator == ";" else ".")
        kinds = _kinds(samples, top.names, settings, mark if decimal or mark == "." else "")
        parser = _Parser(kinds, mark, text.most_lines)
        table = None
        if samples and text.separator != " " and text.separator.isascii() and not text.is_arff:
            source = functools.partial(packed.opened, path)
            table = parser.parse(source, text.separator, top.first - 1, text.encoding)
        lines: Callable[[], Sequence[int]] = functools.partial(_lines, path, given, top)
        if table is None or _may_be_misread(table):
            content, kept, comments = _tidied(text, top)
            parser.block_size = len(content)
            table = parser.parse(functools.partial(io.BytesIO, content), ",", 1, "utf_8")
            parser.comments = comments
            lines = kept.copy
    if table is None:
        raise TableError("a csv file that pyarrow can read")
    left = [*top.left, plural(parser.comments, "comment line")] if parser.comments else top.left
    table = table.rename_columns(top.names)
    return Piece(table, left, lines, text.separator, decimal)


class _Parser:
    """Lets pyarrow parse a file. kinds: the type of each column; comments: how many it skipped."""

    def __init__(self, kinds: list[Any], decimal: str, most_lines: int):
        self._kinds = kinds
        self._decimal = decimal
        self._most_lines = most_lines
        self.block_size = max(_CACHED_BYTES, _BYTES_PER_COLUMN * len(kinds))
        self.comments = 0

    def parse(self, source: Callable[[], Any], separator: str, above: int, encoding: str) -> Any:
        """The table; None if its lines are irregular. above: the number of lines to skip."""
        keys = [*map(str, range(len(self._kinds)))]
        reading = csv_options.ReadOptions(
            use_threads=False,  # the other cores belong to other ranks
            block_size=min(self.block_size + 1, 2**31 - 1),
            column_names=keys,
            skip_rows=above,
            encoding=encoding.replace("utf_8", "utf8"),
        )
        splitting = csv_options.ParseOptions(
            delimiter=separator, newlines_in_values=True, invalid_row_handler=self._about_row
        )
        for attempt in range(_MOST_REREADS + 2):
            self.comments = 0
            converting = csv_options.ConvertOptions(
                column_types=dict(zip(keys, self._kinds, strict=True)),
                null_values=_GAPS,
                decimal_point=self._decimal,
            )
            try:
                with source() as stream:
                    reader = csv_options.open_csv(stream, reading, splitting, converting)
                    return self._compact(reader)
            except pa.ArrowInvalid as error:
                if not (column := re.match(r"In CSV column #(\d+)", str(error))):
                    return None
                self._kinds[int(column[1])] = _TEXTS
                if attempt == _MOST_REREADS:
                    self._kinds = [_TEXTS] * len(keys)
        return None

    def _about_row(self, row: Any) -> str:
        is_comment = dialect.is_comment(Line(0, [row.text]), 0)
        self.comments += is_comment
        return "skip" if is_comment or not row.text.strip() else "error"

    def _compact(self, reader: Any) -> pa.Table:
        """The batches as a table with one array for each column, without a second copy of them."""
        kinds = dict(enumerate(self._kinds))
        numeric = {place: np.empty(self._most_lines) for place in kinds if kinds[place] != _TEXTS}
        texts: dict[int, list[Any]] = {place: [] for place in kinds if place not in numeric}
        rows = 0
        for batch in filter(len, reader):
            if numeric:
                block = batch.select([*numeric]).to_tensor(null_to_nan=True, row_major=False)
                for column, values in zip(numeric.values(), block.to_numpy().T, strict=True):
                    column[rows : rows + len(batch)] = values
            for place, chunks in texts.items():
                chunks.append(batch.column(place))
            rows += len(batch)
        columns = [
            pa.Array.from_buffers(pa.float64(), rows, [None, pa.py_buffer(numeric[place])])
            if place in numeric
            else pa.chunked_array(texts[place], _TEXTS).combine_chunks()
            for place in kinds
        ]
        return pa.Table.from_arrays(columns, reader.schema.names)


def _kinds(
    samples: Sequence[list[str]], names: Sequence[str], settings: CsvSettings, mark: str
) -> list[Any]:
    """The type in which to parse each column. mark: the decimal mark, if it is known."""
    options = ("text", "owner", "split", "categories", "dates")
    verbatim = {folded(column) for option in options for column in settings.columns(option)}
    fraction = rf"(?:[{mark}]\d+)?(?:[eE][+-]?\d+)?" if mark else ""
    plain = re.compile(rf" *(?:[+-]?\d+{fraction} *)|{'|'.join(map(re.escape, _GAPS))}", re.ASCII)
    kinds = []
    for place, name in enumerate(names):
        cells = (cells[place] for cells in samples if place < len(cells))
        is_verbatim = folded(name) in verbatim or str(place + 1) in verbatim
        is_plain = not is_verbatim and all(map(plain.fullmatch, cells))
        kinds.append(pa.float64() if is_plain else _TEXTS)
    return kinds


def _may_be_misread(table: pa.Table) -> bool:
    """Whether a text may come from an open quote, or from quotes behind a space."""
    columns = [column.chunk(0).dictionary for column in table.columns if column.type == _TEXTS]
    # The bytes of a column rule out most, without a string of Python for each text.
    suspects = (column for column in columns if _has_break_or_quote(column.buffers()[2]))
    texts = (text for column in suspects for text in column.to_pylist())
    return any("\n" in text or "\r" in text or text.startswith(' "') for text in texts)


def _has_break_or_quote(buffer: pa.Buffer | None) -> bool:
    content = bytes(buffer or b"")
    return any(mark in content for mark in (b"\n", b"\r", b'"'))


def _tidied(text: dialect.Table, top: header.Header) -> tuple[bytes, list[int], int]:
    """The samples as plain csv below one line, their lines, and the number of other lines."""
    width = len(top.names)
    content = io.StringIO()
    writer = csv.writer(content, quoting=csv.QUOTE_ALL)
    writer.writerow(range(width))
    kept = []
    comments = 0
    notes: list[Line] = []
    for line in (line for line in text.lines if line.number >= top.first):
        if dialect.is_comment(line, width):
            comments += 1
        elif len(line.cells) == 1 < width and not numbers.is_number(line.cells[0]):
            notes.append(line)  # such lines may only follow the table
        elif notes or len(line.cells) < width or any(map(str.strip, line.cells[width:])):
            number, cells = (*notes, line)[0]
            problem = f"{width} columns; line {number} has {plural(len(cells), 'column')}"
            if len(cells) > width and text.separator == ",":
                problem += "; decimal commas need semicolons between the columns"
            raise TableError(problem)
        else:
            writer.writerow(line.cells[:width])
            kept.append(line.number)
    return content.getvalue().encode(), kept, comments + len(notes)


def _lines(path: Path, separator: str, top: header.Header) -> list[int]:
    """The number of each line that pyarrow has read."""
    with dialect.opened(path, ".", separator) as text:
        rows = (line for line in text.rows if len(line.cells) == len(top.names))
        return [line.number for line in rows if line.number >= top.first]


def estimated_lines(paths: Sequence[Path]) -> int:
    """The number of lines in files, judged by the start of the first. Raises OSError."""
    with paths[0].open("rb") as raw, packed.unpacked(raw) as stream:
        lines = stream.read(2**20).count(b"\n")
        return lines * sum(path.stat().st_size for path in paths) // max(1, raw.tell())
