"""What any format hands to the reader of tables: its first lines as text, and blocks of columns.

The reader guesses the roles and types of the columns from the first lines. Then it requests each
column as numbers or as texts. Both come as arrays, so that no cell passes through Python.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from healmpi.files.text_tables import dialect
from healmpi.files.text_tables.dialect import Line, TableError

LARGEST = float(np.finfo(np.float32).max)


class Coded(NamedTuple):
    """A column of texts in a block.

    - names: the texts, in any order; '' for an empty cell. Some may be unused or occur twice
    - codes: integers [rows], the index of each cell's text in `names`
    """

    names: Sequence[str]
    codes: np.ndarray

    @classmethod
    def of(cls, cells: Sequence[str]) -> Coded:
        """The column with these cells."""
        known = {name: code for code, name in enumerate(dict.fromkeys(cells))}
        return cls([*known], np.fromiter(map(known.__getitem__, cells), np.int64, len(cells)))

    @classmethod
    def of_numbers(cls, values: np.ndarray) -> Coded:
        """Numbers as texts, whole ones without a decimal point. NaN is an empty cell."""
        numbers, codes = np.unique(values, return_inverse=True)
        return cls([repr(number).removesuffix(".0") for number in numbers.tolist()], codes)


class Request(NamedTuple):
    """What the reader wants of a table. Columns are counted from 0; others need not be read.

    - width: the number of columns that every line must have
    - has_header: whether the first line of the head has names, and is no sample
    - numbers, texts: the columns that are wanted as numbers, and as texts
    - verbatim: those of `texts` in which nothing is a number, so that no decimal mark may change
    """

    width: int
    has_header: bool
    numbers: Sequence[int]
    texts: Sequence[int]
    verbatim: Sequence[int] = ()


class Block(NamedTuple):
    """Consecutive samples of a table.

    - lines: the number of each sample's line
    - numbers: float64 [rows, len(request.numbers)], at most LARGEST in size; NaN: empty cell
    - texts: by column, those of `request.texts`. Also any of `request.numbers` that the format does
      not have as such numbers; the reader then converts or refuses the texts, and ignores this
      column of `numbers`
    - file, file_index: the name and the index of the file, if the table spans several
    - row_word: as in Table
    - comments: the number of lines among the samples that were skipped as comments
    """

    lines: Sequence[int]
    numbers: np.ndarray
    texts: Mapping[int, Coded]
    file: str = ""
    file_index: int = 0
    row_word: str = "line"
    comments: int = 0

    @classmethod
    def of(
        cls, request: Request, lines: Sequence[int], column: Callable[[int], np.ndarray | Coded]
    ) -> Block:
        """The block of a format whose columns have types.

        - column: returns a column as it is stored: numbers [rows] with NaN for empty cells, or texts
        """
        numbers = np.zeros((len(lines), len(request.numbers)))
        texts = {}
        for index, place in enumerate([*request.numbers, *request.texts]):
            cells = column(place)
            if isinstance(cells, Coded):
                texts[place] = cells
            elif index >= len(request.numbers) or (np.abs(cells) > LARGEST).any():
                texts[place] = Coded.of_numbers(cells)
            else:
                numbers[:, index] = cells
        return cls(lines, numbers, texts)

    def line(self, row: int) -> str:
        """Where a row is, for messages: 'line 5 of Ulm.csv'."""
        line = f"{self.row_word} {self.lines[row]}"
        return f"{line} of {self.file}" if self.file else line

    def without_first(self) -> Block:
        """The block from its second sample on."""
        texts = {place: Coded(names, codes[1:]) for place, (names, codes) in self.texts.items()}
        return self._replace(lines=self.lines[1:], numbers=self.numbers[1:], texts=texts)


class Table(NamedTuple):
    """A table in any format. It holds no open file.

    - head: the first 200 lines or so that are not empty, starting with the names if there are any
    - blocks: reads all samples, as often as it is called; raises TableError
    - decimal: the decimal mark of numbers in texts; '' if the head has none
    - separator: what separates the columns of a text file; '' for other formats
    - has_names: whether the format says that the first line of the head has the names
    - notes: sentences for the user about what was skipped
    """

    head: tuple[Line, ...]
    blocks: Callable[[Request], Iterator[Block]]
    decimal: str = "."
    separator: str = ""
    has_names: bool = False
    notes: tuple[str, ...] = ()

    @property
    def row_word(self) -> str:
        """What messages call a sample's place in this format."""
        return "line" if self.separator else "row"

    def first_line(self) -> list[str]:
        """The cells that may be the names of the columns."""
        return [cell.strip() for cell in self.head[0].cells]

    def first_cells(self, place: int, has_header: bool = True) -> list[str]:
        """The cells of a column in the head, without its name."""
        body = self.head[1:] if has_header else self.head
        return [line.cells[place].strip() for line in body if len(line.cells) > place]

    def is_number(self, cell: str) -> bool:
        """Whether a cell contains a number."""
        return dialect.is_number(cell, self.decimal)

    def number(self, cell: str, unit: str = "") -> float:
        """The number in a cell; NaN if the cell is empty.

        - unit: the unit that the number must have

        Raises ValueError.
        """
        return dialect.number_in(cell, unit, self.decimal)


class OtherWidth(TableError):
    """A line has another number of columns than was requested."""

    def __init__(self, line: Line, width: int):
        super().__init__(f"{width} columns in line {line.number}; it has {len(line.cells)}")
        self.line = line
        self.width = width
