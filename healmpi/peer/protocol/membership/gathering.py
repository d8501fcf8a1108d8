"""Lets a loop wait for a number of peers before its first step. Times are ticks."""

import logging
from collections.abc import Sequence

from healmpi.peer.protocol.membership.progress_table import Row
from healmpi.peer.protocol.model_info import ModelInfo
from healmpi.peer.shared_state import SharedState
from healmpi.transport.clock import TICKS_IN_S

LOG = logging.getLogger("healmpi.peer")

GATHER_POLL_TICKS = TICKS_IN_S // 20


class Gathering:
    """The wait of one member for `min_peers`. trainers: the rows of those that draw samples."""

    def __init__(self, model: ModelInfo, shared: SharedState):
        self._model = model
        self._shared = shared
        self._deadline = 0
        self._next_count = 0
        self._told_count = 0
        self.is_waiting = False

    def begin(self, trainers: Sequence[Row], now: int) -> None:
        """The member has entered a team. If others train there already, it has come late."""
        self.is_waiting = self._model.min_peers > 1 and not any(row.steps for row in trainers)
        self._deadline = now + self._model.gather_ticks

    def is_due(self, now: int) -> bool:
        return self.is_waiting and now >= self._next_count

    def count(self, trainers: Sequence[Row], finishers: int, now: int) -> None:
        """finishers: peers whose loops have ended. A short loop may end between two counts."""
        self._next_count = now + GATHER_POLL_TICKS
        expected = min(self._model.min_peers, self._model.most_peers())
        count = min(len(trainers), self._shared.place.size) + finishers
        if count >= expected:
            self.end()
        elif now >= self._deadline or self._shared.steps:
            self.end()
            LOG.warning(
                "this peer begins with %d of the %d peers that it has waited for; the others can "
                "join later. To wait longer, raise `timeout`",
                count,
                expected,
            )
        elif count != self._told_count:
            self._told_count = count
            LOG.info("%d of %d peers are here; this one waits for the others", count, expected)

    def end(self) -> None:
        self.is_waiting = False
