"""Warns of links that keep a member from its team's averages. Times are ticks."""

import logging

import numpy as np

from healmpi.peer.protocol.averaging.runner import RunnerContext
from healmpi.peer.round.events import Cut, RoundingKept
from healmpi.peer.round.node import RoundNode
from healmpi.transport.clock import TICKS_IN_S

LOG = logging.getLogger("healmpi.peer")

BEHIND_TICKS = 60 * TICKS_IN_S

QUIET_TICKS = 3600 * TICKS_IN_S
"""The least time between two equal warnings."""

CUT = (
    "members {} and {} cannot reach each other, and no hub is found that all can reach. So the "
    "team trains in parts, which merge once the two connect; check their firewalls and routes"
)
SLOW_LINK = (
    "this member's link is too slow for all of the team's averages, so it skips some, and gets "
    "the others rounded. `close` fetches the exact model, which has {:.0f} MB"
)
CATCHING_UP = (
    "this member is still catching up with its team after a minute: beside the new averages, "
    "its link has to carry up to {:.0f} MB that it has missed"
)
ROUNDING_KEPT = (
    "the members with the exact values of a part of the model are gone, so the team goes on from "
    "rounded ones"
)


class LinkAlerts:
    def __init__(self, context: RunnerContext, now: int):
        self._context = context
        layout = context.layout
        self._megabytes = np.float32().itemsize * layout.size * layout.scale / 1e6
        self._checked_at = now
        self._has_told_of_lag = False
        self._told_at: dict[str, int] = {}

    def warn_of(self, event: Cut | RoundingKept, now: int) -> None:
        if isinstance(event, Cut):
            self._warn(CUT.format(*sorted(map(self._context.name_of, event.pair))), now)
        else:
            self._warn(ROUNDING_KEPT, now)

    def review(self, node: RoundNode, now: int) -> None:
        if node.is_alone or not node.profile.is_behind:
            self._has_told_of_lag = False
            self._checked_at = now
        elif now >= self._checked_at + BEHIND_TICKS and not self._has_told_of_lag:
            self._checked_at = now
            lags = node.is_rounded and self._context.node in node.view.slow
            self._has_told_of_lag = lags
            self._warn((SLOW_LINK if lags else CATCHING_UP).format(self._megabytes), now)

    def _warn(self, text: str, now: int) -> None:
        self._told_at = {told: at for told, at in self._told_at.items() if now < at + QUIET_TICKS}
        if text not in self._told_at:
            self._told_at[text] = now
            LOG.warning("%s", text)
