"""When the loop of a peer makes its next hand-over.

The next round begins when the last one has ended, so a slow link lengthens it. A peer also pauses,
so that averaging takes a small share of its time. The first peer whose steps and pause are over
*calls* the others, which then hand over at their next step. That keeps a team in step.
"""

from __future__ import annotations

from healmpi.peer.options import Cadence

AFFORDABLE = 0.1
"""The share of the time that a peer spends on averaging, in its loop and beside it."""

SMOOTHING = 0.3
"""The weight of the last round in the estimate of what a round costs."""

UNCALLED_STEPS = 2
"""Peers with at most so many steps in a round stay in step without calls."""


class Turns:
    """Times are ticks. step: the count of the loop's steps."""

    def __init__(self, cadence: Cadence, now: int, step: int):
        self._cadence = cadence
        self._since = now
        self._step = step
        self._cost = 0.0
        self._is_called = False

    def handed_over(self, now: int, step: int) -> bool:
        """Returns whether the peer should call the others."""
        calls = not self._is_called and step - self._step > UNCALLED_STEPS
        self._since = now
        self._step = step
        self._is_called = False
        return calls and not self._cadence.is_fixed

    def answered(self, now: int, step: int, cost: int) -> None:
        """The round has ended. cost: the processor time that it has taken."""
        self._cost += SMOOTHING * (cost - self._cost) if self._cost else cost
        if self._cadence.is_fixed:
            self._since = now
            self._step = step

    def call(self) -> None:
        self._is_called = not self._cadence.is_fixed

    @property
    def opens_at(self) -> int:
        """The earliest time for the next hand-over."""
        if self._cadence.is_fixed:
            return self._since + self._cadence.period
        pause = round(self._cost / AFFORDABLE)
        return self._since + (pause // 2 if self._is_called else max(pause, self._cadence.period))

    @property
    def step(self) -> int:
        """The earliest step for it."""
        return self._step + (1 if self._is_called else self._cadence.steps)
