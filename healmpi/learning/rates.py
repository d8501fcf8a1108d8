"""Tells learning rules the learning rate, which a schedule can change from cycle to cycle."""

from __future__ import annotations

import itertools
import statistics

from healmpi.learning.learners.options import LearnerSettings
from healmpi.state import Configured


class LearningRate(Configured):
    """The learning rate of one node. A rule can keep it: it is no part of a checkpoint.

    - cycles: number of cycles of the run
    - steps: number of steps that the node does in each cycle
    """

    def __init__(self, settings: LearnerSettings, cycles: int, steps: int):
        self._settings, self._cycles, self._steps = settings, cycles, steps

    def __call__(self, cycle: int) -> float:
        """Return the mean learning rate of the node's steps in this cycle."""
        from healmpi.learning.learners.optimizers import factors  # needs torch

        found = factors(self._settings, cycle, self._cycles, self._steps)
        return self._settings.learning_rate * statistics.fmean(itertools.islice(found, self._steps))
