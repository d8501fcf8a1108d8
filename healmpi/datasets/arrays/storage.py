"""Opens the arrays of an npz file, or of npy files that belong together, by their names.

Arrays that are stored without compression can be memory-mapped. Pickled objects are never loaded.
"""

from __future__ import annotations

import math
import struct
import zipfile
from collections.abc import Mapping
from pathlib import Path
from typing import IO, Any, NamedTuple

import numpy as np

NPY = ".npy"

MAGIC = b"\x93NUMPY"

_BEFORE_NAME = struct.Struct("<26xHH")
"""The head of a member of a zip file, which ends with the lengths of its name and extra field."""


class Header(NamedTuple):
    """What the beginning of an npy file says. order: 'C' or 'F'; length: its own, in bytes."""

    shape: tuple[int, ...]
    order: Any
    dtype: np.dtype[Any]
    length: int

    @property
    def nbytes(self) -> int:
        """The size of the array in memory."""
        return math.prod(self.shape) * self.dtype.itemsize

    def mapped(self, path: Path, start: int = 0) -> np.ndarray:
        """The array as a read-only memory map. start: where its header begins in the file."""
        offset = start + self.length
        return np.asarray(np.memmap(path, self.dtype, "r", offset, self.shape, self.order))


def header_of(file: IO[bytes]) -> Header | None:
    """The header of an array of numbers that is not empty; None for other contents."""
    formats = np.lib.format
    readers = {(1, 0): formats.read_array_header_1_0, (2, 0): formats.read_array_header_2_0}
    try:
        shape, is_fortran, dtype = readers[formats.read_magic(file)](file)
    except KeyError, ValueError:
        return None  # reading the whole array reports the fault
    header = Header(shape, "F" if is_fortran else "C", dtype, file.tell())
    return header if dtype.kind in "buif" and header.nbytes else None


class Arrays:
    """Arrays by name; a context manager. Its methods raise the errors of numpy and zipfile.

    - names: the names of all arrays
    """

    names: list[str]

    def __enter__(self) -> Arrays:
        return self

    def __exit__(self, *error: object) -> None:
        pass

    def header(self, name: str) -> Header | None:
        """See `header_of`."""
        raise NotImplementedError

    def read(self, name: str) -> Any:
        """An array, in memory."""
        raise NotImplementedError

    def mapped(self, name: str, header: Header, verify: bool) -> np.ndarray | None:
        """An array as a memory map; None if it is compressed. verify: test its checksum, if any."""
        raise NotImplementedError


class Archive(Arrays):
    """The arrays of an npz file."""

    def __init__(self, path: Path):
        self._path = path
        self._file = np.load(path, allow_pickle=False)
        self.names = self._file.files

    def __exit__(self, *error: object) -> None:
        self._file.close()

    def _member(self, name: str) -> zipfile.ZipInfo:
        archive: zipfile.ZipFile = self._file.zip
        return archive.getinfo(name if name in archive.namelist() else name + NPY)

    def header(self, name: str) -> Header | None:
        with self._file.zip.open(self._member(name)) as file:
            return header_of(file)

    def read(self, name: str) -> Any:
        return self._file[name]

    def mapped(self, name: str, header: Header, verify: bool) -> np.ndarray | None:
        member = self._member(name)
        is_whole = member.file_size == header.length + header.nbytes
        if member.compress_type != zipfile.ZIP_STORED or not is_whole:
            return None
        with self._file.zip.open(member) as file:
            while verify and file.read(2**20):  # zipfile compares the checksum at the end
                pass
        with self._path.open("rb") as raw:
            raw.seek(member.header_offset)
            before = _BEFORE_NAME.size + sum(_BEFORE_NAME.unpack(raw.read(_BEFORE_NAME.size)))
        return header.mapped(self._path, member.header_offset + before)


class Singles(Arrays):
    """Arrays that are in an npy file each."""

    def __init__(self, paths: Mapping[str, Path]):
        self._paths = paths
        self.names = [*paths]

    def header(self, name: str) -> Header | None:
        with self._paths[name].open("rb") as file:
            return header_of(file)

    def read(self, name: str) -> Any:
        with self._paths[name].open("rb") as file:
            return np.lib.format.read_array(file, allow_pickle=False)

    def mapped(self, name: str, header: Header, verify: bool) -> np.ndarray | None:
        return header.mapped(self._paths[name])


def opened(paths: Mapping[str, Path]) -> Arrays:
    """The arrays of npy files by their names, or of the npz file with the name ''."""
    return Archive(paths[""]) if "" in paths else Singles(paths)


def is_archive(path: Path) -> bool:
    """Whether a file begins like an npz file, whatever its name is."""
    with path.open("rb") as file:
        return file.read(2) == b"PK"


def header_in(path: Path) -> Header | None:
    """The header of an npy file; None if there is no such file, or see `header_of`."""
    if not path.is_file():
        return None
    with path.open("rb") as file:
        return header_of(file)
