"""Measures all cases in rounds, until the medians are precise enough or time is up.

The load of a machine changes from second to second. With rounds, this affects all cases equally.
Rank 0 announces the next case and its number of blocks; the ranks of the case execute the blocks
and send the times to rank 0. The other ranks sleep until the next announcement.
"""

from __future__ import annotations

import resource
import threading
import time
import traceback
from array import array
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import numpy as np
from mpi4py import MPI

from healmpi.bench import statistics
from healmpi.bench.case import Case
from healmpi.transport.backoff import Backoff

TURN_S, MOST_SAMPLES = 0.005, 64
"""Approximate duration of a turn (one case in one round), and its maximum number of samples.

Many short rounds give more information than a few long ones.
"""

USUAL_ROUNDS = 50
"""If there is little time, turns are shortened so that this many rounds fit."""

LARGEST_SHARE = 3
"""A case skips a round if it has used more than this multiple of the average time per case.

Otherwise large messages would take all the time on a busy machine.
"""

CHECKED_ROUNDS = 10
"""Number of rounds before the precision of a median is first checked.

It is checked again whenever the number of rounds has grown by 10 %.
"""

END = -1
"""Announced instead of a case at the end."""


@dataclass(slots=True)
class CaseRecord:
    """The measurements of a case, on rank 0.

    - rounds: samples of each round in seconds, float64 [n]
    - medians: median of each round in seconds
    - warmup: number of ignored samples
    - wrong: why the case is invalid; empty if it is valid
    - is_precise: whether the median is precise enough
    """

    case: Case
    rounds: list[np.ndarray] = field(default_factory=list)
    medians: list[float] = field(default_factory=list)
    warmup: int = 0
    wrong: str = ""
    is_precise: bool = False
    next_check: int = CHECKED_ROUNDS
    block_s: float = 0.0  # duration of a block with its untimed parts
    spent_s: float = 0.0  # duration of all turns

    def keep(self, samples: np.ndarray, precision: float) -> None:
        """Add the samples of a round, float64 [n] seconds. precision: see Measurement."""
        self.rounds.append(samples)
        self.medians.append(float(np.median(samples)))
        if len(self.rounds) >= self.next_check:
            self.is_precise = statistics.half_width(self.medians) <= precision
            self.next_check += 1 + self.next_check // 10


