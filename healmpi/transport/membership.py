"""Tracks which ranks are alive, and exchanges values among them in real time.

No operation here is collective, so no rank waits for a dead one. If MPI supports it
(`tolerates_deaths`: Open MPI with ULFM), ranks can be killed. MPI reports a death once, to the next
receive from any source. From then on nothing is sent to that rank and nothing is expected from it.

All ranks call `allgather` in the same order. After a failure the ranks stop what they are doing and
meet in `settle`. It restarts the numbering of the calls, so messages of earlier calls are ignored.
"""

from __future__ import annotations

import faulthandler
import math
import pickle
import time
from collections.abc import Callable
from typing import Any

import numpy as np
from mpi4py import MPI

from healmpi.transport.backoff import Backoff
from healmpi.transport.clock import WallClock
from healmpi.transport.interface import nothing

PINGS = 100
"""Number of measurements of the difference between two clocks."""

HEAD_START_NS = 2_000_000
"""Time between the first rank's announcement that the run begins and its beginning."""

WATCHED_EVERY_S = 5.0
"""Seconds between two resets of the timer that ends a process that is stuck in MPI."""

WORD, CLOCK, FIRST, ROUNDS, SETTLES = 0, 1, 2, 16_000, 8_000
"""MPI tags.

- WORD: an announcement, which is the cycle after which all ranks pause, or FAILURE
- CLOCK: comparison of clocks
- FIRST: first of ROUNDS tags for `allgather`, which are followed by SETTLES tags for `settle`
"""

ASKED, ENOUGH = -1, -2
"""Requests to the first rank: ASKED asks for its time, ENOUGH ends the comparison of clocks."""

IN_A_ROW = 64
"""Maximum number of calls of `allgather` between two calls of `settle`; a few are usual."""

FAILURE = -(2**62)
"""Announced in place of a cycle number if the sender has failed."""


def _word(number: int) -> bytes:
    return np.array([number], np.int64).tobytes()


