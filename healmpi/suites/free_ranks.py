"""Lets the ranks of a job work through a suite at their own pace, one whole run after another.

A free rank takes the next run by creating a file, which only one rank can do. So it never waits
for a rank that is busy training, as it would if one of them handed out the runs. That works on file
systems without locks, too.

Progress and notes go to the first rank as messages. It reads them after each of its own cycles, and
from the end of its last run until all ranks are idle.
"""

import contextlib
import hashlib
import os
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from healmpi.transport.interface import Channel, StepTimeout, nothing

REPORT_EVERY_S = 0.5
"""Shortest time between two reports of a rank that the next one would replace."""

SIGN_OF_LIFE_S = 10.0
"""Time between two messages from the first rank to an idle one, far below any deadline."""

NAP_S = 0.01

_TAG = 0

_STOPPED = ".stopped-"

_IDLE, _ALIVE, _ALL_IDLE = "idle", "alive", "all idle"

Report = tuple[Any, ...]
"""Plain data, since the ranks of `--hosts` exchange nothing else."""


class Claims:
    """The hidden files by which the ranks of one job divide runs among themselves.

    - job: a random text that only these ranks have

    stop_file: exists once a rank has stopped, so that the others stop too
    """

    def __init__(self, folder: Path, job: str):
        self._folder, self._job = folder, job
        self.stop_file = folder / f"{_STOPPED}{job}"

    def take(self, names: Sequence[str], rank: int, takers: int) -> Iterator[int]:
        """Yield the index of each name that this rank gets, until none is left.

        - takers: the number of ranks that take runs. Each begins with the one of its own number
        """
        if rank < min(takers, len(names)):
            yield rank
        seen: set[str] = set()
        for index in range(takers, len(names)) if rank < takers else ():
            claim = self._folder / f"{_prefix(names[index])}{self._job}"
            if claim.name in seen:
                continue
            try:
                is_mine = _created(claim)
            except OSError:
                # The ranks then take turns. The run itself will say what is wrong with the folder.
                is_mine = index % takers == rank
            if is_mine:
                yield index
            # One look at the folder spares an attempt for each run that others have taken.
            with contextlib.suppress(OSError):
                seen = set(os.listdir(self._folder))

    def stop(self) -> bool:
        """Ask all ranks to stop. Returns False if another rank has done so before."""
        try:
            return _created(self.stop_file)
        except OSError:
            return True

    def remove(self) -> None:
        """Remove the files of this job, when all its ranks are idle."""
        _remove(self._folder, lambda name: name.endswith(f"-{self._job}"))


def remove_claims(folder: Path, done: Sequence[str]) -> None:
    """Remove what a killed job leaves behind: its claims to these complete runs, and its stop file.

    A stop file may be that of a job that is stopping, for as long as any run has parts.
    """
    if not any(folder.glob("*.parts")):
        _remove(folder, lambda name: name.startswith(_STOPPED))
    prefixes = {_prefix(name) for name in done}
    _remove(folder, lambda name: name[: len(_prefix(""))] in prefixes)


def _prefix(name: str) -> str:
    return f".taken-{hashlib.sha256(os.fsencode(name)).hexdigest()[:16]}-"


def _created(path: Path) -> bool:
    try:
        path.touch(exist_ok=False)
    except FileExistsError:
        return False
    return True


def _remove(folder: Path, is_unused: Callable[[str], bool]) -> None:
    # An empty file that cannot be deleted does no harm.
    with contextlib.suppress(OSError):
        for name in filter(is_unused, os.listdir(folder)):
            (folder / name).unlink(missing_ok=True)


class Reports:
    """Brings the reports of all ranks to the first one.

    - show: called with each report, on the first rank
    - timeout_s: how long a rank that is idle waits without hearing from a busy one
    """

    def __init__(self, channel: Channel, show: Callable[[Report], None], timeout_s: float):
        self._channel, self._show, self._timeout_s = channel, show, timeout_s
        self._idle = {channel.rank}
        self._sent_at = self._heard_at = self._sign_at = time.monotonic()

    def send(self, report: Report, may_skip: bool = False) -> None:
        """Pass on a report. may_skip: the next one makes it needless."""
        if self._channel.rank == 0:
            self._show(report)
            self._serve_others()
        elif not may_skip or time.monotonic() - self._sent_at > REPORT_EVERY_S:
            self._send(0, report)
            self._sent_at = time.monotonic()

    def wait_for_all(self, meanwhile: Callable[[], object] = nothing) -> None:
        """Wait until all live ranks have called this, and close the channel. Raises StepTimeout.

        - meanwhile: called again and again while other ranks are busy
        """
        channel = self._channel
        self._heard_at = time.monotonic()
        if channel.rank == 0:
            self._wait_until(self._are_all_idle, meanwhile)
            for rank in range(1, channel.size):
                self._send(rank, _ALL_IDLE)
        else:
            self._send(0, _IDLE)
            self._wait_until(self._is_released, meanwhile)
        self._wait_until(lambda: not channel.is_sending())
        channel.close()

    def _wait_until(
        self, holds: Callable[[], bool], meanwhile: Callable[[], object] = nothing
    ) -> None:
        while not holds():
            meanwhile()
            if time.monotonic() - self._heard_at > self._timeout_s:
                raise StepTimeout(
                    f"rank {self._channel.rank} has heard nothing from the other ranks for "
                    f"{self._timeout_s:g} s; one is stuck in its run, or needs a higher "
                    "limits.step_timeout_s"
                )
            time.sleep(NAP_S)

    def _are_all_idle(self) -> bool:
        self._serve_others()
        return len(self._idle | self._channel.dead) == self._channel.size

    def _is_released(self) -> bool:
        self._channel.is_sending()
        return any(word == _ALL_IDLE for _, word in self._arrived()) or 0 in self._channel.dead

    def _serve_others(self) -> None:
        """On the first rank: show what has arrived, and tell idle ranks that it is still there."""
        for rank, report in self._arrived():
            if report == _IDLE:
                self._idle.add(rank)
            else:
                self._show(report)
        if time.monotonic() - self._sign_at > SIGN_OF_LIFE_S:
            self._sign_at = time.monotonic()
            for rank in self._idle - {0}:
                self._send(rank, _ALIVE)

    def _arrived(self) -> Iterator[tuple[int, Any]]:
        while (found := self._channel.receive(_TAG)) is not None:
            self._heard_at = time.monotonic()
            yield found[0], self._channel.unpack(found[1])

    def _send(self, rank: int, value: Any) -> None:
        self._channel.send(rank, _TAG, self._channel.pack(value))
        self._channel.is_sending()
