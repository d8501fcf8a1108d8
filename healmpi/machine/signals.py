"""Turns the first signal into a request to stop, which a run follows at the end of its cycle.

Until `defer` is called there is no work to lose, and a signal takes its usual course. A second
signal does so, too.
"""

import contextlib
import os
import signal
import threading
import time
from collections.abc import Iterator, Mapping
from types import FrameType
from typing import Any

from healmpi.machine.launchers import given_rank

ENDING = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)

ONLY_STOPPING = signal.SIGUSR1
"""Stops a run like a STOP file. All launchers pass it on and wait, which they do for no other."""

ECHO_S, ECHO_OF_LAUNCHER_S = 0.1, 1.0
"""A signal that follows the first so soon is the same request.

`timeout` signals a process and then its group. Slurm signals both a launcher and its ranks.
"""

_replaced: dict[signal.Signals, Any] = {}
"""The handlers that were in force before `defer`."""

_received: signal.Signals | None = None
_received_at = 0.0


def received() -> signal.Signals | None:
    """The signal that has asked this process to stop, if any."""
    return _received


def ending() -> int | None:
    """The number of that signal, if it has also asked this process to end."""
    return int(_received) if _received in ENDING else None


def is_main_thread() -> bool:
    """Whether this is the thread that can handle signals."""
    return threading.current_thread() is threading.main_thread()


def defer() -> None:
    """From now on only note the first signal. Signals that are ignored, as by nohup, remain so."""
    if not is_main_thread():
        return
    for number in (*ENDING, ONLY_STOPPING):
        handler = signal.getsignal(number)
        is_used_otherwise = number == ONLY_STOPPING and handler is not signal.SIG_DFL
        if handler not in (None, signal.SIG_IGN, _note) and not is_used_otherwise:
            _replaced[number] = handler
            signal.signal(number, _note)


def _note(number: int, frame: FrameType | None) -> None:
    global _received, _received_at
    rank = given_rank()
    if _received is None:
        _received, _received_at = signal.Signals(number), time.monotonic()
        if not rank:
            text = f"{_received.name}: stopping when this cycle is over; a second signal ends"
            with contextlib.suppress(OSError):  # print may be what the signal has interrupted
                os.write(2, f"\nhealmpi: {text} at once\n".encode())
    elif number in ENDING:
        if time.monotonic() - _received_at > (ECHO_S if rank is None else ECHO_OF_LAUNCHER_S):
            take_course(number)
        if _received not in ENDING:  # it was SIGUSR1, or the handler of a program has returned
            _received = signal.Signals(number)


def take_course(number: int) -> None:
    """Give a signal to the handler that was in force before `defer`."""
    _undo()
    signal.raise_signal(number)


@contextlib.contextmanager
def passed_on() -> Iterator[None]:
    """Context manager: afterwards the caller's handlers are back, and get a deferred signal."""
    if not is_main_thread():
        yield
        return
    handlers = {number: signal.getsignal(number) for number in (*ENDING, ONLY_STOPPING)}
    try:
        yield
    finally:
        _set_handlers(handlers)
        number = ending()
        _undo()
        if number is not None:
            signal.raise_signal(number)


def _set_handlers(handlers: Mapping[signal.Signals, Any]) -> None:
    for number, handler in handlers.items():
        if handler is not None:
            signal.signal(number, handler)


def _undo() -> None:
    """Undo `defer`, and forget the signal."""
    global _received
    _set_handlers({one: old for one, old in _replaced.items() if signal.getsignal(one) is _note})
    _replaced.clear()
    _received = None


# The workers of a user's data set must end when their pool terminates them.
os.register_at_fork(after_in_child=_undo)
