"""Measures the real network: round trips between ranks, and the differences of their clocks.

A rank sends a ping with its time, and the other rank returns it with its own time. Before the run
all ranks ping each other at once. During the run each rank pings the others in turn. These pings
wait behind the messages of nodes, and are answered between two training steps, like requests of
nodes.
"""

import math
import statistics
import struct
import time
from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from typing import NamedTuple

from healmpi.clocks.realtime.clock import WallClock
from healmpi.transport.membership import PING, Membership

FORMAT = struct.Struct("<?qqq")
"""The content of a ping.

It says whether it is an answer, when it was sent, when it was answered, and the slowest round trip
that its sender has measured.
"""

PINGS, LEAST_PINGS, PINGS_NS = 100, 3, 300_000_000
"""Pings in a row: PINGS to compare clocks, and a tenth as many to measure a round trip.

After PINGS_NS a rank stops early, once it has LEAST_PINGS answers.
"""

MOST_PEERS, LOADED_PEERS = 32, 3
"""Number of ranks that a rank pings before the run: with small pings, and with padded ones."""

SMALLEST_LOAD, LARGEST_LOAD = 1500, 2**20
"""Limits of a ping's padding in bytes, which stands for a model.

A smaller model fits into one packet and is not measured. For a larger model the time is
extrapolated.
"""

ROUND_NS, SHORTEST_GAP_NS = 100_000_000, 10_000_000
"""In a run a rank pings all others every ROUND_NS, but at most one every SHORTEST_GAP_NS."""

RECENT = 5
"""The round trip to a rank is the median of this many measurements."""

HEAD_START_NS = 2_000_000
"""Time between the agreement of the ranks on the run's beginning and that beginning."""


class Trip(NamedTuple):
    """A ping that has returned. Times are values of time.monotonic_ns().

    - asked, back: when it left and returned, on this rank's clock
    - there: when it was answered, on the clock of `rank`
    """

    rank: int
    asked: int
    there: int
    back: int

    @property
    def took(self) -> int:
        return self.back - self.asked

    @property
    def offset(self) -> int:
        """How far the other clock is ahead, if both ways take equally long."""
        return self.there - (self.asked + self.back) // 2


def _spaced(ranks: list[int], count: int) -> list[int]:
    """Up to `count` of these ranks, at even distances, beginning with the first."""
    return ranks[:: math.ceil(len(ranks) / count) or 1]


