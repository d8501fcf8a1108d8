"""Reads a sheet of an Excel or OpenDocument workbook with python-calamine.

A formula gives the value that was saved with it. A cell with an error, such as #DIV/0!, is empty.
"""

import re
import warnings
import zipfile
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pyarrow as pa

from healmpi.datasets.arrow import header
from healmpi.datasets.arrow.piece import Piece, from_extra
from healmpi.datasets.arrow.values import column_of, text_of
from healmpi.datasets.formats.options import TableSettings
from healmpi.datasets.tables.questions import asking
from healmpi.files.text_tables.dialect import Line, TableError

_HEAD_ROWS = 200
_NO_VALUE = re.compile(
    rb'<c r="(\w+)"(?![^>]*t="str")[^>]*><f[^>]*>[^<]*</f>(?:<v ?/>|<v></v>)?</c>'
)
"""A cell with a formula and no value. The value of the type str can be the empty text."""


def read(path: Path, settings: TableSettings) -> Piece:
    """The table on a sheet. Raises TableError and UsageError."""
    with from_extra("tables"):
        import python_calamine as calamine
    try:
        with path.open("rb") as file, warnings.catch_warnings(action="ignore"):
            sheet = _chosen(calamine.load_workbook(file), settings, path)
            cells = sheet.to_python(skip_empty_area=False)
    except calamine.CalamineError as error:
        raise TableError(f"a complete workbook without a password ({error})") from error
    if cell := _formula_without_value(path, sheet.name):
        advice = "open the workbook in Excel or LibreOffice, and save it"
        raise TableError(f"formulas with their values; the formula in {cell} has none, so {advice}")
    rows = [(number, row) for number, row in enumerate(cells, 1) if row.count("") < len(row)]
    head = [Line(number, [*map(text_of, row)]) for number, row in rows[:_HEAD_ROWS]]
    top = header.find(head, settings.named_columns())
    rows = [(number, row) for number, row in rows if number >= top.first]
    columns = [
        column_of([None if row[place] == "" else row[place] for _, row in rows])
        for place in range(len(top.names))
    ]
    lines = [number for number, _ in rows]
    return Piece(pa.table(columns, top.names), top.left, lines.copy)


def _chosen(book: Any, settings: TableSettings, path: Path) -> Any:
    """The sheet that `data.sheet` names, or else the only visible one with cells."""
    names = book.sheet_names
    if str(settings.sheet) in names:
        return book.get_sheet_by_name(str(settings.sheet))
    if isinstance(settings.sheet, int) and 1 <= settings.sheet <= len(names):
        return book.get_sheet_by_index(settings.sheet - 1)
    allowed = f"expected one of the sheets of {path.name}: {', '.join(map(repr, names))}"
    if settings.sheet != "":
        raise settings.refusal("sheet", allowed)
    tabs = {tab.name: f"{tab.typ} {tab.visible}" for tab in book.sheets_metadata}
    shown = [name for name, kind in tabs.items() if re.search(r"WorkSheet .*\.Visible", kind)]
    filled = [sheet for sheet in map(book.get_sheet_by_name, shown) if sheet.height]
    if len(filled) > 1:
        first = filled[0].name
        raise asking(allowed, "set data.sheet", f"the sheet {first!r}", sheet=first)
    return filled[0] if filled else book.get_sheet_by_index(0)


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
    return formula[1].decode() if formula else ""
