"""Reads the arrays of npz files, of npy files that belong together, and of a FileReader."""

import contextlib
import zipfile
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from healmpi.datasets import lazy_rows
from healmpi.datasets.arrays import loading, names, npy_files, storage, targets
from healmpi.datasets.arrays.names import OWNER, X, Y
from healmpi.datasets.arrays.storage import Stored
from healmpi.datasets.assembly import Meaning, Part
from healmpi.datasets.data import EXTRAS, Dataset
from healmpi.datasets.reading import Reading
from healmpi.datasets.targets import TOKENS
from healmpi.datasets.user_files import UserFile, UserFiles, numbered
from healmpi.files.text_tables.packed import CONVERT
from healmpi.settings import UsageError
from healmpi.state import record

_MOST_MAPS = 256
"""A file with less than this part of a folder's bytes is read, since each map keeps a file open."""

_UNREADABLE = (OSError, EOFError, ValueError, RuntimeError, zipfile.BadZipFile, zlib.error)

Opener = Callable[[Path], Mapping[str, Any]]
"""Returns the arrays of a file by their names: Stored, or in memory."""


@record
class _Layout(NamedTuple):
    """What a file has. types: by `is_test`, those of its arrays; left: names of unused arrays."""

    types: dict[bool, dict[str, object]]
    left: Sequence[str]


def paths_of(reading: Reading, path: Path) -> dict[str, Path]:
    """The npy files that a file stands for, by the names of their arrays; else the file, by ''."""
    if not npy_files.is_npy(path) or zipfile.is_zipfile(path):
        return {"": path}
    return npy_files.beside(path, str(reading.settings.owner))


def of_numpy(reading: Reading, path: Path) -> dict[str, Stored]:
    """The arrays of an npz file, or of an npy file and those beside it."""
    paths = paths_of(reading, path)
    if "" not in paths:
        return {name: Stored(member) for name, member in paths.items()}
    reading.require(zipfile.is_zipfile(path), f"expected an npz file from numpy.savez; {CONVERT}")
    return storage.in_archive(path)


def load(reading: Reading, files: UserFiles, opener: Opener, may_map: bool, seed: int) -> Dataset:
    """The data set. may_map: whether large arrays may stay on disk. Raises UsageError."""
    if files.owners and reading.settings.owner != "":
        allowed = "the folder already has one file per owner; leave this option empty"
        raise reading.settings.refusal("owner", allowed)
    mapped = _large(reading, files) if may_map else set()
    pieces: dict[bool, list[Part]] = {}
    layouts = {}
    numbers = files.owner_numbers
    for index, file in files.here.items():
        with _opened(reading, file, opener) as (stored, chosen):
            own = _parts(reading, file, _read(reading, stored, chosen, index in mapped), chosen)
        used = {name for titles in chosen for name in titles.values()}
        types = {is_test: _types(part) for is_test, part in own.items()}
        layouts[index] = _Layout(types, [name for name in stored if name not in used])
        for is_test, part in own.items():
            owners = np.full(len(part.x), numbers[index]) if files.owners else part.owners
            pieces.setdefault(is_test, []).append(part._replace(owners=owners))
    layouts = reading.peers.merged("columns", layouts)
    _check_layouts(reading, files, layouts)
    parts = [Part.joined(pieces[is_test]) for is_test in sorted(pieces)]
    if not files.is_single or reading.settings.folder:
        # Each file may have other names for its arrays.
        parts = [
            part._replace(x_name=X + suffix, y_name=Y + suffix)
            for part, suffix in zip(parts, ("", " (test)"), strict=False)
        ]
    meaning = Meaning(notes=files.notes)
    if files.owners:
        meaning = replace(meaning, owners=files.owners, file_order=files.file_order(reading))
    elif parts[0].owners is not None:
        parts, owner_names = _with_numbered_owners(parts, files.files[-1].is_public)
        meaning = replace(meaning, owners=owner_names)
    unused = (name for layout in layouts.values() for name in layout.left)
    left = [*dict.fromkeys([*files.left, *unused])]
    return loading.load(reading, parts, meaning, seed, reading.settings.channels, left)


def count_labels(reading: Reading, files: UserFiles, opener: Opener) -> int:
    """The number of training samples here, without reading them. Raises UsageError."""
    count = 0
    for file in (file for file in files.here.values() if not file.is_test):
        with _opened(reading, file, opener) as (stored, chosen):
            shape = stored[chosen[0][Y]].shape or (0,)
        count += max(shape[:2]) if shape[0] == 1 else shape[0]  # labels can be one long row
    return count


def _large(reading: Reading, files: UserFiles) -> set[int]:
    """The indices of the files that are worth a memory map."""
    sizes = {
        index: sum(path.stat().st_size for path in paths_of(reading, file.path).values())
        for index, file in files.here.items()
    }
    total = sum(sizes.values())
    is_large = total >= lazy_rows.LEAST_MAPPED_BYTES
    return {index for index, size in sizes.items() if is_large and size * _MOST_MAPS >= total}


