"""Reads the files of a source of tables. All functions raise TableError and UsageError."""

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from healmpi.datasets.arrow import values
from healmpi.datasets.arrow.piece import Piece
from healmpi.datasets.formats.options import TableSettings
from healmpi.datasets.reading import Reading
from healmpi.datasets.tables.names import LABELS, folded
from healmpi.datasets.tables.summary import coded
from healmpi.datasets.user_files import Listing, UserFile, UserFiles
from healmpi.files.text_tables.dialect import TableError


class Source(NamedTuple):
    """Where tables come from.

    - files: a Listing if `data.train_split` and `data.test_split` may still choose among them
    - piece: reads a file
    - owner_column: a column that is no feature, since the files are the partitions by it
    """

    files: UserFiles | Listing
    piece: Callable[[Path, TableSettings], Piece]
    owner_column: str = ""


def read(reading: Reading, source: Source) -> tuple[UserFiles, dict[int, Piece], str]:
    """The files that are used, the pieces of those here by their indices, and `owner_column`."""
    settings = reading.settings
    listing = source.files
    files = listing if isinstance(listing, UserFiles) else listing.chosen(settings).assigned()
    files = files.with_test_file(settings)
    pieces = {}
    for index, file in files.here.items():
        with reading.peers.privately(file.path.name), _naming(files, file):
            pieces[index] = source.piece(file.path, settings).tidied(settings.drop)
    if isinstance(listing, Listing) and (hidden := _unlabelled(files, pieces, settings)):
        names = sorted({name for name, path in listing.named if path in hidden})
        others = [(name, path) for name, path in listing.named if name not in names]
        files, pieces, column = read(reading, source._replace(files=listing._replace(named=others)))
        return files.noting(dict.fromkeys(names, "it has no labels")), pieces, column
    has_sheets = any(piece.lines and not piece.separator for piece in pieces.values())
    if settings.sheet != "" and not reading.peers.any("checks", has_sheets):
        raise settings.refusal("sheet", f"expected '', since {files.name(0)} is no workbook")
    column = source.owner_column
    if settings.partitioner:
        files, pieces, column = _partitioned(reading, files, pieces)
    elif settings.partitioner_options:
        raise settings.refusal("partitioner_options", "expected none without data.partitioner")
    if all(bool(file.owner) != bool(file.is_test) for file in files.files):
        # Only the training files have owners, so the test files are those of all.
        marked = tuple(file._replace(is_public=not file.owner) for file in files.files)
        files = files._replace(files=marked)
    return files, pieces, column


@contextlib.contextmanager
def _naming(files: UserFiles, file: UserFile) -> Iterator[None]:
    try:
        yield
    except TableError as error:
        if len(files.files) == 1:
            raise
        raise TableError(f"{error} (in {file.path.name})") from error


def _unlabelled(files: UserFiles, pieces: dict[int, Piece], settings: TableSettings) -> set[Path]:
    """The files of the test split if it has no labels, and no option has named it; else none."""
    here = files.here.items()
    tests = {index: file.path for index, file in here if file.is_test and not file.is_public}
    if not tests or settings.test_split:
        return set()
    training = next(pieces[index] for index, file in here if not file.is_test)
    lack_labels = all(_lacks_labels(pieces[index], training, settings) for index in tests)
    return set(tests.values()) if lack_labels else set()


def _lacks_labels(test: Piece, train: Piece, settings: TableSettings) -> bool:
    """Whether the label column of a test split is absent, empty, or -1 unlike any label."""
    known = {*map(folded, settings.columns("label") or LABELS)}
    labels = [name for name in train.table.column_names if folded(name) in known]
    labels = labels or ([] if settings.label else [*train.classes()])
    if len(labels) != 1:
        return False
    (label,) = labels
    if label not in test.table.column_names:
        return folded(label) not in map(folded, test.table.column_names)
    if test.table.column_names.count(label) > 1:
        return False
    tested = test.table[label]
    trained = train.table[label]
    if not values.is_single(tested.type):
        return bool(tested.null_count == len(tested))
    cells = {*coded(values.cells(tested)).tolist()} - {""}
    is_class = label not in test.classes() and "-1" in coded(values.cells(trained)).texts
    return not cells or (cells == {"-1"} and not is_class)


def _partitioned(
    reading: Reading, files: UserFiles, pieces: dict[int, Piece]
) -> tuple[UserFiles, dict[int, Piece], str]:
    """Flower's partitions of all training files, as files of owners."""
    from healmpi.datasets.arrow import flower

    settings = reading.settings
    try:
        partitioner = flower.partitioner_named(settings.partitioner, settings.partitioner_options)
    except TableError as error:
        raise settings.refusal("partitioner", f"expected {error}") from error
    if reading.peers.is_local:
        raise settings.refusal("partitioner", "expected '' with data.local = true")
    if settings.owner != "":
        raise settings.refusal("owner", "expected '', since the partitions are the owners")
    tests = {index: file._replace(owner="") for index, file in files.here.items() if file.is_test}
    training = [piece for index, piece in pieces.items() if index not in tests]
    partitions = flower.divided(partitioner, training, settings.partitioner_shuffle)
    owners = [
        UserFile(Path(f"partition {number}"), str(number), is_test=False if tests else None)
        for number in range(len(partitions))
    ]
    divided = dict(enumerate([*partitions, *(pieces[index] for index in tests)]))
    files = files._replace(files=(*owners, *tests.values()))
    return files, divided, flower.owner_column(partitioner)
