"""Joins the files of a source to one table, by the names of their columns.

With `data.local` it has the rows of this rank's files, and the summaries of all files. Each method
that counts or asks is called on all ranks together.
"""

import itertools
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence

import numpy as np

from healmpi.datasets.arrow.piece import Piece
from healmpi.datasets.reading import Reading
from healmpi.datasets.tables.cells import File, file_of
from healmpi.datasets.tables.columns import Column, joined
from healmpi.datasets.tables.names import folded, spelling
from healmpi.datasets.tables.questions import Undecided
from healmpi.datasets.tables.summary import Cells, Coded, Summary, Typed, coded
from healmpi.datasets.user_files import UserFiles
from healmpi.settings import plural

_ANSWERS = ("ny", "jn", "ft", "fm", "mw", "no")
"""Letters that stand for words, so that y and Y are the same. In other codes, case matters."""

_RARE = 0.05
"""In a smaller share of the cells NA is a gap, unless the others are codes such as EU."""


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
        self.notes = list(files.notes)
        self._is_whole = is_whole

        own = {index: file_of(reading, piece, is_whole) for index, piece in pieces.items()}
        self._rows = {index: file.rows for index, file in own.items()}
        sizes = [len(file.rows) for file in own.values()]
        self.file_of_rows = np.repeat(np.array(list(own), np.int32), sizes)
        # Once the columns have the only reference to the cells, they can free them.
        self.pieces = {
            index: piece if is_whole else piece._replace(table=None)
            for index, piece in pieces.items()
        }

        declared = {index: file.declared for index, file in own.items()}
        self.names = joined(self.peers.merged("columns", declared), files, self.settings)
        self.has_names = any(column.name for column in self.names.all)
        dropped = dict.fromkeys(self.find("drop"))
        self.columns = [column for column in self.names.all if column not in dropped]
        self.kept = set(self.find("keep"))
        margins = self.peers.merged("columns", {index: file.left for index, file in own.items()})
        phrases = dict.fromkeys(itertools.chain(*margins.values()))
        self.left = [*map(str, dropped), *files.left, *phrases]

        self.missing = self._missing()
        summaries = {index: self._typed(index, file) for index, file in own.items()}
        of_files = self.peers.merged("columns", summaries).values()
        for column, *of_column in zip(self.columns, *of_files, strict=True):
            column.summary = Summary.of_all(of_column)
        count = self.count(np.ones(len(self.file_of_rows), bool))
        problem = f"the file has {plural(count, 'sample')}; at least 2 are needed"
        self.settings.require(count > 1, problem)

    def find(self, option: str) -> list[Column]:
        """The columns that an option names."""
        keys = self.settings.columns(option)
        if option == "split":
            keys = [self.names.with_value(key)[0] for key in keys]
        if option == "drop" and self.peers.is_local and len(self.files.owners) == 1:
            # This owner checks its files alone, and may lack what the others drop.
            keys = filter(self.names.named, keys)
        return [column for key in keys for column in self.names.required(option, key)]

    # Types.

    def _missing(self) -> dict[Column, set[str]]:
        """The marks of `data.missing` for each column. Owners and parts have only their own."""
        shared = set[str]()
        own = defaultdict[Column, set[str]](set)
        for entry in map(str, self.settings.missing):
            key, mark = self.names.with_value(entry)
            if mark is None:
                shared.add(" ".join(entry.casefold().split()))
                continue
            for column in self.names.required("missing", key):
                own[column].add(" ".join(mark.casefold().split()))
        assigning = {*self.find("owner"), *self.find("split")}
        return {
            column: own[column] if column in assigning else own[column] | shared
            for column in self.columns
        }

    def _typed(self, index: int, file: File) -> list[Summary]:
        """Give each column its part in this file. Returns the summaries of these parts."""
        for column, cells in zip(self.columns, self._aligned(file), strict=True):
            is_exact = self._is_whole or bool(column.declared.classes)
            column.parts[index] = Typed(cells, self.missing[column], is_exact)
        parts = [column.parts[index] for column in self.columns]
        piece = self.pieces[index]
        sure = set(piece.decimal).union(*map(Typed.sure_marks, parts))
        decimal = sure.pop() if len(sure) == 1 else self.settings.decimal
        return [part.summary(decimal, piece.separator) for part in parts]

    def _aligned(self, file: File) -> list[Cells]:
        """The cells of a file for each of `columns`."""
        names = [folded(column.name) for column in file.declared]
        cells = dict(enumerate(file.columns))
        if names != [folded(column.name) for column in self.names.all[: len(names)]]:
            by_name = dict(zip(reversed(names), reversed(file.columns), strict=True))
            present = (column for column in self.columns if folded(column.name) in by_name)
            cells = {column.place: by_name[folded(column.name)] for column in present}
        empty = np.broadcast_to(np.nan, len(file.rows))
        return [cells.get(column.place, empty) for column in self.columns]

    def is_exact(self, column: Column) -> bool:
        """Whether each text of a column is meant as it is written."""
        return self._is_whole or column in self.kept or bool(column.declared.classes)

    def categories(self, column: Column) -> tuple[list[str], np.ndarray]:
        """The texts of a column on all ranks, sorted, and the index of each row's; -1 for a gap."""
        cells = {index: coded(part.cells) for index, part in column.parts.items()}
        own = {index: _sizes_of_texts(part) for index, part in cells.items()}
        sizes = Counter[str]()
        for of_file in self.peers.merged("categories and classes", own).values():
            sizes.update(of_file)
        is_frequent = sizes["NA"] >= _RARE * sizes.total() and not column.summary.has_numbers
        if not (self.is_exact(column) or are_codes(sizes) or is_frequent):
            del sizes["NA"]
        spelled = _usual_spellings(sizes, self.is_exact(column))
        names = sorted(set(spelled.values()))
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
        *borders, _ = itertools.accumulate(map(len, self._rows.values()))
        return dict(zip(self._rows, np.split(rows, borders), strict=True))

    def sizes(self, codes: np.ndarray, count: int) -> np.ndarray:
        """The number of rows of all ranks with each of `count` codes; -1 is none."""
        if not self.peers.is_local:  # with many owners, a count for each file would be quadratic
            return np.bincount(codes + 1, minlength=count + 1)[1:]
        own = {
            index: np.bincount(of_file + 1, minlength=count + 1)[1:]
            for index, of_file in self.by_file(codes).items()
        }
        return np.sum(list(self.peers.merged("numbers of samples", own).values()), axis=0)

    def count(self, is_marked: np.ndarray) -> int:
        """The number of marked rows of all ranks."""
        return int(self.sizes(is_marked.astype(np.int8) - 1, 1)[0])

    def is_public(self) -> np.ndarray:
        """Whether each row is in a test file that has no owner."""
        return np.array([file.is_public for file in self.files.files])[self.file_of_rows]

    def where(self, column: Column, index: int, code: int) -> str:
        """The first cell of a file with the text of this code, and its place, for a message."""
        texts, codes = coded(column.parts[index].cells)
        piece = self.pieces[index]
        row = self._rows[index][np.argmax(codes == code)]
        number = piece.lines()[row] if piece.lines else row + 1
        line = f"line {number}" if piece.separator else f"row {number}"
        file = "" if self.files.is_single else f" of {self.files.name(index)}"
        return f"{line}{file}, {column}: {self.peers.quoted(texts[code])}"

    def ask(self, own: Mapping[int, Undecided]) -> None:
        """Raise Undecided on all ranks, if one has a question about a file."""
        for question in self.peers.merged("checks", own).values():
            raise question


