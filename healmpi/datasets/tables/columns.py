"""Decides what each column of a csv file contains: the labels, a feature, or names of the samples.

One column contains the labels: the one that `data.label` names, else the one with a name such as
"label", else the last one. Tasks with several targets have several such columns. If something is
ambiguous, the file is rejected and the error names the option that resolves the ambiguity.
roles.py interprets the column names.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import ClassVar, NamedTuple

from healmpi.datasets.data import test_fraction_option
from healmpi.datasets.sentences.options import (
    context_option,
    text_option,
    tokenizer_option,
)
from healmpi.datasets.tables import roles
from healmpi.datasets.tables.dates import ORDERS
from healmpi.datasets.tables.decisions import Question, undecided
from healmpi.datasets.tables.table import Table
from healmpi.datasets.targets import CLASSES, FLAGS, NUMBERS, TOKENS
from healmpi.datasets.user_files import (
    drop_option,
    file_option,
    folder_option,
    owner_option,
    test_file_option,
)
from healmpi.settings import Section, UsageError, option
from healmpi.state import record
from healmpi.text_tables import dialect
from healmpi.text_tables.dialect import MISSING, Line

MANY_CLASSES, FEWEST_OF_A_CLASS = 20, 5
"""Limits beyond which a last column of whole numbers is taken for counts instead of labels.

