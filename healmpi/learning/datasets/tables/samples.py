"""The cells of a table as numbers, with the role of each column."""

from __future__ import annotations

import numpy as np

from healmpi.learning.data import Data
from healmpi.learning.datasets.tables import dates, sentence_columns
from healmpi.learning.datasets.tables.cells import CellReader
from healmpi.learning.datasets.tables.decisions import undecided
from healmpi.learning.datasets.tables.table import Table
from healmpi.learning.datasets.tables.text_columns import TextColumns
from healmpi.settings import plural


class Samples:
    """The samples of a table, while they are converted to a data set.

    - columns: what the columns contain
    - values: float64 [samples, features and labels]; NaN: empty cell
    - texts, units, marks: as `CellReader.read` returns them
    - times: the columns whose values are times (dates.py), with their order of day and month
    - sentences: the cells of `columns.sentences`, in all lines
    """

    def __init__(self, data: Data, table: Table):
        self.settings, self.wanted, self.unscaled = data.settings, data.wanted, data.unscaled
        self.table, self.columns = table, sentence_columns.columns_of(data, table)
        reader = CellReader(data.settings, table, self.columns, data.wanted)
        self.values, self.texts, self.units, self.marks = reader.read()
        there = plural(len(self.values), "sample")
        self.settings.require(len(self.values) > 1, f"the file has {there}; at least 2 are needed")
        found = TextColumns(self.settings, self.columns, self.texts, self.marks)
        for at, place in enumerate(self.columns.features):
            if place in self.texts and place not in (self.columns.owner, self.columns.part):
                found.convert(place, self.values[:, at], reader.doubts.get(place, ""))
        if questions := [*found.questions, *reader.questions]:
            raise undecided(self.settings, *questions)
        self.data, self.sentences = data, sentence_columns.read(table, self.columns)
        self.times = found.times
        self.columns.kept.update(self.times)  # they are no ids, even if they all differ

    def cycles(self, at: int) -> list[str]:
        """Those of `dates.CYCLES` that vary in a column of times, by its index in `values`."""
        times = self.values[~np.isnan(self.values[:, at]), at]
        return [one for one in dates.CYCLES if len(np.unique(dates.positions(times, one))) > 1]

    def title(self, at: int) -> str:
        """The name of a feature for messages, by its index in `values`."""
        return self.columns.title(self.columns.features[at])
