"""Supplies the arrays of npz files, of npy files that belong together, and of a FileReader.

Pickled objects are never loaded, so a file cannot run code. Large samples stay on disk unless they
are compressed.
"""

from __future__ import annotations

import contextlib
import zipfile
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from healmpi.datasets import lazy_rows
from healmpi.datasets.arrays import choice, npy_files, storage
from healmpi.datasets.arrays.choice import Titles
from healmpi.datasets.arrays.named import NamedArrays, Part
from healmpi.datasets.arrays.storage import NPY, Arrays, Header
from healmpi.datasets.columns import IS_PUBLIC, OWNER, Columns, X, Y
from healmpi.datasets.data import EXTRAS
from healmpi.datasets.other_formats.advice import what_is
from healmpi.datasets.plan import TEST
from healmpi.datasets.reading import Reading
from healmpi.datasets.targets import TOKENS
from healmpi.datasets.user_files import UserFile, UserFiles
from healmpi.machine import memory
from healmpi.settings import UsageError
from healmpi.state import record

_MOST_MAPS = 256
"""A file with less than this part of a folder's bytes is read, since each map keeps a file open."""

_UNREADABLE = (OSError, EOFError, ValueError, RuntimeError, zipfile.BadZipFile, zlib.error)

Opener = Callable[[Reading, Path], Arrays]


@record
class _Layout(NamedTuple):
    """What a file has.

    - parts: for TRAIN and TEST, the `_type` of each column
    - left: names of unused arrays
    """

    parts: dict[int, dict[str, object]]
    left: Sequence[str]


class InMemory(Arrays):
    """The arrays that custom code has read."""

    def __init__(self, arrays: Mapping[str, Any]):
        self._arrays = arrays
        self.names = list(arrays)

    def header(self, name: str) -> Header | None:
        return None

    def read(self, name: str) -> Any:
        return np.asarray(self._arrays[name])


def paths_of(reading: Reading, path: Path) -> dict[str, Path]:
    """The npy files that a file stands for, by the names of their arrays; else the file, by ''."""
    if not npy_files.is_npy(path) or (path.is_file() and storage.is_archive(path)):
        return {"": path}
    return npy_files.beside(path, str(reading.settings.owner))


def of_numpy(reading: Reading, path: Path) -> Arrays:
    """Open an npz file, or an npy file with those beside it. Raises UsageError and OSError."""
    paths = paths_of(reading, path)
    for name, member in paths.items():
        with member.open("rb") as raw:
            is_npy = raw.read(len(storage.MAGIC)) == storage.MAGIC
        if is_npy if name else zipfile.is_zipfile(member):
            continue
        actual = what_is(member) or "in a different format"
        if name:
            raise reading.refused(f"expected a file from numpy.save; {member.name} is {actual}")
        if is_npy:
            actual = f"a single array from numpy.save; give its name the ending {NPY}"
        raise reading.refused(f"expected an npz file written by numpy.savez; this is {actual}")
    return storage.opened(paths)


def arrays_in(reading: Reading, files: UserFiles, opener: Opener, may_map: bool) -> NamedArrays:
    """The arrays of this rank's files, joined by part. Raises UsageError.

    - may_map: whether large arrays may stay on disk
    """
    mapped = _large(reading, files) if may_map else set()
    if files.is_single and not reading.settings.folder:
        return _arrays_of_file(reading, files.files[0], opener, bool(mapped))
    if files.owners and reading.settings.owner != "":
        allowed = "the folder already has one file per owner; leave this option empty"
        raise reading.settings.refusal("owner", allowed)

    pieces: dict[int, list[dict[str, Any]]] = {}
    layouts = {}
    owners = files.owner_numbers
    for index, file in files.here.items():
        own = _arrays_of_file(reading, file, opener, index in mapped)
        reading.require(
            file.is_test is None or len(own.parts) == 1,
            f"expected training or test samples in {file.path.name}, not both",
        )
        layouts[index] = _Layout({}, own.left)
        for number, part in enumerate(own.parts, TEST if file.is_test else 0):
            arrays = dict(part.columns.arrays)
            rows = part.x.shape[:1]
            if files.owners or reading.settings.owner != "":
                arrays.setdefault(OWNER, np.full(rows, owners[index]))
            arrays[IS_PUBLIC] = np.full(rows, file.is_public)
            pieces.setdefault(number, []).append(arrays)
            layouts[index].parts[number] = {name: _type(array) for name, array in arrays.items()}
    layouts = reading.peers.merged("columns", layouts)
    _check_layouts(reading, files, layouts)

    unused = [name for layout in layouts.values() for name in layout.left]
    parts = [_joined(pieces[number], number == TEST) for number in sorted(pieces)]
    return NamedArrays(parts, list(dict.fromkeys([*files.left, *unused])), files)


