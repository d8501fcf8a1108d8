"""Reads a sheet of an Excel or OpenDocument workbook with python-calamine.

A formula gives the value that was saved with it. A cell with an error, such as #DIV/0!, is empty.
"""

from __future__ import annotations

import re
import statistics
import warnings
import zipfile
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any, NamedTuple
from xml.etree import ElementTree

from healmpi.datasets.arrow.piece import Piece, from_extra
from healmpi.datasets.arrow.values import column_of, text_of
from healmpi.datasets.tables.decisions import Question, Undecided
from healmpi.datasets.tables.header import is_header
from healmpi.datasets.tables.table import Table
from healmpi.files.text_tables.dialect import Line, TableError, sure_marks
from healmpi.settings import UsageError, plural

_HEAD = 200  # number of rows that show titles, names and the decimal mark, as in a csv file

_NO_VALUE = re.compile(
    rb'<c r="(?P<cell>\w+)"(?![^>]*t="str")[^>]*><f[^>]*>[^<]*</f>(?:<v ?/>|<v></v>)?</c>'
)
"""A cell with a formula and no value. The value of the type str can be the empty text."""


class _Row(NamedTuple):
    """A row of a sheet that is not empty. number: from 1."""

    number: int
    cells: Sequence[Any]


def read(path: Path, sheet: str | int, named: Collection[str | int], decimal: str) -> Piece:
    """The table on a sheet, with the sheet's numbers of rows and columns.

    - sheet: the value of `data.sheet`
    - named: the columns that options name
    - decimal: the decimal mark of numbers that were typed as texts; '': detect it

    Raises TableError and UsageError.
    """
    with from_extra():
        import pyarrow as pa
    rows, left = _without_margins(_rows_of(path, sheet))
    width = max(at for row in rows for at, cell in enumerate(row.cells, 1) if cell != "")
    head = [Line(row.number, [*map(text_of, row.cells[:width])]) for row in rows[:_HEAD]]
    names = [name.strip() for name in head[0].cells]
    is_named = not {*named}.isdisjoint({*names} - {""})
    has_names = is_named or is_header(Table(tuple(head), lambda request: iter(())), names)
    if has_names:
        rows = rows[1:]
    if not decimal:
        texts = (cell for row in rows[:_HEAD] for cell in row.cells if isinstance(cell, str))
        decimal = "," if sure_marks(texts) == {","} else "."
    columns = [
        column_of([None if row.cells[at] == "" else row.cells[at] for row in rows], decimal)
        for at in range(width)
    ]
    table = pa.table(columns, names if has_names else [""] * width)
    return Piece(table, [row.number for row in rows], has_names, left)


def _rows_of(path: Path, sheet: str | int) -> list[_Row]:
    with from_extra():
        import python_calamine as calamine
    try:
        with path.open("rb") as file, calamine.load_workbook(file) as book:
            with warnings.catch_warnings():
                # Either default gives the same cells, and version 0.11 lacks the argument.
                warnings.filterwarnings("ignore", ".*load_merged_cells", DeprecationWarning)
                chosen = _chosen(book, sheet, path)
            cells = chosen.to_python(skip_empty_area=False)
    except calamine.CalamineError as error:
        raise TableError(f"a complete workbook without a password ({error})") from error
    if cell := _formula_without_value(path, chosen.name):
        advice = "open the workbook in Excel or LibreOffice, and save it"
        raise TableError(f"formulas with their values; the formula in {cell} has none, so {advice}")
    rows = [_Row(number, row) for number, row in enumerate(cells, 1) if _filled(row)]
    if not rows:
        raise TableError("a table; the sheet is empty")
    return rows


def _without_margins(rows: list[_Row]) -> tuple[list[_Row], tuple[str, ...]]:
    """The rows without titles above the table and notes below it, and what was left out."""
    head = [row.cells for row in rows[:_HEAD]]
    usual = statistics.mode(map(_filled, head))
    titles = _titles(head, usual)
    notes = _notes(rows[titles:], usual)
    left = []
    if titles:
        left.append(f"{plural(titles, 'row')} above the table")
    if notes:
        left.append(f"{plural(notes, 'row')} below the table")
    return rows[titles : len(rows) - notes], tuple(left)


def _titles(rows: Sequence[Sequence[Any]], usual: int) -> int:
    """The number of rows above the table. usual: how many cells most rows fill."""
    first = next((at for at, row in enumerate(rows) if not _is_sparse(row, usual)), 0)
    numbers = next((at for at, row in enumerate(rows) if not _has_only_texts(row)), 0)
    # A title can be wide. Then a sparse row and a wider one follow before the first number.
    for at in range(first + 2, numbers):
        if _is_sparse(rows[at - 1], usual) and _filled(rows[first]) < usual <= _filled(rows[at]):
            return at
    return first


def _notes(rows: Sequence[_Row], usual: int) -> int:
    """The number of rows with notes below the table.

    Notes are sparse rows of texts, set apart by an empty row or standing in a column without texts.
    """
    end = len(rows)
    while end and _is_sparse(rows[end - 1].cells, usual) and _has_only_texts(rows[end - 1].cells):
        end -= 1
    if not 1 < end < len(rows):
        return 0
    places = {at for row in rows[end:] for at, cell in enumerate(row.cells) if cell != ""}
    columns = ({type(row.cells[at]) for row in rows[1:end]} for at in places)
    follows_empty_row = rows[end].number > rows[end - 1].number + 1
    is_apart = follows_empty_row or any(str not in kinds for kinds in columns)
    return len(rows) - end if is_apart else 0


def _is_sparse(row: Sequence[Any], usual: int) -> bool:
    return _filled(row) <= max(1, usual / 2)


def _has_only_texts(row: Sequence[Any]) -> bool:
    return all(isinstance(cell, str) for cell in row)


def _formula_without_value(path: Path, sheet: str) -> str:
    """The first cell of an xlsx file whose formula was never computed, as programs write them."""
    try:
        with zipfile.ZipFile(path) as book:
            sheets = ElementTree.fromstring(book.read("xl/workbook.xml")).iterfind(".//{*}sheet")
            keys = next(entry.attrib for entry in sheets if entry.get("name") == sheet)
            key = next(value for name, value in keys.items() if name.endswith("}id"))
            links = ElementTree.fromstring(book.read("xl/_rels/workbook.xml.rels"))
            target = next(link.attrib["Target"] for link in links if link.get("Id") == key)
            member = target[1:] if target.startswith("/") else f"xl/{target}"
            formula = _NO_VALUE.search(book.read(member))
    except zipfile.BadZipFile, KeyError, StopIteration, ElementTree.ParseError:
        return ""  # another kind of workbook
    return formula["cell"].decode() if formula else ""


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
        shown = (tab.name for tab in book.sheets_metadata if (tab.typ, tab.visible) == usual)
        filled = [page for page in map(book.get_sheet_by_name, shown) if page.height]
        if len(filled) < 2:
            return filled[0] if filled else book.get_sheet_by_index(0)
    listed = ", ".join(map(repr, names))
    allowed = f"expected the name or number of one of the sheets of {path.name}: {listed}"
    if sheet != "":
        raise UsageError("data.sheet", sheet, allowed)
    first = filled[0].name
    question = Question(allowed, "", {"sheet": first}, f"the sheet {first!r}", "sheet")
    raise Undecided(path.name, (question,))
