"""A group of a file that is being written, which remembers what it is given.

HDF5 takes longer to open a small table or attribute than a tiny run takes to compute it. So the
digests, the verdict and the merge of a run get from memory what the same process has written.
"""

import bisect
from collections.abc import Mapping
from typing import Any

import numpy as np
from h5py import h5d, h5g

from healmpi.results.integrity import FixedGroup, FixedTable, add_attributes


class NewTable(FixedTable):
    """A dataset that has just been created, and so knows its shape and type without asking HDF5."""

    shape: Any = None
    dtype: Any = None

    def __init__(self, table: h5d.DatasetID, shape: tuple[int, ...], dtype: np.dtype):
        super().__init__(table)
        self.shape, self.dtype = shape, dtype


class NewGroup(FixedGroup):
    """It is read like a FixedGroup, as far as it was written through these methods."""

    def __init__(self, group: h5g.GroupID):
        super().__init__(group)
        self.names, self.attributes = [], {}

    def set(self, values: Mapping[str, Any]) -> None:
        """Write new attributes. Raises OSError."""
        add_attributes(self, values)
        for name, value in values.items():
            self.attributes[name] = value if isinstance(value, str) else np.asarray(value)[()]

    def add_group(self, name: str) -> NewGroup:
        group = NewGroup(self.create_group(name).id)
        self.remember(name, group)
        return group

    def open_group(self, name: str) -> NewGroup:
        """Like `add_group`, for one that exists and has no attributes."""
        group = NewGroup(h5g.open(self.id, name.encode()))
        self.remember(name, group)
        return group

    def remember(self, name: str, member: NewGroup | np.ndarray | None) -> None:
        """Note a member. A table is given as its values, or as None if the file is to be asked."""
        if name not in self.names:
            bisect.insort(self.names, name)
        if member is not None:
            self._members[name] = member