def count_labels(reading: Reading, files: UserFiles, opener: Opener) -> int:
    """The number of training samples here, without reading them. Raises UsageError."""
    shapes = []
    for file in files.here.values():
        if not file.is_test:
            with _opened(reading, file, opener) as (stored, parts):
                shapes.append(_shape(reading, stored, parts[0][Y]) or (0,))
    if not shapes:
        return 0
    # Labels can also be one long row.
    return max([sum(shape[0] for shape in shapes), *shapes[0][1:]])


def _large(reading: Reading, files: UserFiles) -> set[int]:
    """The indices of the files that are worth a memory map."""
    sizes = {
        index: sum(path.stat().st_size for path in paths_of(reading, file.path).values())
        for index, file in files.here.items()
    }
    total = sum(sizes.values())
    if total < lazy_rows.LEAST_MAPPED_BYTES:
        return set()
    return {index for index, size in sizes.items() if size * _MOST_MAPS >= total}


@contextlib.contextmanager
def _opened(
    reading: Reading, file: UserFile, opener: Opener
) -> Iterator[tuple[Arrays, list[Titles]]]:
    """Context manager: the arrays of a file, and which are used. Raises only UsageError."""
    try:
        with opener(reading, file.path) as stored:
            parts = choice.chosen(
                reading,
                stored.names,
                axes_of=lambda name: len(_shape(reading, stored, name)),
                are_files=isinstance(stored, storage.Singles),
                is_public=file.is_public,
            )
            yield stored, parts
    except UsageError:
        raise
    except _UNREADABLE as error:
        raise reading.refused(f"expected a readable, complete file ({error})") from error


def _arrays_of_file(
    reading: Reading, file: UserFile, opener: Opener, is_mapped: bool
) -> NamedArrays:
    """is_mapped: whether samples, and tokens to predict, stay on disk if they can."""
    large = {X, *EXTRAS, Y} if reading.wanted == TOKENS else {X, *EXTRAS}
    arrays: dict[str, Any] = {}
    parts = []
    with _opened(reading, file, opener) as (stored, chosen):
        copies = 2 if len(chosen) == 1 else 1  # splitting the samples copies them
        for titles in chosen:
            for column, name in titles.items():
                if name not in arrays:
                    on_disk = _mapped(stored, name) if is_mapped and column in large else None
                    arrays[name] = (
                        _read(reading, stored, name, copies) if on_disk is None else on_disk
                    )
            parts.append(
                Part(Columns({column: arrays[name] for column, name in titles.items()}), titles)
            )
        return NamedArrays(parts, [name for name in stored.names if name not in arrays])


def _mapped(stored: Arrays, name: str) -> lazy_rows.FixedRows | None:
    header = stored.header(name)
    if header is None or len(header.shape) < 2:
        return None
    array = stored.mapped(name, header, verify=True)
    return None if array is None else lazy_rows.fixed(array)


def _shape(reading: Reading, stored: Arrays, name: str) -> tuple[int, ...]:
    return (stored.header(name) or _read(reading, stored, name, copies=1)).shape


def _read(reading: Reading, stored: Arrays, name: str, copies: int) -> np.ndarray:
    """An array in memory. copies: how often it will be there, at least."""
    if header := stored.header(name):
        memory.require(copies * header.nbytes, f"the array {name}")
    try:
        array = stored.read(name)
    except ValueError as error:
        if header:
            raise
        advice = "save texts with array.astype(str), and numbers as numbers"
        raise reading.refused(
            f"{name} cannot be read without pickle ({error}); {advice}"
        ) from error
    reading.require(isinstance(array, np.ndarray), f"expected numbers; {name} is not an array")
    reading.require(array.dtype.kind in "buifUS", f"expected numbers; {name} is {array.dtype}")
    return array


def _type(array: np.ndarray) -> object:
    """Type and shape of an array's entries. Strings of any length count as one type."""
    return array.dtype.kind if array.dtype.kind in "US" else array.dtype, array.shape[1:]


def _check_layouts(reading: Reading, files: UserFiles, layouts: Mapping[int, _Layout]) -> None:
    """Raise UsageError unless the arrays of the files can be joined."""
    first_with_part: dict[int, int] = {}
    for index, layout in layouts.items():
        for part, types in layout.parts.items():
            first = first_with_part.setdefault(part, index)
            reading.require(
                types == layouts[first].parts[part],
                "expected arrays of the same type and shape in all files; those in "
                f"{files.files[index].path.name} differ from those in {files.files[first].path.name}",
            )
    tested = {files.files[index].owner for index in layouts if TEST in layouts[index].parts}
    if reading.peers.is_local and tested - {""}:
        lacking = ", ".join(owner for owner in files.owners if owner not in tested)
        reading.require(
            not lacking, f"expected a test part of each owner or none; {lacking} has none"
        )


def _joined(pieces: Sequence[Mapping[str, Any]], is_test: bool) -> Part:
    """The columns of several files, one after another."""
    arrays = {name: lazy_rows.joined([piece[name] for piece in pieces]) for name in pieces[0]}
    return Part(Columns(arrays), {name: f"{name} (test)" if is_test else name for name in arrays})
