"""Sends a member's sealed changes to their hubs, and keeps its heads level with theirs.

There is one way to recover, whether a message was lost, a hub is new, or the member is. The client
polls each hub, behind all that it has sent. The reply comes behind all that the hub has sent. So it
shows what is missing, and no timer must guess how long a transfer takes.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from healmpi.peer.failure_times import HEARTBEAT_TICKS, SUSPICION_TICKS
from healmpi.peer.round.fragment import Fragment
from healmpi.peer.round.link_meter import LinkMeter
from healmpi.peer.round.messages import Move, Poll, PollReply, Pull, Send
from healmpi.peer.round.outbox import Outbox
from healmpi.peer.round.views import Profile, View

PULLED_BYTES = 2**21
"""The states of so many bytes may be on their way to a member, and at least one."""


@dataclass(slots=True)
class _Route:
    """A fragment's way to its hub.

    - sent_after, pulled_after: the serial of the last poll before its change, and its open pull
    - heard_after: that of the last poll before the hub's last head came
    - sent_at, window_bytes: when that change left, and the bytes under way then; 0: it is repeated
    - is_level: the head is the hub's, as far as the client knows
    """

    hub: int | None = None
    sent_after: int = 0
    pulled_after: int | None = None
    heard_after: int = 0
    sent_at: int = 0
    window_bytes: int = 0
    is_level: bool = False


class Client:
    """Times are ticks. wake: when `review` must be called."""

    def __init__(
        self, own: Profile, fragments: Sequence[Fragment], outboxes: Sequence[Outbox], send: Send
    ):
        self._own = own
        self._fragments = fragments
        self._outboxes = outboxes
        self._send = send
        self._view = View()
        self._routes = [_Route() for _ in fragments]
        self._polls = 0
        self._next_polls: dict[int, int] = {}  # by hub; they must not fill a slow link
        self._silent_since: dict[int, int] = {}  # by hub: about when the oldest open poll left
        self._to_pull: dict[int, None] = {}  # fragments, the longest waiting first
        self._most_pulls = max(1, PULLED_BYTES // fragments[0].values.nbytes)
        self.meter = LinkMeter()
        self.wake = 0

    def is_level(self, index: int) -> bool:
        return self._routes[index].is_level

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
        window_bytes = sum(len(box.sealed.payload) for box in self._outboxes if box.sealed)
        for index in indices:
            self._send_change(index)
            self._routes[index].sent_at = now
            self._routes[index].window_bytes = window_bytes

    def _send_change(self, index: int) -> None:
        route = self._routes[index]
        change = self._outboxes[index].sealed
        if change is not None and route.hub is not None:
            route.sent_after = self._polls
            route.window_bytes = 0
            self._send(route.hub, change._replace(position=self._fragments[index].position))

    def note_head(self, sender: int, index: int, move: Move | None, now: int) -> None:
        """A move, or else a state, has been installed. The outbox has not followed it yet."""
        route = self._routes[index]
        if sender != route.hub:
            return
        route.is_level = True
        route.heard_after = self._polls
        route.pulled_after = None
        self._to_pull.pop(index, None)
        sealed = self._outboxes[index].sealed
        if move and sealed and sealed.entry in move.entries:
            if route.window_bytes:
                self.meter.note_change(route.window_bytes, now - route.sent_at - move.held)
            if not sealed.is_last:  # the next change confirms the move
                return
        self._send(sender, self._fragments[index].position)

    def on_reply(self, sender: int, reply: PollReply, now: int) -> None:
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
                route.is_level = head_id == self._fragments[index].head.id
                # While heads arrive, the hub sends the next ones unasked.
                if not route.is_level and route.heard_after < reply.serial:
                    self._to_pull[index] = None

    def on_fetch(self, sender: int, index: int, head_id: int, now: int) -> None:
        if sender != self._routes[index].hub:
            return
        fragment = self._fragments[index]
        moves = fragment.moves_after(head_id)
        if moves is None:
            self._send(sender, fragment.state)
        for move in moves or ():
            self._send(sender, move)
        self._routes[index].pulled_after = self._polls
        self.wake = now

    def review(self, now: int) -> None:
        if self._to_pull:
            self._pull()
        if now >= self.wake:
            self.wake = now + HEARTBEAT_TICKS
            self.meter.review(self._view.hubs)
            self._poll(now)

    def _pull(self) -> None:
        pulled = sum(route.pulled_after is not None for route in self._routes)
        for index in [*self._to_pull][: max(0, self._most_pulls - pulled)]:
            del self._to_pull[index]
            route = self._routes[index]
            assert route.hub is not None
            route.pulled_after = self._polls
            self._send(route.hub, Pull(index, self._fragments[index].head))

    def _poll_interval(self, hub: int) -> int:
        return min(self.meter.lag_to(hub), SUSPICION_TICKS)

    def _poll(self, now: int) -> None:
        self._polls += 1
        hubs = self._view.hubs
        self._silent_since = {hub: self._silent_since.get(hub, now) for hub in hubs}
        for place, hub in enumerate(hubs):
            if hub != self._own.id and now >= self._next_polls.get(hub, 0):
                self._next_polls[hub] = now + self._poll_interval(hub)
                if (silence := now - self._silent_since[hub]) >= SUSPICION_TICKS:
                    self.meter.note_silence(hub, silence)
                served = self._fragments[place :: len(hubs)]
                positions = tuple(fragment.position for fragment in served)
                poll = Poll(self._polls, now, self._view.number, self._own.author, positions)
                self._send(hub, poll)
