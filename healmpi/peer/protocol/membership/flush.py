"""Delivers and saves a member's last updates, after a signal or an exception in its loop.

The loop asks for a flush through `SharedState.flushed`, and waits. On a slow link the member saves
while its updates still travel, since the process may be killed before they arrive.
"""

from collections.abc import Sequence

from healmpi.peer.failure_times import SUSPICION_TICKS
from healmpi.peer.protocol.averaging.runner import Runner
from healmpi.peer.protocol.membership.checkpoint_schedule import CheckpointSchedule
from healmpi.peer.protocol.membership.peer_table import Contact
from healmpi.peer.protocol.membership.replica_versions import ReplicaVersions
from healmpi.transport.clock import TICKS_IN_S

SAVE_AFTER_TICKS = TICKS_IN_S
"""How long a flush waits for the last average before it saves without it."""

ANSWER_TIMEOUT_TICKS = SUSPICION_TICKS
DELIVERY_TIMEOUT_TICKS = 10 * TICKS_IN_S
"""How long it waits for each next answer of the hubs, and for all of them."""


class Flush:
    """One flush. Times are ticks.

    - request: tells it from a later flush
    - is_confirmed: other members have said that they have the last updates
    """

    def __init__(
        self, request: object, checkpoints: CheckpointSchedule, others: ReplicaVersions, now: int
    ):
        self.request = request
        self.is_confirmed = False
        self._checkpoints = checkpoints
        self._others = others
        self._versions: list[int] = []  # the first ones with these updates, under the present hubs
        self._begun_at = now
        self._has_saved = False

    def advance(self, runner: Runner, live: Sequence[Contact], now: int) -> bool:
        """Do what is due. Returns whether the flush is over."""
        if live and runner.has_delivered and not self.is_confirmed:
            if len(runner.versions) != len(self._versions):
                self._versions = runner.versions
            self._others.ask(live, now)
            self.is_confirmed = self._others.have(self._versions, live)
        is_under_way = runner.has_company and not runner.has_delivered
        if self._checkpoints.is_busy or (is_under_way and now < self._begun_at + SAVE_AFTER_TICKS):
            return False
        if not self._has_saved:
            self._has_saved = True
            self._checkpoints.begin(now, is_last=True)
            return False
        next_answer = max(self._begun_at, runner.heard_at) + ANSWER_TIMEOUT_TICKS
        deadline = min(next_answer, self._begun_at + DELIVERY_TIMEOUT_TICKS)
        return self.is_confirmed or not (live or is_under_way) or now >= deadline
