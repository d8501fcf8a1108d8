"""Counts and sums over owners that have files of their own. Uses only numpy.

Sums are taken for each owner and added in the order of the owners. So their bits do not depend on
which rank has which file, or on whether one process has all of them.
"""

import math
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import numpy as np

from healmpi.datasets.lazy_rows import BLOCK_VALUES, Samples
from healmpi.datasets.ranks import ALONE, Peers
from healmpi.settings import UsageError
from healmpi.state import record

_ROWS_AT_ONCE = 4096


@record
class Sites(NamedTuple):
    """Says that each owner has files of its own, which only one of the ranks may have read.

    - order: the owners in the order of their training files; empty: their own order
    """

    peers: Peers = ALONE
    order: Sequence[int] = ()


@record
class Census(NamedTuple):
    """What all ranks know of all samples under `data.local`.

    - train, test: int64 [owners], the number of each owner's samples
    - train_classes, test_classes: int64 [owners, classes], the same for each class; [owners, 0] if
      a sample has not one class
    - public: number of samples in a public test file
    - classes: int64 [classes], the number of all samples of each class, also the public ones
    - are_flags: whether the targets are numbers, and all are 0 or 1
    - target_mean, target_std: float64, of the training targets if they are numbers; else empty
    - test_variance: float64, of all test targets if they are numbers; else empty
    """

    train: np.ndarray
    test: np.ndarray
    train_classes: np.ndarray
    test_classes: np.ndarray
    public: int
    classes: np.ndarray
    are_flags: bool
    target_mean: np.ndarray
    target_std: np.ndarray
    test_variance: np.ndarray

    def tested_on(self, y: np.ndarray) -> Census:
        """A copy for a task that is scored on only these targets."""
        if y.dtype != np.float32 or not len(y):
            return self
        return self._replace(test_variance=y.astype(np.float64).var(axis=0))


def sizes(peers: Peers, owners: np.ndarray, count: int) -> np.ndarray:
    """The number of samples of each of `count` owners: int64. owners: -1 for none."""
    return peers.total("numbers of samples", np.bincount(owners + 1, minlength=count + 1)[1:])


def take(
    peers: Peers,
    names: Sequence[str],
    classes: int,
    train: tuple[np.ndarray, np.ndarray],
    test: tuple[np.ndarray, np.ndarray],
) -> Census:
    """Count the samples of all ranks. Raises UsageError if an owner has no training sample.

    - names: of all owners
    - classes: number of classes; 0 if a sample has not one class
    - train, test: this rank's targets, and their owners; -1 for those of a public test file
    """
    train_y, train_owners = train
    test_y, test_owners = test
    count = len(names)
    train_sizes = sizes(peers, train_owners, count)
    test_sizes = sizes(peers, test_owners, count)
    public, public_classes = _public_sizes(peers, test_y, test_owners, classes)
    _require_samples(names, train_sizes, test_samples=public + test_sizes.sum())
    train_classes = _class_sizes(peers, train_y, train_owners, count, classes)
    test_classes = _class_sizes(peers, test_y, test_owners, count, classes)

    mean = variance = test_variance = np.zeros(0)
    are_flags = False
    if train_y.dtype == np.float32:
        are_flags_here = all(np.isin(y, (0, 1)).all() for y in (train_y, test_y))
        are_flags = bool(peers.all("checks", are_flags_here))
        mean, variance = moments(peers, "sums of targets", train_y, train_owners)
        if test_sizes.any():
            _, test_variance = moments(peers, "sums of targets", test_y, test_owners)
        else:
            test_variance = test_y.astype(np.float64).var(axis=0)
    return Census(
        train=train_sizes,
        test=test_sizes,
        train_classes=train_classes,
        test_classes=test_classes,
        public=public,
        classes=train_classes.sum(axis=0) + test_classes.sum(axis=0) + public_classes,
        are_flags=are_flags,
        target_mean=mean,
        target_std=np.sqrt(variance),
        test_variance=test_variance,
    )


