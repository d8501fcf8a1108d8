"""Lets go of models that cannot arrive before the end of a run.

If links are slower than the period, their queues grow with each cycle, and hold the model of each
message. A message that is still under way at the end counts as dropped, whatever it carries. So a
run has the same bits without those models.

A checkpoint lacks them, too. If its run is resumed with so many more cycles that one would arrive,
the run starts again (runs/run_one.py).
"""

import numpy as np

from healmpi.messages import Message
from healmpi.network.links import Links
from healmpi.transport.timed_queue import TimedQueue

KEPT_PERIODS = 4
"""A model whose way takes at most so many periods is kept, so that usual runs can be extended."""

DROPPED = b""
"""The payload in place of a model. No other payload has this type."""


class DroppingQueue(TimedQueue):
    """A TimedQueue without late models. While its `end` is NEVER, it keeps all."""

    def __init__(self, links: Links | None, period: int):
        super().__init__(links)
        self._longest_kept = KEPT_PERIODS * period

    def _late(self, due: int, message: Message) -> Message:
        if type(message.payload) is np.ndarray and due - message.tick > self._longest_kept:
            return message._replace(payload=DROPPED)
        return message

    def lacks_model_until(self, end: int) -> bool:
        """Whether a model was dropped that would be due by this tick."""
        waiting = (*self._arriving, *self._inside)
        return any(type(message.payload) is bytes and due <= end for due, *_, message in waiting)
