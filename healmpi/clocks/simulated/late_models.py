"""Lets go of models that cannot arrive before the end of a run.

If links are slower than the period, their queues grow with each cycle, and hold the model of each
message. A message that is still under way at the end counts as dropped, whatever it carries. So a
run has the same bits without those models.

A checkpoint lacks them, too. If its run is resumed with so many more cycles that one would arrive,
the run starts again (runs/run_one.py).
"""

from __future__ import annotations

from heapq import heappop, heappush

import numpy as np

from healmpi.messages import Message
from healmpi.network.links import Links
from healmpi.node import NEVER
from healmpi.transport.timed_queue import TimedQueue

KEPT_PERIODS = 4
"""A model whose way takes at most so many periods is kept, so that usual runs can be extended."""

DROPPED = b""
"""The payload in place of a model. No other payload has this type."""


class DroppingQueue(TimedQueue):
    """A TimedQueue without late models.

    - end: the tick in which the run ends at the latest; NEVER: all models are kept
    """

    def __init__(self, links: Links | None, period: int):
        super().__init__(links)
        self._longest_kept = KEPT_PERIODS * period
        self.end = NEVER

    def put(self, due: int, message: Message) -> None:
        self._count = count = self._count + 1
        if due > self.end:
            message = self._late(due, message)
        heappush(self._arriving, (due, message.target, message.source, count, message))

    def _let_in(self, limit: int) -> None:
        assert self._links is not None
        arriving, inside, receive = self._arriving, self._inside, self._links.receive
        while (
            arriving and arriving[0][0] < limit and (not inside or arriving[0][0] <= inside[0][0])
        ):
            now, target, source, count, message = heappop(arriving)
            due = receive(now, message)
            if due > self.end:
                message = self._late(due, message)
            heappush(inside, (due, target, source, count, message))

    def _late(self, due: int, message: Message) -> Message:
        if type(message.payload) is np.ndarray and due - message.tick > self._longest_kept:
            return message._replace(payload=DROPPED)
        return message

    def lacks_model_until(self, end: int) -> bool:
        """Whether a model was dropped that would be due by this tick."""
        waiting = (*self._arriving, *self._inside)
        return any(type(message.payload) is bytes and due <= end for due, *_, message in waiting)
