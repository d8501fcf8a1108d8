"""Elects a leader, which numbers the views. No fragment waits for it within a view.

Each member follows the live member with the lowest rank that it knows: the oldest one that accepts
connections. There is no majority, so each side of a partition has a leader. Heartbeats to members
outside the view bring two leaders together. If a member cannot reach the leader, one that reaches
both takes over.
"""

from collections.abc import Collection, Iterable

from healmpi.node import NEVER, TICKS_IN_S
from healmpi.peer.failure_times import HEARTBEAT_TICKS, SUSPICION_TICKS
from healmpi.peer.round.messages import Handover, Heartbeat, Send
from healmpi.peer.round.planning import Planner, is_urgent
from healmpi.peer.round.reachability import Disputes
from healmpi.peer.round.views import Profile, Speed, View

LARGEST_LEAP = 2**32
LAST_VIEW = 2**59
"""Numbers of views beyond these come from a broken member. No message could carry one of 2**60."""

TAKEOVER_TICKS = 2 * SUSPICION_TICKS
"""A dispute about the leader that lasts so long is not due to a death."""

STRANDED_TICKS = 3 * TAKEOVER_TICKS
"""If nobody has taken over by then, the member that is cut off from the leader goes its own way."""

RETRY_TICKS = 600 * TICKS_IN_S
"""The time until a member takes over again for the same pair."""

DWELL_PART = 0.25
LONGEST_DWELL_TICKS = 15 * TICKS_IN_S
"""A slightly different plan must last for this part of the time since the last new role."""

MEMBER_BYTES = 50
VIEW_BYTES_IN_S = 500_000
SMALL_TEAM = 8
"""About what a member adds to a view, and what the leader of a larger team may spend on views."""


def pause_after(view: View) -> int:
    """The least time until the next view."""
    size = len(view.members)
    return TICKS_IN_S * size**2 * MEMBER_BYTES // VIEW_BYTES_IN_S if size > SMALL_TEAM else 0


