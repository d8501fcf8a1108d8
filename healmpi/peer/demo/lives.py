"""The processes of the demo. None of them outlives the one that has started it."""

import multiprocessing
import os
import signal
import threading
import time
from collections.abc import Callable

from healmpi.peer.demo.loops import Loop, Report

FORKING = multiprocessing.get_context("fork")
WATCH_EVERY_S = 0.2


class Life:
    """A process that trains, from its start to its death.

    - train: what it does with its Loop, which has `seed` and `share_done`
    - reports: those that `listen` has heard
    """

    def __init__(
        self, name: str, train: Callable[[Loop], None], seed: int, share_done: Callable[[], float]
    ):
        self.name = name
        self.reports: list[Report] = []
        self.has_ended = False
        self._inbox, outbox = FORKING.Pipe(duplex=False)
        parent = os.getpid()

        def live() -> None:
            os.setpgid(0, 0)  # signals of the terminal are for the parent
            threading.Thread(target=_end_with, args=[parent], daemon=True).start()
            train(Loop(seed, share_done, outbox.send))

        self._process = FORKING.Process(target=live, name=name)
        with outbox:
            self._process.start()

    def listen(self) -> None:
        """Take the reports that have come. Raises ChildProcessError if the process has failed."""
        try:
            while not self.has_ended and self._inbox.poll():
                self.reports.append(self._inbox.recv())
        except EOFError:
            self._bury()
            if code := self._process.exitcode:
                raise ChildProcessError(f"{self.name} has ended with code {code}") from None

    def kill(self) -> None:
        """Send SIGKILL, unless the process has ended."""
        self._process.kill()
        self._bury()

    def _bury(self) -> None:
        self._process.join()  # it was killed, or its end has closed the pipe
        self._inbox.close()
        self.has_ended = True


def _end_with(parent: int) -> None:
    """Kill this process when its parent is gone. A parent that gets SIGKILL cannot do that."""
    while os.getppid() == parent:
        time.sleep(WATCH_EVERY_S)
    signal.raise_signal(signal.SIGKILL)
