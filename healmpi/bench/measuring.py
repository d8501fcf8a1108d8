"""Measures all cases in rounds, until the medians are precise enough or time is up.

The load of a machine changes from second to second. With rounds, this affects all cases equally.
Rank 0 announces the next case and its number of blocks; the ranks of the case execute the blocks
and send the times to rank 0. The other ranks sleep until the next announcement.

Between machines a single round could take hours. So the first round measures the network first, and
leaves out the cases that would take too long on it.
"""

import math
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
from healmpi.bench.case import MOST_STEPS, Case, Traffic
from healmpi.bench.network import LARGE_BYTES, PROBE_BYTES, Network, Probe, RoundTrip
from healmpi.transport.backoff import Backoff
from healmpi.transport.interface import is_of_mpi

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

SHORTEST_FIRST_S = 2.0
"""Between machines the first round may last `--time` seconds, but at least this many.

The second round is no longer than the first, so its cases have samples within twice that time.
"""

PROBE_SHARE = 0.2
"""Share of the first round that one measurement of the network's rate may take."""

MARGIN, TURN_TRIPS = 2, 8
"""A turn should take MARGIN times its bound, plus TURN_TRIPS latencies to start and end it."""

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
    - fastest_s: the shortest sample, including ignored ones
    - left_out: whether the case gets no more turns: it would take too long on the network, or it is
      a small probe that a larger one replaces
    """

    case: Case
    rounds: list[np.ndarray] = field(default_factory=list)
    medians: list[float] = field(default_factory=list)
    warmup: int = 0
    wrong: str = ""
    is_precise: bool = False
    fastest_s: float = math.inf
    left_out: bool = False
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


def network_of(records: Sequence[CaseRecord], hosts: Sequence[int]) -> Network:
    """Return the network between the machines, as far as it has been measured.

    hosts: for each rank, the index of its machine
    """
    return Network.measured(
        [
            RoundTrip(traffic.bytes, one.fastest_s * one.case.parts, isinstance(one.case, Probe))
            for one in records
            if one.warmup and (traffic := one.case.crossing(hosts)) and _by_first(one.case, hosts)
        ]
    )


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
        hosts: Sequence[int],
        time_s: float,
        precision: float,
        watchdog: Watchdog,
        stuck: Callable[[str, Exception], None],
    ):
        """Called on all ranks together.

        - hosts: for each rank, the index of its machine
        - time_s: duration of the measurement; up to twice that if confidence intervals need more
          rounds
        - precision: the measurement ends early if half the width of each interval is at most this
          share of the median
        - stuck: called if a case fails on this rank while other ranks are waiting for it. It must
          not return.
        """
        self._hosts, self._is_apart = hosts, len(set(hosts)) > 1
        cases = [*(map(Probe, PROBE_BYTES) if self._is_apart else ()), *cases]
        self._time_s, self._precision = time_s, precision
        self._watchdog, self._stuck = watchdog, stuck
        self._comm = MPI.COMM_WORLD.Dup()
        self._rank = self._comm.Get_rank()
        self._members = [case.members(hosts) for case in cases]
        self._by_first = [_by_first(case, hosts) for case in cases]
        # Ranks -> their communicator, if this rank is one of them.
        self._comms: dict[tuple[int, ...], MPI.Intracomm] = {}
        self._steps = [0] * len(cases)  # executed steps of each case
        self._current = 0  # index of the current case
        self.records = [CaseRecord(case) for case in cases]
        self.log: list[RoundSamples] = []

    def run(self) -> None:
        """Measure everything. Called on all ranks."""
        self._watchdog.watch(f"rank {self._rank}", "the other ranks, before the first message")
        if self._rank == 0:
            self._lead()
        else:
            while (announced := self._broadcast(array("q", [0, 0, 0])))[0] != END:
                self._turn(*announced)
        for record, steps in zip(self.records, self._steps, strict=True):
            self._watchdog.watch(str(record.case.key), "the other ranks, after the last message")
            if steps:
                record.case.close()
        for comm in [*self._comms.values(), self._comm]:
            comm.Free()

    def _open(self, case: Case, members: tuple[int, ...]) -> None:
        """Prepare a case for its first turn. Called on its ranks together."""
        self._watchdog.watch(str(case.key), "the other ranks, before the first message")
        if members not in self._comms:
            with_all = self._comm.Get_group()
            group = with_all.Incl(members)
            self._comms[members] = self._comm.Create_group(group)
            group.Free()
            with_all.Free()
        case.open(self._comms[members], 2 * self._watchdog.limit_s)

    def mark_failed(self, reason: str) -> None:
        """Mark the current case as the one that ended the measurement."""
        self.records[self._current].wrong = reason

    # Rank 0.

    def _lead(self) -> None:
        self._begun = time.perf_counter()
        if self._is_apart:
            self._first_round_between_machines(max(self._time_s, SHORTEST_FIRST_S))
        else:
            for index in range(len(self.records)):
                self._announce(index, 0)
        number = 1
        while self._round(number):
            number += 1
        self._broadcast(array("q", [END, 0, 0]))

    def _round(self, number: int) -> bool:
        """Measure a round after the first. Returns False if time is up or no round is needed."""
        going = {
            index: one for index, one in enumerate(self.records) if not (one.wrong or one.left_out)
        }
        # Continue with precise cases while others need more rounds, so that all were measured in
        # the same period.
        if all(one.is_precise for one in going.values()):
            return False
        most_s = LARGEST_SHARE * sum(one.spent_s for one in going.values()) / len(going)
        for index, record in going.items():
            if record.rounds and record.spent_s > most_s:
                continue
            if not self._has_time(number, record.block_s):
                return False
            self._announce(index, number)
        return True

    def _first_round_between_machines(self, most_s: float) -> None:
        """Measure the network, then the other cases, the quickest first, for `most_s` seconds."""
        network, left_s = self._probe(PROBE_SHARE * most_s), most_s
        others = range(len(PROBE_BYTES), len(self.records))
        # Round down, so that cases keep their order if a step is shorter than starting a turn.
        turn_s = TURN_TRIPS * network.latency_s
        for index in sorted(others, key=lambda one: self._step_s(one, network) // turn_s):
            case = self.records[index].case
            case.steps = _fitting_steps(case.steps, self._step_s(index, network))
            if self._fits(index, network, left_s):
                self._announce(index, 0)
                left_s = most_s - (time.perf_counter() - self._begun)
            else:
                self.records[index].left_out = True

    def _probe(self, most_s: float) -> Network:
        """Measure the network with growing messages, as long as one takes at most `most_s`."""
        empty = self.records[0]
        self._announce(0, 0)
        empty.case.steps = _fitting_steps(MOST_STEPS, empty.fastest_s)
        self._announce(0, 0)
        self._announce(1, 0)
        for index in range(2, len(PROBE_BYTES)):
            if self._fits(index, network_of(self.records, self._hosts), most_s):
                self.records[index - 1].left_out = PROBE_BYTES[index - 1] < LARGE_BYTES
                self._announce(index, 0)
            else:
                self.records[index].left_out = True
        return network_of(self.records, self._hosts)

    def _step_s(self, index: int, network: Network) -> float:
        """Return the time that a step of a case spends on the network at least."""
        return network.seconds(self.records[index].case.crossing(self._hosts) or Traffic())

    def _fits(self, index: int, network: Network, left_s: float) -> bool:
        """Whether a block of a case is expected to end within this time, and before the timeout."""
        block_s = self.records[index].case.steps * self._step_s(index, network)
        expected_s = MARGIN * block_s + TURN_TRIPS * network.latency_s
        return expected_s <= min(left_s, self._watchdog.limit_s)

    def _announce(self, index: int, number: int) -> None:
        """Give a case its turn in the round with this number."""
        record = self.records[index]
        turn_s = min(TURN_S, self._time_s / USUAL_ROUNDS / len(self.records))
        fit = int(turn_s / record.block_s) if record.block_s else 1
        blocks = max(1, min(fit, MOST_SAMPLES // record.case.steps))
        announced = self._broadcast(array("q", [index, blocks, record.case.steps]))
        started = time.perf_counter()
        turn = self._turn(*announced)
        took_s = time.perf_counter() - started
        record.block_s, record.spent_s = took_s / blocks, record.spent_s + took_s
        self._keep(index, number, turn)

    def _has_time(self, number: int, needed_s: float) -> bool:
        """Whether there is time for a turn of `needed_s` seconds in this round.

        If intervals need more rounds, the time may double.
        """
        passed = (time.perf_counter() + needed_s - self._begun) / self._time_s
        return number <= 1 or passed < (2 if number <= statistics.LEAST else 1)

    def _keep(self, index: int, number: int, turn: Turn) -> None:
        """Store the result of a turn. number: index of the round."""
        record, seconds = self.records[index], turn.seconds
        if turn.wrong:
            record.wrong = turn.wrong
            return
        record.fastest_s = min(record.fastest_s, float(seconds.min()))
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
        """Broadcast or receive the next case, its number of blocks, and the steps in each.

        Waiting ranks leave their cores to others.
        """
        backoff = Backoff(True, float("inf"), self._rank)  # the watchdog limits the time
        request = self._comm.Ibcast([announced, MPI.INT64_T])
        while not request.Test():
            backoff.rest()
        self._watchdog.watch(f"rank {self._rank}", "an announcement of the first rank")
        return announced

    def _turn(self, index: int, blocks: int, steps: int) -> Turn:
        """Execute blocks of a case, if this is one of its ranks."""
        self._current, case = index, self.records[index].case
        case.steps, members = steps, self._members[index]
        # First column: how often this rank was preempted; then seconds per step.
        found, wrong = np.zeros((blocks, case.steps + 1)), ""
        if self._rank not in members:
            return Turn(found[:, 1:], found[:, 0] > 0, wrong)
        if not self._steps[index]:
            self._open(case, members)
        name, comm = str(case.key), self._comms[members]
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
            if not is_of_mpi(error):
                traceback.print_exc()
            reason = f"rank {self._rank} failed ({type(error).__name__}: {error})"
            self._stuck(f"{name}: {reason}", error)
        most = np.zeros_like(found)
        comm.Reduce([found, MPI.DOUBLE], [most, MPI.DOUBLE], MPI.MAX)
        errors = comm.gather(wrong)
        seconds = (found if self._by_first[index] else most)[:, 1:]
        return Turn(seconds / case.parts, most[:, 0] > 0, next(filter(None, errors or ()), ""))


def _fitting_steps(steps: int, step_s: float) -> int:
    """Shorten a block to about one turn. It keeps two steps, because the first is ignored."""
    return min(steps, max(2, int(TURN_S / step_s))) if steps * step_s > TURN_S else steps


def _by_first(case: Case, hosts: Sequence[int]) -> bool:
    """Whether the time of the first rank counts, instead of that of the slowest one.

    Between machines, ranks can begin a step as much as one latency apart. So the first rank's time
    is valid only if the step is a round trip.
    """
    traffic = case.crossing(hosts)
    return case.by_first and (traffic is None or traffic.trips > 1)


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
