"""Forks processes, kills them, and collects what they report. None outlives its supervisor.

A fork saves a process its imports, and lets it share memory and namespaces with the others.
"""

import contextlib
import ctypes
import math
import multiprocessing
import os
import pickle
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Hashable, Iterable
from multiprocessing.process import BaseProcess
from typing import IO, Any, NamedTuple

FORK = multiprocessing.get_context("fork")
POLL_S = 0.05
PR_SET_PDEATHSIG = 1


class Failure(Exception):
    """A process has failed, or the deadline has passed."""


class _Child(NamedTuple):
    process: BaseProcess
    report: IO[bytes]  # a file, since a full pipe would block the process


class Supervisor(contextlib.AbstractContextManager):
    """Processes by name. It has each until that is killed or collected, and kills all at its end.

    All waits share one deadline, which counts from the supervisor's creation.
    """

    def __init__(self, deadline_s: float = math.inf) -> None:
        self._deadline_s = deadline_s
        self._began_at = time.monotonic()
        self._children: dict[Hashable, _Child] = {}

    def __exit__(self, *error: object) -> None:
        self.kill(*self.names)

    @property
    def names(self) -> list[Any]:
        """Those of all processes, in the order of their starts."""
        return list(self._children)

    def start(self, name: Hashable, function: Callable[..., object], *arguments: object) -> None:
        """Call the function in a new process. What it returns is the report of that process."""
        assert name not in self._children, f"the name {name} is taken"
        report = tempfile.TemporaryFile()  # noqa: SIM115 (`kill` closes it)
        process = FORK.Process(target=_live, args=(os.getpid(), report, function, arguments))
        process.start()
        self._children[name] = _Child(process, report)

    def kill(self, *names: Hashable) -> None:
        """Send SIGKILL to these at the same moment, and forget them. Their names are then free."""
        children = [self._children.pop(name) for name in names]
        for child in children:
            child.process.kill()
        for child in children:
            child.process.join()  # no process survives that signal
            child.process.close()
            child.report.close()

    def ended(self) -> list[Any]:
        """Return the names of those that have ended by themselves, with or without an error."""
        return [name for name, child in self._children.items() if not child.process.is_alive()]

    def collect(self, name: Hashable) -> Any:
        """Forget a process that has ended, and return its report. Raises `Failure` without one."""
        try:
            self._check(name)
            report = self._children[name].report
            if not report.seek(0, os.SEEK_END):
                raise Failure(f"Process {name} has ended without a report.")
            report.seek(0)
            return pickle.load(report)
        finally:
            self.kill(name)

    def wait_until(self, condition: Callable[[], object], what: str) -> None:
        """Raises `Failure` at the deadline, and as soon as any process has failed."""

        def is_met() -> object:
            answer = condition()
            for name in self.names:
                self._check(name)
            return answer

        self._poll(is_met, what)

    def wait_for_any(self) -> list[Any]:
        """Wait until some have ended, and return their names. Raises `Failure` only at the deadline."""
        self._poll(self.ended, "a process has ended")
        return self.ended()

    def collect_all(self) -> list[Any]:
        """Wait for the end of all processes, and return their reports in the order of `names`."""
        self.wait_until(lambda: self.ended() == self.names, "all processes have ended")
        return [self.collect(name) for name in self.names]

    def _check(self, name: Hashable) -> None:
        if code := self._children[name].process.exitcode:
            raise Failure(f"Process {name} has ended with the code {code}.")

    def _poll(self, condition: Callable[[], object], what: str) -> None:
        while not condition():
            if time.monotonic() > self._began_at + self._deadline_s:
                raise Failure(f"Waited {self._deadline_s:g} s in vain until {what}.")
            time.sleep(POLL_S)


def run_each(function: Callable[[Any], Any], items: Iterable, deadline_s: float) -> list[Any]:
    """Call the function with each item, in processes side by side, and return the reports."""
    with Supervisor(deadline_s) as supervisor:
        for index, item in enumerate(items):
            supervisor.start(index, function, item)
        return supervisor.collect_all()


def end_with_parent() -> None:
    """Let the system kill this process when its parent ends, however that happens."""
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_PDEATHSIG, signal.SIGKILL):
        raise OSError(ctypes.get_errno(), f"prctl: {os.strerror(ctypes.get_errno())}")


def _live(
    parent: int, report: IO[bytes], function: Callable[..., object], arguments: tuple
) -> None:
    end_with_parent()
    if os.getppid() != parent:  # it has ended even before that
        return
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # the fork has inherited the script's handler
    try:
        report.write(pickle.dumps(function(*arguments)))
    except Failure as failure:  # of a supervisor in this process; its traceback would add nothing
        sys.exit(str(failure))
    report.flush()