@contextlib.contextmanager
def _opened(
    reading: Reading, file: UserFile, opener: Opener
) -> Iterator[tuple[Mapping[str, Any], list[dict[str, str]]]]:
    """Context manager: the arrays of a file, and which are used. Raises only UsageError."""
    try:
        with reading.peers.privately(file.path.name):
            stored = opener(file.path)
        yield stored, names.chosen(reading, stored, file.is_public)
    except UsageError:
        raise
    except _UNREADABLE as error:
        allowed = f"expected a readable, complete file ({error}), unlike {file.path.name}"
        with reading.peers.privately(file.path.name):  # numpy quotes what it cannot read
            raise reading.refused(allowed) from error


def _read(
    reading: Reading, stored: Mapping[str, Any], chosen: Sequence[dict[str, str]], is_mapped: bool
) -> dict[str, Any]:
    """The chosen arrays by name. is_mapped: whether samples, and tokens to predict, stay on disk."""
    large = {X, *EXTRAS, Y} if reading.wanted == TOKENS else {X, *EXTRAS}
    copies = 2 if len(chosen) == 1 else 1  # splitting the samples copies them
    roles = {name: role for titles in chosen for role, name in titles.items()}
    arrays = {}
    for name, role in roles.items():
        array = stored[name]
        if isinstance(array, Stored):
            may_map = is_mapped and role in large and len(array.shape) > 1
            array = array.read(name, may_map, copies)
            array = lazy_rows.fixed(array) if may_map and not array.flags.writeable else array
        reading.require(array.dtype.kind in "buifUS", f"expected numbers; {name} is {array.dtype}")
        arrays[name] = array
    return arrays


def _parts(
    reading: Reading, file: UserFile, arrays: Mapping[str, Any], chosen: Sequence[dict[str, str]]
) -> dict[bool, Part]:
    """The parts of a file, by whether they are the test part."""
    allowed = f"expected training or test samples in {file.path.name}, not both"
    reading.require(file.is_test is None or len(chosen) == 1, allowed)
    parts = {}
    for is_test, titles in zip((bool(file.is_test), True), chosen, strict=False):
        own = {role: arrays[name] for role, name in titles.items()}
        extras = {name: own[name] for name in EXTRAS if name in own}
        part = Part(own[X], own[Y], own.get(OWNER), extras, x_name=titles[X], y_name=titles[Y])
        loading.check_shape(reading, part, f" in {file.path.name}" if file.owner else "")
        if part.owners is not None and part.owners.shape != part.x.shape[:1]:
            allowed = f"expected an owner for each sample of {part.x_name}"
            raise reading.refused(f"{allowed}, not the shape {part.owners.shape}")
        parts[is_test] = part
    return parts


def _types(part: Part) -> dict[str, object]:
    """Type and shape of the entries of each array. Strings of any length count as one type."""
    arrays = {X: part.x, Y: part.y, OWNER: part.owners, **part.extras}
    return {
        role: (array.dtype.kind if array.dtype.kind in "US" else array.dtype, array.shape[1:])
        for role, array in arrays.items()
        if array is not None
    }


def _check_layouts(reading: Reading, files: UserFiles, layouts: Mapping[int, _Layout]) -> None:
    """Raise UsageError unless the arrays of the files can be joined."""
    firsts: dict[bool, int] = {}
    for index, layout in layouts.items():
        for is_test, types in layout.types.items():
            first = firsts.setdefault(is_test, index)
            if types != layouts[first].types[is_test]:
                raise reading.refused(
                    "expected arrays of the same type and shape in all files; those in "
                    f"{files.name(index)} differ from those in {files.name(first)}"
                )
    tested = {files.files[index].owner for index in layouts if True in layouts[index].types}
    lacking = ", ".join(owner for owner in files.owners if owner not in tested)
    if reading.peers.is_local and tested - {""} and lacking:
        raise reading.refused(f"expected a test part of each owner or none; {lacking} has none")


def _with_numbered_owners(parts: list[Part], is_public: bool) -> tuple[list[Part], list[str]]:
    """The parts with numbers in place of the owners that an array names, and these names."""
    cells = [targets.as_text(part.owners) for part in parts if part.owners is not None]
    distinct, places = np.unique(np.concatenate(cells), return_inverse=True)
    owners, numbers = numbered(distinct.tolist())
    of_parts: list[Any] = np.split(numbers[places], [len(parts[0].x)])
    if parts[-1].owners is None:
        of_parts[1] = np.full(len(parts[-1].x), -1) if is_public else None
    return [part._replace(owners=own) for part, own in zip(parts, of_parts, strict=False)], owners
