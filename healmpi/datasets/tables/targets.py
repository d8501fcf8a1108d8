"""Makes classes, numbers or flags of the label columns of a table.

All functions raise UsageError, and are called on all ranks together.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from healmpi.datasets.classes import FEW_CLASSES, PREDICTS
from healmpi.datasets.data import MOST_CLASSES
from healmpi.datasets.splits.labels import plain
from healmpi.datasets.tables.columns import Column
from healmpi.datasets.tables.features import check_numbers
from healmpi.datasets.tables.names import spelling
from healmpi.datasets.tables.questions import asking
from healmpi.datasets.tables.table import Table, are_codes
from healmpi.datasets.targets import FLAGS, NUMBERS

_ANOTHER = "set data.label to another column"

_JOINTS = "|;, "
"""Possible separators between labels in a cell. The first of them that occurs is used."""


class Targets(NamedTuple):
    """What is predicted.

    - y: each row's class, int64 with -1 for none; or its numbers, float64 [rows, targets] with NaN
    - names: of the classes or the numbers
    """

    y: np.ndarray
    names: Sequence[str]

    @property
    def are_known(self) -> np.ndarray:
        return self.y >= 0 if self.y.ndim == 1 else ~np.isnan(self.y).any(axis=1)


def targets_of(table: Table, labels: Sequence[Column]) -> Targets:
    """The targets of all rows."""
    wanted = table.reading.wanted
    require = table.settings.require
    for column in labels:
        nested = column.declared.nested
        way = "with task.name = 'multi-label' they can be lists of labels"
        require(not nested, f"{column} has {nested}; {way}")
        require(column.summary.filled, f"{column} has the labels, but is empty; {_ANOTHER}")
    if len(labels) == 1 and wanted not in (NUMBERS, FLAGS):
        return _classes(table, labels[0])
    if len(labels) == 1 and wanted == FLAGS and not _has_flags(labels[0]):
        return _listed(table, labels[0])
    for column in labels:
        problem = f"{column} should have the numbers to predict, but has texts"
        has_numbers = column.summary.has_numbers or not column.summary.words
        require(has_numbers, f"{problem}; {_ANOTHER}, or set task.name = 'classification'")
        check_numbers(table, column, is_label=True)
    y = np.column_stack([column.numbers() for column in labels])
    targets = Targets(y, [column.name for column in labels])
    if wanted == NUMBERS:
        return targets
    is_wrong = table.peers.any("checks", ~(np.isin(y, (0, 1)) | np.isnan(y)).all(axis=0))
    if wanted == FLAGS:
        allowed = "with task.name = 'multi-label', each column of data.label must have only 0 and 1"
        require(not is_wrong.any(), f"{labels[is_wrong.argmax()]} has other numbers; {allowed}")
        return targets
    if is_wrong.any() or table.count(targets.are_known & (y.sum(axis=1) != 1)):
        allowed = "expected one column or one-hot columns, since a sample has one class"
        others = "others need task.name = 'regression' or 'multi-label'"
        raise table.settings.refusal("label", f"{allowed}; {others}")
    names = [name or str(number) for number, name in enumerate(targets.names)]
    return Targets(np.where(targets.are_known, y.argmax(axis=1), -1), names)


def _has_flags(column: Column) -> bool:
    summary = column.summary
    return summary.has_numbers and summary.most_different <= 2 and not summary.fractions


def _classes(table: Table, column: Column) -> Targets:
    summary = column.summary
    is_kept = column in table.kept or bool(column.declared.classes)
    is_numeric = summary.has_numbers and summary.units == ("",) and not summary.truths
    is_numeric &= not (column.declared.classes or (is_kept and summary.texts))
    if is_numeric:
        check_numbers(table, column, is_label=True)
    _refuse_measurements(table, column, is_numeric)  # before they are sent as classes
    if is_numeric:
        numbers = column.numbers()
        own = np.unique(numbers[~np.isnan(numbers)]).tolist()
        known = table.peers.union("categories and classes", own)
        y = np.where(np.isnan(numbers), -1, np.searchsorted(known, numbers))
        return Targets(y, [str(int(number)) for number in known])
    names, codes = table.categories(column)
    has_both = summary.filled > summary.texts > 0 and not summary.truths
    if not table.is_exact(column) and (has_both or ("NA" in names and not are_codes(names))):
        problem = f"the labels in {column} are " + ("numbers and texts" if has_both else "often NA")
        ways = "add it to data.keep if all are classes, or name the marks for gaps in data.missing"
        raise asking(problem, ways, "all are classes", keep=(column.key,))
    if not table.is_exact(column):
        _ask_about_spellings(column, names)
    present = set(names)
    order = [name for name in column.declared.classes if name in present]
    order = list(dict.fromkeys([*order, *names]))
    numbers_of = {name: number for number, name in enumerate(order)}
    return Targets(np.array([*map(numbers_of.get, names), -1])[codes], order)


def _ask_about_spellings(column: Column, names: Sequence[str]) -> None:
    """Ask about words that differ only in spaces or markup. Short codes, as A and A*, may do so."""
    spelled: dict[str, str] = {}
    for name in names:
        word = plain(name).strip("*`\0")
        first = spelled.setdefault(word, name)
        if first != name and sum(map(str.isalpha, word)) > 2:
            problem = f"the labels {first!r} and {name!r} in {column} differ only in their spelling"
            ways = "spell them the same way, or add the column to data.keep if they are two classes"
            raise asking(problem, ways, "two classes", keep=(column.key,))


def _refuse_measurements(table: Table, column: Column, is_numeric: bool) -> None:
    summary = column.summary
    if summary.fractions and is_numeric:
        has = "numbers that are not whole"
    elif summary.most_different > max(FEW_CLASSES, summary.filled / 3):
        has = f"{summary.most_different} different values in {summary.filled} samples"
    else:
        return
    problem = f"{column} has {has}, so they are no classes"
    table.settings.require(is_numeric, f"{problem}; {_ANOTHER}")
    ways = f"{PREDICTS}, or {_ANOTHER}"
    raise asking(problem, ways, "numbers to predict", task=NUMBERS, label=column.key)


def with_used_classes(
    table: Table, targets: Targets, is_used: np.ndarray, label: Column
) -> Targets:
    """The targets without the classes that no used row has."""
    is_present = table.sizes(np.where(is_used, targets.y, -1), len(targets.names)) > 0
    names = [name for name, is_there in zip(targets.names, is_present, strict=True) if is_there]
    has = f"all labels are {names[0]!r}" if len(names) == 1 else f"there are {len(names)}"
    allowed = f"expected labels with at least two classes, and at most {MOST_CLASSES}"
    table.settings.require(2 <= len(names) <= MOST_CLASSES, f"{allowed}; in {label} {has}")
    return Targets(np.append(np.cumsum(is_present) - 1, -1)[targets.y], names)


def _listed(table: Table, column: Column) -> Targets:
    """A column with lists of labels, such as `rain|wind`."""
    texts = list[str]()
    codes = np.zeros(0, int)
    if not (table.peers.is_local and column.summary.has_numbers):  # numbers are not sent
        texts, codes = table.categories(column)
    joint = next((mark for mark in _JOINTS if any(mark in text for text in texts)), "")
    if not joint:
        raise table.settings.refusal(
            "label",
            "task.name = 'multi-label' needs columns with 0 and 1, or one column that lists all "
            f"labels of a sample, as in 'rain|wind'; {column} has other cells",
        )
    # pandas writes a list as ['rain', 'wind'].
    lists = [{label.strip(" []'\"") for label in text.split(joint)} - {""} for text in texts]
    spelled = sorted(set().union(*lists), key=lambda label: (-len(label), label))
    usual = {spelling(label): label for label in spelled}  # the last one wins
    names = sorted(usual.values())
    problem = f"{column} has more than {MOST_CLASSES} different labels"
    table.settings.require(len(names) <= MOST_CLASSES, problem)
    numbers = {spelling(name): number for number, name in enumerate(names)}
    flags = np.zeros((len(lists) + 1, len(names)), np.float32)
    flags[-1] = np.nan
    for row, labels in zip(flags, lists, strict=False):
        row[[numbers[spelling(label)] for label in labels]] = 1
    if joint == " " and len(np.unique(flags[:-1], axis=1).T) < len(names):
        problem = f"{column} has spaces between labels, but some words always occur together"
        raise table.settings.unusable(f"{problem}; write | between labels")
    return Targets(flags[codes], names)
