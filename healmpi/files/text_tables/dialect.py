"""Reads text tables (csv) as written by spreadsheets, databases and data repositories.

Columns are separated by commas, semicolons, tabs, bars or spaces. Numbers have a decimal point or a
decimal comma. The text is UTF-8, UTF-16 or Windows-1252, plain or compressed (packed.py), and can
be in ARFF (arff.py). Python's csv module splits the lines (RFC 4180).

`csv.Sniffer` does not find the separator: it misreads tables with units, decimal commas or spaces.
"""

from __future__ import annotations

import codecs
import contextlib
import csv
import functools
import io
import itertools
import math
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from . import arff, packed
from .recognition import IN_WORDS, format_of, kind_of

SEPARATORS = {",": "commas", ";": "semicolons", "\t": "tabs", "|": "bars", " ": "spaces"}

LONGEST_LINE = 2**26
"""Limit on the length of a line, in characters. A line with 20,000 columns has about 200,000."""

# So much of a file is used to detect separator and decimal mark.
_HEAD_LINES = 200
_HEAD_CHARACTERS = 2**20

_FIRST_BYTES = 2**17  # used to detect the format

_RAGGED = 0.8
"""The best separator is in doubt if a smaller share of the lines has the same width."""

_FITTING = 0.9
"""Another separator replaces it if it gives this share of the lines the same width."""

_COMMENT = re.compile(r"[#%]+(\s|$)|%")

MISSING = frozenset({"", "?", "na", "n/a", "#n/a", "nan", "null", "\\n"})
"""Cell contents that mean a missing value, in lower case."""

NO_NUMBER = frozenset(
    {
        *("-", "--", "–", "—", ".", "n.a.", "n.a", "n. a.", "k.a.", "k.a", "k. a.", "<na>"),
        *("unknown", "unbekannt", "missing", "not available"),
    }
)
"""Marks for a missing number, in lower case. In a column of texts they can be a category."""

_TRUTHS = {"true": 1.0, "false": 0.0}

_GROUPED = {
    ".": re.compile(r"[+-]?\d{1,3}(?:[, \u00a0\u2009\u202f'’]\d{3})+(?:\.\d*)?"),
    ",": re.compile(r"[+-]?\d{1,3}(?:[. \u00a0\u2009\u202f'’]\d{3})+(?:,\d*)?"),
}
"""For each decimal mark: the pattern of a number with a thousands separator."""

_PLAIN = re.compile(r"-?[0-9]+(?:\.[0-9]+)?")
_POINTED = re.compile(r"-?[0-9]+\.(?:[0-9]{1,2}|[0-9]{4,})")
"""The most usual numbers, and those that surely have a decimal point. Testing them is quick."""

_MARKED = re.compile(r"[+-]?[\d \u00a0\u2009\u202f'’]*(?:[.,]\d+)+(?:[eE][+-]?\d+)?")
_DOUBTFUL = re.compile(r"[+-]?[1-9]\d{0,2}[.,]\d{3}")
"""Numbers with two meanings: 1.234 can be 1234, or a number between 1 and 2."""

_UNITS = (
    "% ‰ ° °C °F kg mg µg lb oz km cm mm µm nm mi ft in ml cl "
    "year yr month week day hour hr minute min second sec ms µs ns "
    "Hz kHz MHz GHz kB MB GB TB kW MW kWh mV mA km/h mph m/s mg/dl mmol/l "
    "bpm mmHg hPa bar kcal € USD EUR GBP"
)
_LETTERS = "gmlLhs"
"""Single-letter units. Other letters, as in 1B and 2B, are more often part of a code."""

_QUANTITY = re.compile(
    r"(?P<sign>[+−-]?)(?P<before>[$€£¥]|[<>]=?|[≤≥])?\s*(?P<number>[+−-]?[\d.,][\d.,'’ \u00a0\u2009\u202f]*(?:[eE][+-]?\d+)?)"
    rf"\s*(?:(?P<unit>(?i:{'|'.join(map(re.escape, sorted(_UNITS.split(), key=len, reverse=True)))})|[{_LETTERS}])s?)?"
)
_FRACTION = re.compile(r"\d+ ?/ ?\d+")


