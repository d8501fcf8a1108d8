"""Opens the arrays of npz and npy files. Pickled objects are never loaded, so no code can run."""

import contextlib
import math
import struct
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any, NamedTuple

import numpy as np
from numpy.lib import format as npy

from healmpi.machine import memory

MAGIC = b"\x93NUMPY"

_BEFORE_NAME = struct.Struct("<26xHH")
"""The head of a member of a zip file, which ends with the lengths of its name and extra field."""


class Stored(NamedTuple):
    """An array in an npy file, or in a member of an npz file. Raises the errors of numpy and zip."""

    path: Path
    member: zipfile.ZipInfo | None = None

    @property
    def shape(self) -> tuple[int, ...]:
        with self._opened() as file:
            return _header(file)[0]

    def read(self, name: str, may_map: bool = False, copies: int = 1) -> np.ndarray:
        """The array; as a read-only memory map if that is possible and allowed.

        - copies: how often it will be in memory otherwise, at least
        """
        with self._opened() as file:
            shape, is_fortran, dtype = _header(file)
            start = file.tell()
            size = math.prod(shape) * dtype.itemsize
            if dtype.hasobject:
                raise ValueError(f"{name} needs pickle; save texts with array.astype(str)")
            can_map = size > 0 and dtype.kind in "buif" and self._is_stored_whole(start + size)
            if not (may_map and can_map):
                memory.require(copies * size, f"the array {name}")
                file.seek(0)
                return npy.read_array(file, allow_pickle=False)
            while self.member and file.read(2**20):  # zipfile compares the checksum at the end
                pass
        order: Any = "F" if is_fortran else "C"
        return np.asarray(np.memmap(self.path, dtype, "r", self._offset() + start, shape, order))

    def _is_stored_whole(self, size: int) -> bool:
        """False for a member that is compressed, or has not so many bytes."""
        if self.member is None:
            return True
        return self.member.compress_type == zipfile.ZIP_STORED and self.member.file_size == size

    def _offset(self) -> int:
        """Where the npy file begins in the file on disk."""
        if self.member is None:
            return 0
        with self.path.open("rb") as raw:
            raw.seek(self.member.header_offset)
            lengths = _BEFORE_NAME.unpack(raw.read(_BEFORE_NAME.size))
            return int(raw.tell() + sum(lengths))

    @contextlib.contextmanager
    def _opened(self) -> Iterator[IO[bytes]]:
        if self.member is None:
            with self.path.open("rb") as file:
                yield file
        else:
            with zipfile.ZipFile(self.path) as archive, archive.open(self.member) as inner:
                yield inner


def in_archive(path: Path) -> dict[str, Stored]:
    """The arrays of an npz file by their names."""
    with zipfile.ZipFile(path) as archive:
        members = archive.infolist()
    return {member.filename.removesuffix(".npy"): Stored(path, member) for member in members}


def row_of_tokens(path: Path) -> np.ndarray | None:
    """The array of an npy file as a memory map, if it is one row of whole numbers."""
    with contextlib.suppress(OSError, ValueError), path.open("rb") as file:
        shape, _, dtype = _header(file)
        if len(shape) == 1 and shape[0] and dtype.kind in "iu":
            return Stored(path).read(path.name, may_map=True)
    return None


def _header(file: IO[bytes]) -> Any:
    """The shape, whether the order is that of Fortran, and the type."""
    is_old = npy.read_magic(file) == (1, 0)
    return npy.read_array_header_1_0(file) if is_old else npy.read_array_header_2_0(file)
