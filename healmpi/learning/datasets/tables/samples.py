"""The cells of a table as numbers, with the role of each column."""

from __future__ import annotations

from healmpi.learning.data import (
    Data,
)
from healmpi.learning.datasets.tables.cells import CellReader
from healmpi.learning.datasets.tables.columns import (
    ColumnFinder,
)
from healmpi.learning.datasets.tables.table import Table
from healmpi.settings import plural


class Samples:
    """The samples of a table, while they are converted to a data set.

    - columns: what the columns contain
    - values: float64 [samples, features and labels]; NaN: empty cell
    - texts, units, marks: as `CellReader.read` returns them
    """

    def __init__(self, data: Data, table: Table):
        self.settings, self.wanted, self.unscaled = data.settings, data.wanted, data.unscaled
        self.table, self.columns = table, ColumnFinder(data.settings, table, data.wanted).find()
        reader = CellReader(data.settings, table, self.columns, data.wanted)
        self.values, self.texts, self.units, self.marks = reader.read()
        there = plural(len(self.values), "sample")
        self.settings.require(len(self.values) > 1, f"the file has {there}; at least 2 are needed")

    def title(self, at: int) -> str:
        """The name of a feature for messages, by its index in `values`."""
        return self.columns.title(self.columns.features[at])
