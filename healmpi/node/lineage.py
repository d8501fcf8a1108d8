"""What becomes of a node's training: its last averaged model, and the steps that others have used.

This is bookkeeping of the benchmark. Rules report to it (node/rule.py:Rule.record_update). They use it
only to hand their last averaged model to a node that restarts.
"""

from collections.abc import Iterable
from typing import Any

import numpy as np

from healmpi.messages import Message
from healmpi.state import Configured

Training = tuple[int, int, int]
"""A training that is not yet in a common model: `ended`, `until`, and its number of steps.

Models that the node has sent from the tick `ended` and before the tick `until` contain it.
"""

STILL = 2**62
"""`until` while the node's model contains the training."""


class Lineage(Configured):
    """The bookkeeping for one node id. The host saves it, so it is no part of a rule's state.

    - counts_steps: whether to follow the steps of trainings

    - averaged_at: the tick of the node's last average; None: there is none, or it is unknown
    - used: sender and tick of the models that the node has averaged in this cycle
    - steps_trained, steps_kept: counters of this cycle
    """

    __slots__ = (
        *("_average", "_counts_steps", "_holds_average", "_open", "_sends_apart"),
        *("_updated_in", "averaged_at", "steps_kept", "steps_trained", "used"),
    )

    def __init__(self, counts_steps: bool = True):
        self._counts_steps = counts_steps
        self._average: np.ndarray | None = None  # set once the node's model has moved on from it
        self._holds_average = False
        self._updated_in: int | None = None  # the last value of `Rule.updated_in` that was seen
        self._open: list[Training] = []
        self._sends_apart = False  # see `sent_apart`
        self.averaged_at: int | None = None
        self.used: list[tuple[int, int]] = []
        self.steps_trained = self.steps_kept = 0

    def begin_again(self) -> None:
        """A new node takes this id. Only models that are under way can save the open trainings."""
        self._average, self._holds_average, self._updated_in = None, False, None
        self.averaged_at = None
        if self._open:
            self.discarded(self._open[-1][0] + 1)

    # The averaged model.

    def averaged_model(self, held: np.ndarray, updated_in: int | None) -> np.ndarray:
        """The node's last averaged model; before its first average, the one that it holds.

        updated_in: that of the rule. A custom rule may report an average just by setting it
        """
        return held if self._average is None or updated_in != self._updated_in else self._average

    def updated(
        self, tick: int, cycle: int, messages: Iterable[Message], model: np.ndarray | None
    ) -> None:
        """The node has averaged. model: the result; None: it is the model that the node holds."""
        self._average, self._holds_average, self._updated_in = model, model is None, cycle
        self.averaged_at = tick
        if self._counts_steps:
            self.used += [(one.source, one.tick) for one in messages if one.payload is not None]

    def trained(self, held: np.ndarray, updated_in: int | None, tick: int, steps: int) -> None:
        """A training has ended. held: the node's model before it takes the result."""
        if self._holds_average or updated_in != self._updated_in:
            self._average, self._holds_average, self._updated_in = held, False, updated_in
        if self._counts_steps:
            self.steps_trained += steps
            self._open.append((tick, STILL, steps))

    # Steps.

    def shared(self, tick: int) -> None:
        """The model that the node had in this tick has entered a common model."""
        left = []
        for ended, until, steps in self._open:
            if ended > tick:
                left.append((ended, until, steps))
            elif tick < until:
                self.steps_kept += steps
        self._open = left

    def discarded(self, tick: int) -> None:
        """From this tick on, the node's model contains none of its trainings so far."""
        self._open = [(ended, min(until, tick), steps) for ended, until, steps in self._open]

    def sent_apart(self, tick: int, with_earlier: bool) -> None:
        """The node sends its last training in this tick, and in no later model, as if rounds overlap.

        with_earlier: the model also has the earlier trainings that have not been kept
        """
        self._sends_apart = True
        if with_earlier:
            self._open = [(ended, STILL, steps) for ended, _, steps in self._open]
        self.discarded(tick + 1)

    @property
    def steps_open(self) -> int:
        """The steps of the node's last training, if it is the only one that can still be kept.

        If rounds overlap, two trainings can be under way.
        """
        if self._sends_apart:
            return sum(steps for _, _, steps in self._open[-2:])
        held = [steps for _, until, steps in self._open[-2:] if until == STILL]
        return held[0] if len(held) == 1 else 0

    # Checkpoints.

    def saved(self) -> Any:
        """The state between two cycles, as plain data."""
        average = self._average, self._holds_average, self._updated_in, self.averaged_at
        return average, self._open, self._sends_apart

    def resume(self, saved: Any) -> None:
        """Restore what `saved` returned."""
        average, trainings, self._sends_apart = saved
        self._average, self._holds_average, self._updated_in, self.averaged_at = average
        self._open = trainings
