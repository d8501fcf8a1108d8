"""Carries the messages of nodes between ranks in real time, and observes how they arrive.

`Carrier` is for a single process. `ChannelCarrier` sends over a channel, which may be TCP or MPI.
mpi.py adds a faster way for large vectors over MPI.
"""

import time
from collections.abc import Callable
from typing import Any

import numpy as np

from healmpi.clocks import timeouts
from healmpi.clocks.realtime.clock import RealTimeClock
from healmpi.clocks.realtime.incidents import Observations
from healmpi.clocks.realtime.round_trips import RoundTrips
from healmpi.clocks.realtime.silences import Silences
from healmpi.messages import Message
from healmpi.node.pace import Pace
from healmpi.transport.interface import Channel, Facts
from healmpi.transport.membership import MESSAGE, Membership
from healmpi.transport.wire import decode, encode, pieces
from healmpi.transport.wire_checks import WireChecks

AT_A_TIME = 256
"""Maximum number of messages that are received before nodes can process them."""

Put = Callable[[int, Message], None]
"""Receives a message and the tick in which it is due."""


class One:
    """Stands in for transport.membership.Membership if the run has only one process."""

    first = 0

    def __init__(self) -> None:
        self.dead: set[int] = set()
        self.pause: int | None = None
        self.stopped = False

    def stop(self) -> None:
        self.stopped = True

    def announce_pause(self, cycle: int) -> None:
        self.pause = cycle

    def exchange_values(self, value: Any) -> dict[int, Any]:
        return {0: value}


class Carrier:
    """Exchanges messages with the other ranks. In one process there are none.

    - all: tracks the ranks of the run and exchanges values among them
    - pace: how long nodes wait for messages at present
    - observed: what this rank has observed of the others
    """

    rank, size = 0, 1

    def __init__(self, clock: RealTimeClock) -> None:
        self.all: One | Membership = One()
        self._clock, self._watch, self.pace = clock, clock.watch, clock.pace
        self.facts, self.observed = Facts(), Observations()

    def begin(self, tick: int) -> None:
        """Start the run's time at this tick, when all ranks are ready."""
        self._watch.start(time.monotonic_ns() - 1000 * tick)

    def adapt(self) -> Pace:
        """Adapt `pace` to the latest round trips, and return it."""
        return self.pace

    def send(self, rank: int, due: int, message: Message) -> None:
        """Start to send a message to another rank."""
        raise AssertionError("there is no other rank")

    def receive(self, put: Put) -> bool:
        """Pass all messages that have arrived to `put`. Returns whether there were any."""
        return False

    def settle(self, put: Put) -> None:
        """Receive all messages that are under way.

        All ranks call this together, even after one of them has failed. Raises StepTimeout.
        """
        self.all.pause = None

    def rest(self, seconds: float) -> None:
        """Wait for at most this time. With other ranks it returns early, to poll for messages."""
        time.sleep(seconds)

    def flush(self) -> None:
        """Wait until the messages so far would arrive even if this process were killed."""

    def close(self) -> None:
        """Free all resources."""