class Membership:
    """The communication of one rank with all others in real time.

    - shared: whether there are more ranks than cores
    - tolerates_deaths: whether ranks can be killed while the others continue

    - dead: ranks that were killed
    - noticed: tick in which this rank noticed the first death; None if there was none
    - stopped: whether a rank has failed
    - pause: cycle at whose end all ranks meet; None if none is planned
    - offset_ns: first rank's clock minus this rank's clock
    - error_ns: maximum error of offset_ns
    """

    def __init__(
        self, parent: MPI.Intracomm, timeout_s: float, shared: bool, tolerates_deaths: bool
    ):
        self._comm, self._timeout_s, self._shared = parent.Dup(), timeout_s, shared
        self.tolerates_deaths = tolerates_deaths
        self.rank, self.size = parent.Get_rank(), parent.Get_size()
        self._open: list[MPI.Request] = []  # sends under way; each keeps its buffer alive
        self._settled, self._round, self._stopped_in = 0, 0, -1
        self._watch, self._watched = WallClock(), -math.inf  # when the timer was last reset
        self.dead: set[int] = set()
        self.noticed: int | None = None
        self.pause: int | None = None
        self.offset_ns = self.error_ns = 0

    # Dead ranks.

    def tolerate(self, comm: MPI.Intracomm, work: Callable[[], Any]) -> Any:
        """The result of `work`, or None if it failed because a rank has died."""
        if not self.tolerates_deaths:
            return work()
        try:
            return work()
        except MPI.Exception as error:
            if error.Get_error_class() not in (
                MPI.ERR_PROC_FAILED,
                MPI.ERR_PROC_FAILED_PENDING,
                MPI.ERR_IN_STATUS,
                MPI.ERR_REVOKED,
            ):
                raise
            self._note_deaths(comm)
            return None

    def _note_deaths(self, comm: MPI.Intracomm) -> None:
        """Note which ranks have died, and allow receives from any source again."""
        failed, everybody = comm.Get_failed(), comm.Get_group()
        found = set(failed.Translate_ranks(range(failed.Get_size()), everybody)) - self.dead
        comm.Ack_failed()
        self.dead |= found
        if found and self.noticed is None:
            self.noticed = self._watch.now()

    def ended(self, comm: MPI.Intracomm, request: MPI.Request) -> bool:
        """Whether the request has completed, or failed because a rank has died."""
        return self.tolerate(comm, request.Test) is not False

    def reset_timer(self) -> None:
        """Reset the timer that ends this process if an MPI call never returns.

        This can happen after a rank has died. The process then prints where it was.
        """
        now = time.monotonic()
        if self.tolerates_deaths and now > self._watched + WATCHED_EVERY_S:
            self._watched = now
            faulthandler.dump_traceback_later(self._timeout_s + WATCHED_EVERY_S, exit=True)

    def stop_timer(self) -> None:
        """Stop the timer of `reset_timer`, for a period without MPI calls."""
        if self.tolerates_deaths:
            self._watched = -math.inf
            faulthandler.cancel_dump_traceback_later()

    # Clocks.

    def begin(self, watch: WallClock, tick: int) -> None:
        """Start the run's time at this tick, when all ranks are ready."""
        self.reset_timer()
        self.offset_ns, self.error_ns = self.compare()
        start = self.allgather(time.monotonic_ns() + self.offset_ns + HEAD_START_NS)[0]
        watch.start(start - self.offset_ns - 1000 * tick)
        self._watch = watch

    def compare(self) -> tuple[int, int]:
        """Compare the clock of each rank with that of the first, on all ranks together.

        Returns, in nanoseconds, how far the first rank's clock is ahead of this one's, and the
        maximum error.
        """
        found = 0, 0
        for other in range(1, self.size):
            if self.rank == 0:
                while self._receive_number(other) == ASKED:
                    self._send(_word(time.monotonic_ns()), other, CLOCK)
            elif self.rank == other:
                found = self._measure_offset()
        return found

    def _measure_offset(self) -> tuple[int, int]:
        """Measure the clock offset and its error with the fastest of many round trips to rank 0."""
        found = 0, 0
        for _ in range(PINGS):
            asked = time.monotonic_ns()
            self._send(_word(ASKED), 0, CLOCK)
            there, received = self._receive_number(0), time.monotonic_ns()
            if there is None:
                return 0, 0
            if not found[1] or received - asked < 2 * found[1]:
                found = there - (asked + received) // 2, (received - asked + 1) // 2
        self._send(_word(ENOUGH), 0, CLOCK)
        return found

    def _receive_number(self, rank: int) -> int | None:
        """Receive the next number of a clock comparison; None if the rank is dead."""
        patience, word = self.patience(), np.zeros(1, np.int64)
        while rank not in self.dead:
            probe = self.tolerate(self._comm, lambda: self._comm.Improbe(rank, CLOCK))
            if probe is None:
                patience.rest()
                continue
            self.tolerate(self._comm, lambda: probe.Recv(word))  # noqa: B023 - called now
            return int(word[0])
        return None

    # Announcements, for which no rank waits.

    @property
    def stopped(self) -> bool:
        return self._stopped_in >= 0

    @property
    def first(self) -> int:
        """The lowest live rank."""
        return min({*range(self.size)} - self.dead)

    def stop(self) -> None:
        """Announce that this rank has failed."""
        if not self.stopped:
            self._announce(FAILURE)

    def announce_pause(self, cycle: int) -> None:
        """Announce that all ranks pause at the end of this cycle."""
        self._announce(cycle)

    def _announce(self, word: int) -> None:
        self._apply(word)
        for rank in self._others():
            self._send(_word(word), rank, WORD)

    def receive_announcement(self) -> None:
        """Receive an announcement, if there is one."""
        probe = self.tolerate(self._comm, lambda: self._comm.Improbe(MPI.ANY_SOURCE, WORD))
        if probe is not None:
            word = np.zeros(1, np.int64)
            self.tolerate(self._comm, lambda: probe.Recv(word))
            self._apply(int(word[0]))
        if self._open:
            self._open = [one for one in self._open if not self.ended(self._comm, one)]

    def _apply(self, word: int) -> None:
        if word != FAILURE:
            # If several ranks ask for a pause, the earliest one counts.
            self.pause = word if self.pause is None else min(self.pause, word)
        elif not self.stopped:
            self._stopped_in = self._settled

    def _others(self) -> list[int]:
        return [rank for rank in range(self.size) if rank != self.rank and rank not in self.dead]

    def _send(self, text: bytes, rank: int, tag: int) -> None:
        self.tolerate(
            self._comm, lambda: self._open.append(self._comm.Isend([text, MPI.BYTE], rank, tag))
        )

    # Exchanges among all ranks.

    def allgather(self, value: Any) -> list[Any]:
        """The values of all live ranks, in rank order. Raises StepTimeout."""
        return [one for _, one in sorted(self.exchange_values(value).items())]

    def exchange_values(self, value: Any) -> dict[int, Any]:
        """The values of all live ranks, by rank.

        After a failure, and until all ranks have met in `settle`, it returns only the values that
        have arrived so far.
        """
        self._round += 1
        tag = FIRST + (self._settled * IN_A_ROW + self._round) % ROUNDS
        return self._exchange(value, tag, nothing, lambda: self._stopped_in == self._settled)

    def settle(self, value: Any, meanwhile: Callable[[], Any]) -> dict[int, Any]:
        """Exchange values at a point that all live ranks reach, even after a failure.

        meanwhile: called repeatedly while this rank waits; returns whether it has done anything
        """
        found = self._exchange(
            value, FIRST + ROUNDS + self._settled % SETTLES, meanwhile, lambda: False
        )
        self._settled, self._round, self.pause = self._settled + 1, 0, None
        return found

    def _exchange(
        self, value: Any, tag: int, meanwhile: Callable[[], Any], is_over: Callable[[], bool]
    ) -> dict[int, Any]:
        text, found, patience = pickle.dumps(value), {self.rank: value}, self.patience()
        status = MPI.Status()
        for rank in self._others():
            self._send(text, rank, tag)
        while any(rank not in found for rank in self._others()) and not is_over():
            probe = self.tolerate(
                self._comm, lambda: self._comm.Improbe(MPI.ANY_SOURCE, tag, status)
            )
            if probe is None:
                self.receive_announcement()
                patience.renew() if meanwhile() else patience.rest()
                continue
            buffer, rank = bytearray(status.Get_count(MPI.BYTE)), status.Get_source()
            # The buffer is incomplete if the sender has died in the middle of the message.
            if self.tolerate(self._comm, lambda: probe.Recv([buffer, MPI.BYTE]) or True):  # noqa: B023 - called now
                found[rank] = pickle.loads(buffer)
            patience.renew()
        return found

    def patience(self) -> Backoff:
        """Create the Backoff for one wait."""
        return Backoff(self._shared, self._timeout_s, self.rank)

    def close(self) -> None:
        """Free the communicator, on all ranks together. No rank may be dead."""
        self._comm.Free()


class JobMembership:
    """Holds the Membership through which the ranks of this job communicate if some can be killed.

    Collective operations of MPI would fail after a death.
    """

    def __init__(self) -> None:
        self.membership: Membership | None = None

    def take(self, membership: Membership) -> None:
        """Use this Membership from now on."""
        before, self.membership = self.membership, membership
        if before is not None and not before.dead:
            before.close()

    @property
    def dead(self) -> set[int]:
        return set() if self.membership is None else self.membership.dead


job = JobMembership()
