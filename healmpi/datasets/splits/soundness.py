"""Checks that the test part of a user's data can show what a model has learnt."""

import functools
from dataclasses import replace
from typing import Any

import numpy as np

from healmpi.datasets import corrections, lazy_rows
from healmpi.datasets.census import rows_by_owner
from healmpi.datasets.data import Dataset, as_written
from healmpi.datasets.lazy_rows import FixedRows, LazyRows, Samples, fixed, selected
from healmpi.datasets.splits import copies, labels, windows
from healmpi.datasets.splits.overlap import are_among
from healmpi.datasets.splits.windows import Parts
from healmpi.datasets.targets import FLAGS
from healmpi.settings import plural

_NEGLIGIBLE = 0.01
"""Share of the test samples that may have copies, as in many published data sets."""

_AMONG_OWNERS = 0.2
"""The same for copies in other owners' files. `data.local` cannot see them, and few are chance."""


def checked(data: Dataset, task: Any) -> Dataset:
    """The data without training samples that repeat test samples, and with notes for the user.

    Raises ValueError if the parts overlap too much, or if their labels do not meet.
    """
    if data.census is not None:
        data = data if data.is_drawn else data.noting(*_compare_own_parts(data))
    elif not data.is_drawn or data.owners is not None:  # two owners can have the same sample
        parts = _compared(data, slice(None), slice(None))
        data = (data if parts.train is None else _trained_on(data, parts.train)).noting(parts.note)
    has_flags = task.targets == FLAGS and data.train_y.dtype == np.float32
    # Other tasks with classes may test on new ones by design, as face recognition does.
    if has_flags or (data.has_classes and (task.is_classification or not task.factory)):
        data = data.noting(*labels.compare(data))
    return data


def _compared(data: Dataset, trained: Any, tested: Any) -> Parts:
    """Compare some of the training samples with some of the test samples."""
    train = selected(data.train_x, trained)
    test = selected(data.test_x, tested)
    as_windows = _as_windows(data, train), _as_windows(data, test)

    @functools.cache
    def keys() -> tuple[np.ndarray, np.ndarray]:
        train_keys = copies.keys_of(train, selected(data.train_y, trained))
        return train_keys, copies.keys_of(test, selected(data.test_y, tested))

    may_compare = not data.is_benchmark and lazy_rows.can_be_held(*as_windows)
    if not data.is_drawn:
        if may_compare and len(train) == len(test) and np.array_equal(*np.sort(keys())):
            raise ValueError(copies.SAME_PARTS)
        parts = windows.check_parts(*as_windows)
        corrections.record(corrections.OVERLAPS, parts.train is not None)
        if parts.note:
            return parts
    return _without_copies(data, train, test, *keys()) if may_compare else Parts()


def _without_copies(
    data: Dataset, train: Samples, test: Samples, train_keys: np.ndarray, test_keys: np.ndarray
) -> Parts:
    """Leave out the training samples that are test samples too. Raises ValueError if most are."""
    negligible = _AMONG_OWNERS if data.is_drawn and data.sites else _NEGLIGIBLE
    shared = train_keys[are_among(train_keys, test_keys)]
    if are_among(test_keys, shared).mean() <= negligible:
        return Parts()
    both = lazy_rows.joined([x if isinstance(x, LazyRows) else fixed(x) for x in (train, test)])
    firsts = copies.first_copies(both, np.concatenate([train_keys, test_keys]))
    train_firsts, test_firsts = np.split(firsts, [len(train)])
    seen = np.count_nonzero(test_firsts < len(train))
    if seen <= negligible * len(test):
        return Parts()
    what = f"{seen} of the {len(test)} test samples are training samples too"
    if data.is_running_text:  # most repeated passages are cut at other places, and would stay
        return Parts(note=f"{what}, since the text repeats itself")
    kept = np.flatnonzero(~np.isin(train_firsts, test_firsts))
    if 2 * len(kept) < len(train):
        raise ValueError(f"{what}; give each sample once, or all as one part without owners")
    corrections.record(corrections.COPIES)
    lost = plural(len(train) - len(kept), "training sample")
    return Parts(kept, np.arange(len(test)), f"{what}; left out: {lost}")


def _as_windows(data: Dataset, x: Samples) -> Samples:
    """Samples as windows are compared. Mapped running text is never read at once for that."""
    if data.is_running_text and isinstance(x, FixedRows):
        return LazyRows(x.source, x.indices, x.sample_shape, x.dtype)
    return as_written(x, data.letters)


def _compare_own_parts(data: Dataset) -> list[str]:
    """Notes on each owner's training and test samples. Raises ValueError if they overlap."""
    assert data.owners is not None and data.test_owners is not None
    public = np.flatnonzero(data.test_owners < 0)
    own_tests = dict(rows_by_owner(data.test_owners))
    notes = {}
    for owner, rows in rows_by_owner(data.owners):
        name = data.owner_names[owner]
        tested = own_tests.get(owner, public)
        try:
            parts = _compared(data, rows, tested) if len(tested) else Parts()
        except ValueError as error:
            raise ValueError(f"{name}: {error}") from error
        if parts.train is not None:
            raise ValueError(f"test samples overlap training samples of {name}; remove these")
        notes[owner] = parts.note and f"{name}: {parts.note}"
    return [*data.peers.merged("checks", notes).values()]


def _trained_on(data: Dataset, rows: np.ndarray) -> Dataset:
    """A copy with only these training samples."""
    reduced = replace(
        data,
        train_x=selected(data.train_x, rows),
        train_y=selected(data.train_y, rows),
        train_extras={name: selected(extra, rows) for name, extra in data.train_extras.items()},
        train_gaps=None if data.train_gaps is None else data.train_gaps[rows],
    )
    if data.owners is None:
        return reduced
    return reduced.owned_by(data.owner_names, data.owners[rows], data.test_owners)
