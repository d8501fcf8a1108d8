"""Elects a leader, which numbers the views. No fragment waits for it within a view.

Each member follows the live member with the lowest rank that it knows: the oldest one that accepts
connections. There is no majority, so each side of a partition has a leader. Heartbeats to members
outside the view bring two leaders together.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from healmpi.node import NEVER
from healmpi.peer.failure_times import HEARTBEAT_TICKS, SUSPICION_TICKS
from healmpi.peer.round.messages import Handover, Heartbeat, Send
from healmpi.peer.round.planning import Planner
from healmpi.peer.round.views import Profile, View

LARGEST_LEAP = 2**32
LAST_VIEW = 2**59
"""Numbers of views beyond these come from a broken member. No message could carry one of 2**60."""


class Leadership:
    """One member's part in that. Times are ticks.

    - wake: when `review` must be called
    """

    def __init__(self, profile: Profile, planner: Planner, send: Send, now: int):
        self.profile = profile
        self.view = View()
        self.wake = now
        self._planner = planner
        self._send = send
        self._id = profile.id
        self._leader = profile.id
        self._highest_view = 0
        self._alone_at = now if profile.is_current else now + SUSPICION_TICKS
        self._has_news = True
        self._live: set[int] = set()
        # By the id of another member:
        self._profiles: dict[int, Profile] = {}
        self._lost_at: dict[int, int] = {}
        self._trusted_until: dict[int, int] = {}  # it counts as live without a connection
        self._followers: dict[int, int] = {}  # until when, unless it names this leader

    def set_profile(self, profile: Profile) -> None:
        has_new_role = profile.role != self.profile.role
        self.profile = profile
        if has_new_role:
            self._has_news = True
            self._beat([self._leader])

    def set_live(self, live: Collection[int], now: int) -> None:
        """Take the failure detector's list of the members that are connected."""
        for lost in self._live.difference(live):
            self._lost_at[lost] = now
            self._trusted_until.pop(lost, None)
        self._beat({*live} - self._live - self.view.authors.keys())
        self._live = {*live}
        self._has_news = True

    def give_up_on_others(self, now: int) -> None:
        self.set_live((), now)
        self._leader = self._id
        self._trusted_until = {}
        self._alone_at = now

    # Messages.

    def on_heartbeat(self, sender: int, heartbeat: Heartbeat, now: int) -> None:
        if heartbeat.profile.id != sender:
            return
        self._note(heartbeat.profile, now)
        if heartbeat.leader != self._leader:
            if self._followers.get(sender) == NEVER:
                self._followers[sender] = now + SUSPICION_TICKS
            if not heartbeat.is_reply:
                self._beat([sender], is_reply=True)
            if heartbeat.leader not in self._live & self._profiles.keys():
                self._beat([heartbeat.leader])
        elif self._leader == self._id:
            self._has_news |= sender not in self._followers
            self._followers[sender] = NEVER
            if heartbeat.view < self.view.number and not self._has_news:
                self._send(sender, self.view)
            elif heartbeat.view > self.view.number:
                self._outnumber(heartbeat.view)

    def on_handover(self, view: View, now: int) -> None:
        """The view may be old. Trust in its dead leaders would unseat this one again and again."""
        if self._leader == self._id:
            juniors = [member for member in view.members if member.rank > self.profile.rank]
            self._trust(juniors, now)
            self._adopt(juniors, now)
            if view.number >= self.view.number:
                self._outnumber(view.number)

    def on_view(self, sender: int, view: View, now: int) -> None:
        authors = view.authors
        has_hubs = bool(view.hubs) and authors.keys() >= {*view.hubs}
        if view.leader != sender or authors.get(self._id) != self.profile.author or not has_hubs:
            return
        self._note(view.members[0], now)
        if sender == self._leader and self.view.number < view.number < LAST_VIEW:
            self.view = view
            self._profiles |= {other.id: other for other in view.members if other.id != self._id}

    def _note(self, profile: Profile, now: int) -> None:
        known = self._profiles.get(profile.id)
        self._profiles[profile.id] = profile
        self._has_news |= known is None or known.role != profile.role
        if self._has_news:
            self._elect(now)

    def _outnumber(self, number: int) -> None:
        if number <= self.view.number + LARGEST_LEAP:
            self._highest_view = max(self._highest_view, number)
            self._has_news = True

    # Deciding.

    def review(self, now: int) -> None:
        """Make a new view if one is needed, and send the heartbeats that are due."""
        is_due = now >= self.wake
        if is_due or self._has_news:
            self._elect(now)
            if self._leader == self._id:
                self._lead(now)
            self._has_news = False
        if is_due:
            self.wake = now + HEARTBEAT_TICKS
            strangers = self._live - self.view.authors.keys()
            self._beat({self._leader, *self._followers, *strangers})
            self._forget_the_lost(now)

    def _is_live(self, member: int, now: int) -> bool:
        return member in self._live or now < self._trusted_until.get(member, 0)

    def _trust(self, members: Iterable[Profile], now: int) -> None:
        """Give members to which there is no connection the time to make one."""
        for member in members:
            if member.id != self._id and member.id not in self._lost_at:
                self._profiles.setdefault(member.id, member)
                self._trusted_until.setdefault(member.id, now + SUSPICION_TICKS)

    def _adopt(self, members: Iterable[Profile], now: int) -> None:
        for member in members:
            if member.id in self._profiles and not self.profile.dials_out:
                self._followers.setdefault(member.id, now + SUSPICION_TICKS)
                self._has_news = True

    def _elect(self, now: int) -> None:
        if self._leader != self._id and not self._is_live(self._leader, now):
            self._trust(self.view.members, now)
        candidates = [
            other
            for other in self._profiles.values()
            if not other.dials_out and self._is_live(other.id, now)
        ]
        leader = min([self.profile, *candidates], key=lambda member: member.rank).id
        if leader == self._leader:
            return
        self._leader = leader
        self._beat([leader, *self._followers])
        self._followers = {}
        if leader == self._id:
            self._trust(self.view.members, now)
            self._adopt(self.view.members, now)

    def _lead(self, now: int) -> None:
        self._followers = {
            member: until
            for member, until in self._followers.items()
            if now < until and self._is_live(member, now)
        }
        if not (self._followers or self.view.number or now >= self._alone_at):
            return
        members = [self.profile, *(self._profiles[member] for member in self._followers)]
        members.sort(key=lambda member: member.rank)
        planned = self._planner.plan(members, self.view)
        if _essence(planned) == _essence(self.view) and self.view.number > self._highest_view:
            return
        self.view = planned._replace(number=max(self.view.number, self._highest_view) + 1)
        for member in self._followers:
            self._send(member, self.view)

    def _beat(self, members: Iterable[int], is_reply: bool = False) -> None:
        heartbeat = Heartbeat(self.profile, self._leader, self.view.number, is_reply)
        for member in sorted({*members} - {self._id}):
            self._send(member, heartbeat)
            if member == self._leader and self.view.leader not in (member, None):
                self._send(member, Handover(self.view))

    def _forget_the_lost(self, now: int) -> None:
        long_ago = now - SUSPICION_TICKS
        for moments in self._lost_at, self._trusted_until:
            for member in [member for member in moments if moments[member] < long_ago]:
                del moments[member]
        needed = {*self._live, *self._trusted_until, *self._followers, *self.view.authors}
        for member in self._profiles.keys() - needed:
            del self._profiles[member]


def _essence(view: View) -> tuple[object, ...]:
    roles = [member.role for member in view.members]
    return roles, view.hubs, view.awaited, view.pace, view.scaling
