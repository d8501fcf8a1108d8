"""The signals by which people, terminals and schedulers end a process."""

from __future__ import annotations

import contextlib
import re
import signal
from pathlib import Path

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)

OTHER_SIGNALS = (
    signal.SIGHUP,
    signal.SIGQUIT,
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGALRM,
    signal.SIGXCPU,
)


def other_fatal_signals() -> list[signal.Signals]:
    """The OTHER_SIGNALS that would end this process. With a handler they can mean anything."""
    caught = _caught_mask()
    return [
        number
        for number in OTHER_SIGNALS
        if signal.getsignal(number) == signal.SIG_DFL and not caught & (1 << (number - 1))
    ]


def _caught_mask() -> int:
    """The kernel's bit mask of the signals that have a handler.

    Python does not know the handlers of libraries, such as MPI's and faulthandler's.
    """
    with contextlib.suppress(OSError):
        if line := re.search(rb"^SigCgt:\s*(\w+)", Path("/proc/self/status").read_bytes(), re.M):
            return int(line[1], 16)
    return 0
