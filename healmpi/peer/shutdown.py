"""Graceful shutdown: SIGTERM and similar signals wait until all peers have submitted and saved.

A handler can interrupt anything, also a peer's own locks. So it only starts a thread, which shuts
down the peers of this process and then sends the signal again. The second signal goes to the user's
handler, or ends the process.
"""

import contextlib
import os
import re
import signal
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from types import FrameType
from typing import Any, Protocol

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)

OTHER_SIGNALS = (
    signal.SIGHUP,
    signal.SIGQUIT,
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGALRM,
    signal.SIGXCPU,
)
"""The signals by which people, terminals and schedulers end a process."""

NEXT_STEP_TIMEOUT_S = 1.0
"""Longest wait for the next `peer.step()`, in which the model is known to be at rest."""

NEEDED_STEP_TIMEOUT_S = 10.0
"""Longest wait for that step in a process group, or while the model has swapped-in weights."""

SAVE_TIMEOUT_S = 20.0
"""Longest wait until the last steps have reached the team and the disk."""

SHUTDOWN_POLL_S = 0.005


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


class Participant(Protocol):
    def shut_down(self, ends: bool) -> None:
        """Submit and save, in the shutdown thread. ends: the process ends afterwards."""


class _Handler:
    """A signal handler that delays the `following` one until the shutdown is over.

    If the user replaces it and chains to it, it passes the signal on at once.
    """

    def __init__(self, shutdown: Shutdown, following: Any):
        self._shutdown = shutdown
        self.following = following

    def __call__(self, number: int, frame: FrameType | None) -> None:
        is_installed = signal.getsignal(number) is self
        if not is_installed:
            if callable(self.following):
                self.following(number, frame)
        elif self._shutdown.lets_pass(number, ends=self.following == signal.SIG_DFL):
            with self._shutdown.children.resuming():
                self._pass_on(number, frame)

    def _pass_on(self, number: int, frame: FrameType | None) -> None:
        if callable(self.following):
            self.following(number, frame)
        elif self.following == signal.SIG_DFL:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)
            raise SystemExit(128 + number)  # the first process of a container ignores the signal


class _ChildSignals:
    """Defers SIGCHLD during a shutdown.

    A signal may kill the workers of a DataLoader too, and torch's handler of SIGCHLD then raises.
    """

    def __init__(self) -> None:
        self._handler: Any = None
        self._has_died = False

    def defer(self) -> None:
        if self._handler is None and callable(signal.getsignal(signal.SIGCHLD)):
            self._handler = signal.signal(signal.SIGCHLD, self._note)

    def _note(self, *_: object) -> None:
        self._has_died = True

    @contextlib.contextmanager
    def ignored(self) -> Iterator[None]:
        """Ignore SIGCHLD inside.

        The death of one worker has ended the loop, and that of the next must not end the save.
        """
        is_first = self._handler is None and _is_main_thread()
        if is_first:
            self.defer()
        try:
            yield
        finally:
            if is_first:
                self._restore()

    def _restore(self) -> None:
        if self._handler is not None:
            signal.signal(signal.SIGCHLD, self._handler)
            self._handler = None

    @contextlib.contextmanager
    def resuming(self) -> Iterator[None]:
        """Restore the handler afterwards, and deliver a deferred SIGCHLD unless the body raises."""
        try:
            yield
        finally:
            self._restore()
        if self._has_died:
            self._has_died = False
            signal.raise_signal(signal.SIGCHLD)


class Shutdown:
    """The signal handlers and open peers of this process.

    Only the main thread can set a handler.
    """

    def __init__(self) -> None:
        self._participants: list[Participant] = []
        self._thread: threading.Thread | None = None
        self._is_running = False
        self._pending: set[int] = set()  # the signals that come again
        self._handles_others = False  # whether the handlers for OTHER_SIGNALS are installed
        self.children = _ChildSignals()

    @property
    def has_peers(self) -> bool:
        return bool(self._participants)

    def add(self, participant: Participant) -> None:
        self._participants.append(participant)
        self.stay_first()

    def remove(self, participant: Participant) -> None:
        if participant in self._participants:
            self._participants.remove(participant)
        if not (self._participants or self._pending):
            self._uninstall()

    def stay_first(self) -> None:
        """Install the handlers, in front of any that the user has set meanwhile.

        A handler that was set outside Python cannot be chained to, so it stays.
        """
        if not _is_main_thread():
            return
        for number in STOP_SIGNALS:
            present = signal.getsignal(number)
            is_meant = present != signal.SIG_IGN or number == signal.SIGTERM
            if is_meant and present is not None and not isinstance(present, _Handler):
                signal.signal(number, _Handler(self, present))
        if not self._handles_others:
            self._handles_others = True
            for number in other_fatal_signals():
                signal.signal(number, _Handler(self, signal.SIG_DFL))

    def _uninstall(self) -> None:
        self._handles_others = False
        for number in (*STOP_SIGNALS, *OTHER_SIGNALS):
            present = signal.getsignal(number)
            if isinstance(present, _Handler) and _is_main_thread():
                signal.signal(number, present.following)

    def lets_pass(self, number: int, ends: bool) -> bool:
        """Whether a signal takes its course now. Otherwise it comes again after the shutdown."""
        is_repeated = number in self._pending
        self._pending.add(number)
        is_impatient = is_repeated and number == signal.SIGINT
        if self._is_running and not is_impatient:
            return False
        if is_repeated or not self._participants:
            self._pending.discard(number)
            return True
        self._is_running = True
        self.children.defer()
        self._thread = threading.Thread(target=self._run, args=(ends,), name="healmpi shutdown")
        # Python starts no thread once the program is ending. The peers are leaving then.
        with contextlib.suppress(RuntimeError):
            self._thread.start()
        return False

    def _run(self, ends: bool) -> None:
        try:
            for participant in [*self._participants]:
                participant.shut_down(ends)
        finally:
            self._is_running = False
            for number in [*self._pending]:
                signal.pthread_kill(threading.main_thread().ident or 0, number)

    def hold(self) -> None:
        """Wait for a shutdown that has begun. Each of its own waits has a deadline."""
        while (thread := self._thread) is not None and thread.is_alive():
            time.sleep(SHUTDOWN_POLL_S)

    def forget(self) -> None:
        """Reset everything in a forked process, such as a DataLoader's worker: it has no peers."""
        self._participants = []
        self._thread = None
        self._is_running = False
        self._pending = set()
        self._uninstall()


@contextlib.contextmanager
def exiting_on_sigterm() -> Iterator[None]:
    """Inside, SIGTERM ends the program after the user's handler.

    That may only set a flag for the loop, as Lightning's does, and so would end no wait for a team.
    """
    handler = signal.getsignal(signal.SIGTERM)
    if not (callable(handler) and _is_main_thread()) or isinstance(handler, _Handler):
        yield
        return

    def exit_after_handler(number: int, frame: FrameType | None) -> None:
        handler(number, frame)
        raise SystemExit(128 + number)

    signal.signal(signal.SIGTERM, exit_after_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, handler)


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


SHUTDOWN = Shutdown()
os.register_at_fork(after_in_child=SHUTDOWN.forget)
