"""Measures a member's links by the messages that it sends anyway. Times are ticks."""

from __future__ import annotations

import math
from collections.abc import Collection

from healmpi.node import TICKS_IN_S

SMOOTHING = 0.25
"""The weight of the last poll in a lag."""

SHORTEST_TRANSFER_TICKS = TICKS_IN_S // 1000

MOST_GROWTH = 16
"""A measurement counts as at most so many times the rate. A short burst can pass at any speed."""


class LinkMeter:
    """`round_trip`, which the owner sets, `rate` and `lag` are those of views.py:Speed."""

    def __init__(self) -> None:
        self.round_trip = 0
        self.rate = 0
        self._bytes = 0
        self._ticks = 0
        self._lags: dict[int, float] = {}  # by hub

    @property
    def lag(self) -> int:
        return round(min(self._lags.values(), default=0))

    def note_poll(self, hub: int, duration: int) -> None:
        lag = self._lags.get(hub, duration)
        self._lags[hub] = lag + SMOOTHING * (duration - lag)

    def note_change(self, window_bytes: int, duration: int) -> None:
        """A change has travelled for this time, while so many bytes of changes were under way."""
        self._bytes += window_bytes
        self._ticks += max(SHORTEST_TRANSFER_TICKS, duration - self.round_trip)

    def review(self, hubs: Collection[int]) -> None:
        self._lags = {hub: lag for hub, lag in self._lags.items() if hub in hubs}
        if self._ticks:
            measured = TICKS_IN_S * self._bytes / self._ticks
            former = self.rate or measured
            self.rate = math.ceil(math.sqrt(former * min(measured, MOST_GROWTH * former)))
            self._bytes = 0
            self._ticks = 0
