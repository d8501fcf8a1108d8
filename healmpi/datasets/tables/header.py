"""Tells whether the first line of a table has the names of its columns."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

from healmpi.datasets.formats.options import CsvSettings
from healmpi.datasets.tables import roles
from healmpi.datasets.tables.layout import FEWEST_COUNTED
from healmpi.datasets.tables.table import Table
from healmpi.files.text_tables import dialect
from healmpi.files.text_tables.dialect import MISSING, Line

_FEWEST_NAMED = 50
"""With fewer samples, whole numbers such as ages can all differ by chance."""


def first_line(settings: CsvSettings, table: Table) -> list[str]:
    """The first line, with one cell for each column of the samples. Raises UsageError."""
    settings.require(table.head, "the file is empty")
    cells = table.first_line()
    cells[0] = cells[0].removeprefix("# ")  # numpy.savetxt starts a header with it
    widths = {len(line.cells) for line in table.head[1:]}
    if widths == {len(cells) + 1} and any(table.first_cells(len(cells))):
        if not _has_row_names(table):
            raise settings.unusable(other_width(table.head[1], len(cells), table.separator))
        return ["", *cells]  # R's write.table writes no name for the column of row names
    if cells[0] == "#" and widths == {len(cells) - 1}:
        return cells[1:]  # numpy.savetxt with spaces between columns
    return cells


def other_width(line: Line, width: int, separator: str) -> str:
    """The error message for a line whose number of columns differs from that of the first line."""
    problem = f"line {line.number} has {len(line.cells)} columns, but the first line has {width}"
    if separator != "," or len(line.cells) < width:
        return problem
    return (
        f"{problem}; if the numbers have decimal commas (as in 36,7), save the file with "
        "semicolons between columns or with decimal points"
    )


def is_header(table: Table, names: Sequence[str]) -> bool:
    """Whether the first line contains names of columns. Raises TableError if it may be a sample."""
    if table.has_names:
        return True
    filled = [place for place, name in enumerate(names) if name.casefold() not in MISSING]
    texts = [place for place in filled if not table.is_number(names[place])]
    body = [line.cells for line in table.head[1:] if len(line.cells) >= len(names)]
    below = [Counter(cells[place].strip() for cells in body) for place in range(len(names))]
    unique = [place for place in texts if names[place] not in below[place]]

    if texts == filled:
        # A name can also be a value of its column, as `Honorary` among kinds of membership.
        stand_above_numbers = (
            names[place].casefold() not in dialect.NO_NUMBER and are_numbers(table, below[place])
            for place in unique
        )
        return unique == texts or (2 * len(unique) > len(texts) and any(stand_above_numbers))
    if unique == texts and any(names[place].casefold() in roles.LABEL_NAMES for place in texts):
        return True
    if _numbers_the_columns(names, below, len(body)):
        return True

    # The line contains numbers and texts. A sample would have them in the same columns.
    for place in unique:
        cells = below[place].keys() - {""}
        are_classes = len(cells) > 1 and min(below[place][cell] for cell in cells) > 1
        is_at_edge = place in (0, len(names) - 1)
        if 2 * sum(map(table.is_number, cells)) >= len(cells) or (is_at_edge and are_classes):
            raise dialect.TableError(
                f"a sample or a header in {table.row_word} {table.head[0].number}; {names[place]!r} "
                f"is unlike everything below it. If this {table.row_word} is a header, set data.label to the "
                "name of the label column"
            )
    return False


def are_numbers(table: Table, cells: Iterable[str]) -> bool:
    """Whether there are numbers among the cells, and otherwise only gaps."""
    filled = [cell for cell in cells if cell.casefold() not in MISSING]
    return bool(filled) and all(map(table.is_number, filled))


def _numbers_the_columns(names: Sequence[str], below: Sequence[Counter[str]], rows: int) -> bool:
    """Whether a program has called unnamed columns 0, 1, 2 ... below: the cells of each."""
    if _count_up(names[:-1]) and len(names) > 3 and names[-1] not in below[-1]:
        return True
    has_whole_numbers = any(cell.isdecimal() for cells in below[:-1] for cell in cells)
    if _count_up(names) and (len(names) > 4 or (rows >= FEWEST_COUNTED and not has_whole_numbers)):
        return True
    # pandas writes no name for its index.
    return not names[0] and len(below[0]) == rows > 1 and _count_up(names[1:-1])


def _has_row_names(table: Table) -> bool:
    """Whether the first column names the samples. If not, a decimal comma has split a number."""
    cells = table.first_cells(0)
    others = [cell for line in table.head[1:] for cell in line.cells[1:]]
    return len(set(cells)) == len(cells) and (
        table.separator != ","
        or len(cells) >= _FEWEST_NAMED
        or _count_up(cells)
        or not all(cell.isdecimal() for cell in cells)
        or any("." in cell and dialect.is_number(cell, ".") for cell in others)
    )


def _count_up(cells: Sequence[str]) -> bool:
    """Whether the cells are 0, 1, 2 ... or 1, 2, 3 ..."""
    return any(
        all(cell == str(number) for number, cell in enumerate(cells, first)) for first in (0, 1)
    )
