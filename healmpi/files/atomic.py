"""Replaces a file atomically: the new contents get a temporary name, and are then renamed.

`replacing` is enough against readers and kills. To survive a power failure, the contents must be
on the disk before the rename (`synced_file`); `write_whole` does both. Even then the old file can
come back, until `sync_folder` has returned. All functions raise OSError.
"""

import contextlib
import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import BinaryIO

BUFFER_BYTES = 2**18
"""Size of the write buffer."""


@contextlib.contextmanager
def replacing(path: Path, temporary: Path | None = None) -> Iterator[Path]:
    """Context manager: yield a free name. The file that the block creates there replaces `path`.

    If the block raises, its file is deleted and `path` stays. Links are replaced, not followed.

    - temporary: that name, on the file system of `path`; by default PATH.new. Writers that may run
      at the same time need one each
    """
    if temporary is None:
        temporary = path.with_name(f"{path.name}.new")
    try:
        temporary.unlink(missing_ok=True)  # left by a killed process, or a link to another file
        yield temporary
        os.replace(temporary, path)
    except BaseException:
        # On a full disk, an incomplete file would use space that is needed.
        with contextlib.suppress(OSError):
            temporary.unlink()
        raise


@contextlib.contextmanager
def synced_file(path: Path) -> Iterator[BinaryIO]:
    """Context manager: create a new file, whose contents are on the disk when the block ends."""
    with path.open("xb", buffering=BUFFER_BYTES) as file:
        yield file
        file.flush()
        os.fsync(file.fileno())


def write_whole(path: Path, data: bytes | Iterable[bytes | memoryview]) -> None:
    """Write a file completely or not at all, even if the power fails.

    - data: the contents, or pieces of them
    """
    with replacing(path) as temporary, synced_file(temporary) as file:
        for piece in [data] if isinstance(data, bytes) else data:
            file.write(piece)


def sync_folder(path: Path) -> None:
    """Make the names in a folder survive a power failure."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
