"""Brings a hub's heads of one fragment to the members, each at the pace of its link.

A member gets every move, as long as it keeps up or gains ground. One that loses ground *lags*: it gets
one Shortcut at a time, which skips any number of moves for the bytes of one. The hub remembers which
values result, so the next shortcut makes up for the rounding. Once the link allows it, or the team
stands still, a State makes the member exact again.

A newcomer may follow the moves from a rounded State. It too gets an exact one when its link allows.
"""

from collections.abc import Mapping
from dataclasses import dataclass

import numpy as np

from healmpi.peer.round.fragment import Fragment
from healmpi.peer.round.heads import Head
from healmpi.peer.round.messages import Position, Pull, Send
from healmpi.peer.round.views import View

UNCONFIRMED_MOVES = 3
"""At most so many moves are under way to a member, so no queue grows before a slow link.
After a lost message, there may be twice as many."""

SETBACKS = 3
"""A member lags once it has lost the ground of so many moves."""

LOG_MODELS = 0.25
LAGGING_MODELS = 1
"""The memory of all logs of a hub, and of the values of its lagging members, in models."""


@dataclass(slots=True)
class _Follower:
    """What a hub knows of one member.

    - ids, number: of the last heads that it was sent, and of the very last
    - confirmed, gap: the number of the head that it has, and how far behind that was
    - values: if it lags, those of its last head; None if it gets states
    - is_due: it lags, and waits for a head
    - has_pulled: it has asked for one while another was under way
    - is_skipping: a state is under way that it may not have asked for
    - is_refined: its last state was exact, so only an exact position shows that this has arrived
    """

    ids: list[int]
    number: int
    confirmed: int
    gap: int = 0
    setbacks: int = 0
    lags: bool = False
    values: np.ndarray | None = None
    is_due: bool = False
    has_pulled: bool = False
    is_skipping: bool = False
    is_refined: bool = False

    def note_sent(self, id: int, number: int) -> None:
        self.ids = [*self.ids[-UNCONFIRMED_MOVES:], id]
        self.number = number
        self.is_due = False
        self.has_pulled = False
        self.is_refined = False

    def is_overtaken_by(self, position: Position) -> bool:
        """Whether another hub has sent the member later moves than this one has."""
        return position.number > self.number and not (self.lags or self.is_skipping)

    def confirm(self, number: int, head_number: int) -> None:
        number = min(number, self.number)
        if number <= self.confirmed:
            return
        gap = head_number - number
        growth = gap - self.gap
        if self.gap <= 1:  # one silence says nothing about its link
            growth = min(1, growth)
        self.setbacks = max(0, self.setbacks + growth) if gap else 0
        self.confirmed = number
        self.gap = gap
        self.is_skipping = False
        self.has_pulled = False


