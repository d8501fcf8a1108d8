"""The cells of a table as numbers, with the role of each column."""

from __future__ import annotations

import copy
import functools
from collections import Counter

import numpy as np

from healmpi.datasets.data import Data
from healmpi.datasets.ranks import ALONE
from healmpi.datasets.tables import agreement, dates, sentence_columns
from healmpi.datasets.tables.cells import CellReader
from healmpi.datasets.tables.decisions import undecided
from healmpi.datasets.tables.joined import JoinedTables
from healmpi.datasets.tables.spread import Spread
from healmpi.datasets.tables.table import Table
from healmpi.datasets.tables.text_columns import TextColumns
from healmpi.datasets.targets import FLAGS
from healmpi.settings import plural
from healmpi.text_tables import dialect

_MOVED_VALUES = 2**16


class Samples:
    """The samples of a table, while they are converted to a data set.

    - columns: what the columns contain
    - values: float64 [samples, features and labels]; NaN: empty cell
    - texts, units, marks: as `CellReader.read` returns them
    - times: the columns whose values are times (dates.py), with their order of day and month
    - sentences: the cells of `columns.sentences`, in all lines
    - comments: the number of lines that were skipped as comments, on all ranks
    - spread: the file of each sample; it counts the samples of all ranks
    """

    def __init__(self, data: Data, table: Table, joined: JoinedTables):
        """Read the table. joined: its files."""
        self.settings, self.wanted, self.unscaled = data.settings, data.wanted, data.unscaled
        self.table, self.peers, heads = table, data.peers, None
        if self.peers.is_local:
            alone = copy.copy(data)
            alone.peers = ALONE
            heads = agreement.Heads(self.settings, self.peers, joined.found, joined.heads)
            find = functools.partial(sentence_columns.columns_of, alone)
            self.columns = heads.columns(find, self.wanted)
        else:
            self.columns = sentence_columns.columns_of(data, table)
        reader = CellReader(data.settings, table, self.columns, data.wanted)
        self.values, self.texts, self.units, self.marks = reader.read(heads)
        self.rows = joined.rows if any(joined.rows) else [len(self.values)]
        self.spread = Spread(self.peers, joined.found, self.rows)
        self.comments = sum(self.peers.merged("numbers of samples", reader.comments).values())
        count = self.spread.size()
        there = plural(count, "sample")
        self.settings.require(count > 1, f"the file has {there}; at least 2 are needed")
        if self.peers.is_local and reader.questions:
            raise undecided(self.settings, *reader.questions)  # other ranks do not know them
        found = TextColumns(self.settings, self.columns, self.texts, self.marks, self.spread)
        for at, place in enumerate(self.columns.features):
            if place in self.texts and place not in (self.columns.owner, self.columns.part):
                found.convert(place, self.values[:, at], reader.doubts.get(place, ""))
        if self.peers.is_local:
            self._agree(found)
        if questions := [*found.questions, *reader.questions]:
            raise undecided(self.settings, *questions)
        self.data, self.sentences = data, sentence_columns.read(table, self.columns)
        self.times = found.times
        self.columns.kept.update(self.times)  # they are no ids, even if they all differ

    def _agree(self, texts: TextColumns) -> None:
        """With `data.local`: agree on labels, parts and marks, and ask about possible ids."""
        columns, decimal = self.columns, self.table.decimal
        for place, column in zip([*columns.features, *columns.labels], self.values.T, strict=True):
            if place in self.texts and place in (*columns.labels, columns.part):
                names = self.texts[place].names
                numbers = (
                    self.table.number(one) for one in names if dialect.is_number(one, decimal)
                )
                if place != columns.part and self.wanted != FLAGS:
                    agreement.check_classes(
                        self.settings, self.spread, columns.title(place), column, numbers
                    )
                texts.share(place, column)
            elif place not in (*self.texts, *texts.times, *columns.kept, *columns.labels):
                question = agreement.about_ids(self.settings, self.spread, columns, place, column)
                texts.questions += [question] if question else []
        marks = sum(self.peers.gather("columns", self.marks), Counter[str]())
        self.marks = Counter(dict(sorted(marks.items())))

    def cycles(self, at: int) -> list[str]:
        """Those of `dates.CYCLES` that vary in a column of times, by its index in `values`."""
        times = self.values[~np.isnan(self.values[:, at]), at]
        found = []
        for cycle in dates.CYCLES:
            own = np.unique(dates.positions(times, cycle)).tolist()
            if self.peers.any("checks", len(own) > 1) or self.peers.union("extremes", own)[1:]:
                found.append(cycle)
        return found

    def keep(self, wanted: np.ndarray) -> None:
        """Remove the other samples, without a copy of all values. wanted: bool [samples]."""
        self.spread.keep(wanted)
        if not wanted.all():
            rows, step = np.flatnonzero(wanted), max(1, _MOVED_VALUES // self.values.shape[1])
            for first in range(0, len(rows), step):
                moved = self.values[rows[first : first + step]]
                self.values[first : first + len(moved)] = moved
            self.values = self.values[: len(rows)]

    def title(self, at: int) -> str:
        """The name of a feature for messages, by its index in `values`."""
        return self.columns.title(self.columns.features[at])