class TableError(ValueError):
    """The file cannot be read as a table. The message completes "expected ..."."""


class DoubtfulNumbers(TableError):
    """The numbers can be read with a decimal point or with a decimal comma.

    - cell: one that has two meanings
    """

    def __init__(self, message: str, cell: str = ""):
        super().__init__(message)
        self.cell = cell


class Line(NamedTuple):
    """A line of a table.

    - number: line number in the file, from 1; if the table spans several files, a string with the
      line number and the file name
    """

    number: Any
    cells: list[str]


class Table(NamedTuple):
    """An open table.

    - separator: the character between columns
    - decimal: the decimal mark; '' if the first lines do not contain one
    - head: the first non-empty lines, excluding any titles above the table
    - lines: all lines; they can be read only once
    - has_names: whether the format says that the first line has the names of the columns
    """

    separator: str
    decimal: str
    head: tuple[Line, ...]
    lines: Iterator[Line]
    has_names: bool = False

    def number(self, cell: str, unit: str = "") -> float:
        """The number in a cell; NaN if the cell is empty.

        - unit: the unit that the number must have

        Raises ValueError.
        """
        return number_in(cell, unit, self.decimal)


def number_in(cell: str, unit: str, decimal: str) -> float:
    """Like `number`, for a cell that must have this unit, if one is given."""
    if unit and cell.strip().casefold() not in MISSING:
        cell, own_unit = quantity(cell)
        if own_unit != unit:
            raise ValueError(f"{cell!r} is not a number in {unit}")
    return number(cell, decimal)


def quantity(cell: str) -> tuple[str, str]:
    """Split a cell into a number and its unit.

    Examples: 12.5 % gives ('12.5', '%'), $3 gives ('3', '$'), <5 gives ('5', '<'), and the fraction
    1/2 gives ('1/2', '/'). Without a unit the result is the cell and ''. The first element of the
    result is not necessarily a valid number.
    """
    if _PLAIN.fullmatch(cell):
        return cell, ""
    text = cell.strip()
    if _FRACTION.fullmatch(text):
        return text, "/"
    match = _QUANTITY.fullmatch(text)
    if not match:
        return cell, ""
    unit = f"{match['before'] or ''}{match['unit'] or ''}"
    return (f"{match['sign']}{match['number'].strip()}", unit) if unit else (cell, "")


def number(cell: str, decimal: str) -> float:
    """The number in a cell; NaN if the cell is empty.

    - decimal: the decimal mark; '': commas are not allowed

    Raises ValueError.
    """
    if decimal != "," and _PLAIN.fullmatch(cell):
        return float(cell)
    text = cell.strip().replace("−", "-")
    if text.casefold() in MISSING:
        return float("nan")
    if text.casefold() in _TRUTHS:
        return _TRUTHS[text.casefold()]
    if "_" in text:
        raise ValueError(f"{cell!r} is not a number")  # although Python accepts it
    if decimal and _GROUPED[decimal].fullmatch(text):
        text = re.sub(rf"[^\d{decimal}+-]", "", text)
    elif decimal == "," and "." in text:
        raise ValueError(f"{cell!r} has a decimal point, but others have a decimal comma")
    return float(text.replace(decimal or ".", "."))


def _named_format(path: Path) -> str:
    kind = format_of(path).kind
    return IN_WORDS.get(kind, f"in the format {kind}; save its table as csv") if kind else ""


