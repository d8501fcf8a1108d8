"""Checks that the test part of a user's data can show what a model has learnt."""

from __future__ import annotations

from dataclasses import replace
from typing import Protocol

import numpy as np

from healmpi.datasets import corrections
from healmpi.datasets.census import rows_by_owner
from healmpi.datasets.data import Dataset, as_written
from healmpi.datasets.lazy_rows import FixedRows, LazyRows, Samples, selected
from healmpi.datasets.splits import labels, windows
from healmpi.datasets.targets import FLAGS


class Task(Protocol):
    """What the checks need to know of a task."""

    @property
    def targets(self) -> str: ...

    @property
    def factory(self) -> str: ...

    @property
    def is_classification(self) -> bool: ...


def checked(data: Dataset, task: Task) -> Dataset:
    """The data without training samples that overlap test samples, and with notes for the user.

    Raises ValueError if the parts overlap too much, or if their labels do not meet.
    """
    if not data.is_drawn and data.census is not None:
        data = data.noting(*_compare_own_parts(data))
    elif not data.is_drawn:
        parts = windows.check_parts(_compared(data, data.train_x), _compared(data, data.test_x))
        if parts.train is not None:
            corrections.record(corrections.OVERLAPS)
            data = _trained_on(data, parts.train)
        data = data.noting(parts.note)
    has_flags = task.targets == FLAGS and data.train_y.dtype == np.float32
    # Other tasks with classes may test on new ones by design, as face recognition does.
    if has_flags or (data.has_classes and (task.is_classification or not task.factory)):
        data = data.noting(*labels.compare(data))
    return data


def _compared(data: Dataset, x: Samples) -> Samples:
    """Samples as they are compared. Mapped running text is never read at once for that."""
    if data.is_running_text and isinstance(x, FixedRows):
        return LazyRows(x.source, x.indices, x.sample_shape, x.dtype)
    return as_written(x, data.letters)


def _compare_own_parts(data: Dataset) -> list[str]:
    """Notes on each owner's training and test samples. Raises ValueError if they overlap."""
    assert data.owners is not None and data.test_owners is not None
    notes = {}
    for owner, rows in rows_by_owner(data.owners):
        name = data.owner_names[owner]
        tested = np.isin(data.test_owners, (owner, -1))
        if not tested.any():
            continue
        train = selected(data.train_x, rows)
        test = selected(data.test_x, tested)
        try:
            parts = windows.check_parts(
                as_written(train, data.letters), as_written(test, data.letters)
            )
        except ValueError as error:
            raise ValueError(f"{name}: {error}") from error
        if parts.train is not None:
            raise ValueError(
                f"test samples overlap training samples of {name}; split the text before you cut "
                "it into windows"
            )
        notes[owner] = f"{name}: {parts.note}" if parts.note else ""
    return [*data.peers.merged("checks", notes).values()]


def _trained_on(data: Dataset, rows: np.ndarray) -> Dataset:
    """A copy with only these training samples."""
    extras = {name: selected(extra, rows) for name, extra in data.train_extras.items()}
    reduced = replace(
        data,
        train_x=selected(data.train_x, rows),
        train_y=selected(data.train_y, rows),
        train_extras=extras,
        train_gaps=None if data.train_gaps is None else data.train_gaps[rows],
    )
    if data.owners is None:
        return reduced
    return reduced.owned_by(data.owner_names, data.owners[rows], data.test_owners)