class RoundTrips:
    """The pings of one rank.

    heard: called with the sender of each ping or answer

    - reference: the fastest trip to the first rank, whose clock is the clock of the run
    - drift_ns: how much the offset of the first rank's clock has changed since that trip
    """

    def __init__(self, ranks: Membership, heard: Callable[[int], None] = lambda rank: None):
        self._ranks, self._channel, self._heard = ranks, ranks.channel, heard
        self.reference, self.drift_ns = Trip(ranks.rank, 0, 0, 0), 0
        self._recent: defaultdict[int, deque[int]] = defaultdict(lambda: deque(maxlen=RECENT))
        self._reported: dict[int, int] = {}  # rank -> the slowest trip that it has measured
        self._since: defaultdict[int, int] = defaultdict(int)  # rank -> time of `forget`
        self._own_slowest = self._next_at = self._turn = 0

    def _ping(self, rank: int, load: int = 0) -> None:
        ping = FORMAT.pack(False, time.monotonic_ns(), 0, self._own_slowest)
        self._channel.send(rank, PING, ping + bytes(load))

    def _receive(self) -> list[Trip]:
        """Answer pings, and return the trips that have ended."""
        trips = []
        while (found := self._channel.receive(PING)) is not None:
            rank, now = found[0], time.monotonic_ns()
            is_answer, asked, there, self._reported[rank] = FORMAT.unpack_from(found[1])
            self._heard(rank)
            if not is_answer:
                self._channel.send(rank, PING, FORMAT.pack(True, asked, now, self._own_slowest))
            elif asked >= self._since[rank]:
                trips.append(Trip(rank, asked, there, now))
        return trips

    def forget(self, rank: int) -> None:
        """Ignore the pings that are under way to a rank."""
        self._since[rank] = time.monotonic_ns()

    # While the run's time stands still. All ranks call these methods together.

    def meet(self) -> None:
        """Wait for all ranks, and answer their pings."""
        self._ranks.allgather(None, self._receive)
        self._receive()

    def _measure(self, peers: Sequence[int], most: int, load: int = 0) -> list[list[Trip]]:
        """Ping these ranks at the same time, up to `most` times each. Returns the trips to each."""
        found: dict[int, list[Trip]] = {peer: [] for peer in peers}
        end, waiting, patience = time.monotonic_ns() + PINGS_NS, set(peers), self._ranks.patience()
        for peer in peers:
            self.forget(peer)
            self._ping(peer, load)
        while waiting - self._ranks.dead:
            trips = [trip for trip in self._receive() if trip.rank in waiting]
            for trip in trips:
                found[trip.rank].append(trip)
                if len(found[trip.rank]) < (most if trip.back < end else LEAST_PINGS):
                    self._ping(trip.rank, load)
                else:
                    waiting.remove(trip.rank)
            self._channel.is_sending()
            patience.renew() if trips else patience.rest()
        return [trips for trips in found.values() if trips]

    def survey(self, model_bytes: int) -> tuple[int, int]:
        """Measure the slowest links of this rank.

        Returns the round trip of a small message, and the additional time of a model, in ticks.
        """
        self.meet()
        rank, size = self._ranks.rank, self._ranks.size
        others = sorted(self._ranks.others(), key=lambda other: (other - rank) % size)
        measured = self._measure(_spaced(others, MOST_PEERS), PINGS // 10)
        fastest = {trips[0].rank: min(trip.took for trip in trips) for trips in measured}
        self.meet()
        load, transfer = min(model_bytes, LARGEST_LOAD), 0
        for peer in _spaced([*fastest], LOADED_PEERS) if load >= SMALLEST_LOAD else ():
            for trips in self._measure([peer], LEAST_PINGS, load):
                more = statistics.median_low(trip.took for trip in trips) - fastest[peer]
                transfer = max(transfer, more * model_bytes // load)
        self.meet()
        return max(fastest.values(), default=0) // 1000, transfer // 1000

    def begin(self, watch: WallClock, tick: int, round_trip: int) -> None:
        """Compare the clocks, and start the run's time at this tick on all ranks at once.

        round_trip: the slowest round trip between two ranks, in ticks
        """
        proposals: list[int | None] = [None]
        while None in proposals:  # the first rank has died before all had compared their clocks
            proposals = self._ranks.allgather(self._proposed_start(round_trip), self._receive)
        start = max(filter(None, proposals)) - self.reference.offset
        time.sleep(max(0, start - time.monotonic_ns()) / 1e9)
        watch.start(start - 1000 * tick)
        for rank in self._ranks.others():
            self.forget(rank)

    def _proposed_start(self, round_trip: int) -> int | None:
        """Compare this rank's clock with the first one's, and return a start on that clock."""
        self.meet()
        first = self._ranks.first
        self.reference, self.drift_ns = Trip(first, 0, 0, 0), 0
        for trips in self._measure([first] if first != self._ranks.rank else [], PINGS):
            self.reference = min(trips, key=lambda trip: trip.took)
        if first in self._ranks.dead:
            return None
        return time.monotonic_ns() + self.reference.offset + 1000 * round_trip + HEAD_START_NS

    # While the run's time passes.

    @property
    def round_ns(self) -> int:
        """The time in which this rank pings all others."""
        return max(ROUND_NS, SHORTEST_GAP_NS * (self._ranks.size - 1))

    def poll(self, watch: WallClock, pings: bool) -> None:
        """Answer pings and take note of answers. pings: whether to send the next one when due."""
        for trip in self._receive():
            self._recent[trip.rank].append(trip.took)
            self._own_slowest = max(
                (
                    statistics.median_low(took)
                    for rank, took in self._recent.items()
                    if rank not in self._ranks.dead
                ),
                default=0,
            )
            if trip.rank == self.reference.rank:
                self._follow_clock(watch, trip)
        if pings and (now := time.monotonic_ns()) >= self._next_at:
            others = self._ranks.others()
            self._next_at, self._turn = now + self.round_ns // max(1, len(others)), self._turn + 1
            if others:
                self._ping(others[self._turn % len(others)])

    def _follow_clock(self, watch: WallClock, trip: Trip) -> None:
        """Correct the run's time by the part of the drift that a delay of the ping cannot explain."""
        error = trip.offset - self.reference.offset - self.drift_ns
        unknown = abs(trip.took - self.reference.took) // 2
        certain = error - max(-unknown, min(unknown, error))
        self.drift_ns += certain
        watch.advance(certain)

    def slowest(self) -> int:
        """The slowest round trip between two live ranks at present, in ticks."""
        reported = (took for rank, took in self._reported.items() if rank not in self._ranks.dead)
        return max((self._own_slowest, *reported)) // 1000
