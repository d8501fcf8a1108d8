"""When a run saves its state, and when it stops early.

A run stops early because of a time limit, a STOP file or a signal. The first rank decides at the end
of a cycle, as does any rank that has had a signal. The decision reaches the others in the allreduce
that ends every cycle. A run stops while there is still twice the time needed for another cycle and
for saving its state. The longest cycle and the longest save so far serve as estimates.

Open MPI's mpirun kills its ranks soon after Ctrl-C, and a rank cannot delay that. So a run that needs
longer to stop saves in advance, as often as SAVING_SHARE allows.
"""

import math
import re
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Protocol

from healmpi.engine.guard import Guard, RunFailed
from healmpi.machine import signals
from healmpi.settings import UsageError
from healmpi.transport.interface import Transport, nothing

GO_ON, SAVE_IF_POSSIBLE, SAVE, REJOIN, STOP = range(5)
"""The decisions at the end of a cycle. If ranks decide differently, the largest value wins.

SAVE_IF_POSSIBLE: nobody has asked for this save, so the run goes on if it fails.
REJOIN: save and stop, then resume at once together with dead ranks that were started again.
"""

INTERVAL_S = 300.0
"""A run saves its state by itself when it has worked this long since its start or last save."""

SAVING_SHARE = 0.02
"""If a save takes more than this share of the interval, the interval grows."""

MARGIN_S = 5.0
"""Safety margin before a time limit, in addition to the time for a cycle and for saving."""

SLURM_MARGIN_S = 30.0
"""Additional margin before the end of a Slurm job, to close files and leave MPI."""

SLURM_END = "SLURM_JOB_END_TIME"
"""The variable in which Slurm stores the end of the job, in seconds since the epoch."""

STOP_FILE = "STOP"
"""A file with this name in the folder of the results ends a suite."""


def stop_path(out: Path) -> Path:
    """The file whose existence ends the run that writes OUT."""
    return out.with_name(out.name + ".stop")


UNITS_S = {"": 1, "s": 1, "m": 60, "h": 3600, "d": 86400}


@dataclass(frozen=True, slots=True)
class Limits:
    """When to stop and when to save.

    - deadline: a value of time.monotonic(), which changes of the system clock do not affect
    - every: number of cycles between checkpoints that the user asks for; 0: none
    - files: STOP files; the run stops if one of them exists
    - keep: also save before the last cycle and keep that checkpoint beside the results, so that the
      run can be extended. Nothing in that checkpoint depends on which cycle is the last.
    - is_resumable: the files outlive the call, so the run saves at intervals and after a signal
    """

    deadline: float | None = None
    every: int = 0
    files: tuple[Path, ...] = ()
    keep: bool = False
    is_resumable: bool = False

    def with_files(self, *files: Path) -> Limits:
        """The same limits with further STOP files."""
        return replace(self, files=(*self.files, *files))


class Stopped(Exception):
    """The run has stopped before its end, and its state is saved. The text says why.

    Raised on all ranks; no communication is left open.
    """


class Rejoining(Exception):
    """Like Stopped, but dead ranks were started again: connect to all ranks anew, and resume."""


@dataclass(slots=True)
class Stopper:
    """Decides whether to continue, save or stop.

    - cycles: number of cycles of the whole run
    - saves_at_intervals: whether the run saves by itself
    - outlives_ranks: a signal that asks only some ranks to end does not stop the others
    - patience_s: time between the launcher's request to stop and its kill
    - next_save_s: time that the next save is expected to take
    - saving_s: longest time so far for saving the state
    - owed_s: time for work that must be done before the run can stop, such as deferred evaluation
    - are_back: whether dead ranks were started again, and can join
    """

    limits: Limits
    cycles: int
    saves_at_intervals: bool = False
    outlives_ranks: bool = False
    patience_s: float = math.inf
    next_save_s: float = 0.0
    reason: str = ""
    saving_s: float = 0.0
    owed_s: float = 0.0
    are_back: Callable[[], bool] = nothing
    _longest_s: float = 0.0
    _before: float = field(default_factory=time.monotonic)
    _saved_at: float = field(default_factory=lambda: time.monotonic())

    def decide(self, cycle: int, leads: bool = True) -> int:
        """Decide what to do at the end of this cycle. leads: whether this is the first rank."""
        if not leads and signals.received() is None:
            return GO_ON
        now = time.monotonic()
        self._longest_s, self._before = max(self._longest_s, now - self._before), now
        if cycle >= self.cycles:
            return GO_ON
        self.reason = self._why_stop()
        if self.reason:
            return STOP
        if self.are_back():
            return REJOIN
        kept = self.limits.keep and cycle == self.cycles - 1
        if kept or (self.limits.every and cycle % self.limits.every == 0):
            return SAVE
        is_due = now - self._saved_at >= self._interval_s()
        return SAVE_IF_POSSIBLE if self.saves_at_intervals and is_due else GO_ON

    def saved(self, seconds: float) -> None:
        """Note how long saving took, so that it does not count as part of a cycle."""
        self.saving_s = max(self.saving_s, seconds)
        self.next_save_s = seconds
        self._before = self._saved_at = time.monotonic()

    def _interval_s(self) -> float:
        """The working time after which the run saves by itself."""
        affordable_s = self.next_save_s / SAVING_SHARE
        if not self.saving_s:  # an estimate must not put off the first save
            affordable_s = min(affordable_s, INTERVAL_S)
        stops_in_time = self._longest_s + self.next_save_s <= self.patience_s
        return max(INTERVAL_S, affordable_s) if stops_in_time else affordable_s

    def _why_stop(self) -> str:
        return why_stop(self.limits, 2 * self._longest_s + 2 * self.saving_s + self.owed_s)


