"""Splits text tables (csv) as spreadsheets, databases and data repositories write them.

Columns are separated by commas, semicolons, tabs, bars or spaces. The text is UTF-8, UTF-16 or
Windows-1252, plain or compressed (packed.py), and can be in ARFF (arff.py).

`csv.Sniffer` does not find the separator: it misreads tables with units, decimal commas or spaces.
"""

import codecs
import contextlib
import csv
import io
import itertools
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np

from . import arff, numbers, packed

SEPARATORS = ",;\t| "
LONGEST_LINE = 2**26
MOST_COLUMNS = 100_000

_HEAD_LINES = 200
_FEWEST_HEAD_LINES = 5
_HEAD_CHARACTERS = 2**20
"""So much of a file shows its separator and its header."""

_COUNTED_LINES = 3

_FITTING = 0.8
"""A separator must give lines of one width at least this often, relative to the best one."""

_COMMENT = re.compile(r"[#%]+(\s|$)|%|```")
_OF_UTF_8 = re.compile(rb"[\xc2\xc3][\x80-\xbf]")
"""Letters such as é in UTF-8. In Windows-1252 they are pairs that no word has, such as Ã©."""

_OTHER_FORMATS = {
    r"version https://git-lfs": "a Git LFS pointer; run 'git lfs pull' to download the file itself",
    r"(?i)\s*<(!doctype html|html|\?xml)": "a web page or XML; download the data file itself",
    r"[+-]?[\d.]+( \d+:[^\s,;:]+){2}": f"in the format of libsvm; {packed.CONVERT}",
    r"[^\n]*[\0-\x08]|(?s:.*)\0\0": f"in another format; {packed.CONVERT}",
}
"""How files begin that are no text tables."""


class TableError(ValueError):
    """The file cannot be read as a table. The message completes "expected ..."."""


class DoubtfulNumbers(TableError):
    """The numbers can be read with a decimal point or with a decimal comma."""


class Line(NamedTuple):
    """A line of a table. number: in the file, from 1."""

    number: int
    cells: list[str]

    @property
    def filled(self) -> int:
        """The number of cells that are not blank."""
        return sum(map(bool, map(str.strip, self.cells)))


class Table(NamedTuple):
    """An open table.

    - decimal: the decimal mark; '' if the first lines do not contain one
    - head: the first lines that are not blank, without titles and comments
    - rows: all lines from the first of these on, also blank ones; they can be read only once
    - encoding, most_lines: of the file
    """

    separator: str
    decimal: str
    head: Sequence[Line]
    rows: Iterator[Line]
    is_arff: bool
    encoding: str
    most_lines: int

    @property
    def lines(self) -> Iterator[Line]:
        """Those of `rows` that are not blank."""
        return (line for line in self.rows if line.filled)

    def number(self, cell: str) -> float:
        """The number in a cell; NaN if the cell is empty. Raises ValueError."""
        return numbers.number(cell, self.decimal)


@contextlib.contextmanager
def opened(path: Path, decimal: str = "", separator: str = "") -> Iterator[Table]:
    """Context manager: open the table in a file. Raises TableError, also while lines are read.

    - decimal, separator: '' to detect them. A separator that the file lacks is detected too
    """
    try:
        with packed.opened(path) as stream, io.TextIOWrapper(stream, "latin_1") as file:
            if (width := _least_width(file, separator)) > MOST_COLUMNS:
                raise too_wide(width)
        with packed.opened(path) as stream:
            encoding, most_lines = _survey(stream)
        with packed.opened(path) as stream, io.TextIOWrapper(stream, encoding, newline="") as file:
            yield _table(file, decimal, separator, most_lines)
    except UnicodeError as error:
        allowed = f"text in one of UTF-8, UTF-16 and Windows-1252 ({error})"
        raise TableError(f"{allowed}; if it is no text, {packed.CONVERT}") from error
    except (packed.ArchiveError, arff.ArffError) as error:
        raise TableError(str(error)) from error
    except OSError as error:
        raise TableError(f"a readable, complete file ({error})") from error


