"""Loads only a part of a late average where the loop's steps oscillate.

A load takes the model from the values that it has submitted to the team's. But the steps since then
have gone a part of that way, and near the largest stable rate all of it and more. The whole load
would overshoot, and grow from round to round at half the rate that is stable for one process.
What is left out stays in the fragment's base, so the next load makes up for it. The team's model gets
every step in full.
"""

from collections.abc import Callable

import numpy as np

from healmpi.algorithms.codecs.changes import difference
from healmpi.peer.protocol.layout import Layout, Span
from healmpi.peer.training.loop_fragment import LoopFragment

SAMPLED_VALUES = 4096

COVERED_PARTS = 1 / 3, 1
"""A load shrinks to nothing as the part of its way that the steps have covered goes through these."""

RECOVERY = 0.02
"""The loaded part grows by this in a round. After an even number of steps, a swing does not show."""

CALM_ROUNDS = 3
"""A fragment that does not oscillate is not read in so many rounds, since that costs a copy."""


class Damping:
    """That of one loop in one team. read: returns the model's present values in a span."""

    def __init__(self, layout: Layout, read: Callable[[Span], np.ndarray]):
        self._layout = layout
        self._read = read
        # By fragment:
        self._changes: dict[int, np.ndarray] = {}  # a sample of the one that has had no answer
        self._parts = [1.0] * len(layout.fragments)  # of an average, that are loaded
        self._calm_rounds = [0] * len(layout.fragments)

    def _sampled(self, index: int) -> slice:
        trained = self._layout.trained_in(index)
        return slice(0, trained, trained // SAMPLED_VALUES | 1)

    def note_update(self, index: int, values: np.ndarray, base: np.ndarray) -> None:
        """The loop submits a fragment."""
        self._parts[index] = min(1, self._parts[index] + RECOVERY)
        if self._calm_rounds[index]:
            self._calm_rounds[index] -= 1
        else:
            sampled = self._sampled(index)
            self._changes[index] = difference(values[sampled], base[sampled])

    def target(self, index: int, fragment: LoopFragment, head: np.ndarray, step: int) -> np.ndarray:
        """The values to load in place of the team's: `head` itself, unless the steps oscillate."""
        change = self._changes.pop(index, None)
        if step == fragment.submitted_step:  # the average is not late
            return head
        if change is not None and change.size:
            self._review(index, fragment.float_base, head, change)
        if self._parts[index] == 1:
            return head
        trained = self._layout.trained_in(index)
        target = head.copy()
        target[:trained] += (1 - self._parts[index]) * (fragment.float_base - head)[:trained]
        target.flags.writeable = False
        return target

    def _review(self, index: int, base: np.ndarray, head: np.ndarray, change: np.ndarray) -> None:
        sampled = self._sampled(index)
        own = self._read(self._layout.fragments[index])
        with np.errstate(over="ignore", invalid="ignore"):  # the loop may have diverged
            steps = (own[sampled] - base[sampled]).astype(float)
            way = (head[sampled] - base[sampled]).astype(float)
            has_turned = steps @ change < 0
            covered = steps @ way / (way @ way) if has_turned and way.any() else 0
        if covered > 0:
            part = float(np.interp(covered, COVERED_PARTS, (1, 0)))
            self._parts[index] = min(self._parts[index], part)
        elif self._parts[index] == 1:
            self._calm_rounds[index] = CALM_ROUNDS
