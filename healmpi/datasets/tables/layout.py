"""The roles of a table's columns, and how options and messages name a column.

A place is the index of a column, from 0. Users count from 1.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from healmpi.datasets.tables.table import Table
from healmpi.files.text_tables.dialect import MISSING
from healmpi.state import record

MANY_CLASSES = 20
FEWEST_OF_A_CLASS = 5
"""Whole numbers are counts, not labels, if there are more of them and each has fewer samples."""

FEWEST_COUNTED = 10
"""With fewer samples, a column can contain 1, 2, 3 ... by chance."""


@record
class Layout(NamedTuple):
    """What the first lines and the options say about each column.

    - width: number of columns
    - names: their names; empty if there is no header
    - labels: the label columns; classification has one
    - features: the other columns whose cells are read, among them `owner` and `part`
    - kept: columns that `data.keep` declares to be features
    - left: columns that are left out, with the reason
    - guess: why the label column is only a guess; empty if it is not
    - has_known_label: whether `data.label` or a name in `roles.LABEL_NAMES` identifies it
    - owner, part: the columns with each sample's owner, and with its training or test part
    - categories, dates, dropped: the columns that these options name; the first two are `kept`
    - missing: by column, the marks of `data.missing`: texts in lower case, and numbers
    - sentences: the columns of texts that are learnt from (sentence_columns.py)
    - unused: the columns that are left out beside sentences or whole samples
    """

    width: int
    names: list[str]
    labels: list[int]
    features: list[int]
    kept: frozenset[int]
    left: list[str]
    guess: str
    has_known_label: bool
    owner: int | None
    part: int | None
    categories: frozenset[int]
    dates: frozenset[int]
    dropped: frozenset[int]
    missing: Mapping[int, Sequence[str | float]]
    sentences: tuple[int, ...] = ()
    unused: tuple[int, ...] = ()

    @property
    def label(self) -> int:
        """The first label column; -1 if the inputs bring their own targets."""
        return self.labels[0] if self.labels else -1

    @property
    def places(self) -> list[int]:
        """All columns whose cells are read."""
        return [*self.features, *self.labels]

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
        cells = table.first_cells(place, has_header=bool(self.names))
        return [cell for cell in cells if cell.casefold() not in MISSING]

    def without_features(self, possible_parts: Sequence[int]) -> Layout:
        """With only those `features` that assign samples to owners and parts, or may do so."""
        assigning = {self.owner, self.part, *possible_parts}
        unused = tuple(place for place in self.features if place not in assigning)
        return self._replace(
            features=[place for place in self.features if place in assigning],
            left=[*self.left, *map(self.title, unused)],
            unused=unused,
        )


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
    is_number = column.isdecimal() and column not in names
    return int(column) if is_number else column, given[cut + 1 :]