@contextlib.contextmanager
def opened(
    path: Path,
    decimal: str = "",
    separator: str = "",
    dropped: Sequence[str | int] = (),
    what_is: Callable[[Path], str] = _named_format,
) -> Iterator[Table]:
    """Context manager: open the table in a file.

    - decimal: decimal mark, '.' or ','; empty: detect it
    - separator: the character between columns; empty: detect it
    - dropped: columns that will not be used, by name or number from 1
    - what_is: describes a file of another format, to follow "it is"

    Raises TableError, also while lines are read.
    """
    with text_of(path, what_is) as text:
        is_arff = isinstance(getattr(text.buffer, "raw", None), arff.Translated)
        start = list(_start(text, is_arff))
        separator = separator if separator and not is_arff else _separator(start)
        head = _without_titles(list(split(start, separator, strict=False)))
        width = _usual([line.cells for line in head])
        head[1:] = [line for line in head[1:] if not is_comment(line, width)]
        decimal = decimal or ("." if is_arff else _decimal(head, separator, _places(head, dropped)))
        first = head[0].number if head else 1
        every = split(itertools.chain(start, lines_of(text)), separator)
        lines = (line for line in every if line.number >= first)
        yield Table(separator, decimal, tuple(head), lines, is_arff)


@contextlib.contextmanager
def text_of(
    path: Path, what_is: Callable[[Path], str] = _named_format
) -> Iterator[io.TextIOWrapper]:
    """Context manager: the text in a file. Raises TableError, also while it is read."""
    try:
        with path.open("rb") as raw, packed.unpacked(raw) as stream:
            first = stream.read(_FIRST_BYTES)
            if kind_of(first, path.name) and (what := what_is(path)):
                raise TableError(f"a text file with one line per sample; it is {what}")
            stream.seek(0)
            with _text(stream, first[:64]) as text:
                yield arff.as_csv(lines_of(text)) if arff.is_arff(first) else text
    except UnicodeDecodeError as error:
        raise TableError(f"text in UTF-8, UTF-16 or Windows-1252 ({error.reason})") from error
    except csv.Error as error:
        raise TableError(f"a valid csv table ({error})") from error
    except packed.ManyFiles as error:
        raise TableError(f"{error}; it is {what_is(path)}") from error
    except (packed.ArchiveError, arff.ArffError) as error:
        raise TableError(str(error)) from error
    except OSError as error:
        raise TableError(f"a readable, complete file ({error})") from error


def is_number(cell: str, decimal: str) -> bool:
    """Whether a cell contains a number."""
    try:
        return not math.isnan(number(cell, decimal))
    except ValueError:
        return False


# Read text.


def _one_byte_each(error: UnicodeError) -> tuple[str, int]:
    """Decode bytes that are not UTF-8 as Windows-1252."""
    assert isinstance(error, UnicodeDecodeError)
    return error.object[error.start : error.end].decode("cp1252"), error.end


codecs.register_error("healmpi_windows", _one_byte_each)


def _text(stream: Any, begin: bytes) -> io.TextIOWrapper:
    if begin.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return io.TextIOWrapper(stream, "utf-16", newline="")
    if b"\0" in begin:
        raise TableError("a text file with one line per sample; this file is not text")
    return io.TextIOWrapper(stream, "utf-8-sig", errors="healmpi_windows", newline="")


def line_of(text: io.TextIOWrapper) -> str:
    """Read the rest of a line. Raises TableError if it is too long."""
    line = text.readline(LONGEST_LINE)
    if len(line) == LONGEST_LINE:
        raise TableError(f"lines of less than {LONGEST_LINE} characters")
    return line


def lines_of(text: io.TextIOWrapper) -> Iterator[str]:
    """Read the remaining lines. Raises TableError if one is too long."""
    return iter(functools.partial(line_of, text), "")


def _start(text: io.TextIOWrapper, is_arff: bool) -> Iterator[str]:
    """Read the first lines. The many lines that declare the columns in ARFF do not count."""
    count = characters = 0
    for line in lines_of(text):
        yield line
        if not is_arff or line != "\n":
            count += 1
        characters += len(line)
        if count == _HEAD_LINES or characters > _HEAD_CHARACTERS:
            return


# Split lines into columns.


