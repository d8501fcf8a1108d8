"""The network between machines: its latency and rate, and the bound that follows from them.

The bound is Hockney's model (Parallel Computing 20, 1994): trips x latency + bytes / rate. Both
numbers are measured between the first rank and the last one on another machine.

| benchmark | trips | bytes through the busiest link |
|---|---|---|
| latency, overlap | 1 | the message |
| bandwidth | 2 | the burst |
| bidirectional | 1 | one rank's burst |
| sparse | 1 | those of one rank's messages that must leave its machine |
| communicator: create | 1 | none |
| average | 1 | 2 (m - 1) / m vectors, with m machines |
| healing: agreement | 3 | none |
| healing: to the first average | 5 | as average |
| exchange | 1, divided among the models of a burst | the model |

Trips are one-way messages that must follow each other. A time can be below its bound behind a traffic
shaper, which lets short bursts pass faster than the measured rate.
"""

import math
from collections.abc import Sequence
from typing import NamedTuple

from healmpi.bench import buffers
from healmpi.bench.case import Case, Traffic

BOUND = "trips x latency + bytes / rate of the network"

PROBE_BYTES = (0, 2**15, 2**18, 2**21, 2**24)
"""Sizes of the probes. Those after the second are sent only if there is time for them."""

LARGE_BYTES = 2**21
"""Only transfers of at least this size, or of the largest probe's size, count for the rate.

A traffic shaper lets short ones exceed the rate.
"""


def far_rank(hosts: Sequence[object]) -> int:
    """Return the last rank that is not on the machine of the first. hosts: that of each rank."""
    return max(rank for rank, host in enumerate(hosts) if host != hosts[0])


class Probe(Case):
    """One message to another machine, and an empty answer."""

    benchmark, variant, awaits = "network", "probe", "a message from another machine"
    reported, by_first = False, True

    def __init__(self, size: int):
        super().__init__(size, steps=1 if size else 2)

    def members(self, hosts: Sequence[int]) -> tuple[int, ...]:
        return 0, far_rank(hosts)

    def traffic(self, hosts: Sequence[int]) -> Traffic:
        return Traffic(2, self.key.bytes)

    def begin(self) -> None:
        self._messages = buffers.Buffers(self.steps, self.key.bytes)
        self._answer = buffers.Buffers(1, 0).parts[0]

    def fill(self, first: int) -> None:
        if self.rank == 0:
            buffers.write(self._messages.words, 0, first)

    def step(self, place: int) -> None:
        if self.rank == 0:
            self.comm.Send(self._messages.parts[place], 1)
            self.comm.Recv(self._answer, 1)
        else:
            self.comm.Recv(self._messages.parts[place], 0)
            self.comm.Send(self._answer, 0)

    def check(self, first: int) -> str:
        return buffers.first_error(self._messages.words, 0, first) if self.rank else ""

    def end(self) -> None:
        del self._messages


class RoundTrip(NamedTuple):
    """The fastest step of a case that sends something to the other machine and awaits an answer."""

    bytes: float
    seconds: float
    is_probe: bool


class Network(NamedTuple):
    """The best that was measured; nan if nothing was.

    - latency_s: half the time of a round trip
    - bytes_per_s: the rate in one direction
    """

    latency_s: float
    bytes_per_s: float

    @classmethod
    def measured(cls, found: Sequence[RoundTrip]) -> Network:
        """Return the network that these round trips have seen.

        Other cases count too: TCP needs time to reach its full rate, so a longer transfer can have
        a higher rate than the probes.
        """
        shortest_s = min((one.seconds for one in found), default=math.nan)
        large = min(LARGE_BYTES, max((one.bytes for one in found if one.is_probe), default=0))
        # If the round trip is nearly all of the time, the difference is noise. So use at least a
        # tenth of the time.
        rates = [
            one.bytes / max(one.seconds - shortest_s, one.seconds / 10)
            for one in found
            if one.bytes >= large > 0
        ]
        return cls(shortest_s / 2, max(rates, default=math.nan))

    def seconds(self, traffic: Traffic) -> float:
        """Return the shortest time that this traffic can take."""
        return traffic.trips * self.latency_s + traffic.bytes / self.bytes_per_s