def _table(file: io.TextIOWrapper, decimal: str, separator: str, most_lines: int) -> Table:
    text: Iterator[str] = itertools.chain([file.readline().removeprefix("\ufeff")], file)
    start = list(_start(text))
    begin = "".join(line for line in start[:9] if not line.startswith("#"))[:1000]
    for pattern, what in _OTHER_FORMATS.items():
        if re.match(pattern, begin):
            raise TableError(f"a text file with one line per sample; it is {what}")
    if is_arff := arff.is_arff(start):
        text = arff.as_csv(itertools.chain(start, text))
        start = list(_start(text))
        separator = ","
    elif not separator or separator not in "".join(start).replace("\t", "\t "):
        separator = _separator(start)
    head = _without_titles(_filled(start, separator))
    if head and len(head[-1].cells) > MOST_COLUMNS:
        raise too_wide(len(head[-1].cells))
    every = _split(itertools.chain(start, text), separator)
    rows = itertools.dropwhile(lambda line: head and line.number < head[0].number, every)
    decimal = decimal or _decimal(head, separator)
    return Table(separator, decimal, head, rows, is_arff, file.encoding, most_lines)


def too_wide(width: int) -> TableError:
    """The error for a table with more than MOST_COLUMNS."""
    advice = "if each column is a sample, transpose it; else save it as an npz file"
    return TableError(f"at most {MOST_COLUMNS:,} columns; the table has {width:,}; {advice}")


def encoding_of(content: bytes, possible: Sequence[str]) -> str:
    """Which of these encodings some bytes have; the first if they fit it, or fit none."""
    # The library takes valid UTF-8 with rare letters, such as emoji, for Windows-1252.
    with contextlib.suppress(UnicodeError):
        content.decode(possible[0])
        return possible[0]
    from charset_normalizer import from_bytes

    match = from_bytes(content, cp_isolation=list(possible), threshold=1).best()
    return match.encoding if match else possible[0]


def usual_width(lines: Iterable[Line]) -> int:
    """The most frequent number of columns; in a tie, the largest."""
    counts = Counter(len(line.cells) for line in lines)
    return max(counts, key=lambda width: (counts[width], width), default=0)


def is_comment(line: Line, width: int) -> bool:
    """Whether a line within or below a table with so many columns is a comment."""
    return len(line.cells) != width and bool(_COMMENT.match(line.cells[0]))


def _least_width(file: io.TextIOWrapper, given: str) -> int:
    """The fewest columns that any separator gives, if the first lines are very long; else 0.

    It only counts, so that a million columns are refused before the file is read or split.
    """
    widths: dict[str, list[int]] = {mark: [] for mark in SEPARATORS + given}
    for _ in range(_COUNTED_LINES):
        if not (line := file.readline(LONGEST_LINE)):
            break
        if not MOST_COLUMNS < len(line) < LONGEST_LINE:
            return 0
        unquoted = "q".join(line.split('"')[::2])
        for mark, counts in widths.items():
            counts.append(len(unquoted.split()) if mark == " " else unquoted.count(mark) + 1)
    # R writes no name for the first column.
    fitting = [max(own) for own in widths.values() if own and max(own) - min(own) <= 1]
    return min((width for width in fitting if width > 1), default=0)


def _survey(stream: io.BufferedIOBase) -> tuple[str, int]:
    """The encoding of a text, by the first block that is not ASCII, and a bound on its lines."""
    encoding = ""
    lines = 1
    while block := stream.read(_HEAD_CHARACTERS):
        rest = stream.readline(LONGEST_LINE)
        if len(rest) >= LONGEST_LINE and b"\r" not in rest:
            raise TableError(f"lines of less than {LONGEST_LINE} characters")
        block += rest
        if block.startswith(codecs.BOM_UTF16_LE):  # its line ends have a second byte
            block += stream.read(len(block) % 2)
        codes = np.frombuffer(block, np.uint8)
        lines += sum(int(np.count_nonzero(codes == end)) for end in b"\r\n")
        if not (encoding or block.isascii()):
            encoding = encoding_of(block, ("utf_8", "utf_16", "cp1252"))
        if encoding == "cp1252" and _OF_UTF_8.search(block):
            raise UnicodeError("it mixes UTF-8 with another encoding")
    return encoding or "utf_8", lines