def split(
    text: Iterable[str], separator: str, skipped: int = 0, until: int = 0, strict: bool = True
) -> Iterator[Line]:
    """All lines that are not empty. Raises TableError.

    - skipped: the number of lines of the file before `text`
    - until: if not 0, stop once the line with this number is read, and add a Line without cells
      that has the number of the last line read
    """
    if separator == " ":
        text = (line.replace("\t", " ").strip() for line in text)
    reader = csv.reader(
        text, delimiter=separator, skipinitialspace=separator != "\t", strict=strict
    )
    while True:
        before = skipped + reader.line_num
        if 0 < until <= before:
            yield Line(before, [])
            return
        # A cell can be a document. The limit is that of the whole process, so it is restored.
        limit = csv.field_size_limit(LONGEST_LINE)
        try:
            cells = next(reader)
        except StopIteration:
            return
        except csv.Error as error:
            name = SEPARATORS.get(separator, repr(separator))
            raise TableError(
                f"columns separated by {name} in line {before + 1} ({error})"
            ) from error
        finally:
            csv.field_size_limit(limit)
        # Excel can write the separator into the first line, as in "sep=;". It also writes
        # separators where cells have been cleared.
        if any(map(str.strip, cells)) and not (before == 0 and cells[0].startswith("sep=")):
            yield Line(skipped + reader.line_num, cells)


def has_width(line: Line, width: int) -> bool:
    """Whether a line has so many cells, not counting further empty ones."""
    return len(line.cells) >= width and not any(map(str.strip, line.cells[width:]))


def is_comment(line: Line, width: int) -> bool:
    """Whether a line within or below a table with so many columns is a comment."""
    return bool(_COMMENT.match(line.cells[0])) and not has_width(line, width)


def _separator(start: Sequence[str]) -> str:
    """Detect the separator.

    The best separator yields the most cells that are numbers and the fewest that contain another
    separator. In a tie, the first in SEPARATORS wins. But one that gives no table, as the spaces
    and commas within sentences do, loses to one that does.
    """
    declared = re.fullmatch(r'"?sep=([^"\r])"?\s*', start[0].lstrip("\ufeff")) if start else None
    if declared:
        return declared[1]
    tables = _tables_by_separator(start)
    if len(tables) == 1 and " " not in tables:
        return next(iter(tables))
    shares = dict.fromkeys(SEPARATORS, -1.0)
    shares |= {separator: _share(lines, separator) for separator, lines in tables.items()}
    best, *others = sorted(shares, key=lambda separator: -shares[separator])
    if best in tables and _fit(start, tables[best], best) >= _RAGGED:
        return best
    top = next((line.number for line in _without_titles(tables.get(best, []))), len(start))
    for separator in others:
        if separator == " " or separator not in tables:
            continue
        lines = tables[separator]
        begins_as_early = all(line.number <= top for line in _without_titles(lines)[:1])
        if begins_as_early and _fit(start, lines, separator) >= _FITTING:
            return separator
    return best


def _tables_by_separator(start: Sequence[str]) -> dict[str, list[Line]]:
    """The first lines as each separator splits them, if it gives several columns."""
    text = "".join(start)
    tables = {}
    for separator in SEPARATORS:
        if separator in text or (separator == " " and "\t" in text):
            lines = list(split(start, separator, strict=False))
            if _usual(line.cells for line in lines) > 1:
                tables[separator] = lines
    return tables


def _share(lines: Sequence[Line], separator: str) -> float:
    """The share of cells that are numbers, less the share of those with another separator."""
    width = _usual(line.cells for line in lines)
    others = SEPARATORS.keys() - {separator, " "}
    points = 0
    cells = Counter(cell for line in lines if len(line.cells) == width for cell in line.cells)
    for cell, count in cells.items():
        plain = quantity(cell)[0]
        if is_number(plain, ".") or is_number(plain, ","):
            points += count
        elif not others.isdisjoint(cell):
            points -= count
        if separator == " " and not cell[:1].isdecimal() and quantity(f"1{cell}")[1]:
            points -= 2 * count  # "5 kg" is one cell
    return points / sum(bool(cell.strip()) for line in lines for cell in line.cells)


