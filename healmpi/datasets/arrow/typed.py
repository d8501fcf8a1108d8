"""What the types of a table's columns say, before the columns are handed on."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from healmpi.datasets import corrections
from healmpi.datasets.arrow import arrays, flat, labels, values
from healmpi.datasets.arrow.piece import Piece
from healmpi.datasets.formats.options import TableSettings
from healmpi.datasets.reading import Reading
from healmpi.datasets.user_files import UserFiles
from healmpi.files.text_tables.dialect import TableError
from healmpi.state import record

_OF_FEATURES = ("missing", "keep", "categories", "dates", "text")


@record
class Facts(NamedTuple):
    """What the first file with types shows. The defaults are those of text tables.

    - label: the label column, if it is clear; classes: the names that its numbers stand for
    - samples: the column with whole samples, if there is one
    - entries: for each column of records or lists, the columns that it becomes
    - categorical: the columns whose type in any file says that they have unordered categories
    - left: what was left out of all files, for the description of the data
    """

    label: str = ""
    classes: Sequence[str] = ()
    samples: str = ""
    entries: Mapping[Any, Sequence[str]] = {}
    categorical: Sequence[str] = ()
    left: Sequence[str] = ()

    def applied_to(self, settings: TableSettings) -> TableSettings:
        """The options with the label, and with the entries of the columns that they name."""
        if not settings.columns("label"):
            settings = replace(settings, label=self.label)
        if not self.entries.keys().isdisjoint(settings.columns("label")):
            settings = replace(settings, label=self._expanded(settings.columns("label")))
        marks = tuple(mark for given in settings.missing for mark in self._marks(given))
        return replace(settings, keep=self._expanded(settings.keep), missing=marks)

    def _expanded(self, columns: Iterable[str | int]) -> tuple[str | int, ...]:
        return tuple(entry for column in columns for entry in self.entries.get(column, [column]))

    def _marks(self, given: str | float) -> Sequence[str | float]:
        column, _, mark = str(given).rpartition("=")
        return [f"{entry}={mark}" for entry in self.entries.get(column, ())] or [given]


def facts_of(reading: Reading, files: UserFiles, pieces: Mapping[Path, Piece]) -> Facts:
    """The same facts on all ranks. Raises TableError and UsageError."""
    with_types = [index for index, file in files.here.items() if file.path in pieces]
    own = {index: _of_piece(reading, pieces[files.files[index].path]) for index in with_types[:1]}
    facts = next(iter(reading.peers.merged("columns", own).values()), Facts())
    if any(piece.classes(facts.label) not in ([], facts.classes) for piece in pieces.values()):
        raise TableError(f"the same classes in the same order in {facts.label} of all files")
    left = reading.peers.union(
        "description", (text for piece in pieces.values() for text in piece.left)
    )
    categorical = reading.peers.union(
        "columns", (name for piece in pieces.values() for name in _categorical(piece))
    )
    return facts._replace(categorical=categorical, left=left)


def _of_piece(reading: Reading, piece: Piece) -> Facts:
    settings = reading.settings
    label = labels.declared(piece, settings, reading.wanted)
    samples = arrays.sample_column(piece, settings, label)
    if samples and any(getattr(settings, name) for name in _OF_FEATURES):
        corrections.record(corrections.TABLE_OPTIONS)
    if samples and settings.text == "":
        return Facts(label, piece.classes(label), samples)
    return Facts(
        label,
        piece.classes(label),
        entries=flat.entries_of(piece, reading.wanted),
    )


def _categorical(piece: Piece) -> list[str]:
    import pyarrow as pa

    return [
        field.name
        for field in piece.table.schema
        if pa.types.is_dictionary(field.type)
        and values.is_text(field.type.value_type)
        and not field.type.ordered
    ]