def _start(text: Iterator[str]) -> Iterator[str]:
    """Read the first lines. Empty ones do not count."""
    count = characters = 0
    for line in text:
        yield line
        count += line != "\n"
        characters += len(line)
        if count == _HEAD_LINES or (count >= _FEWEST_HEAD_LINES and characters > _HEAD_CHARACTERS):
            return


def _split(text: Iterable[str], separator: str, strict: bool = True) -> Iterator[Line]:
    """All lines that have a cell. Raises TableError."""
    if separator == " ":
        text = (line.replace("\t", " ").strip() for line in text)
    reader = csv.reader(
        text, delimiter=separator, skipinitialspace=separator != "\t", strict=strict
    )
    while True:
        number = reader.line_num + 1
        # A cell can be a document. The limit is that of the whole process, so it is restored.
        limit = csv.field_size_limit(LONGEST_LINE)
        try:
            cells = next(reader, None)
        except csv.Error as error:
            raise TableError(f"quotes around whole cells in line {number} ({error})") from error
        finally:
            csv.field_size_limit(limit)
        if cells is None:
            return
        if cells and not (number == 1 and cells[0].startswith("sep=")):
            yield Line(number, cells)


def _filled(start: Sequence[str], separator: str) -> list[Line]:
    return [line for line in _split(start, separator, strict=False) if line.filled]


def _separator(start: Sequence[str]) -> str:
    """Of the separators that give a table, the one with the most numbers; else Excel's own."""
    if declared := re.fullmatch(r'"?sep=([^"\r])"?\s*', start[0]):
        return declared[1]
    text = "".join(start).replace("\t", "\t ")
    tables = {mark: _filled(start, mark) for mark in SEPARATORS if mark in text}
    bodies = {}
    for separator, lines in tables.items():
        if (width := usual_width(lines)) > 1:
            bodies[separator] = [line for line in lines if len(line.cells) == width]
    most = max(map(len, bodies.values()), default=0)
    fitting = [separator for separator, body in bodies.items() if len(body) >= _FITTING * most]
    if len(fitting) < 2:
        return next(iter(fitting), ",")
    return max(fitting, key=lambda mark: _merit(bodies[mark], len(tables[mark]), mark))


def _merit(lines: Sequence[Line], all_lines: int, separator: str) -> tuple[bool, float, int]:
    """A key that is largest for the best separator. lines: those of the usual width.

    Numbers speak for a separator, and cells with another one against it.
    """
    others = set(SEPARATORS) - {separator, " "}
    cells = [cell for line in lines for cell in line.cells[:50] if cell.strip()]
    texts = [cell for cell in cells if not numbers.is_number(cell)]
    unsplit = sum(not others.isdisjoint(text) for text in texts)
    share = round((len(cells) - len(texts) - unsplit) / max(1, len(cells)), 1)
    share -= 0.5 if separator == " " else 0  # spaces also occur within cells
    return share > 0 and len(lines) == all_lines, share, len(lines)


def _without_titles(head: list[Line]) -> list[Line]:
    """The lines from the first with several cells on, without comments."""
    width = usual_width(head)
    for at, line in enumerate(head):
        # A comment with a cell for each column has their names, as `numpy.savetxt` writes them.
        names = line.cells[1:] if line.cells[0] == "#" else line.cells
        is_remark = line.cells[0].startswith(("#", "%")) and len(names) != width
        if not is_remark and line.filled > min(1, width - 1):
            return [line, *(below for below in head[at + 1 :] if not is_comment(below, width))]
    return head


def _decimal(head: Sequence[Line], separator: str) -> str:
    """The decimal mark. Raises DoubtfulNumbers."""
    sure, doubtful = numbers.marks_in(cell for line in head for cell in line.cells)
    if not sure and (meanings := numbers.two_meanings(doubtful, separator)):
        raise DoubtfulNumbers(meanings)
    return max(sure, default="." if doubtful else "")
