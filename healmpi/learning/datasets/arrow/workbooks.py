"""Reads a sheet of an Excel or OpenDocument workbook with python-calamine.

A formula gives the value that was saved with it. A cell with an error, such as #DIV/0!, is empty.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any

from healmpi.learning.datasets.arrow.piece import Piece, library
from healmpi.learning.datasets.arrow.values import column_of, text_of
from healmpi.learning.datasets.csv.dialect import Line, TableError
from healmpi.learning.datasets.tables.columns import is_header
from healmpi.learning.datasets.tables.table import Table
from healmpi.settings import UsageError, plural

_HEAD = 200


def read(path: Path, sheet: str | int, named: Collection[str | int]) -> Piece:
    """The table on a sheet, with the sheet's numbers of rows and columns.

    - sheet: the value of `data.sheet`
    - named: the columns that options name

    Raises TableError and UsageError.
    """
    pa, calamine = library("pyarrow"), library("python_calamine")
    try:
        with path.open("rb") as file, calamine.load_workbook(file) as book:
            cells = _chosen(book, sheet, path).to_python(skip_empty_area=False)
    except calamine.CalamineError as error:
        raise TableError(f"a complete workbook without a password ({error})") from error
    rows = [(number, row) for number, row in enumerate(cells, 1) if _filled(row)]
    if not rows:
        raise TableError("a table; the sheet is empty")
    usual = Counter(_filled(row) for _, row in rows[:_HEAD]).most_common(1)[0][0]
    titles = next((at for at, (_, row) in enumerate(rows) if _filled(row) > max(1, usual / 2)), 0)
    rows = rows[titles:]
    width = max(at for _, row in rows for at, cell in enumerate(row, 1) if cell != "")
    head = [Line(number, [*map(text_of, row[:width])]) for number, row in rows[:_HEAD]]
    names = [name.strip() for name in head[0].cells]
    is_named = not {*named}.isdisjoint({*names} - {""})
    has_names = is_named or is_header(Table(tuple(head), lambda request: iter(())), names)
    rows = rows[has_names:]
    columns = [
        column_of([None if row[at] == "" else row[at] for _, row in rows]) for at in range(width)
    ]
    table = pa.table(columns, names if has_names else [""] * width)
    left = (f"{plural(titles, 'row')} above the table",) if titles else ()
    return Piece(table, [number for number, _ in rows], has_names, left)


def _filled(row: Sequence[Any]) -> int:
    return len(row) - row.count("")


def _chosen(book: Any, sheet: str | int, path: Path) -> Any:
    """The sheet that `data.sheet` names, or else the only visible one with cells."""
    import python_calamine as calamine

    names = book.sheet_names
    if str(sheet) in names:
        return book.get_sheet_by_name(str(sheet))
    if isinstance(sheet, int) and 1 <= sheet <= len(names):
        return book.get_sheet_by_index(sheet - 1)
    if sheet == "":
        usual = calamine.SheetTypeEnum.WorkSheet, calamine.SheetVisibleEnum.Visible
        shown = (one.name for one in book.sheets_metadata if (one.typ, one.visible) == usual)
        filled = [one for one in map(book.get_sheet_by_name, shown) if one.height]
        if len(filled) < 2:
            return filled[0] if filled else book.get_sheet_by_index(0)
    listed = ", ".join(map(repr, names))
    allowed = f"expected the name or number of one of the sheets of {path.name}: {listed}"
    raise UsageError("data.sheet", sheet, allowed)
