"""Chooses the rows of a table that are used, and finds their owners, parts and targets.

All methods raise UsageError, and are called on all ranks together.
"""

from collections.abc import Mapping, Sequence

import numpy as np

from healmpi.datasets.assembly import Meaning, Part
from healmpi.datasets.scaling import imprecision
from healmpi.datasets.summaries import left_out
from healmpi.datasets.tables import roles, targets
from healmpi.datasets.tables.columns import Column
from healmpi.datasets.tables.questions import asking
from healmpi.datasets.tables.table import Table
from healmpi.settings import plural

_MANY_LOST = 0.05
"""Share of the samples from which those with gaps get a note."""

Gaps = Mapping[Column, np.ndarray]
"""The rows that are empty, for each column that has some on any rank."""


class Rows:
    """The rows of a table. is_used: for each, whether it is still a sample."""

    def __init__(self, table: Table, found: roles.Roles, has_targets: bool):
        self._table = table
        self._labels = found.labels
        self.is_used = np.ones(len(table.file_of_rows), bool)
        self._names, self._owners = roles.owners(table, found.owner)
        self._parts = roles.parts(table, found.split)
        if found.owner:
            table.left.append(f"{found.owner} with the sample owners")
        if found.split:
            table.left.append(f"{found.split} with the train/test split (which is applied)")
        if self._owners is not None:
            self.leave_out((self._owners < 0) & ~table.is_public(), "without an owner")
        if self._parts is not None:
            self.leave_out(self._parts < 0, "in neither the training nor the test part")
        self.targets = targets.Targets(np.zeros((len(self.is_used), 1)), ())
        if has_targets:
            self.targets = targets.targets_of(table, found.labels)
            self.leave_out(~self.targets.are_known, "without a label")

    def leave_out(self, is_left: np.ndarray, reason: str) -> None:
        """Leave out these rows, and say so in the description."""
        if count := self._table.count(is_left & self.is_used):
            self._table.left.append(f"{plural(count, 'sample')} {reason}")
            self.is_used &= ~is_left

    def drop_gaps(self, gaps: Gaps) -> None:
        """Leave out the rows with gaps, unless they are most of all, of a class or of an owner."""
        has_gap = np.any([np.zeros_like(self.is_used), *gaps.values()], axis=0)
        self._check_loss(gaps, has_gap, np.zeros(len(has_gap), int), [""])
        if self.targets.y.ndim == 1:
            classes = [f" of the class {name!r}" for name in self.targets.names]
            self._check_loss(gaps, has_gap, self.targets.y, classes)
        if self._owners is not None:
            owners = [f" of the owner {name!r}" for name in self._names]
            self._check_loss(gaps, has_gap, self._owners, owners)
        lost = self._table.count(has_gap & self.is_used)
        count = self._table.count(self.is_used)
        if lost > max(1, _MANY_LOST * count):
            advice = "set data.gaps = 'fill' to keep them"
            self._table.notes.append(f"empty cells remove {lost} of {count} samples; {advice}")
        self.leave_out(has_gap, "with empty cells")

    def _check_loss(
        self, gaps: Gaps, has_gap: np.ndarray, groups: np.ndarray, names: Sequence[str]
    ) -> None:
        """Ask if gaps would remove most of a group. groups: the index of each row's name."""
        table = self._table
        before = table.sizes(np.where(self.is_used, groups, -1), len(names))
        lost = table.sizes(np.where(self.is_used & has_gap, groups, -1), len(names))
        if not (2 * lost > before).any():
            return
        group = int(np.argmax(2 * lost > before))
        in_group = self.is_used & (groups == group)
        worst = max(gaps, key=lambda column: table.count(gaps[column] & in_group))
        samples = f"{lost[group]} of the {plural(before[group], 'sample')}{names[group]}"
        problem = f"empty cells would remove {samples}; {worst} has most of them"
        ways = "add it to data.drop, or set data.gaps = 'fill'"
        raise asking(problem, ways, "gaps filled", gaps="fill")

    def finished(self) -> tuple[Part, Meaning]:
        """The used rows without their inputs, and what their numbers mean."""
        table = self._table
        self._check_sizes()
        y, names = self.targets
        if has_classes := y.ndim == 1:
            y, names = targets.with_used_classes(table, self.targets, self.is_used, self._labels[0])
        elif problem := imprecision(y[self.is_used], table.peers, table.file_of_rows[self.is_used]):
            raise table.settings.unusable(problem)
        is_exact = any(column in table.kept or column.declared.classes for column in self._labels)
        meaning = Meaning(
            classes=len(names) if has_classes else 0,
            labels=names if any(names) else (),
            owners=self._names,
            file_order=table.files.file_order(table.reading) if table.files.owners else None,
            source=[f"label: {', '.join(map(str, self._labels))}" if self._labels else ""],
            notes=table.notes,
            further={"has_exact_labels": has_classes and is_exact},
        )
        y = y.astype(np.int64 if has_classes else np.float32)
        is_test = None if self._parts is None else self._parts == 1
        return Part(y, y, self._owners, is_test=is_test).only(self.is_used), meaning

    def _check_sizes(self) -> None:
        table = self._table
        require = table.settings.require
        count = table.count(self.is_used)
        too_few = f"{plural(count, 'sample')} left; at least 2 are needed"
        require(count > 1, f"{too_few}; {left_out(table.left)}")
        if self._parts is not None:
            tested = table.count((self._parts == 1) & self.is_used)
            require(0 < tested < count, "the training part or the test part has no samples")
        if self._owners is not None and table.settings.partitioner:  # node i must get partition i
            sizes = table.sizes(np.where(self.is_used, self._owners, -1), len(self._names))
            problem = f"expected usable samples in each partition; {sizes.argmin()} has none"
            require(sizes.all(), problem)