def are_codes(texts: Iterable[str]) -> bool:
    """Whether texts other than NA are short words in upper case, as EU and APAC are."""
    others = [text for text in texts if text != "NA"]
    return bool(others) and all(re.fullmatch(r"[A-Z]{2,5}", text) for text in others)


def _sizes_of_texts(cells: Coded) -> dict[str, int]:
    """How many cells have each text. They are sorted, to hide the order of the rows."""
    sizes = Counter[str]()
    counts: Sequence[int] = np.bincount(cells.codes, minlength=len(cells.texts)).tolist()
    for text, count in zip(cells.texts, counts, strict=True):
        sizes[text] += count
    return {text: sizes[text] for text in sorted(sizes) if text and sizes[text]}


def _usual_spellings(sizes: Mapping[str, int], is_exact: bool) -> dict[str, str]:
    """For each text, the most frequent of those that differ only in letter case or a full stop."""
    letters = "".join(sorted({text.casefold() for text in sizes}))
    are_letters = all(len(text) < 3 for text in sizes) and letters not in _ANSWERS
    usual: dict[str, str] = {}
    spelled = {}
    for text in sorted(sizes, key=lambda text: (-sizes[text], text)):
        # pandas writes whole numbers as 3.0 if a cell is empty.
        name = re.sub(r"^(-?\d+)[.,]0+$", r"\1", text)
        spelled[text] = usual.setdefault(name if is_exact or are_letters else spelling(name), name)
    return spelled
