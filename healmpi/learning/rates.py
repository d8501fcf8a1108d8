"""Tells learning rules the learning rate, which a schedule can change from cycle to cycle."""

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
        # A rule may ask in each step, and the mean is over all steps.
        self._known: dict[int, float] = {}

    def __call__(self, cycle: int) -> float:
        """Return the mean learning rate of the node's steps in this cycle."""
        from healmpi.learning.learners.optimizers import factors  # needs torch

        if cycle not in self._known:
            found = factors(self._settings, cycle, self._cycles, self._steps)
            mean_factor = statistics.fmean(itertools.islice(found, self._steps))
            self._known = {cycle: self._settings.learning_rate * mean_factor}
        return self._known[cycle]
