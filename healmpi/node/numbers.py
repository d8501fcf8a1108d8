"""Numbers of its own that a rule records, such as a step size (docs/extending.md).

The results get the mean of what a node has recorded in a cycle. A training can be computed at any
moment before its end, which depends on the number of ranks. So what `step_gradient` records counts
only in the cycle in which the training ends.
"""

from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import ClassVar

import numpy as np

from healmpi.node.events import GradientAt
from healmpi.settings import Misuse
from healmpi.state import Stateful

Totals = Mapping[str, tuple[float, int]]
"""Name of a number -> the sum of its values, and how many there were."""

_NOTHING: Totals = MappingProxyType({})

StepGradient = Callable[[np.ndarray, GradientAt], np.ndarray]


class NumberRecorder(Stateful):
    """The part of `Rule` that records numbers. Only the host calls methods besides `record_number`.

    - recorded_numbers: names of the numbers that the rule records
    """

    recorded_numbers: ClassVar[tuple[str, ...]] = ()

    # These are replaced, never changed in place. So a rule that records nothing saves nothing.
    _totals_of_cycle: Totals = _NOTHING
    _totals_of_training: Totals = _NOTHING
    _is_in_step: bool = False

    def record_number(self, name: str, value: float) -> None:
        """Record a number for the results. Several values of a node in one cycle are averaged.

        - name: one of `recorded_numbers`
        """
        rule = type(self).__name__
        if name not in self.recorded_numbers:
            raise Misuse(
                f"{rule} records the number {name!r}; declare it in the class, as in "
                f"recorded_numbers = {(*self.recorded_numbers, name)}"
            )
        number = np.asarray(value) if np.isscalar(value) or hasattr(value, "shape") else None
        if number is None or number.ndim or number.dtype.kind not in "biuf":
            raise Misuse(f"{rule} records {value!r:.60} as {name!r}; expected one real number")
        recorded = {name: (float(number), 1)}
        if self._is_in_step:
            self._totals_of_training = _added(self._totals_of_training, recorded)
        else:
            self._totals_of_cycle = _added(self._totals_of_cycle, recorded)

    def begin_numbers_of_training(self, step_gradient: StepGradient | None) -> StepGradient | None:
        """Return the `step_gradient` of a new training, with its numbers held back until the end."""
        if self._totals_of_training:  # the node has crashed during its last training
            self._totals_of_training = {}
        if step_gradient is None:
            return None

        def holding_back(model: np.ndarray, gradient_at: GradientAt) -> np.ndarray:
            self._is_in_step = True
            gradient = step_gradient(model, gradient_at)
            self._is_in_step = False
            return gradient

        return holding_back

    def end_numbers_of_training(self) -> None:
        """Count the numbers of the training that has just ended in this cycle."""
        if self._totals_of_training:
            self._totals_of_cycle = _added(self._totals_of_cycle, self._totals_of_training)
            self._totals_of_training = {}

    def take_numbers(self) -> dict[str, float]:
        """Return the mean of each number that was recorded since the last call."""
        totals = self._totals_of_cycle
        if totals:
            self._totals_of_cycle = {}
        return {name: total / count for name, (total, count) in totals.items()}


def _added(totals: Totals, more: Totals) -> Totals:
    result = dict(totals)
    for name, (total, count) in more.items():
        total_before, count_before = result.get(name, (0.0, 0))
        result[name] = total_before + total, count_before + count
    return result
