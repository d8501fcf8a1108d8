"""Takes the columns out of an Arrow table, with one value in each cell and a row for each sample.

A list of numbers becomes a column for each entry, a list of labels a text such as `rain|wind`, and
a ClassLabel of Hugging Face its name.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import numpy as np

from healmpi.datasets.arrow import values
from healmpi.datasets.arrow.piece import Piece
from healmpi.datasets.reading import Reading
from healmpi.datasets.tables.names import LABELS, folded
from healmpi.datasets.tables.summary import Cells, Coded, coded, number_text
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
    pairs = list(_columns(reading, piece, keeps_lists))
    if len(pairs) > dialect.MOST_COLUMNS:
        raise dialect.too_wide(len(pairs))
    rows = np.arange(len(piece.table), dtype=np.int32)
    file = File([pair[0] for pair in pairs], [pair[1] for pair in pairs], rows, piece.left)
    return file if piece.lines is None else _without_margins(file)


def _columns(reading: Reading, piece: Piece, keeps_lists: bool) -> Iterator[tuple[Declared, Cells]]:
    all_classes = piece.classes()
    labels = {*map(folded, reading.settings.columns("label"))}
    for name, column in zip(piece.table.column_names, piece.table.columns, strict=True):
        kind = column.type
        classes = all_classes.get(name, [])
        if values.is_single(kind):
            is_categorical = not (
                piece.separator or getattr(kind, "ordered", True)
            ) and values.is_text(kind)
            yield Declared(name, classes, "", is_categorical), _named(name, column, classes)
            continue
        is_flat = values.is_list(kind) and values.is_single(values.stored(kind).value_type)
        sizes = values.lengths(column) if is_flat else np.zeros(0)
        widths = {*sizes.tolist()} - {-1}
        width = widths.pop() if len(widths) == 1 and values.axes(kind) else 0
        is_label = folded(name) in (labels or LABELS) or not (
            labels or (values.axes(kind) and not classes)
        )
        if is_flat and is_label and reading.wanted == FLAGS:
            entries = coded(_named(name, values.plain(column).flatten(), classes))
            if classes or width < 2 or not {*entries.texts} <= {"0", "1"}:
                yield Declared(name, classes), _joined(entries, sizes)
                continue
        if width and not keeps_lists and name not in reading.settings.drop:
            matrix = np.full((len(sizes), width), np.nan)
            matrix[sizes >= 0] = values.plain(column).flatten().to_numpy(False).reshape(-1, width)
            yield from ((Declared(f"{name}[{at}]"), matrix[:, at]) for at in range(width))
            continue
        lists = "lists of several lengths" if values.axes(kind) else "lists of texts"
        yield (
            Declared(name, nested=lists if is_flat else "nested values"),
            np.full(len(column), np.nan),
        )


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
    repeated = _rows_with(file.columns, names) if any(names) else []
    is_sample[repeated] = False
    notes = 0
    for row in np.flatnonzero(is_sample)[: -_MOST_NOTES - 1 : -1]:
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
    filled = []
    for cells in columns:
        text = (
            cells.texts[cells.codes[row]].strip()
            if isinstance(cells, Coded)
            else number_text(cells[row])
        )
        if text and (not filled or 2 * len(filled) < len(columns)):
            is_unique = (
                isinstance(cells, Coded) and np.count_nonzero(cells.codes == cells.codes[row]) == 1
            )
            if not is_unique or numbers.is_number(text):
                return False
            if not filled and _TOTAL.fullmatch(text):
                return True
        filled += [text] if text else []
    return 2 * len(filled) <= len(columns)


def _has_sums(columns: Sequence[Cells], row: int) -> bool:
    """Whether all positive numbers of a row are the sums of the rows above."""
    summands = 0
    for cells in columns:
        if not isinstance(cells, Coded) and cells[row] > 0:
            above = cells[:row]
            if (
                not np.isclose(cells[row], np.nansum(above), rtol=1e-3)
                or (2 * above >= cells[row]).any()
            ):
                return False
            summands += np.count_nonzero(above > 0)
    return bool(summands >= _FEWEST_SUMMED)
