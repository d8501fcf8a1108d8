"""The interface of a clock: what a tick is, and when messages arrive.

The three clocks are in clocks/, each with its transports and its host.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Any, Protocol

from healmpi.node import TICKS_IN_S as TICKS_IN_S
from healmpi.node.pace import Pace

if TYPE_CHECKING:
    from healmpi.network.links import Links

LONGEST_RUN = 2**47
"""Maximum length of a run in ticks.

It is half of what a message can encode, so that the last messages can still arrive.
"""


class Clock(Protocol):
    """The time of a rank.

    - pace: the durations that nodes may expect of messages and trainings
    - period: ticks from the beginning of a node's cycle to that of its next one; 0 in lockstep,
      where it varies
    - links: delays messages; None if every message takes one tick
    - away: the nodes that are unavailable at a tick; None if all are always available
    """

    @property
    def pace(self) -> Pace: ...

    @property
    def period(self) -> int: ...

    @property
    def links(self) -> Links | None: ...

    @property
    def away(self) -> Callable[[int], Collection[int]] | None: ...

    def resumed(self, state: dict[str, Any]) -> Clock:
        """The clock with which a run resumes. state: that of a host, from a checkpoint."""
