"""Finds the names of the columns and the first sample, among the first lines of a file or sheet.

The header is the first line that has the label's name, or else the fullest line without numbers
above the samples.
"""

import re
from collections import Counter
from collections.abc import Collection, Sequence
from typing import NamedTuple

from healmpi.datasets.tables.names import LABELS, folded
from healmpi.files.text_tables.dialect import Line, TableError, usual_width
from healmpi.files.text_tables.numbers import MISSING, NO_NUMBER, is_number, quantity
from healmpi.settings import plural

_MOST_TITLES = 30
_TYPED_LINES = 20
"""So many lines show which columns have numbers."""

_FEWEST_COMPARED = 10
"""With fewer samples, the first one can look like a header by chance."""

_MANY_ROWS = 50
"""The whole parts of so many measurements would not all differ."""

_UNIT = re.compile(r"[\[(].*[\])]|in .+|\S*[/°%µ²³$€£]\S*")


class Header(NamedTuple):
    """The top of a table.

    - names: one for each column; all '' if the table has none
    - first: the number of the first line that may be a sample
    - left: what was left out, for the description of the data
    """

    names: list[str]
    first: int
    left: list[str]


def find(head: Sequence[Line], named: Collection[str | int]) -> Header:
    """The top of a table. named: the columns that options name. Raises TableError."""
    if not head:
        raise TableError("a table; it is empty")
    width = usual_width(head[1:] or head)
    lines = [Line(line.number, [cell.strip() for cell in line.cells]) for line in head]
    typed = [line.cells for line in lines[len(lines) // 2 :] if len(line.cells) == width]
    columns = zip(*typed[:_TYPED_LINES], strict=True)
    numeric = [place for place, cells in enumerate(columns) if _are_numbers(cells)]
    known = LABELS | {folded(name) for name in named if isinstance(name, str)}
    at = _header_line(lines, width, numeric, known)
    top = lines[0].cells
    if at is None and len(top) < width and any(folded(cell) in known for cell in top[1:]):
        at = 0  # it has too few names, as when decimal commas split the samples
    if at is None:
        at = next((at for at, line in enumerate(lines) if not _is_title(line, width)), 0)
        _refuse_doubtful(lines[at:], width)
        return Header([""] * width, lines[at].number, _above(at))
    names = _names(lines[at].cells, lines[at + 1 :], width)
    left = _above(at)
    if lines[at + 1 :] and _has_units(lines[at + 1].cells, numeric):
        left.append("the row of units")
        at += 1
    while not numeric and _is_further_header(lines[at + 1 :], width):
        left.append("a further header")
        at += 1
    first = lines[at + 1].number if lines[at + 1 :] else lines[at].number + 1
    return Header(names, first, left)


def _above(count: int) -> list[str]:
    return [f"{plural(count, 'row')} above the table"] if count else []


def _are_numbers(cells: Sequence[str]) -> bool:
    filled = [cell for cell in cells if cell.casefold() not in MISSING]
    return 2 * sum(map(is_number, filled)) > len(filled)


def _is_title(line: Line, width: int) -> bool:
    return 2 * line.filled <= width and not any(map(is_number, line.cells[:width]))


def _header_line(
    lines: Sequence[Line], width: int, numeric: Sequence[int], known: Collection[str]
) -> int | None:
    """The index of the header. numeric: the columns with numbers; known: folded names of columns."""
    fullest = max(line.filled for line in lines[len(lines) // 2 :])
    candidates = []
    for at, line in enumerate(lines[:_MOST_TITLES]):
        cells = line.cells
        if len(cells) < width - 1:
            continue
        others = [other.cells for other in lines[at + 1 :] if other.cells != cells]
        below = [{row[place] for row in others if place < len(row)} for place in range(len(cells))]
        filled = [place for place, cell in enumerate(cells) if cell.casefold() not in MISSING]
        new = [cells[place] for place in filled if cells[place] not in below[place]]
        if any(folded(name) in known for name in new) or _counts(cells, below, len(others)):
            return at
        numbers = sum(is_number(cells[place]) for place in numeric if place < len(cells))
        # A name can also be a value of its column, as `Honorary` among kinds of membership.
        are_names = 2 * len(new) > len(filled) if numeric else len(new) == len(filled)
        if are_names and not numbers and not _is_title(line, width):
            candidates.append(at)
        is_last = 2 * numbers > len(numeric) if numeric else line.filled >= fullest
        if is_last:  # no header lies below a sample
            break
    return max(candidates, key=lambda at: lines[at].filled, default=None)


def _counts(cells: Sequence[str], below: Sequence[set[str]], rows: int) -> bool:
    """Whether a program has called the columns 0, 1, 2 ... below: the different cells of each."""
    if not cells[0]:  # pandas writes no name for its index
        return len(below[0]) == rows > 1 and len(cells) > 2 and _count_up(cells[1:-1])
    if _count_up(cells[:-1]) and len(cells) > 3 and cells[-1] not in below[-1]:
        return True
    has_whole = any(cell.isdecimal() for column in below[:-1] for cell in column)
    return _count_up(cells) and (len(cells) > 4 or (rows >= _FEWEST_COMPARED and not has_whole))


def _count_up(cells: Sequence[str]) -> bool:
    return any(all(cell == str(at) for at, cell in enumerate(cells, first)) for first in (0, 1))


def _refuse_doubtful(lines: Sequence[Line], width: int) -> None:
    """Raise TableError if the first line has a text that no sample has, where all others repeat."""
    for place in {0, width - 1}:
        first, *below = (line.cells[place] if place < len(line.cells) else "" for line in lines)
        counts = Counter(below)
        is_odd = first not in counts and first.casefold() not in MISSING and not is_number(first)
        if is_odd and len(below) >= _FEWEST_COMPARED and min(counts.values()) > 1:
            raise TableError(
                f"a sample or a header in line {lines[0].number}; {first!r} is unlike everything "
                "below it. If this line is a header, set data.label to the name of the label column"
            )


def _names(cells: list[str], below: Sequence[Line], width: int) -> list[str]:
    """The cells of a header, with one for each column of the samples."""
    cells = cells[1:] if cells[0] == "#" and len(cells) > width else cells  # of numpy.savetxt
    cells = [cells[0].removeprefix("# "), *cells[1:]]
    rows = [line.cells for line in below if len(line.cells) == width]
    if not any(row[-1] for row in rows):
        return cells + [""] * (width - len(cells))
    # R writes no name for the column of row names. A number split at its comma is none.
    firsts = [row[0] for row in rows]
    all_differ = len(set(firsts)) == len(rows)
    are_no_pieces = len(rows) >= _MANY_ROWS or not any(map(is_number, firsts))
    if len(cells) == width - 1 and (_count_up(firsts) or (all_differ and are_no_pieces)):
        return ["", *cells]
    return cells if any(cells[width:]) else cells[:width]


def _has_units(cells: Sequence[str], numeric: Sequence[int]) -> bool:
    """Whether a line has no number, and units or several other texts in the columns of numbers."""
    gaps = MISSING | NO_NUMBER
    texts = [cells[at] for at in numeric if at < len(cells) and cells[at].casefold() not in gaps]
    are_units = len(texts) > 1 or any(
        _UNIT.fullmatch(text) or quantity(f"1 {text}")[1] for text in texts
    )
    return are_units and not any(map(is_number, cells))


def _is_further_header(lines: Sequence[Line], width: int) -> bool:
    """Whether the first line shares no cell with the others, although their cells recur."""
    rows = [line.cells for line in lines if len(line.cells) == width]
    if len(rows) <= _FEWEST_COMPARED or rows[0] != lines[0].cells or width < 2:
        return False
    below = [set(cells) for cells in zip(*rows[1:], strict=True)]
    pairs = zip(rows[0], below, strict=True)
    return all(cell not in others and 4 * len(others) < len(rows) for cell, others in pairs)
