"""Appends rows to the log of a peer, so that a kill or a full disk never damages it.

HDF5 only lays the file out, with spare rows. Rows are written straight into their places, and then
counted in COMMITTED. When a table is full, a larger file replaces the old one.
"""

import contextlib
import io
import os
import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import h5py
import numpy as np

from healmpi.files.atomic import write_whole
from healmpi.files.locks import ProcessLock, Taken
from healmpi.results import ResultsError, peer_log
from healmpi.results.integrity import root_text
from healmpi.results.peer_log import COMMITTED, TABLES
from healmpi.results.schema import PEER_SCHEMA

SPARE_ROWS = 256

_ZEROS = memoryview(bytes(2**16))


class LogWriter:
    """The only writer of a log, which is created or continued. Raises ResultsError and OSError.

    - lives: how often a peer has started with this log before
    - names: those of the figures in it
    """

    def __init__(self, path: Path):
        self._path, self._lock_path = path, path.with_name(path.name + ".lock")
        self._committed = np.zeros((len(TABLES), 2), "<i8")
        self.lives, self.names = 0, list[bytes]()
        path.parent.mkdir(parents=True, exist_ok=True)
        self._lock = _lock(self._lock_path)
        try:
            if path.exists() and (path.stat().st_size or not path.is_file()):
                self._continue()
            self._rewrite(self._committed[:, 0] + SPARE_ROWS)
        except BaseException:
            self._unlock()
            raise

    def _continue(self) -> None:
        with peer_log.opened(self._path) as (file, self._committed):
            if root_text(file, "schema_version") not in peer_log.TABLE_COUNTS:
                raise ResultsError(f"{self._path} is a log of another version of healmpi")
            for block in peer_log.blocks(self._path, file, self._committed, "events"):
                self.lives = int(block["life"][-1])
            for block in peer_log.blocks(self._path, file, self._committed, "names"):
                self.names += block["name"].tolist()

    def append(self, rows: Mapping[str, Sequence[tuple]]) -> None:
        """Add rows to tables: all of them, or none if it raises ResultsError or OSError."""
        needed = self._committed[:, 0] + [len(rows.get(name, ())) for name in TABLES]
        if (needed > self._room).any():
            self._open().close()
            self._rewrite(2 * needed + SPARE_ROWS)
        committed = self._committed.copy()
        with self._open() as file:
            for (name, kind), counts in zip(TABLES.items(), committed, strict=True):
                data = np.array(rows.get(name, []), kind).tobytes()
                file.seek(self._offsets[name] + counts[0] * kind.itemsize)
                file.write(data)
                counts[:] = counts[0] + len(data) // kind.itemsize, zlib.crc32(data, counts[1])
            file.flush()
            os.fsync(file.fileno())
            file.seek(self._offsets[COMMITTED])
            file.write(committed.tobytes())
        self._committed = committed

    def _open(self) -> io.BufferedRandom:
        file, expected = self._path.open("r+b"), self._committed.tobytes()
        if os.pread(file.fileno(), len(expected), self._offsets[COMMITTED]) != expected:
            file.close()
            raise ResultsError("another program has changed it")
        return file

    def _rewrite(self, room: np.ndarray) -> None:
        """Replace the file by one with the same rows, and this length of each table."""
        layout, committed = _Layout(room), self._committed
        pieces: dict[int, Iterable[bytes]] = {at: [data] for at, data in layout.written.items()}
        with contextlib.ExitStack() as stack:
            file = stack.enter_context(peer_log.opened(self._path))[0] if committed.any() else None
            for name, (rows, _) in zip(TABLES, committed, strict=True):
                if rows:
                    found = peer_log.blocks(self._path, file, committed, name)
                    pieces[layout.offsets[name]] = (block.tobytes() for block in found)
            pieces[layout.offsets[COMMITTED]] = [committed.tobytes()]
            write_whole(self._path, _filled({layout.size: []} | pieces))
        self._room, self._offsets = room, layout.offsets

    def close(self) -> None:
        """Remove the spare rows, and let others write the log."""
        try:
            with contextlib.suppress(OSError, ResultsError):  # the log is whole with them, too
                self._open().close()
                self._rewrite(self._committed[:, 0])
        finally:
            self._unlock()

    def _unlock(self) -> None:
        with contextlib.suppress(OSError):
            self._lock_path.unlink()
        self._lock.close()


def _lock(path: Path) -> ProcessLock:
    """Take the lock of a log, without waiting. Raises ResultsError and OSError."""
    with contextlib.suppress(Taken):
        lock = ProcessLock(path)
        if lock.acquire():
            return lock
        lock.close()
    raise ResultsError("another peer is writing it ({peer} in a name gives each its own file)")


class _Layout(io.RawIOBase):
    """An empty log that takes no memory for its rows. HDF5 does not survive a full disk.

    - written: what HDF5 has written, by its offset
    - offsets: where each dataset begins
    - size: of the file, in bytes
    """

    def __init__(self, room: np.ndarray):
        self.written: dict[int, bytes] = {}
        self.size = self._at = 0
        early = h5py.h5p.create(h5py.h5p.DATASET_CREATE)
        early.set_alloc_time(h5py.h5d.ALLOC_TIME_EARLY)
        shapes = {COMMITTED: ((len(TABLES), 2), np.dtype("<i8"))} | {
            name: ((rows,), kind) for (name, kind), rows in zip(TABLES.items(), room, strict=True)
        }
        with h5py.File(self, "w") as file:
            file.attrs["schema"] = np.bytes_(PEER_SCHEMA)
            file.attrs["schema_version"] = np.bytes_(peer_log.VERSION)
            for name, (shape, kind) in shapes.items():
                file.create_dataset(name, shape, kind, dcpl=early.copy(), fill_time="never")
            self.offsets: dict[str, int] = {name: file[name].id.get_offset() for name in shapes}

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        self._at = offset + (0, self._at, self.size)[whence]
        return self._at

    def write(self, data: Any) -> int:
        self.written[self._at] = copy = bytes(data)
        self._at += len(copy)
        self.size = max(self.size, self._at)
        return len(copy)

    def truncate(self, size: int | None = None) -> int:
        self.size = self._at if size is None else size
        return self.size


def _filled(pieces: Mapping[int, Iterable[bytes]]) -> Iterator[bytes | memoryview]:
    """The bytes of a file that has pieces at these offsets, and zeros between them."""
    at = 0
    for offset in sorted(pieces):
        assert at <= offset
        yield from (_ZEROS[: offset - start] for start in range(at, offset, len(_ZEROS)))
        at = offset
        for data in pieces[offset]:
            at += len(data)
            yield data
