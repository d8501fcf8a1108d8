"""Proposes another label column if the one that was guessed cannot have the labels."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

import numpy as np

from healmpi.datasets.plan import EMPTY
from healmpi.datasets.tables import roles
from healmpi.datasets.tables.decisions import Question, undecided
from healmpi.datasets.tables.layout import FEWEST_OF_A_CLASS, MANY_CLASSES
from healmpi.datasets.tables.samples import Samples
from healmpi.datasets.targets import NUMBERS

_TIME = re.compile(r"(?:^|[\W_])(?:date|timestamp)$", re.IGNORECASE)


class _Contents(NamedTuple):
    """A column: how often its values occur in so many rows, and if they are numbers to predict."""

    place: int
    sizes: np.ndarray
    rows: int
    are_numbers: bool = False

    @property
    def are_classes(self) -> bool:
        most = min(MANY_CLASSES, self.sizes.sum() / FEWEST_OF_A_CLASS)
        return bool(1 < np.count_nonzero(self.sizes) <= most)


def is_bookkeeping(name: str) -> bool:
    """Whether a column is named like an id or a date, which nobody predicts."""
    return bool(name) and (roles.is_id(name) or roles.like_id(name) or bool(_TIME.search(name)))


def ask(samples: Samples, problem: str, option: str = "") -> None:
    """Raise Undecided, unless the label column is certain or no other one would do.

    Columns that are mostly filled are preferred, then classes to numbers, then later to earlier.

    - problem, option: as in Question
    """
    layout = samples.layout
    if layout.has_known_label:
        return
    candidates = [
        column
        for column in _contents(samples)
        if (column.are_classes or column.are_numbers)
        and column.place not in (*layout.kept, layout.owner, layout.part)
        and not is_bookkeeping(layout.name(column.place))
    ]
    if not candidates:
        return

    def preference(column: _Contents) -> tuple[bool, bool, bool, int]:
        is_mostly_filled = 2 * column.sizes.sum() > column.rows
        return (
            is_mostly_filled,
            not column.are_numbers,
            roles.like_label(layout.name(column.place)),
            column.place,
        )

    best = max(candidates, key=preference)
    answer = {"label": layout.named(best.place)} | ({"task": NUMBERS} if best.are_numbers else {})
    effect = (
        f"{layout.title(best.place)} as {'numbers to predict' if best.are_numbers else 'labels'}"
    )
    raise undecided(samples.settings, Question(problem, "", answer, effect, option))


def _contents(samples: Samples) -> Iterator[_Contents]:
    """Those of each column. Columns with several spellings of a text are skipped."""
    rows = samples.spread.size()
    for place in samples.layout.features:
        column = samples[place]
        if place in samples.texts:
            names = samples.texts[place].names
            if len({name.casefold() for name in names}) == len(names):
                sizes = samples.spread.sizes(column, len(names))
                yield _Contents(place, sizes[[name != EMPTY for name in names]], rows)
        elif not samples.peers.is_local:  # the numbers of a feature stay on their rank
            numbers, sizes = np.unique(column[~np.isnan(column)], return_counts=True)
            yield _Contents(
                place, sizes, rows, len(numbers) > MANY_CLASSES or bool((numbers % 1).any())
            )
    if not samples.peers.is_local:
        for place in samples.layout.unused:  # only their first lines were read
            counts = Counter(samples.layout.head(samples.table, place))
            yield _Contents(place, np.array(list(counts.values())), len(samples.table.head))
