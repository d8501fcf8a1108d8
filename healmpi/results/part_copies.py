"""Copies the valid data of many parts into one nameless file, while each is open to be checked.

A part has all cycles of few nodes, and a block of the merged file few cycles of all nodes. So the
merge needs each part many times, but it cannot keep thousands of them open.
"""

import contextlib
import math
import shutil
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import IO, Any

import numpy as np

from .integrity import PlainGroup, row_bytes
from .packing import PACKED, pieces
from .part_file import PartFile
from .schema import ONCE, PART_COLUMNS

SPARE = 2
"""Parts are copied only as long as the disk had this many times their size left."""

_WRITTEN_ONCE = [path for path, column in PART_COLUMNS.items() if column.in_parts == ONCE]


class Copies:
    """The file with the copies. All methods raise OSError.

    - folder: where it is made
    """

    def __init__(self, folder: Path):
        self._room = shutil.disk_usage(folder).free // SPARE
        self._file = tempfile.TemporaryFile(dir=folder, buffering=4096)  # noqa: SIM115

    def has_room_for(self, path: Path) -> bool:
        return self._file.tell() + path.stat().st_size <= self._room

    def add(self, file: PartFile, committed: Mapping[str, int], finished: bool) -> PartFile:
        """The copy of a part. No copy may be read until all have been added."""
        tables: dict[str, Any] = {"": PlainGroup({})}
        for kind, path in PACKED.items():
            count, width = committed[kind], file.layout(kind).width
            blocks = (file.packed(kind, rows) for rows in pieces(0, count, width))
            tables[path] = self._write(blocks, (count, width), np.dtype(np.uint8))
        for path in _WRITTEN_ONCE:
            if finished or not path.startswith("models/"):
                table = file[path]
                blocks = (table[rows] for rows in pieces(0, table.shape[0], row_bytes(table)))
                tables[path] = self._write(blocks, table.shape, table.dtype)
        self._file.flush()
        return PartFile(None, tables, file.start_of_copy())

    def _write(
        self, blocks: Iterable[np.ndarray], shape: tuple[int, ...], dtype: np.dtype
    ) -> _Table:
        table = _Table(self._file, self._file.tell(), shape, dtype)
        for block in blocks:
            self._file.write(block.tobytes())
        return table

    def close(self) -> None:
        with contextlib.suppress(OSError):  # on a full disk, it tries once more to write
            self._file.close()


class _Table:
    """A table in the file of the copies. It is read by ranges of rows."""

    __slots__ = ("_file", "_offset", "dtype", "shape")

    def __init__(self, file: IO[bytes], offset: int, shape: tuple[int, ...], dtype: np.dtype):
        self._file, self._offset, self.shape, self.dtype = file, offset, shape, dtype

    def __getitem__(self, index: slice | tuple[slice, ...]) -> np.ndarray:
        rows, *others = index if isinstance(index, tuple) else (index,)
        wanted, row = range(self.shape[0])[rows], self.shape[1:]
        size = math.prod(row) * self.dtype.itemsize
        self._file.seek(self._offset + wanted.start * size)
        values = np.frombuffer(self._file.read(len(wanted) * size), self.dtype)
        return values.reshape(len(wanted), *row)[:, *others]
