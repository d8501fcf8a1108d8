"""Reads each file as its owner writes it: with its own decimal mark, and without a row of units.

A file that does not show its decimal mark has that of the files with the same separator, which
probably come from the same program. date_columns.py treats the order of day and month alike.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from healmpi.datasets.formats.options import CsvSettings
from healmpi.datasets.phrases import first_of
from healmpi.datasets.tables import header
from healmpi.datasets.tables.table import Block, Coded, Request, Table
from healmpi.files.text_tables import dialect
from healmpi.files.text_tables.dialect import Line
from healmpi.state import record

_TRUTHS = {"TRUE": "True", "true": "True", "FALSE": "False", "false": "False"}

_SWAPPED_MARKS = str.maketrans(",.", ".,")

_LIKE_UNIT = re.compile(
    r"[\[(].*[\])]|in .+|\S*[^\W\d]\S*/\S+|\d\S*/[^\W\d]+|\S*[°%µ²³$€£]\S*|[AVWKNJdy]"
)
"""Units that dialect.py does not know: [years], in kg, U/l, 1/min, m², V."""

_FEWEST_BELOW_UNITS = 3


@record
class Writing(NamedTuple):
    """How a file writes numbers.

    - separator: as in Table
    - decimal: the mark that is detected; '' if the first lines have none
    - is_sure: whether a number can be read with only this mark
    - is_doubtful: whether numbers such as 1,234 make even a guess impossible
    """

    separator: str
    decimal: str
    is_sure: bool
    is_doubtful: bool


def writing_of(table: Table) -> Writing:
    """That of a table whose mark was detected."""
    shown = (table.decimal in dialect.sure_marks(line.cells) for line in table.head)
    return Writing(table.separator, table.decimal, is_sure=any(shown), is_doubtful=False)


def decimal_of(own: Writing, of_all: Collection[Writing], given: str) -> str | None:
    """The decimal mark of a file; '' if no file has one, and None if the user must say.

    - given: `data.decimal`
    """
    if given:
        # The option is meant for the files that need it, unless none does.
        in_need = [
            other
            for other in of_all
            if (other.decimal or other.is_doubtful) and not _contradicts(other, given, of_all)
        ]
        return own.decimal if in_need and _contradicts(own, given, of_all) else given
    if own.is_sure:
        return own.decimal
    alike = [other for other in of_all if other.separator == own.separator]
    if common := _common_mark([other for other in alike if other.is_sure]):
        return common
    if own.is_doubtful:
        return None
    return own.decimal or _common_mark(alike) or _common_mark(of_all)


def _contradicts(writing: Writing, mark: str, of_all: Collection[Writing]) -> bool:
    """Whether a text file shows the other mark: surely, or by commas where others have semicolons."""
    if not writing.separator or writing.decimal in ("", mark):
        return False
    return writing.is_sure or (
        writing.separator == "," and any(other.separator == ";" for other in of_all)
    )


def _common_mark(writings: Collection[Writing]) -> str:
    marks = {writing.decimal for writing in writings} - {""}
    return marks.pop() if len(marks) == 1 else ""


def with_decimal_points(table: Table, has_header: bool) -> Table:
    """A table with decimal commas, as if it had points like those that it is joined with."""

    def blocks(request: Request) -> Iterator[Block]:
        for block in table.blocks(request):
            rewritten = {
                place: Coded(_with_points(column.names, place in request.numbers), column.codes)
                for place, column in block.texts.items()
                if place not in request.verbatim
            }
            yield block._replace(texts={**block.texts, **rewritten})

    first = 1 if has_header else 0
    body = [
        Line(line.number, _with_points(line.cells, are_numbers=False))
        for line in table.head[first:]
    ]
    return table._replace(head=(*table.head[:first], *body), blocks=blocks, decimal=".")


def _with_points(cells: Sequence[str], are_numbers: bool) -> list[str]:
    """Among texts, 1.100 may be a code, so only a comma or a unit shows a number."""

    def rewritten(cell: str) -> str:
        number, unit = dialect.quantity(cell)
        is_number = (are_numbers or unit or "," in cell) and dialect.is_number(number, ",")
        return cell.translate(_SWAPPED_MARKS) if is_number else cell

    return [rewritten(cell) for cell in cells]


def with_plain_truths(table: Table) -> Table:
    """A table in which TRUE and false are spelled like the booleans of tables with types."""

    def blocks(request: Request) -> Iterator[Block]:
        for block in table.blocks(request):
            texts = {
                place: Coded([_TRUTHS.get(name, name) for name in names], codes)
                for place, (names, codes) in block.texts.items()
            }
            yield block._replace(texts=texts)

    return table._replace(blocks=blocks)


def without_units(settings: CsvSettings, table: Table, file: str) -> Table:
    """The table without a row of units below its header, and with a note if it had one."""
    units = _units_in_second_line(settings, table)
    if not units:
        return table
    names, skipped, *body = table.head

    def blocks(request: Request) -> Iterator[Block]:
        for block in table.blocks(request):
            yield block.without_first() if skipped.number in block.lines[:1] else block

    note = f"{table.row_word} {skipped.number} of {file} has units ({first_of(units)}), so it is no sample"
    return table._replace(head=(names, *body), blocks=blocks, has_names=True, notes=(note,))


def _units_in_second_line(settings: CsvSettings, table: Table) -> list[str]:
    """Its texts above columns of numbers, if they look like units and no option explains them."""
    if len(table.head) < 2 + _FEWEST_BELOW_UNITS or not (table.separator or table.has_names):
        return []
    if any(table.is_number(cell) for line in table.head[:2] for cell in line.cells):
        return []
    explained = {*settings.drop, *settings.categories}
    gaps = {*dialect.MISSING, *dialect.NO_NUMBER}
    gaps |= {str(mark).rpartition("=")[2].casefold() for mark in settings.missing}
    units = []
    for place, name in enumerate(table.first_line()[: len(table.head[1].cells)]):
        cell, *below = table.first_cells(place)
        if cell.casefold() in gaps:
            continue
        if cell in below:
            return []
        if explained.isdisjoint([name, place + 1]) and header.are_numbers(table, below):
            units.append(cell)
    known = [
        unit for unit in units if _LIKE_UNIT.fullmatch(unit) or dialect.quantity(f"1 {unit}")[1]
    ]
    return units if 2 * len(known) >= len(units) else []
