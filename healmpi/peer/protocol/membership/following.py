"""Decides when a dedicated hub leaves its stage for another one of its team's script (peer/stages/).

It follows a member of a later stage that has the result of the hub's own, as any member would.
Without a result it follows only once its peers have gone, so a visitor ends no training. It follows
to a later trial only if they have also finished.

A stage without steps does not close the one before. So a peer of that one brings the hub back.
"""

from collections.abc import Sequence

from healmpi.peer.failure_times import HEARTBEAT_TICKS
from healmpi.peer.protocol.membership.peer_table import Contact
from healmpi.peer.protocol.messages import NO_SCHEMA, Header
from healmpi.peer.protocol.training_history import UNKNOWN, are_unrelated

TEAM_TIMEOUT_TICKS = 10 * HEARTBEAT_TICKS
"""After this time without a peer, the team is over."""


class Following:
    """`ours` and `theirs` are the headers of the hub and of another member. Times are ticks.

    - may_go_back: the hub has come to its stage from an earlier one
    - has_ended: its last peer had finished when it left
    - is_due: the hub must leave its stage
    - leader: then the member that it follows; None if it goes back
    """

    def __init__(self, may_go_back: bool):
        self._may_go_back = may_go_back
        self._loop_seen_at = 0
        self.has_ended = False
        self.is_due = False
        self.leader: Header | None = None

    def note_loop(self, now: int) -> None:
        """A peer trains in the hub's stage."""
        self._loop_seen_at = now
        self.has_ended = False

    def consider(
        self, theirs: Header, ours: Header, peers: Sequence[Contact], has_result: bool, now: int
    ) -> bool:
        """Hear a member of another stage. Returns whether the hub is about to leave its own.

        - peers: the hub's live ones
        - has_result: the member offers that of the hub's stage
        """
        is_idle_hub = theirs.has_finished and not theirs.progress  # or a watcher
        is_between_stages = theirs.schema_hash == NO_SCHEMA
        if self.is_due or is_idle_hub or is_between_stages or _is_stranger(theirs, ours):
            return self.is_due
        is_deserted = not peers and now > self._loop_seen_at + TEAM_TIMEOUT_TICKS
        is_over = not peers and self.has_ended
        are_agreeing = bool(peers) and all(peer.has_finished for peer in peers)  # they need the hub
        if (theirs.trial, theirs.stage) < (ours.trial, ours.stage):
            is_before = theirs.trial < ours.trial or theirs.stage == ours.stage - 1
            has_no_steps = self._may_go_back and ours.team != 0 and not ours.progress
            self.is_due = is_before and has_no_steps and (is_over or is_deserted)
            return self.is_due
        if theirs.trial > ours.trial:
            follows = is_over
        elif has_result:
            follows = not are_agreeing
        else:
            is_sequel = theirs.progress > 0 or theirs.training == ours.training != UNKNOWN
            follows = is_over or (is_deserted and is_sequel)
        if follows:
            self.leader = theirs
            self.is_due = True
        return follows or (are_agreeing and theirs.trial > ours.trial)


def goes_with(theirs: Header, leader: Header | None) -> bool:
    """Whether a hub that has no team yet listens to a member, given whom it has followed."""
    if leader is None:
        return True
    is_behind = (theirs.trial, theirs.stage) < (leader.trial, leader.stage)
    return not (is_behind or _is_stranger(theirs, leader))


def _is_stranger(theirs: Header, ours: Header) -> bool:
    """A later stage has steps behind it, even if it has no team yet."""
    theirs = theirs._replace(team=1, progress=theirs.progress or theirs.stage)
    ours = ours._replace(team=2, progress=ours.progress or ours.stage)
    return theirs.trial == ours.trial and are_unrelated(theirs, ours)
