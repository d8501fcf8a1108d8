"""Proposes another label column if the one that was guessed cannot have the labels."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator

import numpy as np

from healmpi.datasets.tables import roles
from healmpi.datasets.tables.columns import FEWEST_OF_A_CLASS, MANY_CLASSES
from healmpi.datasets.tables.decisions import Question, undecided
from healmpi.datasets.tables.samples import Samples
from healmpi.datasets.tables.text_columns import EMPTY
from healmpi.datasets.targets import NUMBERS

_TIME = re.compile(r"(?:^|[\W_])(?:date|timestamp)$", re.IGNORECASE)


def is_bookkeeping(name: str) -> bool:
    """Whether a column is named like an id or a date, which nobody predicts."""
    return bool(name) and (roles.is_id(name) or roles.like_id(name) or bool(_TIME.search(name)))


def ask(samples: Samples, problem: str, option: str = "") -> None:
    """Raise Undecided, unless the label column is certain or no other one would do.

    Columns that are mostly filled are preferred, then classes to numbers, then later to earlier.

    - problem, option: as in Question
    """
    columns, found = samples.columns, []
    if columns.has_known_label:
        return
    for place, sizes, total, are_numbers in _contents(samples):
        name, filled = columns.name(place), int(sizes.sum())
        if is_bookkeeping(name) or place in (*columns.kept, columns.owner, columns.part):
            continue
        are_classes = 1 < np.count_nonzero(sizes) <= min(MANY_CLASSES, filled / FEWEST_OF_A_CLASS)
        if are_classes or are_numbers:
            found.append((2 * filled > total, not are_numbers, roles.like_label(name), place))
    if found:
        _, has_classes, _, place = max(found)
        answer = {"label": columns.named(place)} | ({} if has_classes else {"task": NUMBERS})
        effect = f"{columns.title(place)} as {'labels' if has_classes else 'numbers to predict'}"
        raise undecided(samples.settings, Question(problem, "", answer, effect, option))


def _contents(samples: Samples) -> Iterator[tuple[int, np.ndarray, int, bool]]:
    """For each column: its index, how often its values occur in how many samples, and whether
    they are numbers to predict. Columns with several spellings of a text are skipped.
    """
    columns, total, is_local = samples.columns, samples.spread.size(), samples.peers.is_local
    for at, place in enumerate(columns.features):
        column = samples.values[:, at]
        if place in samples.texts:
            names = samples.texts[place].names
            if len({one.casefold() for one in names}) == len(names):
                sizes = samples.spread.sizes(column, len(names))
                yield place, sizes[[one != EMPTY for one in names]], total, False
        elif not is_local:  # the numbers of a feature stay on their rank
            there, sizes = np.unique(column[~np.isnan(column)], return_counts=True)
            yield place, sizes, total, len(there) > MANY_CLASSES or bool((there % 1).any())
    for place in () if is_local else columns.unused:  # only their first lines were read
        counts = Counter(columns.head(samples.table, place))
        yield place, np.array([*counts.values()]), len(samples.table.head), False
