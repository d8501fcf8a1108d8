"""Sends a member's sealed changes to their hubs, and keeps its heads level with theirs.

There is one way to recover, whether a message was lost, a hub is new, or the member is. The client
polls each hub, behind all that it has sent. The reply comes behind all that the hub has sent. So it
shows what is missing, and no timer must guess how long a transfer takes.
"""

import collections
from collections.abc import Sequence
from dataclasses import dataclass

from healmpi.node import TICKS_IN_S
from healmpi.peer.failure_times import HEARTBEAT_TICKS, SUSPICION_TICKS
from healmpi.peer.round.fragment import Fragment
from healmpi.peer.round.link_meter import LinkMeter
from healmpi.peer.round.messages import (
    Change,
    Fetch,
    Message,
    Move,
    Poll,
    PollReply,
    Pull,
    Send,
    Shortcut,
    State,
)
from healmpi.peer.round.outbox import Outbox
from healmpi.peer.round.reachability import Pinger
from healmpi.peer.round.views import Profile, View

PULL_WINDOW_BYTES = 2**21
"""The states of so many bytes may be on their way to a member, and at least one."""

PARALLEL_PULLS = 3
"""So many always may if its link is not slow. One hub's connection would leave most of it idle."""


@dataclass(slots=True)
class _Route:
    """A fragment's way to its hub.

    - sent_after, pulled_after: the serial of the last poll before its change, and its open pull
    - heard_after: that of the last poll before the hub's last head came
    - sent_at, window_bytes: when that change left, and the bytes under way then; 0: it is repeated
    - is_up_to_date: the head is the hub's, as far as the client knows
    - has_shortcut: it is that of a shortcut
    """

    hub: int | None = None
    sent_after: int = 0
    pulled_after: int | None = None
    heard_after: int = 0
    sent_at: int = 0
    window_bytes: int = 0
    pulled_at: int = 0
    is_up_to_date: bool = False
    has_shortcut: bool = False


