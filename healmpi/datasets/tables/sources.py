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
    tests = {
        index: file for index, file in files.here.items() if file.is_test and not file.is_public
    }
    if isinstance(listing, Listing) and tests and not settings.test_split:
        training = next(pieces[index] for index, file in files.here.items() if not file.is_test)
        if all(_lacks_labels(pieces[index], training, settings) for index in tests):
            hidden = {
                name
                for name, path in listing.named
                if path in {file.path for file in tests.values()}
            }
            others = listing._replace(
                named=[pair for pair in listing.named if pair[0] not in hidden]
            )
            files, pieces, column = read(reading, source._replace(files=others))
            return files.noting(dict.fromkeys(sorted(hidden), "it has no labels")), pieces, column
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
        files = files._replace(
            files=tuple(file._replace(is_public=not file.owner) for file in files.files)
        )
    return files, pieces, column


@contextlib.contextmanager
def _naming(files: UserFiles, file: UserFile) -> Iterator[None]:
    try:
        yield
    except TableError as error:
        if len(files.files) == 1:
            raise
        raise TableError(f"{error} (in {file.path.name})") from error


def _lacks_labels(test: Piece, train: Piece, settings: TableSettings) -> bool:
    """Whether the label column of a test split is absent, empty, or -1 unlike any label."""
    known = {*map(folded, settings.columns("label") or LABELS)}
    labels = [name for name in train.table.column_names if folded(name) in known]
    labels = labels or ([] if settings.label else [*train.classes()])
    if len(labels) != 1 or labels[0] not in test.table.column_names:
        return len(labels) == 1 and folded(labels[0]) not in map(folded, test.table.column_names)
    tested, trained = (piece.table[labels[0]] for piece in (test, train))
    if not values.is_single(tested.type):
        return bool(tested.null_count == len(tested))
    cells = {*coded(values.cells(tested)).tolist()} - {""}
    is_class = labels[0] not in test.classes() and "-1" in coded(values.cells(trained)).texts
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
    return (
        files._replace(files=(*owners, *tests.values())),
        divided,
        flower.owner_column(partitioner),
    )
