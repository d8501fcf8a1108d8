"""With `data.local`, replaces the guesses about a table that need the lines of all files.

Each file is judged by itself. If the verdicts differ, or if all lines together could give another
one, the user is asked. Texts are sent only once they are known to be categories or classes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from healmpi.datasets.data import FEW_CLASSES, PREDICTS
from healmpi.datasets.ranks import Peers
from healmpi.datasets.tables import kinds, roles
from healmpi.datasets.tables.columns import (
    FEWEST_COUNTED,
    Columns,
    CsvSettings,
)
from healmpi.datasets.tables.decisions import Question, undecided
from healmpi.datasets.tables.spread import Spread
from healmpi.datasets.tables.table import Table
from healmpi.datasets.targets import NUMBERS
from healmpi.datasets.user_files import UserFiles
from healmpi.state import record
from healmpi.text_tables import dialect

MOST_DIFFERENT = 0.75
"""Ratio of different texts to samples from which a column would only tell the samples apart."""

IDS_DIFFERENT = 0.9
"""The same for whole numbers in a column that may have ids."""

_NAMED = 5


@record
class _Verdict(NamedTuple):
    """What the first lines of one file show about a column.

    - cells, texts, different: number of filled cells, of those that are no numbers, and of different
      ones, up to one more than `kinds.FEW_TEXTS`
    """

    kind: kinds.Kind
    cells: int
    texts: int
    different: int


class Heads:
    """The first lines of this rank's files, and the decisions that all ranks draw from theirs.

    - tables: by the index of the file in `found.files`
    """

    def __init__(
        self, settings: CsvSettings, peers: Peers, found: UserFiles, tables: Mapping[int, Table]
    ):
        self.settings, self.peers, self.found, self.tables = settings, peers, found, tables

    def columns(self, find: Callable[[Table], Columns], wanted: str) -> Columns:
        """The roles of the columns. Raises UsageError.

        - find: returns their roles in one file
        """
        own = {}
        for at, table in self.tables.items():
            self.settings.require(
                len(table.head) > table.has_names, f"{self.found.name(at)} has no samples"
            )
            own[at] = find(table)
            self.settings.require(
                bool(own[at].names) == table.has_names,
                f"the first line of {self.found.name(at)} may be a header; if so, set data.label to "
                "the name of the label column",
            )
        every = {self.found.name(at): one for at, one in self.peers.merged("columns", own).items()}
        name, first = next(iter(every.items()))
        for other, one in every.items():
            both = f"{name} has {first.width} columns, but {other} has {one.width}"
            self.settings.require(one.width == first.width, both)
        for file, one in every.items():
            if one.sentences and not self.settings.text:
                named = one.named(one.sentences[0])
                problem = f"{one.title(one.sentences[0])} has sentences in {file}"
                ways = f"set data.text = {named!r} to learn from them, or add it to data.drop"
                raise undecided(self.settings, Question(problem, ways, {"text": (named,)}, "texts"))
        if first.labels:
            self._check_label(every, first, wanted)
        questions = []
        for place in range(first.width):
            ids = [file for file, one in every.items() if place not in one.features]
            if 0 < len(ids) < len(every):
                problem = f"{first.title(place)} names the samples only in {listed(ids)}"
                questions.append(drop_or_keep(self.settings, first, place, problem))
        if questions:
            raise undecided(self.settings, *questions)
        # A file with one class does not show that a column has classes.
        return first._replace(guess=min(one.guess for one in every.values()))

    def _check_label(self, every: Mapping[str, Columns], first: Columns, wanted: str) -> None:
        """Raise UsageError if the choice of the label column depends on the samples."""
        chosen = {one.label for one in every.values()}
        if not first.has_known_label and wanted != NUMBERS:
            like = {at for at, name in enumerate(first.names) if roles.like_label(name)}
            if like := like - first.dropped:
                chosen |= {*like, max([first.label, *first.features])}
        if len(chosen) > 1:
            problem = f"{' and '.join(map(first.title, sorted(chosen)))} may contain the labels"
            ways = " or ".join(f"data.label = {at + 1}" for at in sorted(chosen))
            answer, effect = (
                {"label": first.named(first.label)},
                f"{first.title(first.label)} as labels",
            )
            raise undecided(self.settings, Question(problem, f"set {ways}", answer, effect))

    def kinds(
        self, columns: Columns, cells: Mapping[int, Mapping[int, Sequence[str]]]
    ) -> dict[int, kinds.Kind]:
        """The kind of each column. Raises UsageError.

        - cells: by file and column, the first cells that are no gaps
        """
        own = {
            at: {
                place: _verdict(known, self.tables[at].decimal, place in columns.kept)
                for place, known in of_file.items()
            }
            for at, of_file in cells.items()
        }
        every, found, questions = self.peers.merged("columns", own), {}, []
        for place in next(iter(every.values())):
            filled = {
                self.found.name(at): one[place] for at, one in every.items() if one[place].cells
            }
            if kind := _common([*filled.values()]):
                found[place] = kind
            else:
                questions.append(self._which_kind(columns, place, filled))
        if questions:
            raise undecided(self.settings, *questions)
        return found

    def _which_kind(self, columns: Columns, place: int, found: Mapping[str, _Verdict]) -> Question:
        files: dict[str, list[str]] = {}
        for file, (kind, cells, texts, _) in found.items():
            what = "texts" if texts == cells else "numbers and texts" if texts else "numbers"
            files.setdefault(f"numbers in {kind.unit}" if kind.unit else what, []).append(file)
        has = ", and ".join(f"{what} in {listed(names)}" for what, names in files.items())
        problem, named = f"{columns.title(place)} has {has}", (columns.named(place),)
        self.settings.require(
            place not in columns.labels, f"{problem}; it must have numbers in all"
        )
        extended = self.settings.extended
        ways = (
            f"write it in the same way in all files, or set {extended('drop', [place])} to leave it "
            f"out, or {extended('categories', [place])} to treat its values as categories"
        )
        if all(one.different <= kinds.FEW_TEXTS for one in found.values()):
            return Question(problem, ways, {"categories": named}, "categories")
        return Question(problem, ways, {"drop": named}, "left out")


def _verdict(cells: Sequence[str], decimal: str, is_kept: bool) -> _Verdict:
    kind = kinds.kind_of(cells, decimal, is_kept)
    if kind.doubt:  # it quotes a cell
        kind = kind._replace(doubt="has numbers with units, signs or dates")
    texts = sum(not dialect.is_number(cell, decimal) for cell in cells)
    return _Verdict(kind, len(cells), texts, min(len({*cells}), kinds.FEW_TEXTS + 1))


def _common(found: Sequence[_Verdict]) -> kinds.Kind | None:
    """The kind that the cells of all files have together; None if the verdicts do not tell."""
    cells, texts = sum(one.cells for one in found), sum(one.texts for one in found)
    if not texts:
        return kinds.Kind(False)
    if (units := {one.kind.unit for one in found}) != {""}:
        return found[0].kind if len(units) == 1 else None
    doubt = max(one.kind.doubt for one in found)
    are_texts = [one.kind.is_text for one in found]
    if all(are_texts) and (
        2 * texts > cells or sum(one.different for one in found) <= kinds.FEW_TEXTS
    ):
        return kinds.Kind(True, doubt=doubt)
    are_many = any(one.different > kinds.FEW_TEXTS for one in found)
    if 2 * texts <= cells and not doubt and (are_many or texts == 1):
        return kinds.Kind(False)
    return None


def differences(spread: Spread, column: np.ndarray) -> dict[str, tuple[int, int]]:
    """For each file, the numbers of different cells and of filled cells in a column."""
    return spread.by_file("columns", column, lambda cells: (len(np.unique(cells)), len(cells)))


def with_names(spread: Spread, column: np.ndarray, most: int) -> list[str]:
    """The files whose texts in a column may be names or sentences, or are more than `most`."""
    found = differences(spread, column)

    def are_names(different: int, filled: int) -> bool:
        return different >= max(FEWEST_COUNTED, MOST_DIFFERENT * filled)

    if found and are_names(*np.sum([*found.values()], axis=0)):
        return [*found]
    return [file for file, own in found.items() if are_names(*own) or own[0] > most]


def check_classes(
    settings: CsvSettings, spread: Spread, title: str, column: np.ndarray, numbers: Iterable[float]
) -> None:
    """Raise UsageError if labels are measurements, before they are sent as classes.

    - numbers: this rank's labels that are numbers
    """
    way = f"{PREDICTS}, or set data.label to another column"
    if spread.peers.any("checks", any(one % 1 for one in numbers)):
        raise settings.unusable(
            f"labels must be text or whole numbers, but {title} has others; {way}"
        )
    most = max(FEW_CLASSES, spread.size() / 3)
    for file, (different, _) in differences(spread, column).items():
        there = f"{title} has {different} different values in {file}"
        settings.require(different <= most, f"the labels look like measurements: {there}; {way}")


def about_ids(
    settings: CsvSettings, spread: Spread, columns: Columns, place: int, column: np.ndarray
) -> Question | None:
    """The question about a column of numbers that may be ids of samples or of clients.

    Whether ids recur in other files cannot be known without sending them.
    """
    name = columns.name(place)
    is_named = roles.like_id(name) or (roles.is_id(name) if columns.names else not place)
    may_have_role = roles.may_have_role(name)
    if not spread.peers.all("checks", not (column % 1 > 0).any()):
        return None
    count_up = spread.by_file("checks", column, lambda cells: bool((np.diff(cells) == 1).all()))
    are_ids = all(count_up.values()) and spread.count(~np.isnan(column)) >= FEWEST_COUNTED
    if (is_named or may_have_role) and (found := differences(spread, column)):
        different, filled = np.sum([*found.values()], axis=0)
        if different == filled > 1 and roles.like_id(name) and roles.role(name, {"x": 1, "y": 1}):
            return None  # ids of samples; if they did recur, they would be no feature either
        are_ids |= is_named and different > IDS_DIFFERENT * filled
        are_ids |= may_have_role and any(one > kinds.FEW_TEXTS for one, _ in found.values())
    if not are_ids:
        return None
    return drop_or_keep(
        settings, columns, place, f"{columns.title(place)} could be ids or a feature"
    )


def drop_or_keep(settings: CsvSettings, columns: Columns, place: int, problem: str) -> Question:
    """The question whether a column is a feature."""
    ways = (
        f"set {settings.extended('drop', [place])} to leave it out, or "
        f"{settings.extended('keep', [place])} to use it as a feature"
    )
    return Question(problem, ways, {"drop": (columns.named(place),)}, "left out")


def listed(files: Sequence[str]) -> str:
    """The first few of these files."""
    return ", ".join(files[:_NAMED]) + (
        f" and {len(files) - _NAMED} more" if files[_NAMED:] else ""
    )