Such a column has more than MANY_CLASSES distinct values and, on average, fewer than
FEWEST_OF_A_CLASS samples per value.
"""

_FEWEST_NAMED = 50
"""With fewer samples, whole numbers such as ages can all differ by chance."""

FEWEST_COUNTED = 10
"""With fewer samples, a column can contain 1, 2, 3 ... by chance."""

FILL = "fill"


SEPARATOR_NAMES = {"tab": "\t", "\\t": "\t", "space": " ", "comma": ",", "semicolon": ";"}
"""Values of `data.separator` that stand for a character."""


@record
class UnusableFile(UsageError):
    """A file that cannot be read as it is. The message gives the problem, then a remedy."""

    def __str__(self) -> str:
        _, file, problem = self.args
        return f"{file}: {problem}"


@dataclass(frozen=True, slots=True)
class CsvSettings(Section):
    """Options of 'csv'."""

    title: ClassVar[str] = "data"
    file: str = file_option()
    folder: str = folder_option()
    test_file: str = test_file_option()
    owner: str | int = owner_option()
    label: str | int | tuple[str | int, ...] = option(
        "",
        "Tables: column of the labels, by name or by number from 1; or a list of the columns that "
        "'regression' or 'multi-label' predicts. Empty: the column called label, class, target, "
        "species or similar, else the last one.",
    )
    text: str | int | tuple[str | int, ...] = text_option()
    context: int = context_option()
    tokenizer: str = tokenizer_option()
    drop: tuple[str | int, ...] = drop_option()
    keep: tuple[str | int, ...] = option(
        (),
        "Tables: columns (by name or number from 1) to use as features even if they look like "
        "sample ids, copies of the labels, train/test markers or client names, or have numbers in "
        "several units. If the label column is listed, labels that differ only in their "
        "spelling count as different classes.",
    )
    split: str | int = option(
        "",
        "Tables: column that assigns each sample to the training or test part, by words such as "
        "train and test, or by yes and no if it is named like is_test. With 'fold=3', the samples "
        "with that value are the test part. Empty: a column that clearly does so, if there is one.",
    )
    categories: tuple[str | int, ...] = option(
        (),
        "Tables: columns that hold categories, even if these are numbers or very many. The 100 most "
        "frequent ones that occur at least twice get a feature each; the others share one.",
    )
    dates: tuple[str | int, ...] = option(
        (),
        "Tables: columns that hold dates or times, even if these are few, or digits such as "
        "20240131 or seconds since 1970. Their features are the time in UTC, and month, weekday and "
        "hour where they vary.",
    )
    date_order: str = option(
        "",
        "Tables: order of day, month and year in a column whose dates, such as 01/02/2024, fit "
        "several orders. Empty: such a column is rejected.",
        choices=("", *ORDERS),
    )
    missing: tuple[str | int | float, ...] = option(
        (),
        "Tables: further marks for gaps, in features and labels: -999 for all columns, or "
        "'glucose=0' for one.",
    )
    gaps: str = option(
        "drop",
        "Tables: what becomes of a sample that lacks a feature. One without a label is left out.",
        choices=("drop", FILL),
        meanings={
            "drop": "it is left out",
            FILL: "a number becomes the mean of the training samples, a category one of its own",
        },
    )
    separator: str = option(
        "",
        "'csv': what separates the columns: 'tab', 'space' (any number of spaces and tabs), "
        "'comma', 'semicolon', or any single character. Empty: detected from the file.",
    )
    decimal: str = option(
        "",
        "Tables: decimal separator, '.' or ','. Empty: detected from the file.",
        choices=("", ".", ","),
    )
    test_fraction: float = test_fraction_option()

    def __post_init__(self) -> None:
        Section.__post_init__(self)
        letter = SEPARATOR_NAMES.get(self.separator, self.separator)
        if len(letter) > 1 or letter in ('"', "\r", "\n", "\0"):
            raise self.refusal(
                "separator",
                "expected 'tab', 'space', 'comma', 'semicolon', or one character other than a "
                "double quote or a line break",
            )

    def unusable(self, problem: str) -> UnusableFile:
        """The error for a file that cannot be read as it is."""
        return UnusableFile("data.file", self.file or self.folder, problem)

    def require(self, holds: object, problem: str) -> None:
        """Raise `unusable(problem)` unless the condition holds."""
        if not holds:
            raise self.unusable(problem)

    def extended(self, name: str, places: Iterable[int]) -> str:
        """An option that lists columns, with `places` added, as the user would write it."""
        given = [*getattr(self, name), *(place + 1 for place in places)]
        return f"data.{name} = {json.dumps(given, ensure_ascii=False)}"


@record
class Columns(NamedTuple):
    """The roles of a table's columns. Column indices start at 0.

    - width: number of columns
    - names: their names; empty if there is no header
    - labels: indices of the label columns; classification has one
    - features: indices of the feature columns
    - owner: index of the column with each sample's owner, or None; it is also in `features`
    - part: index of the column that assigns samples to the training or test part, or None; it is
      also in `features`
    - kept: columns that `data.keep` declares to be features
    - left: columns that are left out, with the reason
    - guess: why the label column is only a guess; empty if it is not
    - has_known_label: whether `data.label` or a name in `roles.LABEL_NAMES` identifies the
      label column, as opposed to a guess such as the last column
    - categories, dates: the columns that these options name; they are also in `kept`
    - missing: by column, the marks of `data.missing`: texts in lower case, and numbers
    - dropped: the columns that `data.drop` names
    - sentences: the columns of texts that are learnt from (sentence_columns.py); not in `features`
    - unused: the columns that are left out for their sake
    """

    width: int
    names: list[str]
    labels: list[int]
    features: list[int]
    kept: set[int]
    left: list[str]
    guess: str
    has_known_label: bool
    owner: int | None = None
    part: int | None = None
    categories: frozenset[int] = frozenset()
    dates: frozenset[int] = frozenset()
    missing: Mapping[int, Sequence[str | float]] = {}
    dropped: frozenset[int] = frozenset()
    sentences: tuple[int, ...] = ()
    unused: tuple[int, ...] = ()

    @property
    def label(self) -> int:
        """The first label column; -1 if the texts are their own targets."""
        return self.labels[0] if self.labels else -1

    def name(self, place: int) -> str:
        """The name of a column; '' if it has none."""
        return self.names[place] if self.names else ""

    def title(self, place: int) -> str:
        """The name of a column for messages."""
        return title_of(self.names, place)

    def named(self, place: int) -> str | int:
        """How an option names a column."""
        return named(self.names, place)

    def head(self, table: Table, place: int) -> list[str]:
        """The first cells of a column that are not empty."""
        body = table.head[1:] if self.names else table.head
        cells = (line.cells[place].strip() for line in body if len(line.cells) > place)
        return [cell for cell in cells if cell.casefold() not in MISSING]


class ColumnFinder:
    """Assigns a role to each column of a table.

    - wanted: the kind of targets, one of `targets.KINDS`
    """

    def __init__(self, settings: CsvSettings, table: Table, wanted: str = CLASSES):
        self.settings, self.table, self.wanted = settings, table, wanted

    def header(self) -> tuple[list[str], int]:
        """The names of the columns, if they have any, and their number. Raises UsageError."""
        self.settings.require(self.table.head, "the file is empty")
        first = self.table.head[0]
        names = [cell.strip() for cell in first.cells]
        names[0] = names[0].removeprefix("# ")  # numpy.savetxt starts a header with it
        widths = {len(line.cells) for line in self.table.head[1:]}
        if widths == {len(names) + 1}:
            if any(line.cells[-1].strip() for line in self.table.head[1:]):
                self._check_row_names(len(names))
                names.insert(0, "")  # R's write.table writes no name for the column of row names
        elif names[0] == "#" and widths == {len(names) - 1}:
            del names[0]  # numpy.savetxt with spaces between columns
        width = len(names)
        self.settings.require(
            width > 1 or self.wanted == TOKENS,
            f"line {first.number} has one column; at least two are needed, separated by "
            "commas, semicolons or tabs, or by the character in data.separator",
        )
        given = [
            *listed(self.settings.label),
            *listed(self.settings.text),
            *self.settings.drop,
            *self.settings.keep,
        ]
        given += [*self.settings.categories, *self.settings.dates]
        if {*given}.isdisjoint({*names} - {""}) and not is_header(self.table, names):
            names = []
        return names, width

    def places(self, names: Sequence[str], width: int, name: str) -> list[int]:
        """The columns that an option names. Raises UsageError."""
        given = listed(getattr(self.settings, name))
        if name == "split":
            given = tuple(column_and_value(one, names)[0] for one in given)
        return [self._place(names, width, name, one) for one in given]

    def find(self, sentences: Sequence[int] = ()) -> Columns:
        """Assign the roles of all other columns. Raises UsageError if the file is ambiguous."""
        names, width = self.header()
        dropped = {self._place(names, width, "drop", one) for one in self.settings.drop}
        kept = {self._place(names, width, "keep", one) for one in self.settings.keep}
        body = [line.cells for line in (self.table.head[1:] if names else self.table.head)]
        filled = {at for cells in body for at, cell in enumerate(cells) if cell.strip()}
        empty = {*range(width)} - filled if body else set()
        owner = None
        if self.settings.owner != "":
            owner = self._place(names, width, "owner", self.settings.owner)
        part = None
        if self.settings.split != "":
            part = self._place(
                names, width, "split", column_and_value(self.settings.split, names)[0]
            )
        if self.wanted == TOKENS:
            labels, guess = list[int](), ""
            if listed(self.settings.label):
                raise self.settings.refusal(
                    "label", "expected '', since the next token is predicted"
                )
        elif self.settings.label in ("", ()):
            assigning = self._assigning(names, owner) | ({part} if part is not None else set())
            found, guess = self._label(
                names, width, {*dropped, *assigning, *sentences}, empty, bool(sentences)
            )
            labels = [found]
        else:
            labels = self.places(names, width, "label")
            guess = ""
            self._check_labels(labels)
        if owner in dropped or owner in labels:
            allowed = "the owner column cannot also be in data.label or data.drop"
            raise self.settings.refusal("owner", allowed)
        if part is not None and part in (*dropped, *labels, owner):
            allowed = "this column cannot also be in data.label, data.owner or data.drop"
            raise self.settings.refusal("split", allowed)
        categories, times = (
            self._features(names, width, name, {*labels, owner, part}) - dropped
            for name in ("categories", "dates")
        )
        if both := categories & times:
            allowed = f"{title_of(names, min(both))} cannot also be in data.categories"
            raise self.settings.refusal("dates", allowed)
        kept |= categories | times
        left = [title_of(names, at) for at in sorted(dropped)]
        features = [
            at
            for at in range(width)
            if at not in dropped and at not in labels and at not in sentences
        ]
        for place in [
            at for at in features if names and at not in kept and at not in (owner, part)
        ]:
            if _names_samples(names[place], _column(self.table, place), self.table):
                left.append(f"{title_of(names, place)} with sample names")
                features.remove(place)
        is_named = bool(names and labels) and names[labels[0]].casefold() in roles.LABEL_NAMES
        known = is_named or self.settings.label not in ("", ())
        more = owner, part, categories, times, self._missing(names, width, {owner, part})
        return Columns(
            width,
            names,
            labels,
            features,
            kept,
            left,
            guess,
            known,
            *more,
            frozenset(dropped),
            tuple(sentences),
        )

    def _features(
        self, names: Sequence[str], width: int, name: str, others: set[int | None]
    ) -> frozenset[int]:
        """The columns that an option lists. Raises UsageError if one is among `others`."""
        found = {self._place(names, width, name, one) for one in getattr(self.settings, name)}
        for place in sorted(found.intersection(others))[:1]:
            raise self.settings.refusal(
                name,
                f"expected columns of features, but {title_of(names, place)} has the labels, owners "
                "or parts; data.label chooses the labels",
            )
        return frozenset(found)

    def _missing(
        self, names: Sequence[str], width: int, assigning: set[int | None]
    ) -> dict[int, list[str | float]]:
        """`Columns.missing`. Marks for all columns do not apply to those in `assigning`."""
        found: dict[int, list[str | float]] = {}
        for entry in map(str, self.settings.missing):
            column, mark = column_and_value(entry, names)
            places = [at for at in range(width) if at not in assigning]
            if mark is not None:
                places = [self._place(names, width, "missing", column)]
            mark = " ".join((entry if mark is None else mark).casefold().split())
            marks = (one for one in (".", ",") if dialect.is_number(mark, one))
            numbers = [dialect.number(mark, one) for one in marks if mark not in ("true", "false")]
            for place in places:
                found.setdefault(place, []).extend([mark, *numbers[:1]])
        return found

    def _assigning(self, names: Sequence[str], owner: int | None) -> set[int]:
        """Owner and part columns, as far as the first lines show. They cannot be the labels."""
        found = set() if owner is None else {owner}
        for place, name in enumerate(names):
            is_label = name.casefold() in roles.LABEL_NAMES
            if not is_label and roles.parts(name, {*_column(self.table, place)}):
                found.add(place)
        return found

    def _check_labels(self, labels: Sequence[int]) -> None:
        """Raise UsageError if the user's label columns do not fit the task."""
        if len({*labels}) < len(labels):
            raise self.settings.refusal("label", "expected a list of different columns")
        if len(labels) > 1 and self.wanted not in (NUMBERS, FLAGS):
            raise self.settings.refusal(
                "label",
                "expected one column, since a sample has one class; several columns need "
                "task.name = 'regression' or 'multi-label'",
            )

    def _check_row_names(self, named: int) -> None:
        """Raise UsageError if the first column, which has no name, does not name the samples.

        The first line then has fewer cells because numbers with decimal commas were split.
        """
        cells = _column(self.table, 0)
        others = [cell for line in self.table.head[1:] for cell in line.cells[1:]]
        if len({*cells}) == len(cells) and (
            self.table.separator != ","
            or len(cells) >= _FEWEST_NAMED
            or _count_up(cells)
            or not all(cell.isdecimal() for cell in cells)
            or any("." in cell and dialect.is_number(cell, ".") for cell in others)
        ):
            return
        line = self.table.head[1]
        raise self.settings.unusable(other_width(line, named, self.table.separator))

    def _label(
        self, names: Sequence[str], width: int, dropped: set[int], empty: set[int], has_texts: bool
    ) -> tuple[int, str]:
        """The index of the label column, and why it is only a guess ('' if it is certain)."""
        unnamed = {at for at in empty if not (names and names[at])}
        there = sorted({*range(width)} - dropped - unnamed)
        self.settings.require(
            len(there) + has_texts > 1,
            f"at least two columns are needed, not counting empty columns and those in data.drop; found {len(there)}",
        )
        called = [at for at in there if names and names[at].casefold() in roles.LABEL_NAMES]
        if "x" in (name.casefold() for name in names) and len(there) > 2:
            # In this case y is a coordinate.
            called = [at for at in called if names[at].casefold() != "y"]
        if len(called) > 1:
            listed = " and ".join(repr(names[at]) for at in called)
            problem = f"{listed} could each be the label column"
            raise self._which_label(problem, "set data.label to one of them", names, called[-1])
        numbers = self.wanted == NUMBERS
        if not names and not numbers and len(there) > 2 and self._is_first_of_texts(there[0]):
            problem = (
                f"the file has no header, and the labels could be in column {there[0] + 1} or "
                f"column {there[-1] + 1}"
            )
            are_last = _may_be_classes(self.table, there[-1])
            ways = "set data.label to the column number"
            raise self._which_label(problem, ways, names, there[-1 if are_last else 0])
        label, guess = (called[0], "") if called else self._likely_label(names, there)
        guess = guess if len(there) > 1 else ""
        self.settings.require(
            label not in empty,
            f"{title_of(names, label)} is named like a label, but is empty; "
            "set data.label to another column",
        )
        return label, guess

    def _likely_label(self, names: Sequence[str], there: Sequence[int]) -> tuple[int, str]:
        """Like `_label`, for a table in which no column has one of `roles.LABEL_NAMES`.

        The label column is the last one, unless the names clearly indicate another. Raises
        UsageError if several columns are plausible.
        """
        last = there[-1]
        if not names:
            return last, ""
        like = [
            at
            for at in there
            if self.wanted != NUMBERS
            and roles.like_label(names[at])
            and _may_be_classes(self.table, at)
        ]
        others = [at for at in like if at != last]
        if not like:
            return last, (
                "no column is named like a label, so the last one was used (set data.label to choose another)"
            )
        if not others:
            return last, ""
        known = last not in like and (
            roles.like_attribute(names[last])
            or roles.like_id(names[last])
            or roles.is_id(names[last])
            or not _may_be_classes(self.table, last)
            or all(roles.like_result(names[at]) for at in others)
        )
        if known and len(others) == 1:
            return others[0], ""
        if not known and _has_only_numbers(self.table, last):
            # Tables of numbers usually have the labels, numbers or texts, in the last column.
            listed = ", ".join(title_of(names, at) for at in others)
            return last, (
                f"the last column was used, but the labels could also be in {listed} "
                f"(set data.label = {others[0] + 1} to use column {others[0] + 1})"
            )
        possible = others if known else [*others, last]
        listed = " and ".join(title_of(names, at) for at in possible)
        ways = " or ".join(f"data.label = {at + 1}" for at in possible)
        problem = f"{listed} may contain the labels"
        raise self._which_label(problem, f"set {ways} to choose one", names, possible[0], "")

    def _which_label(
        self, problem: str, ways: str, names: Sequence[str], place: int, option: str = "label"
    ) -> UsageError:
        """The error that asks for the label column, and proposes one."""
        answer, effect = {"label": named(names, place)}, f"{title_of(names, place)} as labels"
        return undecided(self.settings, Question(problem, ways, answer, effect, option))

    def _is_first_of_texts(self, place: int) -> bool:
        """Whether a column contains classes as texts.

        In many files the labels are in the first column.
        """
        first = [line.cells[place].strip() for line in self.table.head[:1]]
        counts = Counter([*first, *_column(self.table, place)])
        return 1 < len(counts) <= max(2, len(self.table.head) / 3) and not any(
            dialect.is_number(cell, self.table.decimal) for cell in counts
        )

    def _place(self, names: Sequence[str], width: int, name: str, chosen: str | int) -> int:
        """The index of the column that an option names. Raises UsageError."""
        value = chosen if name not in ("label", "text") else None
        if isinstance(chosen, str):
            if names.count(chosen) == 1:
                return names.index(chosen)
            if not names and chosen.isdigit():
                chosen = int(chosen)
            else:
                listed = "a column number, since the file has no header"
                if names:
                    listed = (
                        f"a column name from the first line ({', '.join(names)}) or a column number"
                    )
                raise self.settings.refusal(
                    name, f"expected {listed}; columns are numbered 1 to {width}", value
                )
        called = [at for at, one in enumerate(names) if one == str(chosen)]
        if called and called != [chosen - 1]:
            if 1 <= chosen <= width:
                allowed = (
                    f"it is ambiguous: column {chosen} is called {names[chosen - 1]!r}, and column {called[0] + 1} "
                    f"is called {str(chosen)!r}; give the column's name in quotes"
                )
                raise self.settings.refusal(name, allowed, value)
            return called[0]
        if not 1 <= chosen <= width:
            allowed = (
                f"expected a column number from 1 to {width}, or a column name from the first line"
            )
            raise self.settings.refusal(name, allowed, value)
        return chosen - 1


