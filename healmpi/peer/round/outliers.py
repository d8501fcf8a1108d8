"""Leaves out the changes of a loop that has diverged (docs/teams.md, "A loop that diverges").

A change is an *outlier* if it is vastly larger than both the weights and the others' changes. Each
member screens its own, before packing: at the hub it would be too late for the rounding error that
the member carries, and for what it trains in a partition. Sizes are Euclidean norms, without buffers.

    trusted -- an outlier --> in doubt -- still one after a round --> on probation
       ^------- no longer one ---'                                        |
       '-------------------- some rounds without one ---------------------'

In doubt, a member keeps its steps and sends *probes*: empty changes that only tell its size. Their
round shows whether the others' changes have grown too, as they may in a first step.

Buffers alone are not judged, since honest variances can differ by any factor. A member on probation
keeps its share, but its buffers do not count. Without another trainer, nothing is left out.
"""

import math
import statistics
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import numpy as np

from healmpi.algorithms.averaging import squared_distance, squared_norm
from healmpi.algorithms.codecs.changes import as_float32
from healmpi.node import TICKS_IN_S
from healmpi.peer.round.fragment import Fragment
from healmpi.peer.round.heads import SIZE_UNIT, Entry
from healmpi.peer.round.outbox import Outbox, Steps
from healmpi.peer.round.views import View


class Factors(NamedTuple):
    """An outlier exceeds so many times the weights, and so many times the others' changes."""

    weights: float
    others: float


TRUSTED = Factors(weights=10, others=100)

ON_PROBATION = Factors(weights=0.1, others=10)
"""An optimizer's momentum fades slowly, and would wreck the model just below the usual limit."""

PROBATION_ROUNDS = 10

SHORTEST_DOUBT_TICKS = TICKS_IN_S
"""Loops are out of step, so the others get this time, and that of a round, to show equal growth."""

LONGEST_DOUBT_TICKS = 10 * TICKS_IN_S
"""How long a member in doubt waits for the first size of another trainer."""

LEAST_WEIGHTS = 1.0
"""Smaller weights count as this large, since a model may start at zero."""

LARGEST_SIZE = 1e15
"""A larger size counts as this one, and so does one that is not finite."""

MEASURING_INTERVAL = 16
CALM_GROWTH = 2
"""Measuring costs as much as packing. So a trusted member measures a fragment only after so many
heads, or if its values exceed the weights by this factor. Below that, no change is an outlier."""


class _Measure(NamedTuple):
    """The size of a change without its share, and the number of steps in it."""

    size: float = 0.0
    steps: int = 1


@dataclass(slots=True)
class _Weights:
    """The size of a fragment's weights at the head with this number.

    - ceiling: that size plus the others' changes since. So no member raises its own limit
    """

    size: float = 0.0
    number: int = -MEASURING_INTERVAL
    ceiling: float = math.inf


@dataclass(slots=True)
class _Doubt:
    since: int
    largest: _Measure
    probed: set[int] = field(default_factory=set)


