"""Checks that the training part, the test part and all owners mean the same by their labels.

Owners may have different classes. They are rejected only if their labels are evidently other names
for the same classes.
"""

import itertools
import math
import re
import unicodedata
from collections.abc import Iterable, Sequence

import numpy as np

from healmpi.datasets.data import Dataset
from healmpi.datasets.summaries import first_of

_FEW = 5
"""So many samples of a class are not missing from a part by chance."""

_SHOWN = 5  # number of labels in a message

_SYNONYMS = (
    {"1", "true", "t", "yes", "y", "ja", "j", "oui", "si", "positive", "positiv", "pos"},
    {"0", "-1", "false", "f", "no", "n", "nein", "non", "negative", "negativ", "neg"},
)
"""Names of the two answers to a question."""


def compare(data: Dataset) -> list[str]:
    """Compare the labels of parts and owners. Returns notes. Raises ValueError if they do not meet.

    - data: with one class for each sample, or with labels that are 0 or 1
    """
    parts, owners = _counts_of_all_ranks(data)
    train, test = parts
    names = [*map(str, data.labels or range(len(train)))]
    titles = [f"the samples of {name}" for name in data.owner_names]
    if not data.has_exact_labels:
        if not data.is_drawn:
            _check_spelling(names, parts > 0, ("the training part", "the test part"))
        _check_spelling(names, owners > 0, titles)
    if not data.has_classes:
        return []
    return [_unseen(data, names, train, test), _apart(data, names, owners > 0, titles)]


def _counts_of_all_ranks(data: Dataset) -> tuple[np.ndarray, np.ndarray]:
    """Number of samples with each label: in the training and the test part, and of each owner."""
    train = _counts(data, data.train_y, data.owners)
    test = _counts(data, data.test_y, data.test_owners)
    if data.census is not None:
        # Each rank has the samples of a public test file, which count once.
        train[1:], test[1:] = data.peers.total(
            "numbers of samples", np.stack([train[1:], test[1:]])
        )
    return np.stack([train.sum(axis=0), test.sum(axis=0)]), (train + test)[1:]


def _counts(data: Dataset, y: np.ndarray, owners: np.ndarray | None) -> np.ndarray:
    """Number of samples with each label: int64 [1 + owners, labels]. Row 0: those of no owner."""
    width = data.classes or math.prod(y.shape[1:])
    rows, labels = (np.arange(len(y)), y) if data.has_classes else np.nonzero(y.reshape(-1, width))
    cells = labels if owners is None else (owners[rows] + 1) * width + labels
    return np.bincount(cells, minlength=(len(data.owner_names) + 1) * width).reshape(-1, width)


def plain(name: str) -> str:
    """A label without case, spaces, quotes and a full stop. Signs stay: A+ is not A-."""
    text = unicodedata.normalize("NFKC", name).casefold().strip().strip("'\"").rstrip(".,;:! ")
    if number := re.fullmatch(r"\+?(-?)0*(\d+)(?:[.,]0+)?", text):
        sign, digits = number.groups()
        return sign + digits
    return re.sub(r"[\s_]|(?<=[^\W\d])[-.](?=\w)", "", text) or name


def _check_spelling(names: Sequence[str], has: np.ndarray, titles: Sequence[str]) -> None:
    """Raise ValueError if a label has two spellings, and no group of samples uses both.

    - has: bool [groups, labels]
    """
    # In an alphabet, a and A are different classes.
    if all(len(name) == 1 for name in names) and len({*map(str.casefold, names)}) > 2:
        return
    spellings: dict[str, list[int]] = {}
    for label in np.flatnonzero(has.any(axis=0)).tolist():
        spellings.setdefault(plain(names[label]), []).append(label)
    pairs = [
        pair
        for labels in spellings.values()
        for pair in itertools.combinations(labels, 2)
        if not has[:, pair].all(axis=1).any()
    ]
    if pairs:
        shown = [
            " and ".join(f"{names[at]!r} in {titles[int(has[:, at].argmax())]}" for at in pair)
            for pair in pairs[:_SHOWN]
        ]
        raise ValueError(
            f"labels differ only in their spelling: {'; '.join(shown)}; spell them the same way"
        )


