"""Decides what the feature columns that were read as texts become: categories or times.

A column that can be read as categories stays one, even if it has dates, unless `data.dates` names
it. So a file keeps the features that it had in earlier versions.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import numpy as np

from healmpi.datasets.formats.options import CsvSettings
from healmpi.datasets.phrases import first_of
from healmpi.datasets.tables import agreement, dates, kinds, slips
from healmpi.datasets.tables.cells import Texts
from healmpi.datasets.tables.date_columns import DateColumn
from healmpi.datasets.tables.decisions import Question, undecided
from healmpi.datasets.tables.layout import Layout
from healmpi.datasets.tables.spread import Spread
from healmpi.files.text_tables import dialect

MOST_TEXTS = 100
"""Largest number of categories in a feature column, apart from those for rare texts and gaps."""

OTHER = "(other)"

_TELLING = 0.25
"""Share of the samples that must keep their text, for categories to be proposed."""

_TRIED = 50
_MOSTLY = 0.8
"""A column has dates if this share of so many texts are dates."""


@dataclass
class TextColumns:
    """Converts columns in place.

    - texts, marks: as in CellReader; they are changed
    - times: the columns that now hold times, with how they were read
    - questions: what the user must decide
    """

    settings: CsvSettings
    layout: Layout
    texts: dict[int, Texts]
    marks: Counter[str]
    spread: Spread
    times: dict[int, str] = field(default_factory=dict)
    questions: list[Question] = field(default_factory=list)

    def convert(self, place: int, column: np.ndarray, doubt: str) -> None:
        """Convert a column of indices of texts. doubt: as in `kinds.Kind`."""
        texts = self.texts[place]
        if self.spread.peers.is_local:
            if place not in self.layout.categories and not self._may_be_sent(place, column, doubt):
                return
            self.share(place, column)
        if place in self.layout.categories:
            # pandas writes whole numbers as 3.0 if a cell is empty.
            texts.rename(column, [re.sub(r"^(-?\d+)[.,]0+$", r"\1", name) for name in texts.names])
            usual = frequent(self._sizes(texts, column))
            texts.rename(column, [name if name in usual else OTHER for name in texts.names])
            return
        are_many = len(texts.names) > MOST_TEXTS
        if are_many and not doubt:
            examples = ", ".join(repr(name[:40]) for name in texts.names[:3])
            doubt = f"has more than {MOST_TEXTS} different texts: {examples} ..."
        if place in self.layout.dates or (doubt and are_dates(texts.names[:_TRIED], _MOSTLY)):
            self._to_times(place, column)
        elif doubt and (are_many or not kinds.are_ranges(texts.names)):
            self.questions.append(self._about_categories(place, doubt, self._sizes(texts, column)))

    def share(self, place: int, column: np.ndarray) -> None:
        """With `data.local`, give a column the texts of all ranks. No line is revealed."""
        texts = self.texts[place]
        of_files = self.spread.by_file(
            "categories and classes",
            column,
            lambda codes: sorted(texts.names[int(code)] for code in np.unique(codes)),
        )
        lines: dict[str, str] = {}
        for file, names in of_files.items():
            lines = dict.fromkeys(names, f"line ... of {file}") | lines
        texts.adopt(column, dict(sorted(lines.items())))

    def _may_be_sent(self, place: int, column: np.ndarray, doubt: str) -> bool:
        """Whether a column has categories. If not, it becomes times, or the user is asked."""
        names = self.texts[place].names
        title = self.layout.title(place)
        named = (self.layout.named(place),)
        has_dates = self.spread.by_file(
            "checks",
            column,
            lambda codes: are_dates(
                [names[int(code)] for code in np.unique(codes)[:_TRIED]], _MOSTLY
            ),
        )
        counts = agreement.differences(self.spread, column).values()
        are_many = any(different > MOST_TEXTS for different, _ in counts)
        if place in self.layout.dates or (all(has_dates.values()) and (doubt or are_many)):
            self._to_times(place, column)
        elif place in self.layout.kept and not are_many:
            return True
        elif files := [file for file in has_dates if has_dates[file]]:
            problem = f"{title} has dates in {first_of(files)}"
            ways = f"set {self.settings.extended('dates', [place])} to make features of their time"
            self.questions.append(Question(problem, ways, {"dates": named}, "dates"))
        elif files := agreement.with_names(self.spread, column, MOST_TEXTS):
            problem = f"{title} has too many different texts in {first_of(files)}"
            ways = (
                f"set {self.settings.extended('drop', [place])} to leave it out, or "
                f"{self.settings.extended('categories', [place])} to send its texts to all ranks "
                "and use the frequent ones"
            )
            self.questions.append(Question(problem, ways, {"drop": named}, "left out"))
        else:
            return True
        return False

    def _sizes(self, texts: Texts, column: np.ndarray) -> dict[str, int]:
        """The number of samples with each text, on all ranks."""
        sizes = self.spread.sizes(column, len(texts.names)).tolist()
        return dict(zip(texts.names, sizes, strict=True))

    def _about_categories(self, place: int, doubt: str, sizes: Mapping[str, int]) -> Question:
        named = self.layout.named(place)
        problem = f"{self.layout.title(place)} {doubt}"
        ways = f"set {self.settings.extended('drop', [place])} to leave it out, or "
        if len(sizes) <= MOST_TEXTS:
            ways += f"{self.settings.extended('keep', [place])} to treat its values as categories"
        else:
            ways += (
                f"{self.settings.extended('categories', [place])} to use its most frequent values"
            )
        if 2 * sum(name.count(" ") > 1 for name in sizes) > len(sizes):
            ways += f", or data.text = {named!r} to learn from its words instead"

        words = [name for name in sizes if not any(dialect.is_number(name, mark) for mark in ".,")]
        if len(sizes) > MOST_TEXTS and 0 < len(words) <= slips.MOST_MARKS:
            return slips.as_gaps(problem, ways, self.layout, place, words)
        usual = frequent(sizes)
        if sum(sizes[name] for name in usual) < _TELLING * sum(sizes.values()):
            return Question(problem, ways, {"drop": (named,)}, "left out")
        effect = "categories" if len(usual) == len(sizes) else "categories, rare ones pooled"
        return Question(problem, ways, {"categories": (named,)}, effect)

    def _to_times(self, place: int, column: np.ndarray) -> None:
        texts = self.texts[place]
        sizes = texts.sizes(column)
        if gaps := {name: sizes[name] for name in sizes if name.casefold() in dialect.NO_NUMBER}:
            self.marks.update(gaps)
            texts.rename(column, ["" if name in gaps else name for name in texts.names])
        outcome = DateColumn(self.settings, self.layout, place, texts).convert(column, self.spread)
        if not isinstance(outcome, Question):
            self.times[place] = outcome
            del self.texts[place]
        elif self.spread.peers.is_local:
            raise undecided(self.settings, outcome)  # other ranks do not know the cell
        else:
            self.questions.append(outcome)


def frequent(sizes: Mapping[str, int]) -> set[str]:
    """The texts that get a feature of their own, given the number of samples with each."""
    repeated = [name for name, size in sizes.items() if size > 1]
    return {*sorted(repeated, key=lambda name: (-sizes[name], name))[:MOST_TEXTS]}


def are_dates(texts: Sequence[str], share: float = 1.0, digits: bool = False) -> bool:
    """Whether at least this share of the texts are dates or times. digits: see `dates.seconds`."""
    return bool(texts) and sum(dates.is_date(text, digits) for text in texts) >= share * len(texts)
