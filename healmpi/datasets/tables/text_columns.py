"""Decides what the feature columns that were read as texts become: categories or times.

A column that can be read as categories stays one, even if it has dates, unless `data.dates` names
it. So a file keeps the features that it had in earlier versions.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence

import numpy as np

from healmpi.datasets.tables import agreement, dates, kinds, slips
from healmpi.datasets.tables.cells import Texts
from healmpi.datasets.tables.columns import Columns, CsvSettings
from healmpi.datasets.tables.decisions import Question, undecided
from healmpi.datasets.tables.spread import Spread
from healmpi.text_tables import dialect

MOST_TEXTS = 100
"""Largest number of categories in a feature column, apart from those for rare texts and gaps."""

OTHER, EMPTY = "(other)", "(empty)"

_TELLING = 0.25
"""Share of the samples that must keep their text, for categories to be proposed."""

_TRIED = 50
"""Number of texts that show whether a column has dates."""


class TextColumns:
    """Converts columns in place.

    - texts, marks: as `CellReader.read` returns them; they are changed
    - times: the columns that now hold times, with how they were read
    - questions: what the user must decide
    """

    def __init__(
        self,
        settings: CsvSettings,
        columns: Columns,
        texts: dict[int, Texts],
        marks: Counter[str],
        spread: Spread,
    ):
        self.spread, self.peers = spread, spread.peers
        self.settings, self.columns, self.texts, self.marks = settings, columns, texts, marks
        self.times, self.questions = dict[int, str](), list[Question]()

    def convert(self, place: int, column: np.ndarray, doubt: str) -> None:
        """Convert a column.

        - column: float64 [samples], indices of its texts
        - doubt: as in `kinds.Kind`
        """
        texts, columns = self.texts[place], self.columns
        if self.peers.is_local:
            if place not in columns.categories and not self._may_be_sent(place, column, doubt):
                return
            self.share(place, column)
        if place in columns.categories:
            # pandas writes whole numbers as 3.0 if a cell is empty.
            texts.rename(column, [re.sub(r"^(-?\d+)[.,]0+$", r"\1", one) for one in texts.names])
            usual = frequent(self._sizes(texts, column))
            texts.rename(column, [name if name in usual else OTHER for name in texts.names])
            return
        if len(texts.names) > MOST_TEXTS:
            some = ", ".join(repr(name[:40]) for name in texts.names[:3])
            doubt = doubt or f"has more than {MOST_TEXTS} different texts: {some} ..."
        if place in columns.dates or (doubt and are_dates(texts.names[:_TRIED], 0.8)):
            self._to_times(place, column)
        elif doubt and not (len(texts.names) <= MOST_TEXTS and kinds.are_ranges(texts.names)):
            self._ask(place, doubt, self._sizes(texts, column))

    def share(self, place: int, column: np.ndarray) -> None:
        """With `data.local`, give a column the texts of all ranks. No line is revealed."""
        texts, lines = self.texts[place], dict[str, str]()
        own = self.spread.by_file(
            "categories and classes",
            column,
            lambda codes: sorted(texts.names[int(code)] for code in np.unique(codes)),
        )
        for file, names in own.items():
            lines = dict.fromkeys(names, f"... of {file}") | lines
        texts.adopt(column, dict(sorted(lines.items())))

    def _may_be_sent(self, place: int, column: np.ndarray, doubt: str) -> bool:
        """Whether a column has categories. If not, it becomes times, or the user is asked."""
        columns, names = self.columns, self.texts[place].names
        is_kept, title, named = place in columns.kept, columns.title(place), columns.named(place)
        dated = self.spread.by_file(
            "checks",
            column,
            lambda codes: are_dates([names[int(one)] for one in np.unique(codes)[:_TRIED]], 0.8),
        )
        counts = agreement.differences(self.spread, column).values()
        are_many = any(different > MOST_TEXTS for different, _ in counts)
        if place in columns.dates or (all(dated.values()) and (doubt or are_many)):
            self._to_times(place, column)
        elif is_kept and not are_many:
            return True
        elif any(dated.values()):
            ways = f"set {self.settings.extended('dates', [place])} to make features of their time"
            problem = f"{title} has dates in {agreement.listed([*filter(dated.get, dated)])}"
            self.questions.append(Question(problem, ways, {"dates": (named,)}, "dates"))
        elif files := agreement.with_names(self.spread, column, MOST_TEXTS):
            problem = f"{title} has too many different texts in {agreement.listed(files)}"
            ways = (
                f"set {self.settings.extended('drop', [place])} to leave it out, or "
                f"{self.settings.extended('categories', [place])} to send its texts to all ranks "
                "and use the frequent ones"
            )
            self.questions.append(Question(problem, ways, {"drop": (named,)}, "left out"))
        else:
            return True
        return False

    def _sizes(self, texts: Texts, column: np.ndarray) -> dict[str, int]:
        """The number of samples with each text, on all ranks."""
        sizes = self.spread.sizes(column, len(texts.names)).tolist()
        return dict(zip(texts.names, sizes, strict=True))

    def _ask_alone(self, question: Question) -> None:
        """Ask about a cell. Other ranks do not know it, so with `data.local` this ends the reading."""
        if self.peers.is_local:
            raise undecided(self.settings, question)
        self.questions.append(question)

    def _ask(self, place: int, doubt: str, sizes: Mapping[str, int]) -> None:
        """Ask whether a column has categories."""
        extended, named = self.settings.extended, (self.columns.named(place),)
        ways = f"set {extended('drop', [place])} to leave it out, or "
        if len(sizes) <= MOST_TEXTS:
            ways += f"{extended('keep', [place])} to treat its values as categories"
        else:
            ways += f"{extended('categories', [place])} to use its most frequent values"
        if 2 * sum(name.count(" ") > 1 for name in sizes) > len(sizes):
            ways += f", or data.text = {named[0]!r} to learn from its words instead"
        problem, usual = f"{self.columns.title(place)} {doubt}", frequent(sizes)
        words = [one for one in sizes if not any(dialect.is_number(one, mark) for mark in ".,")]
        if len(sizes) > MOST_TEXTS and 0 < len(words) <= slips.MOST_MARKS:
            self.questions.append(slips.as_gaps(problem, ways, self.columns, place, words))
        elif sum(sizes[name] for name in usual) >= _TELLING * sum(sizes.values()):
            effect = "categories" if len(usual) == len(sizes) else "categories, rare ones pooled"
            self.questions.append(Question(problem, ways, {"categories": named}, effect))
        else:
            self.questions.append(Question(problem, ways, {"drop": named}, "left out"))

    def _to_times(self, place: int, column: np.ndarray) -> None:
        texts, title = self.texts[place], self.columns.title(place)
        sizes = texts.sizes(column)
        gaps = [name for name in texts.names if name.casefold() in dialect.NO_NUMBER]
        if gaps:
            self.marks.update({name: sizes[name] for name in gaps})
            texts.rename(column, ["" if name in gaps else name for name in texts.names])
        found = dates.readings(texts.names, place in self.columns.dates)
        wrong = {order: np.flatnonzero(np.isnan(times)).tolist() for order, times in found.items()}
        counts = self.peers.total("checks", np.array([*map(len, wrong.values())]))
        orders = [order for order, count in zip(found, counts, strict=True) if count == min(counts)]
        if fewest := len(wrong[orders[0]]):
            marks = [texts.names[at] for at in wrong[orders[0]]]
            problem = (
                f"line {texts.lines[wrong[orders[0]][0]]}, {title}: {marks[0]!r} is not a date"
                f"{' like the others' if fewest < len(texts.names) else ''}"
            )
            ways = f"correct it, or set {self.settings.extended('drop', [place])}"
            question = Question(problem, ways, {"drop": (self.columns.named(place),)}, "left out")
            if fewest <= slips.MOST_MARKS and fewest < len(texts.names):
                question = slips.as_gaps(problem, ways, self.columns, place, marks)
            self._ask_alone(question)
        elif not min(counts) and (order := self._order(place, {one: found[one] for one in orders})):
            column[:] = np.append(found[order], np.nan)[np.nan_to_num(column, nan=-1).astype(int)]
            is_plain = all(np.array_equal(found[order], times) for times in found.values())
            self.times[place] = "" if self.peers.all("checks", is_plain) else dates.ORDERS[order]
            del self.texts[place]

    def _order(self, place: int, found: Mapping[str, np.ndarray]) -> str:
        """The order of day and month, among those that fit all dates; '' if the user must say."""
        first, names = next(iter(found)), self.texts[place].names
        differ = np.flatnonzero(np.any([times != found[first] for times in found.values()], axis=0))
        if self.settings.date_order in found:
            return self.settings.date_order
        # With full stops, the day comes first.
        if not len(differ) or (first == "dmy" and re.search(r"\d\. ?\d+\.", names[differ[0]])):
            return first
        likely = min(found, key=lambda order: _unlikeliness(found[order]))
        text, named = names[differ[0]], (self.columns.named(place),)
        days = {order: np.datetime64(int(found[order][differ[0]]), "s") for order in found}
        means = " or ".join(dict.fromkeys(str(day)[:10] for day in days.values()))
        problem = f"{self.columns.title(place)}: {text!r} can be {means}"
        ways = f"set data.date_order to {' or '.join(map(repr, found))}"
        if self.settings.date_order:
            self._ask_alone(Question(problem, ways, {"drop": named}, "left out"))
        else:
            self._ask_alone(Question(problem, ways, {"date_order": likely}, dates.ORDERS[likely]))
        return ""


def _unlikeliness(times: np.ndarray) -> tuple[bool, float]:
    """A key to sort the readings of a column. Dates tend to begin months, or to lie close."""
    days = times.astype("datetime64[s]").astype("datetime64[D]")
    return bool((days != days.astype("datetime64[M]")).any()), float(np.ptp(times))


def frequent(sizes: Mapping[str, int]) -> set[str]:
    """The texts that get a feature of their own, given the number of samples with each."""
    repeated = [name for name, size in sizes.items() if size > 1]
    return {*sorted(repeated, key=lambda name: (-sizes[name], name))[:MOST_TEXTS]}


def are_dates(texts: Sequence[str], share: float = 1.0, digits: bool = False) -> bool:
    """Whether at least this share of the texts are dates or times. digits: see `dates.seconds`."""
    return bool(texts) and sum(dates.is_date(text, digits) for text in texts) >= share * len(texts)
