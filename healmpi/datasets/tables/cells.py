"""Takes the columns out of an Arrow table, with one value in each cell and a row for each sample.

A list of numbers becomes a column for each entry, a list of labels a text such as `rain|wind`, and
a ClassLabel of Hugging Face its name.
"""

import re
from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np

from healmpi.datasets.arrow import values
from healmpi.datasets.arrow.piece import Piece
from healmpi.datasets.reading import Reading
from healmpi.datasets.tables.names import LABELS, folded
from healmpi.datasets.tables.summary import Cells, Coded, coded
from healmpi.datasets.targets import FLAGS
from healmpi.files.text_tables import dialect, numbers
from healmpi.files.text_tables.dialect import TableError
from healmpi.settings import plural
from healmpi.state import record

_MOST_NOTES = 10
_TOTAL = re.compile(r"(?i)(grand )?(totals?|sum(me)?|gesamt(summe)?|mean|average|mittelwert):?")

_FEWEST_SUMMED = 10
"""Number of values above 0 that a row of sums must add up. Fewer can fit by chance."""


@record
class Declared(NamedTuple):
    """What the format says about a column.

    - classes: the names of a ClassLabel in their order
    - nested: what its cells have, if they are no single values
    - is_categorical: whether its type says that it has unordered categories
    """

    name: str
    classes: Sequence[str] = ()
    nested: str = ""
    is_categorical: bool = False


class File(NamedTuple):
    """The columns of a file. rows: the row of the piece for each sample; left: as in Piece."""

    declared: list[Declared]
    columns: list[Cells]
    rows: np.ndarray
    left: Sequence[str]


def file_of(reading: Reading, piece: Piece, keeps_lists: bool) -> File:
    """keeps_lists: whether lists of numbers stay nested. Raises TableError."""
    declared = []
    columns = []
    classes = piece.classes()
    for name, column in zip(piece.table.column_names, piece.table.columns, strict=True):
        own = Declared(name, classes.get(name, []))
        if values.is_single(column.type):
            # The columns of a csv file are dictionaries only to save memory.
            is_unordered = not piece.separator and not getattr(column.type, "ordered", True)
            own = own._replace(is_categorical=is_unordered and values.is_text(column.type))
            entries = [(own, _named(name, column, own.classes))]
        else:
            entries = _of_nested(reading, own, column, keeps_lists)
        declared += [entry for entry, _ in entries]
        columns += [cells for _, cells in entries]
        if len(columns) > dialect.MOST_COLUMNS:
            raise dialect.too_wide(max(len(columns), piece.table.num_columns))
    file = File(declared, columns, np.arange(len(piece.table), dtype=np.int32), piece.left)
    return file if piece.lines is None else _without_margins(file)


def _of_nested(
    reading: Reading, declared: Declared, column: Any, keeps_lists: bool
) -> list[tuple[Declared, Cells]]:
    """The columns that a column of lists or records becomes."""
    name, classes, *_ = declared
    kind = column.type
    empty = np.full(len(column), np.nan)
    if not (values.is_list(kind) and values.is_single(values.stored(kind).value_type)):
        return [(Declared(name, nested="nested values"), empty)]
    sizes = values.lengths(column)
    entries = values.plain(column).flatten()
    has_numbers = values.axes(kind) > 0
    widths = set(sizes.tolist()) - {-1}
    width = widths.pop() if has_numbers and len(widths) == 1 else 0
    if labels := set(map(folded, reading.settings.columns("label"))):
        is_label = folded(name) in labels
    else:
        is_label = folded(name) in LABELS or bool(classes) or not has_numbers
    if is_label and reading.wanted == FLAGS:
        named = coded(_named(name, entries, classes))
        are_flags = not classes and width > 1 and set(named.texts) <= {"0", "1"}
        if not are_flags:
            return [(declared, _joined(named, sizes))]
    if width and not keeps_lists and name not in reading.settings.drop:
        if width > dialect.MOST_COLUMNS:
            raise dialect.too_wide(width)
        matrix = np.full((len(sizes), width), np.nan)
        matrix[sizes >= 0] = entries.to_numpy(zero_copy_only=False).reshape(-1, width)
        return [(Declared(f"{name}[{at}]"), matrix[:, at]) for at in range(width)]
    lists = "lists of several lengths" if has_numbers else "lists of texts"
    return [(Declared(name, nested=lists), empty)]