class ChannelCarrier(Carrier):
    """The carrier between several ranks.

    - timeout_s: maximum wait for other ranks
    - wire_checks: see transport/wire_checks.py

    It counts the messages from other ranks in `facts`:

    - messages_crossed: all of them
    - messages_late: those that took longer than `pace` allows
    - messages_held: late ones that were sent while their rank was silent. They show an outage of
      the network, not a wrong pace, and are not among `messages_late`.
    """

    def __init__(self, clock: RealTimeClock, channel: Channel, timeout_s: float, wire_checks: bool):
        super().__init__(clock)
        self.all: Membership = Membership(channel, timeout_s)
        self._channel, self.rank, self.size = channel, channel.rank, channel.size
        self._checks = WireChecks(self.rank, self.facts) if wire_checks else None
        self._trips = RoundTrips(self.all, self._heard)
        self._sent, self._received = [0] * self.size, [0] * self.size
        self._is_running = False  # whether the run's time passes
        shortest = timeouts.silence(self.pace, self._trips.round_ns)
        self._silences = Silences(self.observed, shortest)
        counts = self.facts.counts
        counts.update(messages_crossed=0, messages_late=0, messages_held=0)
        counts.update(round_trip_us=clock.round_trip, round_trip_most_us=clock.round_trip)

    def begin(self, tick: int) -> None:
        others = set(range(self.size)) - {self.rank} - self.observed.noticed.keys()
        self._silences.begin(tick, others)
        self._trips.begin(self._watch, tick, max(self._clock.round_trip, self._trips.slowest()))
        self._is_running = True
        trip = self._trips.reference
        self.facts.counts.update(
            clock_offset_us=trip.offset // 1000, clock_error_us=-(-trip.took // 2000)
        )

    def adapt(self) -> Pace:
        slowest, counts = self._trips.slowest(), self.facts.counts
        counts["round_trip_most_us"] = max(counts["round_trip_most_us"], slowest)
        self.pace = self._clock.pace_for(slowest)
        return self.pace

    def send(self, rank: int, due: int, message: Message) -> None:
        if self._checks is None:
            self._send(rank, due, message)
        else:
            self._channel.send(rank, MESSAGE, self._checks.sealed(pieces(message, due), rank))
        self._sent[rank] += 1

    def _send(self, rank: int, due: int, message: Message) -> None:
        self._channel.send(rank, MESSAGE, encode(message, due))

    def receive(self, put: Put) -> bool:
        dead, taken = self.all.dead, 0
        self._silences.polled(self._watch.now())
        while taken < AT_A_TIME and (found := self._channel.receive(MESSAGE)) is not None:
            rank, buffer = found
            taken += 1
            self._heard(rank)
            self._received[rank] += 1
            if self._checks is not None:
                buffer = self._checks.opened(buffer, rank)
            if buffer is not None and rank not in dead:
                self._unpack(buffer, rank, put)
        self._trips.poll(self._watch, self._is_running)
        self.all.receive_announcements()
        if len(dead) > len(self.observed.noticed):
            self.observed.noticed = dict.fromkeys(dead, self._watch.now()) | self.observed.noticed
        return taken > 0

    def _unpack(self, buffer: Any, rank: int, put: Put) -> None:
        self._deliver(rank, put, *decode(buffer))

    def _deliver(self, rank: int, put: Put, due: int, message: Message) -> None:
        """Pass on a message from another rank, and count whether it is late."""
        put(due, message)
        if self._is_running:
            counts, is_model = self.facts.counts, type(message.payload) is np.ndarray
            counts["messages_crossed"] += 1
            if self._silences.now - message.tick > timeouts.on_time(self.pace, is_model):
                is_held = self._silences.has_held(rank, message.tick)
                counts["messages_held" if is_held else "messages_late"] += 1

    def _heard(self, rank: int) -> None:
        """Note that something has arrived from a rank, and whether this ends a silence."""
        if self._is_running and self._silences.heard(rank):
            self._trips.forget(rank)

    def _is_receiving(self) -> bool:
        """Whether a message has arrived only in part."""
        return False

    def settle(self, put: Put) -> None:
        self._is_running = False
        coming = self.all.settle(self._sent, lambda: self.receive(put))
        patience = self.all.patience()
        while True:
            was_busy = self.receive(put)
            missing = any(
                self._received[rank] < coming[rank][self.rank] for rank in self.all.others()
            )
            if not (missing or self._is_receiving() or self._channel.is_sending()):
                return
            patience.renew() if was_busy else patience.rest()

    def rest(self, seconds: float) -> None:
        self._channel.rest(seconds)

    def flush(self) -> None:
        self._channel.flush()

    def close(self) -> None:
        self.facts.counts["clock_drift_us"] = self._trips.drift_ns // 1000
        # Receive the last pings, and then the answers to them.
        self._trips.meet()
        self._trips.meet()
        self._channel.close()
