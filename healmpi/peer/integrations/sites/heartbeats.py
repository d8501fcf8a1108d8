"""Keeps a process group from timing out while its first rank waits for the team."""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator

HEARTBEAT_INTERVAL_S = 0.5


class Heartbeats:
    """Sends them during long calls.

    Calls share a thread, since starting one costs more than all the rest of a step. It ends when
    it wakes between two calls.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()  # the thread holds it while it is awake
        self._send: Callable[[], None] | None = None  # that of the present call
        self._first_at = 0.0
        self._has_thread = False

    @contextlib.contextmanager
    def sending(self, send: Callable[[], None]) -> Iterator[None]:
        """Surrounds a call. No heartbeat comes after it, or after `send` has raised RuntimeError."""
        try:
            with self._lock:
                self._send = send
                self._first_at = time.monotonic() + HEARTBEAT_INTERVAL_S
                if not self._has_thread:
                    threading.Thread(
                        target=self._run, name="healmpi.Peer site", daemon=True
                    ).start()
                    self._has_thread = True
            yield
        finally:
            self._send = None
            with self._lock:  # the group's timeout ends a heartbeat that is under way
                pass

    def _run(self) -> None:
        pause_s = HEARTBEAT_INTERVAL_S
        while pause_s:
            time.sleep(pause_s)
            with self._lock:
                self._has_thread = False  # also after an exception
                pause_s = self._send_if_due()
                self._has_thread = pause_s > 0

    def _send_if_due(self) -> float:
        """Returns the seconds until the next one; 0 if no call needs it."""
        if (send := self._send) is None:
            return 0
        if (left_s := self._first_at - time.monotonic()) > 0:
            return left_s
        with contextlib.suppress(RuntimeError):  # the user's next command raises
            send()
            return HEARTBEAT_INTERVAL_S
        return 0