def _named(name: str, column: Any, classes: Sequence[str]) -> Cells:
    """Like `values.cells`, with the names of classes, and booleans as texts."""
    cells = values.cells(column)
    classes = ["False", "True"] if str(values.stored(column.type)) == "bool" else classes
    if not classes:
        return cells
    if isinstance(cells, Coded) or (cells >= len(classes)).any():
        raise TableError(f"numbers below {len(classes)} in {name}, which has so many classes")
    return Coded([*classes, ""], np.where(cells >= 0, cells, len(classes)).astype(np.int64))


def _joined(entries: Coded, sizes: np.ndarray) -> Coded:
    """Lists of labels as texts. The last bar tells a list without labels from an empty cell."""
    labels = iter(entries.tolist())
    lists = [
        "" if size < 0 else "|".join(next(labels) for _ in range(size)) + "|" for size in sizes
    ]
    texts, codes = np.unique(np.array(lists, object), return_inverse=True)
    return Coded(texts.tolist(), codes)


# What spreadsheets have beside the samples.


def _without_margins(file: File) -> File:
    """The file without blank rows, repeated headers, and notes or totals at its end."""
    names = [declared.name for declared in file.declared]
    is_sample = np.ones(len(file.rows), bool)
    is_sample[_rows_with(file.columns, [""] * len(names))] = False
    is_sample[_rows_with(file.columns, names)] = False
    notes = 0
    for row in np.flatnonzero(is_sample)[: -_MOST_NOTES - 1 : -1].tolist():
        if not (_is_note(file.columns, row) or _has_sums(file.columns, row)):
            break
        is_sample[row] = False
        notes += 1
    if is_sample.all():
        return file
    rows = np.flatnonzero(is_sample)
    chosen = slice(len(rows)) if not len(rows) or rows[-1] == len(rows) - 1 else rows
    columns = [
        Coded(cells.texts, cells.codes[chosen]) if isinstance(cells, Coded) else cells[chosen]
        for cells in file.columns
    ]
    left = [*file.left, f"{plural(notes, 'row')} below the table"] if notes else file.left
    return File(file.declared, columns, rows, left)


def _rows_with(columns: Sequence[Cells], texts: Sequence[str]) -> np.ndarray:
    """The rows that have these cells."""
    rows = np.arange(len(columns[0].codes if isinstance(columns[0], Coded) else columns[0]))
    for cells, text in zip(columns, texts, strict=True):
        if not len(rows):
            break
        if isinstance(cells, Coded):
            rows = rows[np.array([own.strip() == text for own in cells.texts])[cells.codes[rows]]]
        else:
            rows = rows[np.isnan(cells[rows]) & (not text)]
    return rows


def _is_note(columns: Sequence[Cells], row: int) -> bool:
    """Whether a row begins with the word total, or has only a few texts that no other row has."""
    filled = 0
    for cells in columns:
        if not isinstance(cells, Coded):
            if np.isnan(cells[row]):
                continue
            return False
        if text := cells.texts[cells.codes[row]].strip():
            if numbers.is_number(text) or np.count_nonzero(cells.codes == cells.codes[row]) > 1:
                return False
            if not filled and _TOTAL.fullmatch(text):
                return True
            filled += 1
        if 2 * filled > len(columns):
            return False
    return True


def _has_sums(columns: Sequence[Cells], row: int) -> bool:
    """Whether all positive numbers of a row are the sums of the rows above."""
    summands = 0
    for cells in columns:
        if not isinstance(cells, Coded) and cells[row] > 0:
            above = cells[:row]
            is_sum = np.isclose(cells[row], np.nansum(above), rtol=1e-3)
            if not is_sum or (2 * above >= cells[row]).any():
                return False
            summands += int(np.count_nonzero(above > 0))
    return summands >= _FEWEST_SUMMED
