"""Finds the columns that would give the label away, or only tell the samples apart.

If rows are sorted by class, any counter predicts it. `data.keep` makes each of these a feature.
"""

import itertools
from collections.abc import Callable, Mapping

import numpy as np

from healmpi.datasets.tables import names
from healmpi.datasets.tables.questions import Question, undecided
from healmpi.datasets.tables.summary import FEW, MOSTLY
from healmpi.datasets.tables.table import Column, Table

_FEWEST_ROWS = 50
"""With fewer, a feature can match the labels by chance. So many also rule out most columns."""

_LARGE_ID = 1000


def numbers_samples(column: Column) -> bool:
    """Whether a column is a counter of whole numbers, or is named like an id and hardly repeats."""
    summary = column.summary
    is_named = bool(column.name) and bool(names.IDS.fullmatch(names.words(column.name)))
    is_id = is_named and summary.different >= max(FEW, MOSTLY * summary.filled)
    return not (summary.fractions or summary.dates) and (is_id or summary.mostly(summary.counted))


def is_useless(table: Table, column: Column) -> bool:
    """Whether a column is empty, constant, or numbers the samples."""
    return column not in table.kept and (
        column.summary.most_different < 2 or numbers_samples(column)
    )


def ask_about_ids(table: Table, column: Column) -> None:
    """Raise Undecided if the values leave open whether a column is a feature."""
    summary = column.summary
    is_whole = summary.has_numbers and not summary.fractions
    may_be_ids = is_whole and summary.mostly(summary.ordered)
    if is_whole and not (column.place or column.name) and summary.filled >= _FEWEST_ROWS:
        are_large = table.peers.all("checks", not (column.numbers() < _LARGE_ID).any())
        may_be_ids |= are_large and summary.different > MOSTLY * summary.filled
    is_group = names.GROUPS.fullmatch(names.words(column.name)) and not summary.fractions
    if may_be_ids or (is_group and summary.different > 1 and not summary.is_varied):
        what = "could be a sample id or a feature" if may_be_ids else "may name owners or parts"
        others = "" if may_be_ids else "; data.owner and data.split give it these roles"
        ways = (
            f"add it to data.drop to leave it out, or to data.keep to use it as a feature{others}"
        )
        raise undecided(Question(f"{column} {what}", ways, {"drop": (column.key,)}, "left out"))


def copies(
    table: Table,
    features: Mapping[Column, Callable[[], np.ndarray]],
    y: np.ndarray,
    rows: np.ndarray,
) -> list[Column]:
    """The features that repeat the target, or count rows that are sorted by class; unless all do.

    - features: each with a function that returns its numbers, or the numbers of its texts
    - y: the class of each row, or its numbers to predict
    - rows: bool, those that are used
    """
    count = table.count(rows)
    suspects = [column for column in features if column not in table.kept and count >= _FEWEST_ROWS]
    follows, is_copy = _has_value_of_class, _is_one_to_one
    if y.ndim > 1:
        suspects = [column for column in suspects if column.summary.has_numbers]
        follows, is_copy = _rises_or_falls_with, _is_as_fine
    first_rows = np.flatnonzero(rows)[: 4 * _FEWEST_ROWS]
    copied = set()
    for target in y.reshape(len(y), -1).T:
        fits = [
            all(follows(features[column]()[some], target[some]) for some in (first_rows, rows))
            for column in suspects
        ]
        fitting = itertools.compress(suspects, table.peers.all("checks", fits))
        copied |= {
            column for column in fitting if is_copy(table, features[column]()[rows], target[rows])
        }
    if y.ndim == 1:
        changes = [np.diff(own, prepend=own[:1]) != 0 for own in table.by_file(y).values()]
        if FEW * table.count(np.concatenate(changes)) < count:
            copied |= {
                column for column in suspects if column.summary.mostly(column.summary.counted)
            }
    return [column for column in suspects if column in copied and len(copied) < len(features)]


def _has_value_of_class(values: np.ndarray, y: np.ndarray) -> bool:
    is_known = ~np.isnan(values)
    of_class = np.empty(y.max(initial=0) + 1)
    of_class[y[is_known]] = values[is_known]
    return bool((values == of_class[y])[is_known].all())


def _is_one_to_one(table: Table, values: np.ndarray, y: np.ndarray) -> bool:
    """For values of which each class has one: whether no two classes share it."""
    is_known = ~np.isnan(values)
    own = dict(zip(y[is_known].tolist(), values[is_known].tolist(), strict=True))
    if not table.peers.all("checks", len({*own.values()}) == len(own)):
        return False
    pairs = table.peers.union("categories and classes", own.items())
    return len(pairs) > 1 and all(len(set(side)) == len(pairs) for side in zip(*pairs, strict=True))


def _rises_or_falls_with(values: np.ndarray, target: np.ndarray) -> bool:
    """Whether numbers have the order of the target, as a copy in any unit and rounding has."""
    is_known = ~np.isnan(values)
    known = target[is_known]
    return any(
        (np.diff(known[np.lexsort((known, sign * values[is_known]))]) >= 0).all()
        for sign in (1, -1)
    )


def _is_as_fine(table: Table, values: np.ndarray, target: np.ndarray) -> bool:
    """For numbers in the order of the target: whether they are more than a threshold of it."""
    counts = [len(np.unique(own[~np.isnan(values)])) for own in (values, target)]
    return bool(table.peers.any("checks", min(counts) > FEW or counts[0] == counts[1] > 1))
