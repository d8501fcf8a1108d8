"""Keeps a full disk or a closed pipe behind standard output from ending a run."""

import contextlib
import io
import os
import select
import sys
from typing import Any

PATIENCE_S = 30.0
"""How long to wait for the reader of a full non-blocking pipe."""


def guard_output() -> None:
    """Make standard output and standard error tolerant: what cannot be written is dropped.

    A full disk, a closed stream or a reader that has ended (`| head -1`) does not change the exit
    code or the results of a run. Errors are caught where bytes are written, so print, tqdm and the
    interpreter's final flush never see one. Characters that the encoding does not have are escaped.

    Call this before opening any file, which would otherwise get the descriptor of a closed stream.
    """
    for number in range(3):
        _occupy(number)
    sys.stdout = _guarded(sys.stdout, sys.__stdout__, 1)
    sys.stderr = _guarded(sys.stderr, sys.__stderr__, 2)


def _occupy(number: int) -> None:
    """Open /dev/null as this stream if the process was started without it."""
    try:
        os.fstat(number)
    except OSError:
        # The lowest free number is used, which is this one, because the lower ones are open.
        opened = os.open(os.devnull, os.O_RDWR)
        os.set_inheritable(opened, True)


def _guarded(stream: Any, original: Any, number: int) -> Any:
    """Wrap a standard stream so that output that cannot be written is dropped.

    - stream: the current stream
    - original: the stream with which the interpreter started
    - number: its file descriptor
    """
    if stream is not original:
        return stream  # replaced by a test, or wrapped already
    if stream is None:
        return open(os.devnull, "w", encoding="utf-8", errors="backslashreplace")
    with contextlib.suppress(OSError):
        stream.flush()
    raw = io.BufferedWriter(_Dropping(number, "wb", closefd=False))
    line_by_line = stream.line_buffering or stream.write_through
    return io.TextIOWrapper(raw, stream.encoding, "backslashreplace", line_buffering=line_by_line)


class _Dropping(io.FileIO):
    """A file to which writing always succeeds."""

    def write(self, data: Any) -> int:
        """Return the number of bytes that were written or dropped."""
        try:
            written = super().write(data)
            if written is None and select.select([], [self], [], PATIENCE_S)[1]:
                written = super().write(data)
            if written is not None:
                return written
        except OSError:
            pass
        # Drop everything from now on, so that no lines are missing in the middle.
        with contextlib.suppress(OSError):
            null = os.open(os.devnull, os.O_WRONLY)
            os.dup2(null, self.fileno())
            os.close(null)
        return len(data)
