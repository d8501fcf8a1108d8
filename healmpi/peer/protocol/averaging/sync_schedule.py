"""When the loop of a peer makes its next update.

The next round begins when the last one has ended, so a slow link lengthens it. By default a peer
also pauses, so that averaging takes a small share of its time. The first peer whose steps and pause
are over *calls* the others, which then hand over at their next step. That keeps a team in step.

A round begins with the first fragment, and the others follow in the next steps, a portion in each.
Peers number these rounds alike, as *laps*, so that a hub can tell who lags behind (fragment.py).

While an answer is under way, the loop trains on from its own change. If that takes many steps, it
undoes the noise in that change, which the answer then takes away a second time. So a loop whose
answers are late keeps only a part of the change until they come. The team gets all of it.
"""

from __future__ import annotations

import math

from healmpi.peer.options import Cadence
from healmpi.peer.protocol.layout import Layout
from healmpi.peer.shared_state import Update
from healmpi.transport.clock import TICKS_IN_S

LOOP_TIME_SHARE = 0.08
"""The share of the loop's time that averaging may take from it."""

IDLE_CORE_SHARE = 0.4
"""The share of a core that averaging may take beside a loop that mostly waits, as for a GPU."""

LEAST_KEPT_SHARE = 0.65
PROMPT_STEPS = 2
HALVING_STEPS = 3
"""A loop keeps all of its change if answers come within PROMPT_STEPS, and else a smaller share.

With 14 steps in a round and as many until its answer, a small transformer ends at a loss of 2.34
with this, and at 2.40 without. With answers after 2 steps, keeping a half is worse: 2.34 for 2.26.
"""

SMOOTHING = 0.3
"""The weight of the last round in the estimate of what a round costs."""

IDLE_INTERVAL_TICKS = TICKS_IN_S // 4
"""Least time between updates that begin no round, unless the user has set one."""

UNCALLED_STEPS = 2
"""Peers with at most so many steps in a round stay in step without calls."""

LAST_POSITION = 2**50

USUAL_PORTION = 1 / 8
"""The share of the fragments that a step may handle."""

NEGLIGIBLE_STEP_SHARE = 0.02
"""It may handle more, if they take only this share of its time."""


class SyncSchedule:
    """Times are ticks. step: the count of the loop's steps.

    - position: that of the last fragment handed over. It stays 0 if the model is one fragment
    """

    def __init__(self, cadence: Cadence, layout: Layout, now: int, step: int):
        self._cadence = cadence
        self._count = len(layout.fragments)
        self._window = layout.window
        self.position = 0
        self._front = 0  # the latest position of any peer
        self._next = 0  # the fragment that follows
        self._since = now
        self._step = step
        self._pause = 0.0
        self._loop_cost = 0
        self._load = 1.0  # how far work beside the loop holds it up
        self._late_steps = 0  # that it made until the last answer came
        self._is_called = False

    def submitted(self, now: int, update: Update) -> bool:
        """Returns whether the peer should call the others."""
        self._next = (update.fragment + 1) % self._count
        lap = self.position // self._count
        if self._count > 1 and not update.fragment:
            lap = max(lap + 1, self._front // self._count)
        self.position = lap * self._count + update.fragment
        self.hear(self.position)
        if update.fragment:
            return False
        calls = not self._is_called and update.steps > UNCALLED_STEPS
        self._loop_cost = update.cost
        self._since = now
        self._step = update.step
        self._is_called = False
        return calls and not self._cadence.is_fixed

    def answered(self, now: int, step: int, cost: int) -> None:
        """The round has ended. cost: the processor time that it has taken beside the loop."""
        if self._cadence.pauses:
            pause = max(
                (self._loop_cost + self._load * cost) / LOOP_TIME_SHARE, cost / IDLE_CORE_SHARE
            )
            self._pause += SMOOTHING * (pause - self._pause) if self._pause else pause
        if self._cadence.is_fixed:
            self._since = now
            self._step = step

    def note_lateness(self, steps: int) -> None:
        """The loop has made so many steps until a fragment was answered."""
        self._late_steps = steps

    def hear(self, position: int) -> None:
        self._front = max(self._front, min(position, LAST_POSITION))

    @property
    def passed(self) -> int:
        """The last position at which some peer must have had its answer."""
        return self._front - min(self._window, 1 + self._front % self._count)

    def is_new(self, position: int, is_open: bool) -> bool:
        """Whether a call is for a round in which this peer is not yet. is_open: it is in one."""
        return position > self.position if self._count > 1 else not is_open

    def call(self) -> None:
        self._is_called = not self._cadence.is_fixed

    @property
    def is_under_way(self) -> bool:
        """Whether the loop is still to hand over fragments of a round that has begun."""
        return self._next > 0

    def upcoming(self, portion: int) -> range:
        """The fragments that the next step may hand over."""
        return range(self._next, min(self._count, self._next + portion))

    def portion(self, step_time: int, answer_time: int) -> int:
        """How many fragments a step handles: as many as are answered in its time, up to a limit."""
        answered = math.ceil(self._window * step_time / max(1, answer_time))
        unnoticed = NEGLIGIBLE_STEP_SHARE * step_time * self._count / (self._loop_cost or math.inf)
        most = max(USUAL_PORTION * self._count, unnoticed)
        return max(1, min(self._window, answered, int(most)))

    @property
    def opens_at(self) -> int:
        """The earliest time for the next round."""
        if self._cadence.is_fixed:
            return self._since + self._cadence.period
        pause = round(self._pause)
        return self._since + (pause // 2 if self._is_called else max(pause, self._cadence.period))

    @property
    def opens_when_idle(self) -> int:
        """The same for a peer whose updates begin no round."""
        pause = max(
            self._cadence.period or IDLE_INTERVAL_TICKS, round(self._loop_cost / LOOP_TIME_SHARE)
        )
        return self.opens_at if self._cadence.is_fixed else self._since + pause

    @property
    def kept(self) -> float:
        """How much of its next change the loop keeps until the answer."""
        halvings = max(0, self._late_steps - PROMPT_STEPS) / HALVING_STEPS
        return 1 - (1 - LEAST_KEPT_SHARE) * (1 - 0.5**halvings)

    def takes_each_step(self, step_time: int) -> bool:
        """Whether the peer may hand over at each step, and can afford it."""
        is_free = self._count == self._cadence.steps == 1 and not self._cadence.is_fixed
        return is_free and max(self._pause, self._cadence.period) < step_time

    @property
    def step(self) -> int:
        """The earliest step for it."""
        return self._step + (1 if self._is_called else self._cadence.steps)
