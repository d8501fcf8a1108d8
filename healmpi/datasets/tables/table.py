"""Joins the files of a source to one table, by the names of their columns.

With `data.local` it has the rows of this rank's files, and the summaries of all files. Each method
that counts or asks is called on all ranks together.
"""

import itertools
import re
import unicodedata
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from healmpi.datasets.arrow.piece import Piece
from healmpi.datasets.reading import Reading
from healmpi.datasets.summaries import first_of
from healmpi.datasets.tables.cells import Declared, File, file_of
from healmpi.datasets.tables.names import folded
from healmpi.datasets.tables.questions import Question, undecided
from healmpi.datasets.tables.summary import Summary, Typed, coded
from healmpi.datasets.user_files import UserFiles
from healmpi.files.text_tables.dialect import TableError
from healmpi.settings import plural

_ANSWERS = ("ny", "jn", "ft", "fm", "mw", "no")
"""Letters that stand for words, so that y and Y are the same. In other codes, case matters."""

_RARE = 0.05
"""In a smaller share of the cells NA is a gap, unless the others are codes such as EU."""


@dataclass(eq=False)
class Column:
    """A column. key: how an option names it; parts: its cells in each file here, unless dropped."""

    place: int
    declared: Declared
    key: str | int
    parts: dict[int, Typed] = field(default_factory=dict)
    summary: Summary = field(default_factory=Summary)

    @property
    def name(self) -> str:
        return self.declared.name

    def __str__(self) -> str:
        return f"column {self.place + 1}" + (f" ({self.name})" if self.name else "")

    def numbers(self) -> np.ndarray:
        """The number in each row, or NaN. The array is read-only."""
        first, *others = (part.numbers() for part in self.parts.values())
        return np.concatenate([first, *others]) if others else first