def listed(value: str | int | tuple[str | int, ...]) -> tuple[str | int, ...]:
    """The columns in an option that takes one or several."""
    return value if isinstance(value, tuple) else (value,) * (value != "")


def title_of(names: Sequence[str], place: int) -> str:
    return f"column {place + 1}" + (f" ({names[place]})" if names and names[place] else "")


def named(names: Sequence[str], place: int) -> str | int:
    return names[place] if names and names[place] and names.count(names[place]) == 1 else place + 1


def column_and_value(given: str | int, names: Sequence[str]) -> tuple[str | int, str | None]:
    """Split 'column=value'. The value is None if there is none. Names may contain '=' too."""
    if isinstance(given, int) or given in names or "=" not in given:
        return given, None
    cuts = [at for at, letter in enumerate(given) if letter == "="]
    cut = next((at for at in cuts if given[:at] in names), cuts[0])
    column = given[:cut].strip()
    return int(column) if column.isdecimal() and column not in names else column, given[cut + 1 :]


def other_width(line: Line, width: int, separator: str) -> str:
    """The error message for a line whose number of columns differs from that of the first line."""
    problem = f"line {line.number} has {len(line.cells)} columns, but the first line has {width}"
    if separator != "," or len(line.cells) < width:
        return problem
    return (
        f"{problem}; if the numbers have decimal commas (as in 36,7), save the file with "
        "semicolons between columns or with decimal points"
    )


