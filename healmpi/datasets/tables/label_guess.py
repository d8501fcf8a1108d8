"""Finds the label column if no option names it: one with a name such as "label", else the last.

If several columns are plausible, the user is asked.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from healmpi.datasets.formats.options import CsvSettings
from healmpi.datasets.tables import roles
from healmpi.datasets.tables.decisions import Question, Undecided, undecided
from healmpi.datasets.tables.layout import MANY_CLASSES, named, title_of
from healmpi.datasets.tables.table import Table
from healmpi.files.text_tables.dialect import MISSING


class Guess(NamedTuple):
    """The label column, and why it is uncertain; '' if it is not."""

    place: int
    doubt: str = ""


@dataclass(frozen=True, slots=True)
class LabelGuesser:
    """names: of the columns, if they have any. wants_numbers: whether the task is regression."""

    settings: CsvSettings
    table: Table
    names: Sequence[str]
    wants_numbers: bool

    def among(self, free: Collection[int], has_inputs: bool) -> Guess:
        """The label among these columns. has_inputs: another column has them. Raises UsageError."""
        names = self.names
        empty = {place for place in free if self._is_empty(place)}
        candidates = [place for place in free if place not in empty or (names and names[place])]
        self.settings.require(
            len(candidates) >= (1 if has_inputs else 2),
            "at least two columns are needed, not counting empty columns and those in data.drop; "
            f"found {len(candidates)}",
        )
        guess = self._by_names(candidates) if names else self._without_header(candidates)
        self.settings.require(
            guess.place not in empty,
            f"{title_of(names, guess.place)} is named like a label, but is empty; "
            "set data.label to another column",
        )
        return guess if len(candidates) > 1 else Guess(guess.place)

    def _by_names(self, candidates: Sequence[int]) -> Guess:
        folded = [name.casefold() for name in self.names]
        called = [place for place in candidates if folded[place] in roles.LABEL_NAMES]
        if "x" in folded and len(candidates) > 2:  # then y is a coordinate
            called = [place for place in called if folded[place] != "y"]
        if len(called) > 1:
            listed = " and ".join(repr(self.names[place]) for place in called)
            problem = f"{listed} could each be the label column"
            raise self._question(problem, "set data.label to one of them", called[-1], "label")
        return Guess(called[0]) if called else self._likely(candidates)

    def _without_header(self, candidates: Sequence[int]) -> Guess:
        first = candidates[0]
        last = candidates[-1]
        if self.wants_numbers or len(candidates) < 3 or not self._has_named_classes(first):
            return Guess(last)
        problem = f"the file has no header, and the labels could be in column {first + 1} or column {last + 1}"
        proposed = last if self._may_be_classes(last) else first
        raise self._question(problem, "set data.label to the column number", proposed, "label")

    def _likely(self, candidates: Sequence[int]) -> Guess:
        """The last column, unless the names clearly indicate another."""
        names = self.names
        last = candidates[-1]
        like_labels = [
            place
            for place in candidates
            if roles.like_label(names[place]) and self._may_be_classes(place)
        ]
        if self.wants_numbers or not like_labels:
            doubt = "no column is named like a label, so the last one was used"
            return Guess(last, f"{doubt} (set data.label to choose another)")
        rivals = [place for place in like_labels if place != last]
        if not rivals:
            return Guess(last)

        is_last_ruled_out = last not in like_labels and (
            roles.like_attribute(names[last])
            or roles.like_id(names[last])
            or roles.is_id(names[last])
            or not self._may_be_classes(last)
            or all(roles.like_result(names[place]) for place in rivals)
        )
        if is_last_ruled_out and len(rivals) == 1:
            return Guess(rivals[0])
        if not is_last_ruled_out and self._has_only_numbers_before(last):
            # Tables of numbers usually have the labels, numbers or texts, in the last column.
            listed = ", ".join(title_of(names, place) for place in rivals)
            doubt = f"the last column was used, but the labels could also be in {listed}"
            number = rivals[0] + 1
            return Guess(last, f"{doubt} (set data.label = {number} to use column {number})")

        possible = rivals if is_last_ruled_out else [*rivals, last]
        listed = " and ".join(title_of(names, place) for place in possible)
        ways = " or ".join(f"data.label = {place + 1}" for place in possible)
        raise self._question(
            f"{listed} may contain the labels", f"set {ways} to choose one", possible[0]
        )

    def _question(self, problem: str, ways: str, proposed: int, option: str = "") -> Undecided:
        answer = {"label": named(self.names, proposed)}
        effect = f"{title_of(self.names, proposed)} as labels"
        return undecided(self.settings, Question(problem, ways, answer, effect, option))

    def _is_empty(self, place: int) -> bool:
        body = self.table.head[1:] if self.names else self.table.head
        return bool(body) and not any(
            line.cells[place].strip() for line in body if len(line.cells) > place
        )

    def _has_named_classes(self, place: int) -> bool:
        counts = Counter(self.table.first_cells(place, has_header=False))
        are_few = 1 < len(counts) <= max(2, len(self.table.head) / 3)
        return are_few and not any(map(self.table.is_number, counts))

    def _may_be_classes(self, place: int) -> bool:
        cells = self.table.first_cells(place)
        distinct = {cell for cell in cells if cell.casefold() not in MISSING}
        numbers = map(self.table.number, filter(self.table.is_number, distinct))
        are_few = 1 < len(distinct) <= max(MANY_CLASSES, len(cells) / 3)
        return are_few and not any(number % 1 for number in numbers)

    def _has_only_numbers_before(self, place: int) -> bool:
        cells = {cell.strip() for line in self.table.head[1:] for cell in line.cells[:place]}
        return all(cell.casefold() in MISSING or self.table.is_number(cell) for cell in cells)
