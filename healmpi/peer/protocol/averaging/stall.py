"""Notices that a loop's averages stay away for far longer than usual. Times are its steps."""

from __future__ import annotations

import collections
import statistics

LEAST_STEPS = 12
LEAST_ROUNDS = 2.5
"""A stall begins once a fragment has had no average for so many steps and usual rounds."""

REMEMBERED_ROUNDS = 5


class StallDetector:
    def __init__(self, fragments: int, step: int):
        self._averaged_at = [step] * fragments
        self._intervals = collections.deque[int](maxlen=REMEMBERED_ROUNDS * fragments)

    def note_average(self, index: int, step: int) -> None:
        if step > self._averaged_at[index]:
            self._intervals.append(step - self._averaged_at[index])
            self._averaged_at[index] = step

    def is_stalled(self, step: int) -> bool:
        waited = step - min(self._averaged_at)
        if waited <= LEAST_STEPS or not self._intervals:
            return False
        return waited > LEAST_ROUNDS * statistics.median_high(self._intervals)
