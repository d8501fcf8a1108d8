"""Writes a file completely or not at all."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path

BUFFER_BYTES = 2**18
"""Size of the write buffer."""


def write_whole(path: Path, data: bytes | Iterable[bytes | memoryview]) -> None:
    """Write a file atomically: completely or not at all, even if the power fails.

    - data: the contents, or pieces of them

    Raises OSError.
    """
    temporary = path.with_name(path.name + ".new")
    try:
        temporary.unlink(missing_ok=True)  # left by a killed process, or a link to another file
        with temporary.open("xb", buffering=BUFFER_BYTES) as file:
            for piece in [data] if isinstance(data, bytes) else data:
                file.write(piece)
            file.flush()
            os.fsync(file.fileno())
        os.replace(temporary, path)
    except BaseException:
        # On a full disk, an incomplete file would use space that is needed.
        with contextlib.suppress(OSError):
            temporary.unlink(missing_ok=True)
        raise