class Leadership:
    """One member's part in that. Times are ticks.

    - wake: when `review` must be called
    - cuts: pairs that cannot reach each other, and have no common leader. The owner empties it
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
        self._made_at = now  # of its last view
        self._calm_since = now
        self._planned_at = now
        self._unrest = 0  # how much longer the plans have differed from that view than not
        self._inherited: View | None = None  # of a team that has gone on without this leader
        self._disputes = Disputes()
        self._strays: set[int] = set()  # they follow a leader that this member cannot reach
        self._tried: dict[tuple[int, int], int] = {}  # when it has taken over for a pair
        self.cuts: set[tuple[int, int]] = set()
        # By the id of another member:
        self._entered: dict[int, int] = {}  # the number of its first view, until it has that
        self._profiles: dict[int, Profile] = {}
        self._lost_at: dict[int, int] = {}
        self._trusted_until: dict[int, int] = {}  # it counts as live without a connection
        self._followers: dict[int, int] = {}  # until when, unless it names this leader

    @property
    def strangers(self) -> set[int]:
        """The connected members that the view lacks."""
        return self._live - self.view.authors.keys()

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
        duration = self._disputes.note(sender, heartbeat.leader, self._leader, now)
        if duration >= TAKEOVER_TICKS:
            self._settle_dispute(sender, heartbeat.leader, duration, now)
        if heartbeat.leader in (sender, self._leader):
            self._strays.discard(sender)
        elif sender in self._strays:
            self._lost_at[heartbeat.leader] = now  # so it is not trusted again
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
            if self._entered.get(sender, NEVER) <= heartbeat.view <= self.view.number:
                del self._entered[sender]
                self._has_news = True
            may_be_under_way = now < self._made_at + pause_after(self.view)
            if heartbeat.view < self.view.number and not (self._has_news or may_be_under_way):
                self._send(sender, self.view)
            elif heartbeat.view > self.view.number:
                self._outnumber(heartbeat.view)

    def _settle_dispute(self, sender: int, theirs: int, duration: int, now: int) -> None:
        if theirs != self._id and theirs not in self._live:
            if duration >= STRANDED_TICKS:
                self.cuts.add((self._id, theirs))
                self._strays.add(sender)
            return
        pair = sender, self._leader
        self._tried = {other: at for other, at in self._tried.items() if now < at + RETRY_TICKS}
        if self._leader == self._id or self.profile.dials_out or pair in self._tried:
            self.cuts.add(pair)
        elif sender != self._leader:
            self._tried[pair] = now
            term = max(other.term for other in self._profiles.values()) + 1
            self.set_profile(self.profile._replace(term=term))

    def on_handover(self, view: View, now: int) -> None:
        """The view may be old. Trust in its dead leaders would unseat this one again and again."""
        if self._leader == self._id:
            juniors = [member for member in view.members if member.rank > self.profile.rank]
            self._trust(juniors, now)
            self._adopt(juniors, now)
            if self._has_gone_on(view):
                self._inherited = view
            if view.number >= self.view.number:
                self._outnumber(view.number)

    def _has_gone_on(self, view: View) -> bool:
        """Whether most of the team has this view, of which its leader has known nothing."""
        theirs = view.authors.keys()
        ours = self.view.authors.keys()
        is_news = view.number > self.view.number or not theirs <= ours
        has_most = 2 * len(theirs) > len(theirs | ours)
        return is_news and has_most and self._id not in theirs and _has_hubs(view)

    def on_view(self, sender: int, view: View, now: int) -> None:
        is_member = view.authors.get(self._id) == self.profile.author
        if view.leader != sender or not (is_member and _has_hubs(view)):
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
            self._has_news = False
            if self._leader == self._id:
                self._lead(now)
        if is_due:
            self.wake = now + HEARTBEAT_TICKS
            self._beat({self._leader, *self._followers, *self.strangers})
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
            if other.id not in self._strays
        ]
        leader = min([self.profile, *candidates], key=lambda member: member.rank).id
        if leader == self._leader:
            return
        self._leader = leader
        self._beat([leader, *self._followers])
        self._followers = {}
        self._entered = {}
        self._inherited = None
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
        if now < self._made_at + pause_after(self.view):
            self._has_news = True
            return
        before = self._inherited or self.view
        self._inherited = None
        number = max(self.view.number, self._highest_view) + 1
        planned = self._planner.plan(self._members_after(before, number), before)
        if self._may_keep_view(planned, now) and self.view.number > self._highest_view:
            return
        self._unrest = 0
        members = tuple(map(_published, planned.members))
        self.view = planned._replace(number=number, members=members)
        self._made_at = now
        for member in self._followers:
            self._send(member, self.view)

    def _may_keep_view(self, planned: View, now: int) -> bool:
        view = self.view
        elapsed = now - self._planned_at
        self._planned_at = now
        if _roles_in(planned) != _roles_in(view):
            self._calm_since = now
            return False
        if planned._replace(number=view.number, members=view.members) == view:
            self._unrest = max(0, self._unrest - elapsed)
            return True
        self._unrest += elapsed
        dwell = min(LONGEST_DWELL_TICKS, DWELL_PART * (now - self._calm_since))
        return self._unrest < dwell and not is_urgent(planned, view)

    def _members_after(self, before: View, number: int) -> list[Profile]:
        """One that returns cannot know what it has missed. It is behind until it has a view."""
        members = [self.profile, *(self._profiles[member] for member in self._followers)]
        members.sort(key=lambda member: member.rank)
        known = before.authors
        entering = {
            member.id: number
            for member in members
            if known and known.get(member.id) != member.author
        }
        entering = self._entered | entering
        self._entered = {member: entering[member] for member in entering.keys() & self._followers}
        return [
            member._replace(is_behind=True) if member.id in entering else member
            for member in members
        ]

    def _beat(self, members: Iterable[int], is_reply: bool = False) -> None:
        heartbeat = Heartbeat(self.profile, self._leader, self.view.number, is_reply)
        for member in sorted({*members} - {self._id}):
            self._send(member, heartbeat)
            if member == self._leader and self.view.leader not in (member, None):
                self._send(member, Handover(self.view))

    def _forget_the_lost(self, now: int) -> None:
        self._disputes.forget_silent(now)
        self._strays = {member for member in self._strays if member in self._disputes}
        long_ago = now - SUSPICION_TICKS
        for moments in self._lost_at, self._trusted_until:
            for member in [member for member in moments if moments[member] < long_ago]:
                del moments[member]
        needed = {*self._live, *self._trusted_until, *self._followers, *self.view.authors}
        for member in self._profiles.keys() - needed:
            del self._profiles[member]


def _has_hubs(view: View) -> bool:
    return bool(view.hubs) and view.authors.keys() >= {*view.hubs} >= {*view.placement}


def _published(member: Profile) -> Profile:
    """With two digits of each measurement, which keeps a view short."""
    rounded = (round(figure, 2 - len(str(figure))) for figure in member.speed)
    return member._replace(speed=Speed(*rounded))


def _roles_in(view: View) -> list[tuple[object, ...]]:
    return [member.role for member in view.members]
