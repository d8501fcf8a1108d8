"""Finds the columns that would give the label away, or only tell the samples apart.

If rows are sorted by class, any counter predicts it. `data.keep` makes each of these a feature.
"""

import itertools
from collections.abc import Callable, Mapping, Sequence

import numpy as np

from healmpi.datasets.tables import names
from healmpi.datasets.tables.columns import Column
from healmpi.datasets.tables.questions import Undecided, asking
from healmpi.datasets.tables.summary import FEW, MOSTLY
from healmpi.datasets.tables.table import Table

_FEWEST_ROWS = 50
"""With fewer, a feature can match the labels by chance."""

_TRIED_ROWS = 200
"""So many rule out most columns, which saves time."""

_LARGE_ID = 1000

Features = Mapping[Column, Callable[[], np.ndarray]]
"""Columns, each with a function that returns its numbers, or the numbers of its texts."""


def numbers_samples(column: Column) -> bool:
    """Whether a column is a counter of whole numbers, or is named like an id and hardly repeats."""
    summary = column.summary
    is_named = bool(column.name) and bool(names.IDS.fullmatch(names.words(column.name)))
    is_id = is_named and summary.different >= max(FEW, MOSTLY * summary.filled)
    return not (summary.fractions or summary.dates) and (is_id or summary.mostly(summary.counted))


def is_useless(table: Table, column: Column) -> bool:
    """Whether a column is empty, constant, or numbers the samples."""
    is_constant = column.summary.most_different < 2
    return column not in table.kept and (is_constant or numbers_samples(column))


def ask_about_ids(table: Table, column: Column) -> None:
    """Raise Undecided if the values leave open whether a column is a feature."""
    summary = column.summary
    is_whole = summary.has_numbers and not summary.fractions
    may_be_ids = is_whole and summary.mostly(summary.ordered)
    if is_whole and not (column.place or column.name) and summary.filled >= _FEWEST_ROWS:
        are_large = table.peers.all("checks", not (column.numbers() < _LARGE_ID).any())
        may_be_ids |= are_large and summary.different > MOSTLY * summary.filled
    is_group = names.GROUPS.fullmatch(names.words(column.name)) and not summary.fractions
    ways = "add it to data.drop to leave it out, or to data.keep to use it as a feature"
    if may_be_ids:
        raise dropping(column, "could be a sample id or a feature", ways)
    if is_group and summary.different > 1 and not summary.is_varied:
        ways += "; data.owner and data.split give it these roles"
        raise dropping(column, "may name owners or parts", ways)


def dropping(column: Column, problem: str, ways: str) -> Undecided:
    """A question about a column, whose answer is to leave it out."""
    return asking(f"{column} {problem}", ways, "left out", drop=(column.key,))


def copies(
    table: Table,
    features: Features,
    y: np.ndarray,
    rows: np.ndarray,
) -> list[Column]:
    """The features that repeat the target, or count rows that are sorted by class; unless all do.

    - y: the class of each row, or its numbers to predict
    - rows: bool, those that are used
    """
    count = table.count(rows)
    if count < _FEWEST_ROWS:
        return []
    suspects = [column for column in features if column not in table.kept]
    values = {column: features[column] for column in suspects}
    if y.ndim == 1:
        copied = _copies_of_classes(table, values, y, rows)
    else:
        numeric = {column: values[column] for column in suspects if column.summary.has_numbers}
        copied = set().union(*(_copies_of_numbers(table, numeric, target, rows) for target in y.T))
    if y.ndim == 1 and FEW * _changes_of_class(table, y) < count:
        copied |= {column for column in suspects if column.summary.mostly(column.summary.counted)}
    if len(copied) == len(features):
        return []
    return [column for column in suspects if column in copied]


def _changes_of_class(table: Table, y: np.ndarray) -> int:
    """The number of rows whose class is not that of the row above in its file."""
    changes = [np.diff(own, prepend=own[:1]) != 0 for own in table.by_file(y).values()]
    return table.count(np.concatenate(changes))


def _copies_of_classes(
    table: Table, features: Features, y: np.ndarray, rows: np.ndarray
) -> set[Column]:
    used = np.flatnonzero(rows)
    fits = [_holds(_has_value_of_class, values(), y, [used]) for values in features.values()]
    fitting = itertools.compress(features, table.peers.all("checks", fits))
    return {
        column for column in fitting if _is_one_to_one(table, features[column]()[used], y[used])
    }


def _copies_of_numbers(
    table: Table, features: Features, target: np.ndarray, rows: np.ndarray
) -> set[Column]:
    """Each file is judged by itself, so that it does not matter which rank has it."""
    places = table.by_file(np.arange(len(rows))).values()
    groups = [own[rows[own]] for own in places]
    fits = [_holds(_rises_or_falls_with, values(), target, groups) for values in features.values()]
    copied = set()
    for column in itertools.compress(features, table.peers.all("checks", fits)):
        values = features[column]()
        witnesses = groups
        if not table.peers.is_local and _rises_or_falls_with(values[rows], target[rows]):
            witnesses = [*groups, rows]  # each file alone may be too small
        if table.peers.any(
            "checks", any(_is_as_fine(values[own], target[own]) for own in witnesses)
        ):
            copied.add(column)
    return copied


def _holds(
    test: Callable[[np.ndarray, np.ndarray], bool],
    values: np.ndarray,
    target: np.ndarray,
    groups: Sequence[np.ndarray],
) -> bool:
    """Whether a test holds for each group of rows."""
    tried = (rows for group in groups for rows in (group[:_TRIED_ROWS], group))
    return all(test(values[rows], target[rows]) for rows in tried)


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


def _is_as_fine(values: np.ndarray, target: np.ndarray) -> bool:
    """For numbers in the order of the target: whether they are more than a threshold of it."""
    counts = [len(np.unique(own[~np.isnan(values)])) for own in (values, target)]
    return min(counts) > FEW or (counts[0] == counts[1] > 1 and len(values) >= _FEWEST_ROWS)
