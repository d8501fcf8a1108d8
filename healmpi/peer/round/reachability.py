"""Finds pairs of live members that cannot reach each other. Times are ticks.

First polls and then pings must stay unanswered, so fragments move to other hubs after about 7 s.
"""

from collections.abc import Container, Iterable
from typing import NamedTuple

from healmpi.peer.failure_times import HEARTBEAT_TICKS, SUSPICION_TICKS
from healmpi.peer.round.messages import Ping, Send

LOST_PINGS = SUSPICION_TICKS // HEARTBEAT_TICKS

LOST_PINGS_IF_HEARD = 6 * LOST_PINGS
"""If other messages still come, the reply may only be waiting in a router."""


class Pinger:
    """Tells a cut from a long queue: a ping overtakes the fragments.

    - unreached: the members that do not answer, although the view has them
    """

    def __init__(self, send: Send):
        self._send = send
        self._unanswered: dict[int, int] = {}  # by member
        self._heard: set[int] = set()  # of those, since their first open ping
        self.unreached: tuple[int, ...] = ()

    def review(self, silent: Iterable[int], members: Container[int]) -> None:
        """Call it with each heartbeat. silent: the hubs whose replies to polls are overdue."""
        counts = dict.fromkeys(silent, 0) | self._unanswered
        pinged = [member for member in sorted(counts) if member in members]
        self._heard &= self._unanswered.keys()
        self.unreached = tuple(
            member
            for member in pinged
            if counts[member] >= (LOST_PINGS_IF_HEARD if member in self._heard else LOST_PINGS)
        )
        self._unanswered = {member: counts[member] + 1 for member in pinged}
        for member in pinged:
            self._send(member, Ping())

    def note_heard(self, sender: int) -> None:
        self._heard.add(sender)

    def on_ping(self, sender: int, ping: Ping) -> None:
        if ping.is_reply:
            self._unanswered.pop(sender, None)
        else:
            self._send(sender, Ping(is_reply=True))


class _Dispute(NamedTuple):
    leaders: tuple[int, int]
    since: int
    heard_at: int


class Disputes:
    """If two members follow different leaders for long, one cannot reach the other's."""

    def __init__(self) -> None:
        self._open: dict[int, _Dispute] = {}  # by the other member

    def __contains__(self, member: int) -> bool:
        return member in self._open

    def note(self, sender: int, theirs: int, ours: int, now: int) -> int:
        """Returns for how long the two have followed these leaders; 0 if they are the same."""
        known = self._open.pop(sender, None)
        if theirs == ours:
            return 0
        since = now
        if known and known.leaders == (theirs, ours) and now < known.heard_at + SUSPICION_TICKS:
            since = known.since
        self._open[sender] = _Dispute((theirs, ours), since, now)
        return now - since

    def forget_silent(self, now: int) -> None:
        self._open = {
            member: dispute
            for member, dispute in self._open.items()
            if now < dispute.heard_at + SUSPICION_TICKS
        }
