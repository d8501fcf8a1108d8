"""Warns a peer's user, once, when its learning rate is far above that of all others.

That happens if a script starts again with a new scheduler. Rows are a little old, and a rate can
change quickly. So the others' rate at a step is compared with this loop's just before and after it.
"""

import logging
from collections import deque
from collections.abc import Sequence

from healmpi.peer.protocol.membership.progress_table import RATE_PARTS, Row
from healmpi.peer.shared_state import Rate, SharedState

LOG = logging.getLogger("healmpi.peer")

FAR_FACTOR = 10

REMEMBERED_RATES = 16


class RateAlert:
    """Compares the loop's rates with those in the progress table."""

    def __init__(self, name: str, shared: SharedState):
        self._name = name
        self._shared = shared
        self._own = deque[Rate](maxlen=REMEMBERED_RATES)
        self._others = deque[Rate](maxlen=REMEMBERED_RATES)
        self._highest = 0.0
        self._has_warned = False

    def review(self, trainers: Sequence[Row]) -> None:
        others = [row for row in trainers if row.name != self._name and row.rate]
        if self._has_warned or not others or not self._shared.rate.value:
            return
        highest = max(others, key=lambda row: row.rate)
        _remember(self._others, Rate(highest.rate_step, highest.rate / RATE_PARTS))
        _remember(self._own, self._shared.rate)
        self._highest = max(self._highest, self._shared.rate.value)
        for theirs in self._others:
            ours = self._own_at(theirs.global_step)
            # Near the end of a schedule, a few steps change a rate by any factor.
            if ours > FAR_FACTOR * theirs.value and FAR_FACTOR * ours > self._highest:
                self._warn(ours, theirs)
                return

    def _own_at(self, step: int) -> float:
        """The lower of the rates around a step, or 0 if one is not known."""
        before = [rate.value for rate in self._own if rate.global_step <= step]
        after = [rate.value for rate in self._own if rate.global_step >= step]
        return min(before[-1], after[0]) if before and after else 0.0

    def _warn(self, ours: float, theirs: Rate) -> None:
        self._has_warned = True
        LOG.warning(
            "this peer's learning rate is %.3g at step %d, and the others have at most %.3g, so "
            "it may undo their training. If its schedule has begun again, let that follow the "
            "team: pass Peer(..., scheduler=scheduler), or compute the rate from peer.global_step",
            ours,
            theirs.global_step,
            theirs.value,
        )


def _remember(rates: deque[Rate], rate: Rate) -> None:
    if not rates or rates[-1] != rate:
        rates.append(rate)
