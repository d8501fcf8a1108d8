"""Takes any source of tables to a Dataset: files, named columns, plan, assembly.

Reading takes about 12 bytes for each cell. A file of Parquet, JSON or a workbook is also in memory
as a whole meanwhile.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path

from healmpi.datasets.arrow import arrays, flower, labels, typed
from healmpi.datasets.arrow.flat import Flat
from healmpi.datasets.arrow.piece import Piece
from healmpi.datasets.assembly import assemble
from healmpi.datasets.data import Dataset
from healmpi.datasets.formats.options import TableSettings
from healmpi.datasets.images import decoding
from healmpi.datasets.plan import Planned
from healmpi.datasets.reading import Reading
from healmpi.datasets.tables import (
    agreement,
    habits,
    planning,
    sentence_columns,
    sources,
    whole_samples,
)
from healmpi.datasets.tables.cells import Types
from healmpi.datasets.tables.decisions import Question, decided, undecided
from healmpi.datasets.tables.joined import Joined, joined, naming
from healmpi.datasets.tables.layout import Layout
from healmpi.datasets.tables.samples import Samples
from healmpi.datasets.tables.sources import Source
from healmpi.datasets.tables.table import Table
from healmpi.datasets.tables.whole_samples import WholeColumns
from healmpi.datasets.user_files import UserFile, UserFiles
from healmpi.files.text_tables.dialect import DoubtfulNumbers, TableError
from healmpi.settings import UsageError

Pieces = Mapping[Path, Piece]
"""The tables with types among the files that are here."""


def load(reading: Reading, source: Source, seed: int) -> Dataset:
    """The data set. One UsageError lists all that the user must decide."""

    def attempt(answered: Reading) -> Dataset:
        # All ranks must get the same question, since they read again with its answer.
        with reading.peers.together():
            return assemble(answered, planned(answered, source), seed)

    data = decided(reading, attempt)
    return decoding.read_once(data) if data.train_x.ndim == 4 else data


def planned(reading: Reading, source: Source) -> Planned:
    """The plan of a source, and its named columns. Raises UsageError."""
    with refusing(reading):
        files, pieces = _read(reading, source)
        _check_sheet(reading, files, pieces)
        owner_column = source.owner_column
        if reading.settings.partitioner:
            files, pieces, owner_column = _partitioned(reading, files, pieces)
        elif reading.settings.partitioner_options:
            raise reading.settings.refusal(
                "partitioner_options", "expected none without data.partitioner"
            )
        if pieces:
            files = _with_public_test(files)

        reading = _dropping(reading, [owner_column])
        facts = typed.facts_of(reading, files, pieces)
        reading = replace(reading, settings=facts.applied_to(reading.settings))
        files = files._replace(left=(*files.left, *facts.left))

        whole = None
        if facts.samples:
            whole = arrays.supplied(reading, files, pieces, facts.samples, facts.label)
            reading = _dropping(reading, _not_in_all(pieces))  # they would be left out anyway
        table = _joined(reading, files, pieces, whole)
        samples = Samples(
            reading,
            table,
            _layout(reading, table, whole),
            Types(facts.categorical, exact=whole.texts if whole else ()),
        )
        plan, columns = planning.planned(samples, whole)
    return Planned(replace(plan, targets=labels.with_names(plan.targets, facts.classes)), columns)


def lacks_sentences(reading: Reading, source: Source) -> bool:
    """Whether the first lines show that a model for numbers would learn from no sentences."""
    try:
        files, pieces = _read(reading, source)
        return not _layout(reading, _joined(reading, files, pieces, None), None).sentences
    except UsageError, TableError:
        return False  # `load` reports it


@contextlib.contextmanager
def refusing(reading: Reading) -> Iterator[None]:
    """Context manager: a TableError becomes a UsageError."""
    try:
        yield
    except DoubtfulNumbers as error:
        # Where semicolons separate the columns, 1.234 is mostly a thousand, too.
        mark = "," if "." in error.cell else "."
        question = Question(
            problem=f"the decimal mark is ambiguous: {error}",
            ways="use '.' or ','",
            answer={"decimal": mark},
            effect=f"{mark!r} as the decimal mark",
            option="decimal",
        )
        raise undecided(reading.settings, question) from error
    except TableError as error:
        raise reading.refused(f"expected {error}") from error


def _read(reading: Reading, source: Source) -> tuple[UserFiles, Pieces]:
    """The files that are used, and their pieces. A test split without labels is left out."""
    settings = reading.settings
    if isinstance(source.files, UserFiles):
        files = source.files.with_test_file(settings)
        return files, _pieces(settings, source, files, {})

    listing = sources.chosen_splits(source.files, settings)
    pieces: Pieces = {}
    notes: list[str] = []
    while True:
        files = sources.assigned(listing).with_test_file(settings)
        pieces = _pieces(settings, source, files, pieces)
        hidden = _tests_without_labels(reading, files, pieces)
        if not hidden:
            return files._replace(notes=(*files.notes, *notes)), pieces
        listing = listing._replace(
            named=[(name, path) for name, path in listing.named if path not in hidden]
        )
        splits = sorted({name for name, path in source.files.named if path in hidden})
        notes.append(f"{' and '.join(splits)} is left out, since it has no labels")


def _pieces(settings: TableSettings, source: Source, files: UserFiles, known: Pieces) -> Pieces:
    pieces = {}
    for file in files.here.values():
        with naming(file.path) if len(files.files) > 1 else contextlib.nullcontext():
            if file.path in known:
                pieces[file.path] = known[file.path]
            elif (piece := source.piece(file.path, settings)) is not None:
                pieces[file.path] = sources.tidied(piece, settings)
    return pieces


def _check_sheet(reading: Reading, files: UserFiles, pieces: Pieces) -> None:
    has_sheets = any(piece.rows is not None for piece in pieces.values())
    if reading.settings.sheet != "" and not reading.peers.any("checks", has_sheets):
        raise reading.settings.refusal(
            "sheet", f"expected '', since {files.name(0)} is no workbook"
        )


def _tests_without_labels(reading: Reading, files: UserFiles, pieces: Pieces) -> list[Path]:
    tests = [file.path for file in files.files if file.is_test and not file.is_public]
    training = next(file.path for file in files.files if not file.is_test)
    if not tests or not {training, *tests} <= pieces.keys():
        return []
    label = labels.declared(pieces[training], reading.settings, reading.wanted)
    are_hidden = (labels.are_hidden(pieces[path], pieces[training], label) for path in tests)
    return tests if label and all(are_hidden) else []


def _partitioned(
    reading: Reading, files: UserFiles, pieces: Pieces
) -> tuple[UserFiles, Pieces, str]:
    """Flower's partitions of all training files, as files of owners; and `Source.owner_column`."""
    settings = reading.settings
    partitioner = flower.partitioner_named(settings.partitioner, settings.partitioner_options)
    if reading.peers.is_local:
        raise settings.refusal("partitioner", "expected '' with data.local = true")
    if settings.owner != "":
        raise settings.refusal("owner", "expected '', since the partitions are the owners")
    training = [file.path for file in files.files if not file.is_test]
    if texts := [path.name for path in training if path not in pieces]:
        raise settings.refusal("partitioner", f"expected '', since {texts[0]} is a csv file")

    partitions = flower.divided(
        partitioner, [pieces[path] for path in training], settings.partitioner_shuffle
    )
    tests = [file._replace(owner="") for file in files.files if file.is_test]
    owners = [
        UserFile(Path(f"partition {number}"), str(number), is_test=False if tests else None)
        for number in range(len(partitions))
    ]
    divided = {file.path: piece for file, piece in zip(owners, partitions, strict=True)}
    divided |= {path: piece for path, piece in pieces.items() if path not in training}
    return files._replace(files=(*owners, *tests)), divided, flower.owner_column(partitioner)