def ranks_of_case(ranks: int, size: int) -> list[int]:
    """Return the ranks that take part in a case, evenly spaced from the first to the last."""
    return [0] if ranks == 1 else [place * (size - 1) // (ranks - 1) for place in range(ranks)]


class Turn(NamedTuple):
    """The result of the blocks of one case in one round, on the first rank.

    - seconds: duration of each sample, float64 [blocks, steps]
    - lost: whether a rank was preempted during the block, bool [blocks]
    - wrong: description of wrong data, or empty
    """

    seconds: np.ndarray
    lost: np.ndarray
    wrong: str


class RoundSamples(NamedTuple):
    """Valid samples of a case in a round, in order of time.

    - seconds: duration of each sample, float64 [n]
    - lost: whether a rank was preempted during the sample's block, bool [n]
    """

    case: int
    round: int
    seconds: np.ndarray
    lost: np.ndarray


class Measurement:
    """The measurement on one rank. log: all valid samples, on rank 0."""

    def __init__(
        self,
        cases: Sequence[Case],
        time_s: float,
        precision: float,
        watchdog: Watchdog,
        stuck: Callable[[str, Exception], None],
    ):
        """Called on all ranks together.

        - time_s: duration of the measurement; up to twice that if confidence intervals need more
          rounds
        - precision: the measurement ends early if half the width of each interval is at most this
          share of the median
        - stuck: called if a case fails on this rank while other ranks are waiting for it. It must
          not return.
        """
        self._time_s, self._precision = time_s, precision
        self._watchdog, self._stuck = watchdog, stuck
        self._comm = MPI.COMM_WORLD.Dup()
        self._rank = self._comm.Get_rank()
        # Number of ranks -> their communicator, or None if this rank is not included.
        self._comms: dict[int, MPI.Intracomm | None] = {}
        self._steps = [0] * len(cases)  # executed steps of each case
        self._current = 0  # index of the current case
        self.records = [CaseRecord(case) for case in cases]
        self.log: list[RoundSamples] = []

    def run(self) -> None:
        """Measure everything. Called on all ranks."""
        for index, record in enumerate(self.records):
            self._current = index
            self._watchdog.watch(str(record.case.key), "the other ranks, before the first message")
            comm = self._comm_of(record.case.key.ranks)
            if comm is not None:
                record.case.open(comm, 2 * self._watchdog.limit_s)
        if self._rank == 0:
            self._lead()
        else:
            while (announced := self._broadcast(array("q", [0, 0])))[0] != END:
                self._turn(*announced)
        for record in self.records:
            self._watchdog.watch(str(record.case.key), "the other ranks, after the last message")
            if self._comms[record.case.key.ranks] is not None:
                record.case.close()
        for comm in [*filter(None, self._comms.values()), self._comm]:
            comm.Free()

    def _comm_of(self, ranks: int) -> MPI.Intracomm | None:
        """Return the communicator for cases with this number of ranks, created on first use."""
        if ranks not in self._comms:
            chosen = ranks_of_case(ranks, self._comm.Get_size())
            with_all = self._comm.Get_group()
            group = with_all.Incl(chosen)
            self._comms[ranks] = self._comm.Create_group(group) if self._rank in chosen else None
            group.Free()
            with_all.Free()
        return self._comms[ranks]

    def mark_failed(self, reason: str) -> None:
        """Mark the current case as the one that ended the measurement."""
        self.records[self._current].wrong = reason

    # Rank 0.

    def _lead(self) -> None:
        self._begun, number = time.perf_counter(), 0
        turn_s = min(TURN_S, self._time_s / USUAL_ROUNDS / len(self.records))
        # Continue with precise cases while others need more rounds, so that all were measured in
        # the same period.
        while self._has_time(number) and any(
            not (one.is_precise or one.wrong) for one in self.records
        ):
            unfinished = [index for index, one in enumerate(self.records) if not one.wrong]
            spent_s = sum(self.records[index].spent_s for index in unfinished)
            most_s = LARGEST_SHARE * spent_s / len(unfinished)
            for index in unfinished:
                record = self.records[index]
                if record.rounds and record.spent_s > most_s:
                    continue
                fit = int(turn_s / record.block_s) if record.block_s else 1
                blocks = max(1, min(fit, MOST_SAMPLES // record.case.steps))
                self._broadcast(array("q", [index, blocks]))
                started = time.perf_counter()
                turn = self._turn(index, blocks)
                took_s = time.perf_counter() - started
                record.block_s, record.spent_s = took_s / blocks, record.spent_s + took_s
                self._keep(index, number, turn)
                if not self._has_time(number):
                    break
            number += 1
        self._broadcast(array("q", [END, 0]))

    def _has_time(self, number: int) -> bool:
        """Whether there is time for this round.

        If intervals need more rounds, the time may double.
        """
        passed = (time.perf_counter() - self._begun) / self._time_s
        return number <= 1 or passed < (2 if number <= statistics.LEAST else 1)

    def _keep(self, index: int, number: int, turn: Turn) -> None:
        """Store the result of a turn. number: index of the round."""
        record, seconds = self.records[index], turn.seconds
        if turn.wrong:
            record.wrong = turn.wrong
            return
        if number == 0:
            record.warmup += seconds.size
            return
        # Skip the first step of a block: ranks leave the barrier one after another.
        kept = seconds[:, 1:] if seconds.shape[1] > 1 else seconds
        record.warmup += seconds.size - kept.size
        record.keep(kept.ravel(), self._precision)
        lost = np.repeat(turn.lost, kept.shape[1])
        self.log.append(RoundSamples(index, number, kept.ravel(), lost))

    # All ranks.

    def _broadcast(self, announced: array) -> array:
        """Broadcast or receive the next case and its number of blocks.

        Waiting ranks leave their cores to others.
        """
        backoff = Backoff(True, float("inf"), self._rank)  # the watchdog limits the time
        request = self._comm.Ibcast([announced, MPI.INT64_T])
        while not request.Test():
            backoff.rest()
        self._watchdog.watch(f"rank {self._rank}", "an announcement of the first rank")
        return announced

    def _turn(self, index: int, blocks: int) -> Turn:
        """Execute blocks of a case, if this is one of its ranks."""
        self._current, case = index, self.records[index].case
        comm = self._comms[case.key.ranks]
        # First column: how often this rank was preempted; then seconds per step.
        found, wrong = np.zeros((blocks, case.steps + 1)), ""
        if comm is None:
            return Turn(found[:, 1:], found[:, 0] > 0, wrong)
        name = str(case.key)
        try:
            case.begin()
            for row in found:
                self._watchdog.watch(name, case.awaits)
                case.fill(self._steps[index])
                comm.Barrier()
                lost = _preemptions()
                row[1:] = _timed(case)
                row[0] = _preemptions() - lost
                wrong = wrong or case.check(self._steps[index])
                self._steps[index] += case.steps
            case.end()
        except Exception as error:
            # Damaged data can cause any exception. The other ranks are in the middle of the step
            # and cannot be informed.
            traceback.print_exc()
            reason = f"rank {self._rank} failed ({type(error).__name__}: {error})"
            self._stuck(f"{name}: {reason}", error)
        most = np.zeros_like(found)
        comm.Reduce([found, MPI.DOUBLE], [most, MPI.DOUBLE], MPI.MAX)
        errors = comm.gather(wrong)
        seconds = (found if case.by_first else most)[:, 1:]
        return Turn(seconds / case.parts, most[:, 0] > 0, next(filter(None, errors or ()), ""))


def _preemptions() -> int:
    """Return how often this thread was preempted by another process."""
    return resource.getrusage(resource.RUSAGE_THREAD).ru_nivcsw


def _timed(case: Case) -> np.ndarray:
    """Execute a block and return the time of each step, float64 [steps].

    The clock is read once per step.
    """
    stamps, step, clock = array("d", bytes(8 * case.steps + 8)), case.step, time.perf_counter
    stamps[0] = clock()
    for place in range(case.steps):
        step(place)
        stamps[place + 1] = clock()
    return np.diff(stamps)


# Timeouts.


GRACE_S = 30.0
"""The other ranks wait this much longer than rank 0, which saves the results and ends the job."""


class Watchdog:
    """Ends the process if this rank waits too long.

    - limit_s: longest time between two calls of `watch`
    - end: called with an error message; ends the process
    """

    def __init__(self, limit_s: float, end: Callable[[str], None]):
        self.limit_s, self._end = limit_s, end
        self._where, self._awaited, self._deadline = "", "", float("inf")
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._look, daemon=True)
        self._thread.start()

    def watch(self, where: str, awaited: str) -> None:
        """Start waiting for something. The previous wait is over."""
        self._where, self._awaited = where, awaited
        self._deadline = time.monotonic() + self.limit_s

    def close(self) -> None:
        """Stop the watchdog."""
        self._over.set()
        self._thread.join()

    def _look(self) -> None:
        while not self._over.wait(min(0.5, self.limit_s / 10)):
            if time.monotonic() > self._deadline:
                waited = f"timeout after {self.limit_s:g} s of waiting for {self._awaited}"
                return self._end(f"{self._where}: {waited}")
