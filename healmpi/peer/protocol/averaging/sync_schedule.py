"""Which fragments the loop of a peer submits at its next step. Times are ticks.

A fragment is taken from the model only when it can leave at once, so no change waits in a queue.
All peers take the fragments in the order of their turns, and so meet at the same hubs.
"""

import collections
import statistics
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from healmpi.node import NEVER
from healmpi.peer.options import Cadence
from healmpi.peer.shared_state import Update
from healmpi.transport.clock import TICKS_IN_S

LOOP_TIME_SHARE = 0.1
"""The share of the loop's time that averaging may take from it."""

CORE_SHARE = 0.3
"""The share of a core that averaging may take beside the loop."""

IDLE_INTERVAL_TICKS = TICKS_IN_S // 4
"""Least time between updates that begin no round, unless the user has set one."""

MOST_MISSED = 2
"""A fragment that the team has averaged more often without this peer goes first."""

STALL_STEPS = 12
STALL_ROUNDS = 2.5
"""A stall begins once a fragment has had no average for so many steps and usual rounds."""

MEASURED_ROUNDS = 9

SMOOTHING = 0.3
"""The weight of the last round in an estimate."""


@dataclass(slots=True)
class _Times:
    """When a fragment was last submitted and averaged. missed: the averages between then and now."""

    submitted_at: int
    submitted_step: int
    averaged_at: int
    averaged_step: int
    missed: int = 0


class Turn(NamedTuple):
    """The fragments for the step with this count, and when further ones fall due."""

    fragments: tuple[int, ...]
    step: int
    wake: int


class SyncSchedule:
    """count: of the fragments. step: the count of the loop's steps.

    - period: the time between rounds that the processor can afford; 0: any
    - interval, age: as in shared_state.py:Freshness
    """

    def __init__(self, cadence: Cadence, count: int, now: int, step: int):
        self._cadence = cadence
        self._times = [_Times(now, step, now, step) for _ in range(count)]
        self._loop_cost = 0
        self._periods = collections.deque([0], maxlen=MEASURED_ROUNDS)  # the first is costly
        self.period = 0
        self.interval = 0.0
        self.age = 0.0

    def submitted(self, now: int, update: Update) -> None:
        times = self._times[update.fragment]
        times.submitted_at = times.averaged_at = now
        times.submitted_step = times.averaged_step = update.step
        times.missed = 0
        if update.fragment == 0:
            self._loop_cost = update.cost

    def answered(
        self, index: int, now: int, step: int, steps: int, is_awaited: bool = False
    ) -> None:
        """An average contains the last update of a fragment, which had so many steps.

        - is_awaited: the loop loads it before it makes a further step
        """
        times = self._times[index]
        times.averaged_at = now
        times.averaged_step = step
        weight = SMOOTHING / len(self._times)
        self.interval = _smoothed(self.interval, steps, weight)
        loaded_step = step if is_awaited else step + 1
        self.age = _smoothed(self.age, loaded_step - times.submitted_step, weight)

    def steps_since_submission(self, index: int, step: int) -> int:
        return step - self._times[index].submitted_step

    def is_stalled(self, step: int) -> bool:
        waited = step - min(times.averaged_step for times in self._times)
        return waited > max(STALL_STEPS, STALL_ROUNDS * self.interval)

    def missed(self, index: int, now: int) -> None:
        """The team has averaged a fragment without this peer."""
        times = self._times[index]
        times.missed += 1
        if times.missed <= MOST_MISSED and not self._cadence.is_fixed:
            times.averaged_at = now

    def note_cost(self, thread_cost: int) -> None:
        """The last round has taken this processor time beside the loop."""
        if self._cadence.pauses:
            period = max(self._loop_cost / LOOP_TIME_SHARE, thread_cost / CORE_SHARE)
            self._periods.append(round(period))
            self.period = statistics.median_low(self._periods)

    def in_order(self, by_turn: Sequence[int], is_idle: bool) -> list[int]:
        """Fragments in the order in which to submit them. is_idle: no round follows from that."""
        times = self._times
        overdue = [index for index in by_turn if is_idle or times[index].missed > MOST_MISSED]
        overdue.sort(key=lambda index: times[index].submitted_at)
        return [*dict.fromkeys([*overdue, *by_turn])]

    def turn(
        self, free: Sequence[int], called: Collection[int], pause: int | None, now: int, step: int
    ) -> Turn:
        """Those of the free fragments that are due first. pause: the team's; None if it is idle."""
        steps = {}
        wake = NEVER
        for index in free:
            is_called = index in called and not self._cadence.is_fixed
            due_at, due_step = (now, step) if is_called else self._due(index, pause)
            if due_at <= now:
                steps[index] = max(due_step, step + 1)
            else:
                wake = min(wake, due_at)
        first = min(steps.values(), default=NEVER)
        return Turn(tuple(index for index in steps if steps[index] == first), first, wake)

    def _due(self, index: int, pause: int | None) -> tuple[int, int]:
        """The earliest time and step for a fragment."""
        cadence = self._cadence
        times = self._times[index]
        if cadence.is_fixed:
            return times.averaged_at + cadence.period, times.averaged_step + cadence.steps
        step = times.submitted_step + cadence.steps
        if pause is None:
            affordable = round(self._loop_cost / LOOP_TIME_SHARE)
            return times.submitted_at + max(cadence.period or IDLE_INTERVAL_TICKS, affordable), step
        # All peers get an average at about the same time, so a pause from then keeps them in step.
        return max(times.submitted_at + cadence.period, times.averaged_at + pause), step


def _smoothed(estimate: float, latest: float, weight: float) -> float:
    return estimate + weight * (latest - estimate) if estimate else latest