class Saver(Protocol):
    """Saves the state of the run.

    - stopper: decides when to save and when to stop
    - save: called on all ranks together; raises RunFailed
    """

    stopper: Stopper

    def save(
        self, step: int, cycle: int, state: Callable[[], dict[str, Any]], is_optional: bool
    ) -> None: ...


class Checkpointing:
    """Saves and stops the run on one rank, as the ranks decide.

    first_cycle: first cycle of the run, from which steps are counted
    """

    def __init__(self, transport: Transport, guard: Guard, saver: Saver | None, first_cycle: int):
        self._transport, self._guard, self._saver = transport, guard, saver
        self._first_cycle = first_cycle

    def end_cycle(
        self, cycle: int, state: Callable[[], dict[str, Any]], decided: int | None = None
    ) -> float:
        """Wait for all ranks, then save the state and stop if one has decided so.

        decided: the decision, if it has already been made

        Returns the seconds that this took. Raises RunFailed, Stopped or Rejoining.
        """
        started = time.perf_counter()
        saver, transport = self._saver, self._transport
        # Ranks with less work wait here, so that this does not count as the algorithm's time.
        if decided is None:
            decided = saver.stopper.decide(cycle, transport.rank == 0) if saver else GO_ON
        decision = transport.allreduce(decided)
        if decision != GO_ON:
            assert saver is not None
            # The state of a failed rank must not be saved.
            self._guard.fail_together()
            try:
                saver.save(
                    cycle - self._first_cycle + 1, cycle, state, decision == SAVE_IF_POSSIBLE
                )
            except RunFailed:
                transport.finish()
                raise
            if decision > SAVE:
                reason = first_reason(transport.allgather(saver.stopper.reason))
                transport.finish()
                if decision == REJOIN:
                    raise Rejoining(f"after cycle {cycle}")
                raise Stopped(f"after cycle {cycle}: {reason}")
        return time.perf_counter() - started


def first_reason(reasons: Iterable[str | None]) -> str:
    """The first of the ranks' reasons to stop; empty if none has one."""
    return next(filter(None, reasons), "")


def why_stop(limits: Limits, needed_s: float = 0.0) -> str:
    """Why the run must stop now; empty if it can continue.

    needed_s: time needed until the next opportunity to stop
    """
    if number := signals.received():
        return f"{number.name} has arrived"
    for path in limits.files:
        if path.exists():
            return f"{path} exists; remove it to continue"
    left = None if limits.deadline is None else limits.deadline - time.monotonic()
    return "" if left is None or left > needed_s + MARGIN_S else "the time limit is near"


def deadline(
    time_limit: str | None, environment: dict[str, str] | None = None, used_s: float = 0.0
) -> float | None:
    """Return when the time limit or the Slurm job ends, whichever is first, as time.monotonic().

    used_s: the part of the time limit that has already passed

    Returns None if there is neither. Raises UsageError.
    """
    now, left = time.monotonic(), slurm_left(environment or {})
    found = [] if time_limit is None else [now + seconds(time_limit) - used_s]
    if left is not None and left > 0:
        found.append(now + left - SLURM_MARGIN_S)
    return min(found, default=None)


def slurm_left(environment: dict[str, str]) -> float | None:
    """Seconds until the end of the Slurm job; None if unknown.

    A negative number means that the variable is left over from a job that has ended.
    """
    end = environment.get(SLURM_END, "")
    return float(end) - time.time() if end.isascii() and end.isdigit() else None


def seconds(text: str) -> float:
    """Parse a time span: seconds, a number with s, m, h or d, or [days-]HH:MM:SS.

    Raises UsageError.
    """
    plain = re.fullmatch(r"(\d+(?:\.\d+)?)([smhd]?)", text)
    clock = re.fullmatch(r"(?:(\d+)-)?(\d+):([0-5]?\d):([0-5]?\d)", text)
    if plain:
        span = float(plain[1]) * UNITS_S[plain[2]]
    elif clock:
        days, hours, minutes, rest = (int(part or 0) for part in clock.groups())
        span = float(((days * 24 + hours) * 60 + minutes) * 60 + rest)
    else:
        raise UsageError(
            "--time-limit", text, "expected seconds, a number with s, m, h or d, or [days-]HH:MM:SS"
        )
    if span <= MARGIN_S:
        raise UsageError(
            "--time-limit",
            text,
            f"expected more than {MARGIN_S:g} seconds, the time reserved for saving and exiting",
        )
    return span