def _fit(start: Sequence[str], lines: list[Line], separator: str) -> float:
    """The share of samples with the usual width; 0 if quotes do not enclose whole cells."""
    body = _without_titles(lines)[1:]
    try:
        # The last line can end within quotes.
        list(split(start[: lines[-2].number if lines[1:] else 0], separator))
    except TableError:
        return 0.0
    width = _usual(line.cells for line in body)
    fits = [has_width(line, width) for line in body if not is_comment(line, width)]
    return sum(fits) / len(fits) if fits else 1.0


def _usual(lines: Iterable[Sequence[str]]) -> int:
    """The most frequent number of columns; in a tie, the largest."""
    counts = Counter(map(len, lines))
    return max(counts, key=lambda width: (counts[width], width), default=0)


def _without_titles(head: list[Line]) -> list[Line]:
    """Remove titles and comments above the table."""
    width = _usual([line.cells for line in head])
    while head and _is_comment_above(head[0].cells, width):
        head = head[1:]
    filled = [sum(map(bool, map(str.strip, line.cells))) > 1 for line in head]  # several cells
    is_table = width > 1 and any(
        several and len(line.cells) == width for several, line in zip(filled, head, strict=True)
    )
    return head[filled.index(True) :] if is_table else head


def _is_comment_above(cells: Sequence[str], width: int) -> bool:
    """A comment with a cell for each column has their names, as `numpy.savetxt` writes them."""
    names = cells[1:] if cells[0] == "#" else cells
    return cells[0].startswith(("#", "%")) and len(names) != width


def _places(head: Sequence[Line], columns: Sequence[str | int]) -> set[int]:
    """The indices of columns that are given by name or number from 1, as far as they exist."""
    names = [cell.strip() for line in head[:1] for cell in line.cells]
    if len(names) + 1 == _usual(line.cells for line in head[1:]) and head[1].cells[-1].strip():
        names.insert(0, "")  # R writes no name for the column of row names
    return {
        names.index(column) if column in names else int(column) - 1
        for column in columns
        if column in names or str(column).isdecimal()
    }


def _decimal(head: Sequence[Line], separator: str, dropped: set[int]) -> str:
    """Detect the decimal mark. Raises TableError if it is ambiguous.

    - dropped: columns that count only if the others show no mark
    """
    marks, doubtful = _marks(cell for line in head for cell in line.cells)
    if len(marks) > 1 and dropped:
        used = (cell for line in head for at, cell in enumerate(line.cells) if at not in dropped)
        marks = sure_marks(used) or marks
    if len(marks) == 1:
        return marks.pop()
    if not marks and ("," in doubtful or ("." in doubtful and separator == ";")):
        cell = doubtful.get(",") or doubtful["."]
        raise DoubtfulNumbers(
            f"{cell!r} can mean {re.sub('[.,]', '', cell)} or {cell.replace(',', '.')}", cell
        )
    return "." if marks or doubtful else ""


def mark_in(cells: Iterable[str]) -> str:
    """The decimal mark of the texts in a table with types: ',' or '.'. Raises DoubtfulNumbers."""
    return _decimal([Line(0, [*cells])], "", set()) or "."


def sure_marks(cells: Iterable[str]) -> set[str]:
    """The decimal marks that cells surely have."""
    marks, _ = _marks(cells)
    return marks


def _marks(cells: Iterable[str]) -> tuple[set[str], dict[str, str]]:
    """The decimal marks that cells surely have, and for each mark the first cell that may have it."""
    different = dict.fromkeys(cells)
    others = list(itertools.filterfalse(_POINTED.fullmatch, different))
    marks = {"."} if len(others) < len(different) else set()
    doubtful: dict[str, str] = {}
    for cell in (quantity(cell)[0].strip() for cell in others):
        if not _MARKED.fullmatch(cell):
            continue
        signs = re.findall("[.,]", cell)
        if _DOUBTFUL.fullmatch(cell):
            doubtful.setdefault(signs[0], cell)
        elif len(signs) == 1 or len(set(signs)) > 1:
            marks.add(signs[-1])
        elif _GROUPED[other := "," if signs[0] == "." else "."].fullmatch(cell):
            marks.add(other)  # such as 1.234.567, but not a date
    return marks, doubtful
