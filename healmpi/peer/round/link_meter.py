"""Measures a member's links by the messages that it sends anyway. Times are ticks."""

import bisect
import collections
import math
import statistics
from collections.abc import Collection, Mapping

from healmpi.node import TICKS_IN_S

SMOOTHING = 0.25
"""The weight of the last poll in a lag."""

SHORTEST_TRANSFER_TICKS = TICKS_IN_S // 1000

MOST_LATENCY = 3
"""A change's time counts as at most so many transfers. A round trip may have waited in a queue."""

MOST_GROWTH = 16
"""A measurement counts as at most so many times the rate. A short burst can pass at any speed."""

MOST_EXCESS = 4
"""The rate counts as at most so many times a measurement, so that it falls fast."""

PEAK_REVIEWS = 8
"""A link counts with its best burst in so many reviews."""

OPEN_BURSTS = 32

BACKLOG_TICKS = TICKS_IN_S
"""If all polls wait so long in queues, the link is full, and what arrives shows its rate."""

ARRIVAL_TICKS = 4 * TICKS_IN_S


class LinkMeter:
    """`round_trip`, `rate`, `link` and `lag` are those of views.py:Speed.

    - held: how long the member's changes wait at the hubs
    """

    def __init__(self) -> None:
        self.round_trip = 0
        self.rate = 0
        self.link = 0
        self.held = 0
        self._bursts: dict[int, list[int]] = {}  # the sorted transfer times, by when they began
        self._arrivals = collections.deque[tuple[int, int]]()  # times, and all bytes up to then
        self._peak = 0
        self._peaks = collections.deque[int](maxlen=PEAK_REVIEWS)
        self._bytes = 0
        self._ticks = 0
        self._lags: dict[int, float] = {}  # by hub
        self._shortest: dict[int, int] = {}  # round trips, by member

    @property
    def lag(self) -> int:
        return round(min(self._lags.values(), default=0))

    def lag_to(self, hub: int) -> int:
        return round(self._lags.get(hub, 0))

    def note_round_trips(self, latest: Mapping[int, int]) -> None:
        """Take those to all connected members. Only the shortest ones have met no queue."""
        self._shortest = {
            member: min(duration, self._shortest.get(member, duration))
            for member, duration in latest.items()
        }
        if latest:
            self.round_trip = statistics.median_low(self._shortest.values())

    def note_poll(self, hub: int, duration: int) -> None:
        lag = self._lags.get(hub, duration)
        self._lags[hub] = lag + SMOOTHING * (duration - lag)

    def note_silence(self, hub: int, duration: int) -> None:
        """A poll has had no answer for this time."""
        self._lags[hub] = max(self._lags.get(hub, 0), duration)

    def note_change(self, window_bytes: int, duration: int) -> None:
        """A change has travelled for this time, while so many bytes of changes were under way."""
        self._bytes += window_bytes
        self._ticks += self._transfer_in(duration)

    def note_burst(self, sent_at: int, size: int, duration: int, held: int = 0) -> None:
        """One of the changes that have left together has travelled for this time."""
        self.held += round(SMOOTHING**2 * (held - self.held))
        transfers = self._bursts.setdefault(sent_at, [])
        bisect.insort(transfers, self._transfer_in(duration))
        rates = (TICKS_IN_S * count * size // time for count, time in enumerate(transfers, 1))
        self._peak = max(self._peak, *rates)
        if len(self._bursts) > OPEN_BURSTS:
            del self._bursts[min(self._bursts)]

    def note_arrival(self, size: int, now: int) -> None:
        """Values have come. They count half, since the bytes of a burst go both ways."""
        arrivals = self._arrivals
        total = size + (arrivals[-1][1] if arrivals else 0)
        arrivals.append((now, total))
        while len(arrivals) > 2 and arrivals[1][0] < now - ARRIVAL_TICKS:
            arrivals.popleft()
        first_at, first_total = arrivals[0]
        if min(self.lag - self.round_trip, now - first_at) >= BACKLOG_TICKS:
            rate = TICKS_IN_S * (total - first_total) // (now - first_at)
            self._peak = max(self._peak, rate // 2)

    def _transfer_in(self, duration: int) -> int:
        return max(SHORTEST_TRANSFER_TICKS, duration - self.round_trip, duration // MOST_LATENCY)

    def review(self, hubs: Collection[int]) -> None:
        self._lags = {hub: lag for hub, lag in self._lags.items() if hub in hubs}
        if not hubs:  # nothing would correct an old figure
            self._peaks.clear()
            self._arrivals.clear()
            self.link = 0
        if self._peak:
            self._peaks.append(self._peak)
            self._peak = 0
            if 2 * len(self._peaks) >= PEAK_REVIEWS:
                self.link = max(self._peaks)
        if self._ticks:
            measured = TICKS_IN_S * self._bytes / self._ticks
            former = min(self.rate or measured, MOST_EXCESS * measured)
            self.rate = math.ceil(math.sqrt(former * min(measured, MOST_GROWTH * former)))
            self._bytes = 0
            self._ticks = 0