class Feed:
    """copied: the highest number of the hub's heads that another member is known to have."""

    def __init__(self, fragment: Fragment, send: Send):
        self._fragment = fragment
        self._send = send
        self._view = View()
        self._part = 0.0
        self._followers: dict[int, _Follower] = {}
        self.copied = 0

    def take_view(self, view: View, gone: set[int], part: float) -> None:
        """part: of the model that this hub serves; 0 if this fragment is not in it."""
        if self._part and not part:
            self._followers = {}
        self._view = view
        self._part = part
        for member in gone | (self._followers.keys() - view.authors.keys()):
            self.drop(member)

    def drop(self, member: int) -> None:
        self._followers.pop(member, None)

    def forget_copies(self) -> None:
        """A state has replaced the head, and its numbers are those of another history."""
        self.copied = 0
        self._followers = {}

    def follow_head(self, waits: Mapping[int, int]) -> None:
        """Send on a new head. waits: by member, how long its change in that head was held."""
        fragment = self._fragment
        if not self._part:
            fragment.trim_log(fragment.moves_within(0))
            return
        kept = fragment.moves_within(min(1, LOG_MODELS / self._part))
        for member, follower in [*self._followers.items()]:
            follower.is_due |= member in waits
            self._feed(member, waits.get(member, 0))
            if fragment.head.number - follower.number > kept:
                self._let_lag(follower)
        fragment.trim_log(kept)

    def on_position(self, sender: int, position: Position) -> None:
        head = self._fragment.head
        is_known = self._fragment.moves_after(position.id) is not None
        follower = self._followers.get(sender)
        if follower and follower.is_refined and position.is_rounded:
            return
        if is_known and (follower is None or follower.is_overtaken_by(position)):
            follower = self._feed_from(sender, position)
        if not (follower and (is_known or position.id in follower.ids)):
            return
        # After a former hub's last moves, a shortcut does not fit. The member will pull.
        if position.id in follower.ids or not (follower.lags or follower.is_skipping):
            follower.confirm(position.number, head.number)
        self.copied = max(self.copied, min(position.number, head.number))
        if position.id == head.id and follower.lags:
            self._feed_from(sender, head)
        elif self._part:
            if follower.setbacks >= SETBACKS and follower.number + 1 < head.number:
                self._let_lag(follower)
            self._feed(sender)

    def on_pull(self, sender: int, pull: Pull) -> None:
        """Answer a member whose head is contained in the hub's."""
        fragment = self._fragment
        theirs = pull.head
        follower = self._followers.get(sender)
        is_spared = self._view.spares_link_of(sender)
        if follower and (follower.lags or follower.is_skipping or sender in self._view.slow):
            if theirs.id != follower.ids[-1]:
                if not follower.has_pulled:  # only a second pull shows that the last head is lost
                    follower.has_pulled = True
                    return
            elif follower.lags and is_spared:
                if theirs.number < fragment.head.number:
                    self._skip_ahead(sender)
                return
        if fragment.moves_after(theirs.id) is None:
            is_fed = follower is not None and (follower.lags or theirs.id in follower.ids)
            is_urgent = self._view.is_training and not is_fed
            self._send_state(sender, is_rounded=pull.is_rounded and is_urgent)
        elif pull.is_rounded and not is_spared:
            self._send_state(sender)
        else:
            self._feed_from(sender, theirs)
            self._feed(sender)

    def note_fetched(self, hub: int, moves: int) -> None:
        """The last moves are on their way to the hub. If roles change, they must not follow again."""
        head = self._fragment.head
        self._followers[hub] = _Follower([head.id], head.number, head.number - moves)

    def _feed_from(self, member: int, theirs: Head | Position) -> _Follower:
        """The member has this head, and needs the moves after it."""
        self._followers[member] = _Follower([theirs.id], theirs.number, theirs.number)
        return self._followers[member]

    def _feed(self, member: int, held: int = 0) -> None:
        follower = self._followers[member]
        if member in self._view.slow and self._fragment.head.number > follower.confirmed + 1:
            self._let_lag(follower)
        if follower.lags:
            if (
                follower.is_due
                and follower.confirmed == follower.number < self._fragment.head.number
            ):
                self._skip_ahead(member, held)
            return
        moves = self._fragment.moves_after(follower.ids[-1])
        if moves is None:  # it will pull
            self.drop(member)
            return
        room = max(0, follower.confirmed + UNCONFIRMED_MOVES - follower.number)
        for move in moves[:room]:
            self._send(member, move._replace(held=held))
            follower.note_sent(move.id, follower.number + 1)

    # Members that lag.

    @property
    def _has_shortcuts(self) -> bool:
        """In float32 a state costs no more. And an outer momentum would have to travel too."""
        fragment = self._fragment
        if self._view.pace.codec == "none" or len(fragment.momentum):
            return False
        copies = sum(follower.values is not None for follower in self._followers.values())
        spare_copies = fragment.history_bytes / fragment.values.nbytes
        return copies + 1 <= max(LAGGING_MODELS / self._part, spare_copies)

    def _let_lag(self, follower: _Follower) -> None:
        if not follower.lags:
            follower.lags = True
            if self._has_shortcuts:  # states are too large to come unasked
                follower.is_due = True
                follower.values = self._fragment.values_at(follower.ids[-1])

    def _skip_ahead(self, member: int, held: int = 0) -> None:
        follower = self._followers[member]
        codec = self._view.pace.codec
        if follower.values is None or codec == "none":
            self._send_state(member, held)
            self._followers[member].is_skipping = True
            return
        shortcut = self._fragment.shortcut_from(follower.ids[-1], follower.values, codec)
        self._send(member, shortcut._replace(held=held))
        follower.note_sent(shortcut.head.id, shortcut.head.number)

    def _send_state(self, member: int, held: int = 0, is_rounded: bool = False) -> None:
        head = self._fragment.head
        confirmed = head.number - UNCONFIRMED_MOVES  # so no move follows before it has arrived
        self._followers[member] = _Follower(
            [head.id], head.number, confirmed, is_refined=not is_rounded
        )
        state = self._fragment.rounded_state if is_rounded else self._fragment.state
        self._send(member, state._replace(held=held))
