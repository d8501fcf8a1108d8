"""Lets a loop wait for its averages as long as that takes only a small part of its time.

Each peer decides for itself. One that waits makes its next step from the team's model, and then is
the last to submit, so it falls into step with the others whether they wait or not.
"""

WAITING_PART = 0.07
"""Each step earns this part of its time for waits."""

MOST_SAVED_STEPS = 3
LONGEST_WAIT_STEPS = 1
"""So the death or the pause of another peer costs a step, and the next waits can still be afforded."""

SHORTEST_PAUSE_STEPS = 50
LONGEST_PAUSE_STEPS = 1600
"""When its savings are spent, a loop does not wait for a while. That doubles if they never last."""


class WaitBudget:
    """The time that one loop may still spend in waits, in steps."""

    def __init__(self) -> None:
        self._saved = float(MOST_SAVED_STEPS)
        self._steps = 0  # since the end of the last pause; negative within it
        self._next_pause = SHORTEST_PAUSE_STEPS

    @property
    def longest_wait(self) -> float:
        """How long the present step may wait; 0: not at all."""
        return 0 if self._steps < 0 else min(self._saved, LONGEST_WAIT_STEPS)

    def count_step(self) -> None:
        self._steps += 1
        self._saved = min(self._saved + WAITING_PART, MOST_SAVED_STEPS)

    def spend(self, waited: float) -> None:
        """A process that was frozen in its wait is charged no more than the wait may take."""
        self._saved -= min(waited, self.longest_wait)
        if self._saved > 0:
            return
        if self._steps > self._next_pause:
            self._next_pause = SHORTEST_PAUSE_STEPS
        self._steps = -self._next_pause
        self._next_pause = min(2 * self._next_pause, LONGEST_PAUSE_STEPS)
