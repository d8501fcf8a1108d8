"""The terminal of a command: output streams, interrupts, and progress.

Closed or full streams do not affect a command: what cannot be written is dropped, and characters
that a stream cannot encode are escaped.
"""

import signal
import sys
import time
from collections.abc import Collection, Iterable, Iterator
from typing import Any

from healmpi_analysis.files.standard_streams import guard_output

LINES_EVERY_S = 5.0


_interrupted = False


def prepare() -> None:
    """Make stdout and stderr tolerant, and remember interrupts.

    Python drops a KeyboardInterrupt that is raised in a callback from C.
    """
    guard_output()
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