class Table:
    """The columns of all files. Its constructor and methods raise TableError and UsageError.

    - columns: those that are not in `data.drop`
    - file_of_rows: the index of each row's file
    - kept: the columns in `data.keep`
    - left, notes: what is left out, and other sentences for the user
    """

    def __init__(
        self, reading: Reading, files: UserFiles, pieces: Mapping[int, Piece], is_whole: bool
    ):
        """is_whole: whether one column has whole samples. Any text beside them can be a class."""
        self.reading = reading
        self.settings = reading.settings
        self.peers = reading.peers
        self.files = files
        self.pieces = dict(pieces)
        self._is_whole = is_whole
        own = {index: file_of(reading, piece, is_whole) for index, piece in pieces.items()}
        self._rows = {index: file.rows for index, file in own.items()}
        self.file_of_rows = np.repeat(np.array([*own], np.int32), [*map(len, self._rows.values())])
        tops = {index: (file.declared, file.left) for index, file in own.items()}
        tops = self.peers.merged("columns", tops)
        self._all = self._joined({index: declared for index, (declared, _) in tops.items()})
        self.has_names = any(column.name for column in self._all)
        dropped = self.find("drop")
        self.columns = [column for column in self._all if column not in dropped]
        self.kept = self.find("keep")
        self.notes = [*files.notes]
        margins = dict.fromkeys(phrase for _, left in tops.values() for phrase in left)
        self.left = [*map(str, dropped), *files.left, *margins]
        self.missing = self._missing()
        summaries = {index: self._typed(index, file, is_whole) for index, file in own.items()}
        of_files = self.peers.merged("columns", summaries).values()
        for column, *of_column in zip(self.columns, *of_files, strict=True):
            column.summary = Summary.of_all(of_column)
        for index in () if is_whole else pieces:  # the columns now have the only reference to cells
            self.pieces[index] = pieces[index]._replace(table=None)
        count = self.count(np.ones(len(self.file_of_rows), bool))
        self.settings.require(
            count > 1, f"the file has {plural(count, 'sample')}; at least 2 are needed"
        )

    # Names.

    def find(self, option: str, given: Sequence[str | int] | None = None) -> list[Column]:
        """The columns that an option names. A list or a record stands for its entries."""
        found = []
        for key in self.settings.columns(option) if given is None else given:
            columns = self._named(key)
            if (
                not columns
                and option == "drop"
                and self.peers.is_local
                and len(self.files.owners) == 1
            ):
                continue  # this owner checks its files alone, and may lack what the others drop
            if not columns:
                names = first_of([column.name for column in self._all], 30)
                allowed = f"a column name ({names}) or " if self.has_names else ""
                allowed = f"expected {allowed}a column number from 1 to {len(self._all)}"
                raise self.settings.refusal(
                    option, allowed, None if option in ("label", "text") else key
                )
            if isinstance(key, int) and {*self._named(str(key))} - {*columns}:
                allowed = (
                    f"it is ambiguous: another column is called '{key}'; give a name in quotes"
                )
                raise self.settings.refusal(option, allowed, key)
            found += columns
        return found

    def with_value(self, given: str | int) -> tuple[str | int, str | None]:
        """Split 'column=value'. The value is None if there is none. Names may contain '=' too."""
        text = str(given)
        cuts = [at for at, letter in enumerate(text) if letter == "="]
        if not cuts or self._named(text):
            return given, None
        cut = next((at for at in cuts if self._named(text[:at])), cuts[0])
        return text[:cut].strip(), text[cut + 1 :]

    def _named(self, key: str | int) -> list[Column]:
        if isinstance(key, str):
            for spelled in (str, folded):
                if namesakes := [
                    column
                    for column in self._all
                    if column.name and spelled(column.name) == spelled(key)
                ]:
                    return namesakes if len(namesakes) == 1 else []
            if not key.isdecimal():
                return [
                    column for column in self._all if column.name.startswith((f"{key}[", f"{key}."))
                ]
        return self._all[int(key) - 1 : int(key)] if int(key) > 0 else []

    def _joined(self, declared: Mapping[int, list[Declared]]) -> list[Column]:
        """The columns of the first file, and those in `data.drop` that only others have."""
        (first_file, first), *others = declared.items()
        names = [folded(column.name) for column in first]
        optional = {*map(folded, self.settings.drop), ""}
        optional |= {name for number, name in enumerate(names, 1) if number in self.settings.drop}
        further = {}
        for index, own in others:
            own_names = [folded(column.name) for column in own]
            both = f"{self.files.name(first_file)} and {self.files.name(index)}"
            if any(names) != any(own_names):
                raise TableError(
                    f"the names of the columns in all files; only one of {both} has them"
                )
            if differing := sorted(({*names} ^ {*own_names}) - optional):
                raise TableError(
                    f"files with the same column names; only one of {both} has "
                    f"{first_of(differing)}; a column in data.drop may be missing"
                )
            repeated = [name for name, count in Counter(own_names + names).items() if count > 2]
            if own_names != names and (any(repeated) or not any(names)):
                raise TableError(
                    f"the same columns in the same order in {both}, since names repeat or lack"
                )
            further |= {
                column.name: column for column in own if folded(column.name) not in {"", *names}
            }
        all_names = Counter(column.name for column in first)
        return [
            Column(
                place,
                column,
                column.name if column.name and all_names[column.name] < 2 else place + 1,
            )
            for place, column in enumerate([*first, *(further[name] for name in sorted(further))])
        ]

    # Types.

    def _missing(self) -> dict[Column | None, set[str]]:
        """The marks of `data.missing` by column; under None those of all columns."""
        marks: dict[Column | None, set[str]] = {None: set()}
        for entry in map(str, self.settings.missing):
            key, mark = self.with_value(entry)
            for column in [None] if mark is None else self.find("missing", [key]):
                marks.setdefault(column, set()).add(
                    " ".join((entry if mark is None else mark).casefold().split())
                )
        return marks

    def _typed(self, index: int, file: File, is_exact: bool) -> list[Summary]:
        names = [folded(column.name) for column in file.declared]
        is_aligned = names == [folded(column.name) for column in self._all[: len(names)]]
        by_name = dict(zip(reversed(names), reversed(file.columns), strict=True))
        assigning = {*self.find("owner"), *self.find("split", self.split_key())}
        for column in self.columns:
            cells = (
                file.columns[column.place]
                if is_aligned and column.place < len(names)
                else by_name.get(folded(column.name))
            )
            marks = self.missing.get(column, set()) | (
                set() if column in assigning else self.missing[None]
            )
            cells = np.full(len(file.rows), np.nan) if cells is None else cells
            column.parts[index] = Typed(cells, marks, is_exact or bool(column.declared.classes))
        parts = [column.parts[index] for column in self.columns]
        piece = self.pieces[index]
        sure = set[str]().union(*map(Typed.sure_marks, parts), piece.decimal)
        decimal = sure.pop() if len(sure) == 1 else self.settings.decimal
        return [part.summary(decimal, piece.separator) for part in parts]

    def split_key(self) -> list[str | int]:
        """The column in `data.split`, if there is one."""
        return [self.with_value(given)[0] for given in self.settings.columns("split")]

    def is_exact(self, column: Column) -> bool:
        """Whether each text of a column is meant as it is written."""
        return self._is_whole or column in self.kept or bool(column.declared.classes)

    def categories(self, column: Column) -> tuple[list[str], np.ndarray]:
        """The texts of a column on all ranks, sorted, and the index of each row's; -1 for a gap.

        Spellings that differ in letter case or a full stop become the most frequent one.
        """
        cells = {index: coded(part.cells) for index, part in column.parts.items()}
        own: dict[int, dict[str, int]] = {}
        for index, (texts, codes) in cells.items():
            counts: Counter[str] = Counter()
            for text, size in zip(
                texts, np.bincount(codes, minlength=len(texts)).tolist(), strict=True
            ):
                counts[text] += size
            own[index] = {text: counts[text] for text in sorted(counts) if text and counts[text]}
        sizes = Counter[str]()
        for of_file in self.peers.merged("categories and classes", own).values():
            sizes.update(of_file)
        is_exact = self.is_exact(column)
        if not (
            is_exact
            or are_codes(sizes)
            or (sizes["NA"] >= _RARE * sizes.total() and not column.summary.has_numbers)
        ):
            del sizes["NA"]
        letters = "".join(sorted({text.casefold() for text in sizes}))
        is_exact |= all(len(text) < 3 for text in sizes) and letters not in _ANSWERS
        usual: dict[str, str] = {}
        spelled = {}
        for text in sorted(sizes, key=lambda text: (-sizes[text], text)):
            # pandas writes whole numbers as 3.0 if a cell is empty.
            whole = re.sub(r"^(-?\d+)[.,]0+$", r"\1", text)
            key = whole if is_exact else unicodedata.normalize("NFKC", whole).casefold().rstrip(".")
            spelled[text] = usual.setdefault(key, whole)
        names = sorted(usual.values())
        numbers = {name: number for number, name in enumerate(names)}
        coding = {text: numbers[name] for text, name in spelled.items()}
        rows = [
            np.array([coding.get(text, -1) for text in texts], np.int32)[codes]
            for texts, codes in cells.values()
        ]
        return names, np.concatenate(rows)

    # Counts and questions.

    def by_file(self, rows: np.ndarray) -> dict[int, np.ndarray]:
        """An array with an entry for each row, cut into the files here."""
        borders = itertools.accumulate(map(len, self._rows.values()))
        return dict(zip(self._rows, np.split(rows, [*borders][:-1]), strict=True))

    def sizes(self, codes: np.ndarray, count: int) -> np.ndarray:
        """The number of rows of all ranks with each of `count` codes; -1 is none."""
        own = {
            index: np.bincount(own + 1, minlength=count + 1)[1:]
            for index, own in self.by_file(codes).items()
        }
        return np.sum([*self.peers.merged("numbers of samples", own).values()], axis=0)

    def count(self, is_marked: np.ndarray) -> int:
        """The number of marked rows of all ranks."""
        return int(self.sizes(is_marked.astype(np.int8) - 1, 1)[0])

    def where(self, column: Column, index: int, code: int) -> str:
        """The first cell of a file with the text of this code, and its place, for a message."""
        texts, codes = coded(column.parts[index].cells)
        piece = self.pieces[index]
        row = self._rows[index][np.argmax(codes == code)]
        number = piece.lines()[row] if piece.lines else row + 1
        file = "" if self.files.is_single else f" of {self.files.name(index)}"
        return f"{'line' if piece.separator else 'row'} {number}{file}, {column}: {self.peers.quoted(texts[code])}"

    def ask(self, own: Mapping[int, Question]) -> None:
        """Raise Undecided on all ranks, if one has a question about a file."""
        for question in self.peers.merged("checks", own).values():
            raise undecided(question)


def are_codes(texts: Any) -> bool:
    """Whether texts other than NA are short words in upper case, as EU and APAC are."""
    others = [text for text in texts if text != "NA"]
    return all(re.fullmatch(r"[A-Z]{2,5}", text) for text in others) and len(others) > 0
