"""The terminal of a command: output streams, interrupts, and progress.

Closed or full streams do not affect a command: what cannot be written is dropped, and characters
that a stream cannot encode are escaped.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import time
from collections.abc import Collection, Iterable, Iterator
from typing import Any

LINES_EVERY_S = 5.0


class _Tolerant:
    """A text stream that drops what it cannot write.

    Everything else is passed to the original stream.
    """

    def __init__(self, stream: Any):
        self._stream = stream

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def write(self, text: str) -> int:
        try:
            return self._stream.write(text)
        except OSError:
            self._drop()
            return len(text)

    def flush(self) -> None:
        try:
            self._stream.flush()
        except OSError:
            self._drop()

    def _drop(self) -> None:
        """Redirect the stream to /dev/null.

        Otherwise Python would fail on the rest of the buffer at exit.
        """
        with contextlib.suppress(OSError):
            nowhere = os.open(os.devnull, os.O_WRONLY)
            os.dup2(nowhere, self._stream.fileno())
            os.close(nowhere)


_interrupted = False


def prepare() -> None:
    """Make stdout and stderr tolerant, and remember interrupts.

    Closed descriptors are opened first; otherwise a results file could get the descriptor of
    stdout. Interrupts are remembered because Python drops a KeyboardInterrupt that is raised in a
    callback from C.
    """
    for number in (0, 1, 2):
        try:
            os.fstat(number)
        except OSError:
            os.open(os.devnull, os.O_RDWR)  # gets the lowest free number
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if stream is None:
            stream = open(os.devnull, "w", encoding="utf-8")  # noqa: SIM115 (stays open until the process ends)
        else:
            stream.reconfigure(errors="backslashreplace")
        setattr(sys, name, _Tolerant(stream))
    signal.signal(signal.SIGINT, _interrupt)
    sys.unraisablehook = _hide_interrupt


def _interrupt(number: int, frame: Any) -> None:
    global _interrupted
    _interrupted = True
    raise KeyboardInterrupt


def _hide_interrupt(found: Any) -> None:
    if not isinstance(found.exc_value, KeyboardInterrupt):
        sys.__unraisablehook__(found)


def check_interrupt() -> None:
    """Raise KeyboardInterrupt again if an interrupt was dropped."""
    if _interrupted:
        raise KeyboardInterrupt


def flush() -> None:
    sys.stdout.flush()
    sys.stderr.flush()


def progress[Item](items: Iterable[Item], what: str, unit: str, *, quiet: bool) -> Iterator[Item]:
    """Yield the items, and show on stderr how many are done.

    On a terminal it is a bar, otherwise a line every few seconds. quiet: show nothing.
    """
    total = len(items) if isinstance(items, Collection) else None
    lines = not quiet and not sys.stderr.isatty()
    if not quiet and not lines:
        from tqdm import tqdm

        items = tqdm(items, total=total, desc=what, unit=unit, dynamic_ncols=True)
    done, shown, of = 0, time.monotonic(), f" of {total}" if total else ""
    for item in items:
        check_interrupt()
        yield item
        done += 1
        if lines and done != total and time.monotonic() - shown >= LINES_EVERY_S:
            shown = time.monotonic()
            print(f"{what}: {done}{of} {unit}s", file=sys.stderr, flush=True)
    if lines:
        print(f"{what}: {done}{of} {unit}s", file=sys.stderr, flush=True)