def _column(table: Table, place: int) -> list[str]:
    """The cells of a column below the first line."""
    return [line.cells[place].strip() for line in table.head[1:] if len(line.cells) > place]


def _may_be_classes(table: Table, place: int) -> bool:
    """Whether the first lines of a column, below the header, look like classes."""
    cells = _column(table, place)
    there = {cell for cell in cells if cell.casefold() not in MISSING}
    return 1 < len(there) <= max(MANY_CLASSES, len(cells) / 3) and not any(
        dialect.is_number(cell, table.decimal) and table.number(cell) % 1 for cell in there
    )


def _has_only_numbers(table: Table, width: int) -> bool:
    """Whether the first `width` columns, below the header, contain only numbers and empty cells."""
    cells = {cell.strip() for line in table.head[1:] for cell in line.cells[:width]}
    return all(
        cell.casefold() in MISSING or dialect.is_number(cell, table.decimal) for cell in cells
    )


def _names_samples(name: str, cells: Sequence[str], table: Table) -> bool:
    """Whether a column is named like an id and contains a different text in each line."""
    return (
        (roles.is_id(name) or roles.like_id(name))
        and len(set(cells)) == len(cells) > 1
        and not dialect.is_number(cells[0], table.decimal)
    )


# The header.


def is_header(table: Table, names: Sequence[str]) -> bool:
    """Whether the first line contains names of columns. Raises TableError if it may be a sample."""
    if table.has_names:
        return True
    filled = [at for at, name in enumerate(names) if name.casefold() not in MISSING]
    texts = [at for at in filled if not dialect.is_number(names[at], table.decimal)]
    body = [line.cells for line in table.head[1:] if len(line.cells) >= len(names)]
    below = [Counter(cells[at].strip() for cells in body) for at in range(len(names))]
    new = all(names[at] not in below[at] for at in texts)
    if len(texts) == len(filled):
        # A name can also be a value of its column, as `Honorary` among kinds of membership.
        own = [at for at in texts if names[at] not in below[at]]
        above_numbers = (
            names[at].casefold() not in dialect.NO_NUMBER and _are_numbers(below[at], table.decimal)
            for at in own
        )
        return new or (2 * len(own) > len(texts) and any(above_numbers))
    if texts and new and any(names[at].casefold() in roles.LABEL_NAMES for at in texts):
        return True
    if _count_up(names[:-1]) and len(names) > 3 and names[-1] not in below[-1]:
        return True
    fractions = len(body) >= FEWEST_COUNTED and not any(
        cell.isdecimal() for cells in below[:-1] for cell in cells
    )
    if _count_up(names) and (len(names) > 4 or fractions):
        return True
    if not names[0] and len(below[0]) == len(body) > 1 and _count_up(names[1:-1]):
        return True  # pandas writes no name for its index

    # The line contains numbers and texts. A sample would have them in the same columns.
    for at in texts:
        rest = below[at].keys() - {""}
        numbers = sum(dialect.is_number(cell, table.decimal) for cell in rest)
        again = len(rest) > 1 and min(below[at][cell] for cell in rest) > 1
        if names[at] not in below[at] and (
            2 * numbers >= len(rest) or (at in (0, len(names) - 1) and again)
        ):
            allowed = (
                f"a sample or a header in line {table.head[0].number}; {names[at]!r} "
                "is unlike everything below it"
            )
            raise dialect.TableError(
                f"{allowed}. If this line is a header, set data.label to the name of the label "
                "column"
            )
    return False


def _are_numbers(cells: Iterable[str], decimal: str) -> bool:
    """Whether there are numbers among the cells, and otherwise only gaps."""
    there = [cell for cell in cells if cell.casefold() not in MISSING]
    return bool(there) and all(dialect.is_number(cell, decimal) for cell in there)


def _count_up(names: Sequence[str]) -> bool:
    """Whether the names are 0, 1, 2 ... or 1, 2, 3 ..., as programs write for unnamed columns."""
    return list(names) in (
        [str(at) for at in range(len(names))],
        [str(at + 1) for at in range(len(names))],
    )