class Client:
    """Times are ticks. wake: when `review` must be called. scale: as in planning.py."""

    def __init__(
        self,
        own: Profile,
        fragments: Sequence[Fragment],
        outboxes: Sequence[Outbox],
        send: Send,
        scale: float = 1,
    ):
        self._own = own
        self._fragments = fragments
        self._outboxes = outboxes
        self._send = send
        self._view = View()
        self._routes = [_Route() for _ in fragments]
        self._polls = 0
        self._polled_at = 0
        self._thawed_at = 0  # when this process last went on after standing still
        self._returned_from = 0  # when the latest change left that has returned
        self._next_polls: dict[int, int] = {}  # by hub; they must not fill a slow link
        self._silent_since: dict[int, int] = {}  # by hub: about when the oldest open poll left
        self._to_pull: dict[int, None] = {}  # fragments, the longest waiting first
        self._most_pulls = max(1, int(PULL_WINDOW_BYTES / scale / fragments[0].values.nbytes))
        self.pinger = Pinger(send)
        self.meter = LinkMeter()
        self.wake = 0

    def is_up_to_date(self, index: int) -> bool:
        return self._routes[index].is_up_to_date

    def follows(self, index: int) -> bool:
        """Whether it has the hub's head, or a shortcut to that."""
        return self._routes[index].is_up_to_date or self._routes[index].has_shortcut

    def doubt_heads(self, now: int) -> None:
        """The team has gone on without this member."""
        for route in self._routes:
            route.is_up_to_date = False
            route.window_bytes = 0
        self._next_polls = {}
        self.wake = now

    def take_view(self, view: View, gone: set[int], now: int) -> None:
        self._view = view
        for index, route in enumerate(self._routes):
            hub = view.hub_of(index)
            if hub != route.hub or hub in gone:
                self._routes[index] = _Route(hub, sent_after=self._polls)
                self._to_pull.pop(index, None)
                self._next_polls = {}
                self.wake = now
                if hub == self._own.id:
                    self._send_change(index)

    def send_changes(self, indices: Sequence[int], now: int) -> None:
        """Send the changes that have just been sealed."""
        for index in indices:
            self._routes[index].sent_at = now
        # A change that a later one has overtaken is stuck, and would make the link seem fast.
        window_bytes = sum(
            len(box.sealed.payload)
            for box, route in zip(self._outboxes, self._routes, strict=True)
            if box.sealed and route.sent_at >= self._returned_from
        )
        for index in indices:
            self._send_change(index)
            self._routes[index].window_bytes = window_bytes

    def _send_change(self, index: int) -> None:
        route = self._routes[index]
        change = self._outboxes[index].sealed
        if change is not None and route.hub is not None:
            route.sent_after = self._polls
            route.window_bytes = 0
            self._send(route.hub, change._replace(position=self._fragments[index].position))

    def note_arrival(self, sender: int, message: Message, now: int) -> None:
        """Any message has come from another member."""
        self.pinger.note_heard(sender)
        if isinstance(message, Change | Move | Shortcut | State):
            self.meter.note_arrival(_size_of(message), now)

    def note_head(self, sender: int, message: Move | Shortcut | State, now: int) -> None:
        """The head of this message has been installed. The outbox has not followed it yet."""
        index = message.fragment
        route = self._routes[index]
        if sender != route.hub:
            return
        if route.pulled_after is not None and not isinstance(message, Move):
            self._measure_pull(route, message, now)
        route.has_shortcut = isinstance(message, Shortcut)
        route.is_up_to_date = not route.has_shortcut
        route.heard_after = self._polls
        fragment = self._fragments[index]
        if not (isinstance(message, Move) and self._wants_exact(index)):
            route.pulled_after = None
            if not route.has_shortcut or self._own.id in self._view.slow:
                self._to_pull.pop(index, None)
        sealed = self._outboxes[index].sealed
        if sealed and sealed.serial <= fragment.head.serial_of(self._own.author):
            self._measure_change(route, sealed, message.held, now)
            if isinstance(message, Move) and not sealed.is_last:
                return  # the next change confirms the move
        self._send(sender, fragment.position)

    def _measure_change(self, route: _Route, change: Change, held: int, now: int) -> None:
        self._returned_from = max(self._returned_from, route.sent_at)
        if route.window_bytes:
            duration = now - route.sent_at - held
            self.meter.note_change(route.window_bytes, duration)
            self.meter.note_burst(route.sent_at, len(change.payload), duration, held)

    def _measure_pull(self, route: _Route, answer: Shortcut | State, now: int) -> None:
        """For a member that sends no changes. The bytes count half, since they go only one way."""
        if not any(member.weight for member in self._view.members if member.id == self._own.id):
            self.meter.note_burst(route.pulled_at, _size_of(answer) // 2, now - route.pulled_at)

    def on_reply(self, sender: int, reply: PollReply, now: int) -> None:
        if reply.sent_at >= self._thawed_at and not self._was_frozen(now):
            self._silent_since[sender] = reply.sent_at + self._poll_interval(sender)
            self.meter.note_poll(sender, max(0, now - reply.sent_at))
        for index, head_id, serial in reply.receipts:
            if index >= len(self._routes) or (route := self._routes[index]).hub != sender:
                continue
            sealed = self._outboxes[index].sealed
            if sealed and serial != sealed.serial and route.sent_after < reply.serial:
                self._send_change(index)
            if route.pulled_after is None or route.pulled_after < reply.serial:
                route.pulled_after = None
                route.is_up_to_date = head_id == self._fragments[index].head.id
                route.has_shortcut &= not route.is_up_to_date
                # While heads arrive, the hub sends the next ones unasked.
                is_stuck = not route.is_up_to_date and route.heard_after < reply.serial
                if is_stuck or route.has_shortcut or self._wants_exact(index):
                    self._to_pull[index] = None

    def _wants_exact(self, index: int) -> bool:
        return self._fragments[index].is_rounded and not self._view.spares_link_of(self._own.id)

    def on_fetch(self, sender: int, fetch: Fetch, now: int) -> int:
        """Returns the number of moves in its answer."""
        index = fetch.fragment
        if sender != self._routes[index].hub:
            return 0
        fragment = self._fragments[index]
        moves = fragment.moves_after(fetch.id)
        if moves is None:
            change = self._outboxes[index].repeatable(fetch.serial)
            position = fragment.position
            self._send(sender, change._replace(position=position) if change else fragment.state)
        for move in moves or ():
            self._send(sender, move)
        self._routes[index].pulled_after = self._polls
        self.wake = now
        return len(moves or ())

    def review(self, now: int) -> None:
        if self._to_pull:
            self._pull(now)
        if now >= self.wake:
            self.wake = now + HEARTBEAT_TICKS
            hubs = [hub for hub in self._view.hubs if hub != self._own.id]
            self.meter.review(hubs)
            self._poll(hubs, now)

    def _pull(self, now: int) -> None:
        """Those first that hold up a change, and then those of the hubs with the fewest pulls."""
        loads = collections.Counter(
            route.hub for route in self._routes if route.pulled_after is not None
        )
        while self._to_pull and loads.total() < self._pull_window:
            index = min(
                self._to_pull,
                key=lambda index: (not self._blocks_window(index), loads[self._routes[index].hub]),
            )
            del self._to_pull[index]
            route = self._routes[index]
            assert route.hub is not None
            loads[route.hub] += 1
            route.pulled_after = self._polls
            route.pulled_at = now
            fragment = self._fragments[index]
            self._send(route.hub, Pull(index, fragment.head, fragment.is_rounded))

    @property
    def _pull_window(self) -> int:
        if self._own.id not in self._view.slow:
            return max(self._most_pulls, min(PARALLEL_PULLS, len(self._view.hubs)))
        # Its own changes must not wait behind more than arrives between two polls.
        affordable = self.meter.link * HEARTBEAT_TICKS // TICKS_IN_S
        return max(1, min(self._most_pulls, affordable // self._fragments[0].values.nbytes))

    def _blocks_window(self, index: int) -> bool:
        return bool(self._outboxes[index].sealed) and not self.follows(index)

    def _poll_interval(self, hub: int) -> int:
        return min(self.meter.lag_to(hub), SUSPICION_TICKS)

    def _was_frozen(self, now: int) -> bool:
        """If so, the age of its open polls says nothing about links or hubs."""
        return now > self._polled_at + SUSPICION_TICKS

    def _poll(self, hubs: Sequence[int], now: int) -> None:
        if self._was_frozen(now):
            self._thawed_at = now
            self._silent_since = {}
        self._polled_at = now
        self._polls += 1
        self._silent_since = {hub: self._silent_since.get(hub, now) for hub in hubs}
        silent = [hub for hub in hubs if now >= self._silent_since[hub] + SUSPICION_TICKS]
        self.pinger.review(silent, self._view.authors)
        positions = collections.defaultdict(list)
        for route, fragment in zip(self._routes, self._fragments, strict=True):
            positions[route.hub].append(fragment.position)
        for hub in hubs:
            if now >= self._next_polls.get(hub, 0):
                self._next_polls[hub] = now + self._poll_interval(hub)
                if hub in silent:
                    self.meter.note_silence(hub, now - self._silent_since[hub])
                served = tuple(positions[hub])
                self._send(hub, Poll(self._polls, now, self._view.number, self._own.author, served))


def _size_of(message: Change | Move | Shortcut | State) -> int:
    return len(message.values if isinstance(message, State) else message.payload)
