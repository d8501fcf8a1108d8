"""Whether a peer trains, and so with which share its steps enter the team's model.

A peer that trains reports a weight to the leader, and the view has the sum of all weights. Its
share is its part of that sum *while it makes its steps*, so a change that arrives late keeps it.

A dead peer keeps its share for the few seconds until the view drops it.
"""

import collections
import statistics
from typing import NamedTuple

from healmpi.peer.shared_state import SharedState
from healmpi.transport.clock import TICKS_IN_S

PAUSE_TICKS = 10 * TICKS_IN_S
PAUSE_STEPS = 10
"""A peer whose model has not changed for this time, and that of so many steps, only evaluates."""

CONFIRMING_HOPS = 3
"""A new weight counts when the view has it and the loop has made a further step, in which other
peers may have begun too. At the latest it counts after so many hops.
"""

HALT_TICKS = TICKS_IN_S // 2
HALT_STEPS = 2
"""Nobody waits for a loop that has made no step for this time, and that of so many steps."""

TOLERANCE = 0.02
"""A weight by samples is reported anew when it has changed by this share."""

MEASURED_STEPS = 5
AVERAGED_STEPS = 32
USUAL_FACTOR = 2
"""A step's time is the mean of so many, without those that are far from the last few."""


class Unconfirmed(NamedTuple):
    """What a new weight waits for: the sum in the view and a count of steps, or else a tick."""

    total: int
    steps: int
    deadline: int


class _Seal(NamedTuple):
    """Up to a fragment's last change: the time in which the share was known, and its sum over that."""

    time: int
    sum: float


class Share:
    """Times are ticks. by_samples: the weight is the mean number of samples in a step, and not 1.

    - fragments: their number. Each is sealed at its own time
    - is_late: the team has averaged before this peer came
    - step_time: how long a step takes; 0: unknown
    - weight: what the peer reports; 0: it does not train
    - current: its present share; 0: none, or not known yet
    """

    def __init__(
        self, shared: SharedState, by_samples: bool, fragments: int, now: int, is_late: bool = False
    ):
        self._shared = shared
        self._by_samples = by_samples
        # A loop that waits makes no further step, and would hold up its team until the deadline.
        self._confirming_steps = 0 if is_late and shared.waits else 1
        self.weight = 0
        self._unconfirmed: Unconfirmed | None = None
        self._steps = shared.steps
        self._stepped_at: int | None = None
        self._durations = collections.deque[int](maxlen=MEASURED_STEPS)
        self._history = collections.deque[int](maxlen=AVERAGED_STEPS)
        self.step_time = 0
        self._active_at: int | None = None  # when the loop last seemed to learn
        self._has_changed = False  # whether any update has changed the model
        self._changing = {*range(fragments)}  # all but those whose last update has not
        self._unsealed: set[int] = set()  # those with a change that still needs its share
        self._has_finished = False
        self._reviewed_at = now
        self.current = 0.0
        self._time = 0  # in which the share was known
        self._sum = 0.0  # of the share over this time
        self._sealed = [_Seal(time=0, sum=0.0)] * fragments

    @property
    def _owes_no_step(self) -> bool:
        """Whether its changes are empty, or carry only what it has rounded away as a hub."""
        if not self._has_changed:
            return len(self._changing) < len(self._sealed)
        return not (self._changing or self._unsealed or self._has_finished)

    def submitted(self, now: int, fragment: int, is_empty: bool) -> None:
        self._count_steps(now)
        if is_empty:
            self._changing.discard(fragment)
        else:
            self._changing.add(fragment)
            self._unsealed.add(fragment)
            self._has_changed = True
            self._active_at = now
        if not (self._changing or self._has_changed):
            self._active_at = None

    def finish(self) -> None:
        self._has_finished = True
        self._active_at = None
        self._changing = set()

    def _count_steps(self, now: int) -> None:
        steps = self._shared.steps
        if steps == self._steps:
            return
        if self._stepped_at is not None:
            self._note_duration((now - self._stepped_at) // (steps - self._steps))
        self._steps = steps
        self._stepped_at = now
        if self._changing:
            self._active_at = now

    def _note_duration(self, duration: int) -> None:
        self._durations.append(duration)
        self._history.append(duration)
        median = statistics.median_low(self._durations)
        usual = [
            one for one in self._history if median / USUAL_FACTOR <= one <= median * USUAL_FACTOR
        ]
        self.step_time = sum(usual) // len(usual)

    def is_stepping(self, now: int) -> bool:
        if self._stepped_at is None:
            return False
        return now < self._stepped_at + HALT_TICKS + HALT_STEPS * max(self._durations, default=0)

    def review(self, now: int, owes: bool, total: int, hop: int) -> None:
        """Set `weight`.

        - owes: whether the peer has steps that need a share
        - total: the sum of the weights in the view; 0 if there is none
        """
        self._count_steps(now)
        if self.current and not self._has_finished:
            self._time += now - self._reviewed_at
            self._sum += self.current * (now - self._reviewed_at)
        self._reviewed_at = now
        longest = max(PAUSE_TICKS, PAUSE_STEPS * max(self._durations, default=0))
        is_active = self._active_at is not None and now < self._active_at + longest
        trains = is_active or (owes and not self._owes_no_step)
        before = self.weight
        self.weight = self._weight_in_training() if trains else 0
        if self.weight and not before:
            deadline = now + CONFIRMING_HOPS * hop
            steps = self._steps + self._confirming_steps
            self._unconfirmed = Unconfirmed(total + self.weight, steps, deadline)
        if wanted := self._unconfirmed:
            is_shown = total >= wanted.total and self._steps >= wanted.steps
            self._unconfirmed = None if is_shown or now >= wanted.deadline else wanted
        is_confirmed = self.weight and self._unconfirmed is None
        is_known = is_confirmed and total >= self.weight * (1 - 2 * TOLERANCE)
        self.current = self.weight / max(self.weight, total) if is_known else 0.0
        self._shared.awaits_step = bool(self._changing) and not is_confirmed

    def _weight_in_training(self) -> int:
        if not self._by_samples:
            return 1
        mean = self._shared.samples / max(1, self._shared.steps)
        is_near = self.weight and abs(mean - self.weight) <= TOLERANCE * self.weight
        return self.weight if is_near else max(1, round(mean))

    def of_unsealed(self, fragment: int) -> float:
        """The mean share since `sealed`; 0: it is not known yet.

        It is at most the present one, so that the shares of one round add up to at most 1.
        """
        if self._owes_no_step and not self.weight:
            return 1.0  # the change has no steps, so any share will do, and none must be awaited
        seal = self._sealed[fragment]
        elapsed = self._time - seal.time
        mean = (self._sum - seal.sum) / elapsed if elapsed > 0 else self.current
        return min(mean, self.current or mean)

    def sealed(self, fragment: int) -> None:
        self._unsealed.discard(fragment)
        self._sealed[fragment] = _Seal(self._time, self._sum)