class OutlierFilter:
    """Screens the unsent steps in one member's outboxes. Times are ticks.

    - left_out: the ids of the members, this one too, that have left out steps. The owner empties it
    """

    def __init__(self, own_id: int, fragments: Sequence[Fragment], outboxes: Sequence[Outbox]):
        self._id = own_id
        self._fragments = fragments
        self._outboxes = outboxes
        self.left_out: set[int] = set()
        self._doubt: _Doubt | None = None
        self._probation = 0  # the changes that must still pass
        self._has_other_trainers = False
        self._doubt_ticks = 0
        # By fragment:
        self._weights = [_Weights() for _ in fragments]
        self._own = [_Measure()] * len(fragments)
        self._emptied: set[int] = set()
        # By the author of another member:
        self._ids: dict[int, int] = {}
        self._others: dict[int, Entry] = {}

    # What the others do.

    def take_view(self, view: View) -> None:
        others = [member for member in view.members if member.id != self._id]
        self._ids = {member.author: member.id for member in others}
        self._has_other_trainers = any(member.weight for member in others)
        if all(member.waits for member in others if member.weight):
            self._doubt_ticks = 0  # no further change would come
        else:
            round_ticks = view.pace.gathering + view.pace.pause
            self._doubt_ticks = min(SHORTEST_DOUBT_TICKS + round_ticks, LONGEST_DOUBT_TICKS)

    def note_move(self, index: int, entries: Sequence[Entry]) -> None:
        for entry in entries:
            if entry.size and entry.author in self._ids:
                self._others[entry.author] = entry
                self._weights[index].ceiling += entry.size * SIZE_UNIT
                if entry.is_left_out:
                    self.left_out.add(self._ids[entry.author])
        # A member that is cut off goes by the last sizes that it has heard.
        lost = self._others.keys() - self._ids.keys()
        if len(lost) < len(self._others):
            for author in lost:
                del self._others[author]

    def note_state(self, index: int) -> None:
        """A fragment has new values, with changes of unknown sizes."""
        self._weights[index] = _Weights()

    # The member's own steps.

    def passes_alone(self, index: int, steps: Steps) -> bool:
        """Whether the steps of the only member may become its head without an outbox."""
        if self._doubt or self._probation:
            return False
        return not (self._others and self._is_outlier(self._measure(index, steps)))

    def screen(self, now: int) -> None:
        """Pass the new steps, leave them out, or keep them in doubt."""
        if self._doubt and not self._may_decide(self._doubt, now):
            return
        new = {
            index: self._measure(index, box.unsent)
            for index, box in enumerate(self._outboxes)
            if box.unsent and not box.is_screened
        }
        has_outlier = any(map(self._is_outlier, new.values()))
        can_compare = self._others or self._has_other_trainers
        if has_outlier and can_compare and not (self._doubt or self._probation):
            self._doubt = _Doubt(now, max(new.values()))
            return
        self._doubt = None
        if has_outlier and self._others:
            self._leave_out()
            return
        for index, measure in new.items():
            self._outboxes[index].is_screened = True
            if self._probation:
                self._outboxes[index].drop_buffers()
                if measure.size:
                    self._probation -= 1

    @property
    def is_in_doubt(self) -> bool:
        return self._doubt is not None

    def may_seal(self, index: int) -> bool:
        return self._doubt is None or index not in self._doubt.probed

    def label(self, index: int, entry: Entry) -> Entry:
        """Note that a change or probe has been sealed, and return its entry with the size."""
        if self._doubt:
            self._doubt.probed.add(index)
        is_left_out = index in self._emptied
        self._emptied.discard(index)
        size, steps = max(self._own)
        return entry._replace(
            size=math.ceil(size / SIZE_UNIT), steps=steps, is_left_out=is_left_out
        )

    def _may_decide(self, doubt: _Doubt, now: int) -> bool:
        if all(self._outboxes[index].sealed for index in doubt.probed):
            return False
        awaits_first_size = self._has_other_trainers and not self._others
        duration = LONGEST_DOUBT_TICKS if awaits_first_size else self._doubt_ticks
        return now >= doubt.since + duration or not self._is_outlier(doubt.largest)

    def _leave_out(self) -> None:
        """Drop the unsent steps of all fragments, since they come from the same model."""
        self._probation = PROBATION_ROUNDS * len(self._fragments)
        self.left_out.add(self._id)
        for index, box in enumerate(self._outboxes):
            if box.unsent:
                box.drop_steps()
                box.is_screened = True
                self._emptied.add(index)

    # Sizes.

    def _measure(self, index: int, steps: Steps) -> _Measure:
        """Measure the steps if that is needed, and else return a size of 0."""
        fragment = self._fragments[index]
        weights = self._weights[index]
        is_calm = steps.norm <= CALM_GROWTH * weights.size and not self._probation
        if fragment.head.number >= weights.number + MEASURING_INTERVAL:
            self._measure_weights(index)
        elif is_calm and any(own.size for own in self._own):
            return _Measure()
        trained = fragment.trained
        size = distance(*as_float32(steps.values[:trained], steps.base[:trained]))
        measure = _Measure(size, max(1, steps.steps))
        if size or not self._probation:  # the change after a reset is empty
            self._own[index] = measure
        return measure

    def _measure_weights(self, index: int) -> None:
        fragment = self._fragments[index]
        known = self._weights[index]
        if fragment.head.number != known.number:
            size = _capped_root(squared_norm(fragment.values[: fragment.trained]))
            if self._others:
                size = min(size, known.ceiling)
            self._weights[index] = _Weights(size, fragment.head.number, ceiling=size)

    def _is_outlier(self, measure: _Measure) -> bool:
        factors = ON_PROBATION if self._probation else TRUSTED
        if not measure.size or measure.size <= factors.weights * self._largest_weights:
            return False
        for index in range(len(self._fragments)):
            self._measure_weights(index)
        return measure.size > self._limit(factors, measure.steps)

    @property
    def _largest_weights(self) -> float:
        """Those of any fragment, since one may be all zeros, as with LoRA."""
        return max(LEAST_WEIGHTS, *(weights.size for weights in self._weights))

    def _limit(self, factors: Factors, steps: int) -> float:
        """For a change of so many steps. The others' are scaled up to as many, but never down."""
        sizes = [
            other.size * SIZE_UNIT * max(1, steps / max(1, other.steps))
            for other in self._others.values()
        ]
        usual = statistics.median_high(sizes or [0.0])
        return max(factors.weights * self._largest_weights, factors.others * usual)


def distance(values: np.ndarray, base: np.ndarray) -> float:
    return _capped_root(squared_distance(values, base))


def _capped_root(squares: float) -> float:
    return math.sqrt(squares) if squares < LARGEST_SIZE**2 else LARGEST_SIZE