def _with_public_test(files: UserFiles) -> UserFiles:
    """If only the training files have owners, the test files are those of all owners."""
    training = [file for file in files.files if not file.is_test]
    tests = [file for file in files.files if file.is_test]
    if not all(file.owner for file in training) or any(file.owner for file in tests):
        return files
    return files._replace(files=(*training, *(file._replace(is_public=True) for file in tests)))


def _not_in_all(pieces: Pieces) -> list[str]:
    names = [set(piece.table.column_names) for piece in pieces.values()]
    return sorted(set.union(*names) - set.intersection(*names))


def _dropping(reading: Reading, columns: list[str]) -> Reading:
    """The reading without these columns, unless an option says what becomes of them."""
    settings = reading.settings
    named = {
        "",
        *settings.drop,
        *settings.keep,
        *settings.columns("label"),
        settings.owner,
        settings.split,
    }
    further = [column for column in columns if column not in named]
    return replace(reading, settings=replace(settings, drop=(*settings.drop, *further)))


def _joined(
    reading: Reading, files: UserFiles, pieces: Pieces, whole: WholeColumns | None
) -> Joined:
    settings = reading.settings
    supplied = whole.titles.values() if whole else ()

    def table_of(path: Path, decimal: str) -> Table:
        if path in pieces:
            table = Flat(pieces[path], settings, reading.wanted, supplied).table(decimal)
        else:
            table = sources.text_table(path, settings, decimal)
        return table if whole else habits.without_units(settings, table, path.name)

    return joined(reading, files, table_of)


def _layout(reading: Reading, source: Joined, whole: WholeColumns | None) -> Layout:
    if whole is not None:
        return whole_samples.layout_of(reading, source.table, whole)
    if reading.peers.is_local:
        return agreement.layout_of(reading, source)
    return sentence_columns.layout_of(reading, source.table)
