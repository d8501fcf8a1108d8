"""Reads all cells of a table as named columns, on which the plan is then inferred."""

from __future__ import annotations

from collections import Counter

import numpy as np

from healmpi.datasets.columns import FILE, IS_PUBLIC, Columns
from healmpi.datasets.formats.options import TableSettings
from healmpi.datasets.reading import Reading
from healmpi.datasets.tables import agreement, sentence_columns
from healmpi.datasets.tables.cells import CellReader, Types
from healmpi.datasets.tables.decisions import undecided
from healmpi.datasets.tables.joined import Joined
from healmpi.datasets.tables.layout import Layout
from healmpi.datasets.tables.spread import Spread
from healmpi.datasets.tables.text_columns import TextColumns
from healmpi.datasets.targets import FLAGS
from healmpi.settings import plural


class Samples:
    """The cells of a table, and what is known about them.

    - columns: by place, with FILE and IS_PUBLIC; its chosen rows are those that are still used
    - texts, units, marks: as in CellReader
    - times: the columns whose values are times (dates.py), with their order of day and month
    - comments: the number of lines that were skipped as comments, on all ranks
    - spread: counts the used rows of all ranks
    """

    def __init__(self, reading: Reading, source: Joined, layout: Layout, types: Types):
        """Read the table. Raises UsageError."""
        self.reading = reading
        self.settings: TableSettings = reading.settings
        self.peers = reading.peers
        self.table = source.table
        self.files = source.files
        self.layout = layout

        reader = CellReader(reading, source, layout, types)
        matrix = reader.read()
        self.texts = reader.texts
        self.units = reader.units
        self.marks = reader.marks
        self.comments = sum(self.peers.merged("numbers of samples", reader.comments).values())
        self.spread = Spread(self.peers, source.files, reader.rows)
        is_public = np.array([file.is_public for file in source.files.files])
        self.columns = Columns(
            arrays={FILE: self.spread.file_of_rows, IS_PUBLIC: is_public[self.spread.file_of_rows]},
            matrix=matrix,
            in_matrix={place: index for index, place in enumerate(layout.places)},
        )
        count = self.spread.size()
        self.settings.require(
            count > 1, f"the file has {plural(count, 'sample')}; at least 2 are needed"
        )

        self.times = self._convert_texts(reader)
        # Times are no ids, even if they all differ.
        self.layout = layout._replace(kept=layout.kept.union(self.times))
        self.columns = self.columns.adding(sentence_columns.read(self.table, layout))

    def __getitem__(self, place: int) -> np.ndarray:
        """The used cells of a column: numbers, or indices of its texts; NaN for a gap."""
        return self.columns[place]

    def keep(self, is_used: np.ndarray) -> None:
        """Use only some of the rows from now on."""
        self.spread.keep(is_used)
        self.columns = self.columns.only(is_used)

    def _convert_texts(self, reader: CellReader) -> dict[int, str]:
        """Make categories and times of texts. Returns `times`."""
        layout = self.layout
        if self.peers.is_local and reader.questions:
            raise undecided(self.settings, *reader.questions)  # other ranks do not know them
        converter = TextColumns(self.settings, layout, self.texts, self.marks, self.spread)
        for place in layout.features:
            if place in self.texts and place not in (layout.owner, layout.part):
                converter.convert(place, self[place], reader.doubts.get(place, ""))
        if self.peers.is_local:
            self._agree(converter)
        if questions := [*converter.questions, *reader.questions]:
            raise undecided(self.settings, *questions)
        return converter.times

    def _agree(self, converter: TextColumns) -> None:
        """With `data.local`: agree on labels, parts and marks, and ask about possible ids."""
        layout = self.layout
        settled = {*self.texts, *converter.times, *layout.kept, *layout.labels}
        for place in layout.places:
            if place in self.texts and place in (*layout.labels, layout.part):
                if place != layout.part and self.reading.wanted != FLAGS:
                    numbers = map(
                        self.table.number, filter(self.table.is_number, self.texts[place].names)
                    )
                    agreement.check_classes(
                        self.settings, self.spread, layout.title(place), self[place], numbers
                    )
                converter.share(place, self[place])
            elif place not in settled:
                question = agreement.about_ids(
                    self.settings, self.spread, layout, place, self[place]
                )
                if question:
                    converter.questions.append(question)
        marks = sum(self.peers.gather("columns", self.marks), Counter[str]())
        self.marks = Counter(dict(sorted(marks.items())))