def _require_samples(names: Sequence[str], train_sizes: np.ndarray, test_samples: int) -> None:
    if empty := [name for name, size in zip(names, train_sizes, strict=True) if not size]:
        allowed = f"each owner is a node, but no training sample is left of {', '.join(empty)}"
        raise UsageError("data.local", True, f"{allowed}; remove these files, or mend them")
    if not test_samples:
        allowed = "no owner has a test sample; give the owners more samples, or set data.test_file"
        raise UsageError("data.local", True, allowed)


def _public_sizes(
    peers: Peers, y: np.ndarray, owners: np.ndarray, classes: int
) -> tuple[int, np.ndarray]:
    """The number of samples in the public test file, and that of each class in it."""
    is_public = owners < 0
    # A rank without files has not read that file.
    samples = max(peers.gather("numbers of samples", int(is_public.sum())))
    by_class = np.bincount(y[is_public], minlength=classes) if classes else np.zeros(0, np.int64)
    return samples, np.max(peers.gather("numbers of samples", by_class), axis=0)


def _class_sizes(
    peers: Peers, y: np.ndarray, owners: np.ndarray, count: int, classes: int
) -> np.ndarray:
    """The number of samples of each of `count` owners in each class: int64 [owners, classes]."""
    if not classes:
        return np.zeros((count, 0), np.int64)
    cells = np.where(owners < 0, -1, owners * classes + y)
    return sizes(peers, cells, count * classes).reshape(count, classes)


def moments(
    peers: Peers, topic: str, x: Samples, owners: np.ndarray, per_feature: bool = True
) -> tuple[np.ndarray, np.ndarray]:
    """Mean and variance of the samples of all owners: float64, shaped like a sample or scalars.

    - owners: int64 [samples]; samples with -1 do not count
    """
    if x.dtype == np.uint8 and not per_feature:
        # These sums are exact, so one pass suffices.
        sums = _sums(peers, topic, x, owners, lambda rows: [rows.sum(), np.vdot(rows, rows)])
        size = sum(count for count, _ in sums) * math.prod(x.shape[1:])
        total = sum(int(of_values) for _, (of_values, _) in sums)
        squares = sum(int(of_squares) for _, (_, of_squares) in sums)
        # The root of this square is the deviation, to the last bit.
        deviation = math.sqrt(size * squares - total**2) / size
        return np.asarray(total / size), np.asarray(deviation**2)

    axis = 0 if per_feature else None
    sums = _sums(peers, topic, x, owners, lambda rows: rows.sum(axis=axis))
    size = sum(count for count, _ in sums) * (1 if per_feature else math.prod(x.shape[1:]))
    mean = np.asarray(sum(total for _, total in sums) / size)
    spreads = _sums(peers, topic, x, owners, lambda rows: ((rows - mean) ** 2).sum(axis=axis))
    return mean, np.asarray(sum(total for _, total in spreads) / size)


def _sums(
    peers: Peers, topic: str, x: Samples, owners: np.ndarray, term: Callable[[np.ndarray], Any]
) -> list[tuple[int, np.ndarray]]:
    """For each owner with samples: their number, and the sum of a term over float64 blocks."""
    step = max(1, min(_ROWS_AT_ONCE, BLOCK_VALUES // math.prod(x.shape[1:])))
    own = {}
    for owner, rows in rows_by_owner(owners):
        blocks = (x[rows[first : first + step]] for first in range(0, len(rows), step))
        terms = [term(block.astype(np.float64)) for block in blocks]
        own[owner] = (len(rows), np.sum(terms, axis=0))
    return [*peers.merged(topic, own).values()]


def rows_by_owner(owners: np.ndarray) -> Iterator[tuple[int, np.ndarray]]:
    """Each owner that has samples here, with their indices. owners: -1 for none."""
    order = np.argsort(owners, kind="stable")
    for rows in np.split(order, np.flatnonzero(np.diff(owners[order])) + 1):
        if len(rows) and owners[rows[0]] >= 0:
            yield int(owners[rows[0]]), rows
