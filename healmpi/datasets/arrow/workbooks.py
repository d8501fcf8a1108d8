"""Reads a sheet of an Excel or OpenDocument workbook with python-calamine.

A formula gives the value that was saved with it. A cell with an error, such as #DIV/0!, is empty.
"""

from __future__ import annotations

import re
import zipfile
from collections import Counter
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

from healmpi.datasets.arrow.piece import Piece, from_extra
from healmpi.datasets.arrow.values import column_of, text_of
from healmpi.datasets.tables.columns import is_header
from healmpi.datasets.tables.decisions import Question, Undecided
from healmpi.datasets.tables.table import Table
from healmpi.settings import UsageError, plural
from healmpi.text_tables.dialect import Line, TableError, sure_marks

_HEAD = 200

_NO_VALUE = re.compile(
    rb'<c r="(\w+)"(?![^>]*t="str")[^>]*><f[^>]*>[^<]*</f>(?:<v ?/>|<v></v>)?</c>'
)
"""A cell with a formula and no value. The value of the type str can be the empty text."""


def read(path: Path, sheet: str | int, named: Collection[str | int], decimal: str) -> Piece:
    """The table on a sheet, with the sheet's numbers of rows and columns.

    - sheet: the value of `data.sheet`
    - named: the columns that options name
    - decimal: the decimal mark of numbers that were typed as texts; '': detect it

    Raises TableError and UsageError.
    """
    with from_extra():
        import pyarrow as pa
        import python_calamine as calamine
    try:
        with path.open("rb") as file, calamine.load_workbook(file) as book:
            chosen = _chosen(book, sheet, path)
            cells = chosen.to_python(skip_empty_area=False)
    except calamine.CalamineError as error:
        raise TableError(f"a complete workbook without a password ({error})") from error
    if cell := _formula_without_value(path, chosen.name):
        how = "open the workbook in Excel or LibreOffice, and save it"
        raise TableError(f"formulas with their values; the formula in {cell} has none, so {how}")
    rows = [(number, row) for number, row in enumerate(cells, 1) if _filled(row)]
    if not rows:
        raise TableError("a table; the sheet is empty")
    usual = Counter(_filled(row) for _, row in rows[:_HEAD]).most_common(1)[0][0]
    titles = _titles([row for _, row in rows[:_HEAD]], usual)
    notes = _notes(rows[titles:], usual)
    rows = rows[titles : len(rows) - notes]
    width = max(at for _, row in rows for at, cell in enumerate(row, 1) if cell != "")
    head = [Line(number, [*map(text_of, row[:width])]) for number, row in rows[:_HEAD]]
    names = [name.strip() for name in head[0].cells]
    is_named = not {*named}.isdisjoint({*names} - {""})
    has_names = is_named or is_header(Table(tuple(head), lambda request: iter(())), names)
    rows = rows[has_names:]
    if not decimal:
        texts = (cell for _, row in rows[:_HEAD] for cell in row if isinstance(cell, str))
        decimal = "," if sure_marks(texts) == {","} else "."
    columns = [
        column_of([None if row[at] == "" else row[at] for _, row in rows], decimal)
        for at in range(width)
    ]
    table = pa.table(columns, names if has_names else [""] * width)
    outside = (titles, "above"), (notes, "below")
    left = tuple(f"{plural(count, 'row')} {where} the table" for count, where in outside if count)
    return Piece(table, [number for number, _ in rows], has_names, left)


def _titles(rows: Sequence[Sequence[Any]], usual: int) -> int:
    """The number of rows above the table. usual: how many cells most rows fill."""
    first = next((at for at, row in enumerate(rows) if not _is_sparse(row, usual)), 0)
    numbers = next((at for at, row in enumerate(rows) if not _has_only_texts(row)), 0)
    # A title can be wide. Then a sparse row and a wider one follow before the first number.
    for at in range(first + 2, numbers):
        if _is_sparse(rows[at - 1], usual) and _filled(rows[first]) < usual <= _filled(rows[at]):
            return at
    return first


def _notes(rows: Sequence[tuple[int, Sequence[Any]]], usual: int) -> int:
    """The number of rows with notes below the table. rows: the filled ones, with their numbers.

    Notes are sparse rows of texts, set apart by an empty row or standing in a column without texts.
    """
    end = len(rows)
    while end and _is_sparse(rows[end - 1][1], usual) and _has_only_texts(rows[end - 1][1]):
        end -= 1
    if not 1 < end < len(rows):
        return 0
    places = {at for _, row in rows[end:] for at, cell in enumerate(row) if cell != ""}
    columns = ({type(row[at]) for _, row in rows[1:end]} for at in places)
    is_apart = rows[end][0] > rows[end - 1][0] + 1 or any(str not in kinds for kinds in columns)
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
            keys = next(one.attrib for one in sheets if one.get("name") == sheet)
            key = next(value for name, value in keys.items() if name.endswith("}id"))
            links = ElementTree.fromstring(book.read("xl/_rels/workbook.xml.rels"))
            target = next(one.attrib["Target"] for one in links if one.get("Id") == key)
            found = _NO_VALUE.search(book.read(target[1:] if target[0] == "/" else f"xl/{target}"))
    except (zipfile.BadZipFile, KeyError, StopIteration, ElementTree.ParseError):
        return ""  # another kind of workbook
    return found[1].decode() if found else ""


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
    if sheet != "":
        raise UsageError("data.sheet", sheet, allowed)
    first = filled[0].name
    question = Question(allowed, "", {"sheet": first}, f"the sheet {first!r}", "sheet")
    raise Undecided(path.name, (question,))
