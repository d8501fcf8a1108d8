"""What a clock knows if its tick is a microsecond."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field

from healmpi.network.links import Links
from healmpi.node.pace import Pace


@dataclass(frozen=True, slots=True)
class Timing:
    """How long things take, in ticks. For pace, period, links and away see transport/clock.py.

    - phases: for each node, ticks by which its cycles begin later than those of the run
    - work: ticks that the training of a node takes, given the node and the number of samples
    - is_former: the run keeps the timing with which 0.6.0 or an earlier release has begun it
    """

    pace: Pace
    period: int
    phases: Sequence[int]
    links: Links | None = None
    work: Callable[[int, int], int] = field(default=lambda node, samples: 0)
    away: Callable[[int], Collection[int]] | None = None
    is_former: bool = False