def _unseen(data: Dataset, names: Sequence[str], train: np.ndarray, test: np.ndarray) -> str:
    """A note on test samples of classes without training samples. Raises ValueError.

    - train, test: number of samples of each class
    """
    count = int(test[train == 0].sum())
    total = int(test.sum())
    if not count or (data.is_drawn and count < _FEW):
        return ""
    what = (
        f"{count} of the {total} test samples have labels that no training sample has: "
        f"{_listed(names, (train == 0) & (test > 0))}"
    )
    # Labels that are counted from 0 in one part and from 1 in the other differ at both ends.
    is_missed = (test == 0) & (train * total >= _FEW * train.sum())
    are_numbers = all(name.lstrip("-").isdecimal() for name in names)
    is_shifted = are_numbers and test[train == 0].max() >= _FEW and is_missed.any()
    if not data.is_drawn and (2 * count > total or is_shifted):
        raise ValueError(
            f"{what}; the training part has {_listed(names, train > 0)}; use the same labels in both"
        )
    return f"{what}; no model can learn to predict them"


def _apart(data: Dataset, names: Sequence[str], has: np.ndarray, titles: Sequence[str]) -> str:
    """A note if owners with several classes have none in common with others. Raises ValueError.

    - has: bool [owners, classes]
    """
    # Classes get the same number if an owner, or a chain of owners, connects them.
    groups = np.arange(len(names))
    for row in np.unique(has[has.any(axis=1)], axis=0):
        groups[np.isin(groups, groups[row])] = groups[row].min()
    several = [groups == group for group in np.flatnonzero(np.bincount(groups) > 1)]

    def both(pair: Iterable[np.ndarray]) -> str:
        return ", but ".join(
            f"{titles[int(has[:, group].any(axis=1).argmax())]} have {_listed(names, group)}"
            for group in pair
        )

    # In an alphabet, f and t are not false and true.
    is_alphabet = len(names) > 4 and all(len(name) == 1 and name.isalpha() for name in names)
    is_exact = data.has_exact_labels or is_alphabet
    for pair in itertools.combinations(several[: _SHOWN**2], 2):
        firsts, others = (
            [plain(names[at]) for at in np.flatnonzero(group).tolist()] for group in pair
        )
        if not is_exact and _mean_the_same(firsts, others):
            raise ValueError(f"{both(pair)}; use the same labels for all owners")
    if len(several) < 2:
        return ""
    return (
        f"some owners have no label in common: {both(several[:2])}; if these are the same classes, "
        "give them the same labels"
    )


def _mean_the_same(firsts: Sequence[str], others: Sequence[str]) -> bool:
    """Whether two lists of labels are both yes and no, or one abbreviates the other."""
    if len(firsts) != len(others):
        return False
    answers = (
        len(words) == 2 and known & {*words} for words in (firsts, others) for known in _SYNONYMS
    )
    if all(answers):
        return True
    short, long = sorted((firsts, others), key=lambda words: len("".join(words)))
    pairs = zip(sorted(short), sorted(long), strict=True)
    return all(_abbreviates(start, word) for start, word in pairs)


def _abbreviates(short: str, long: str) -> bool:
    """Whether letters are the beginning of a word. A+, A1 and AA are grades, not words."""
    rest = long.removeprefix(short)
    goes_on = not rest or (rest[0].isalpha() and {*long} != {short})
    return short.isalpha() and long.startswith(short) and goes_on


def _listed(names: Sequence[str], chosen: np.ndarray) -> str:
    return first_of([repr(names[at]) for at in np.flatnonzero(chosen).tolist()])
