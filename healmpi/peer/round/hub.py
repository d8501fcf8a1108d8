"""The hub of one fragment: it gathers changes, makes the next head, and sends all members the move.

A new hub first hears every member's head, and fetches one that is ahead of its own. That only
avoids forks. Whenever a member turns out to have changes that the hub lacks, it fetches and merges.

If all loops wait, a change that has missed its turn gets a move at once. Otherwise two members could
wait for each other at two hubs, or take their steps alternately from then on.

Every member has a FragmentHub for each fragment, since a client may learn of a view before its hub does.
"""

from __future__ import annotations

import functools
from collections.abc import Container
from dataclasses import dataclass
from typing import NamedTuple

from healmpi.config.waits import TICKS_IN_MS
from healmpi.node import NEVER
from healmpi.peer.failure_times import HEARTBEAT_TICKS, SUSPICION_TICKS
from healmpi.peer.round.fragment import FactorOf, Fragment
from healmpi.peer.round.heads import WHOLE, Head
from healmpi.peer.round.messages import (
    Call,
    Change,
    Fetch,
    Move,
    Poll,
    Position,
    Receipt,
    Send,
)
from healmpi.peer.round.scaling import MoveScaler
from healmpi.peer.round.views import Scaling, View

UNCONFIRMED_MOVES = 3
"""At most so many moves are under way to a member, so no queue grows before a slow link."""

HANDOVER_TICKS = 20 * SUSPICION_TICKS
"""How long a new hub waits for a former one that lives. Its last moves may be in a long queue."""


class _Held(NamedTuple):
    change: Change
    arrived_at: int


class _Report(NamedTuple):
    """The numbers of a member's view and head at its last poll."""

    view: int
    number: int


@dataclass(slots=True)
class _Follower:
    """The ids of a member's last heads, the number of the last one sent, and of the one it has."""

    ids: list[int]
    number: int
    confirmed: int


class FragmentHub:
    """Times are ticks. calls: the first change of a round calls the other trainers.

    - is_serving, is_settled: the view names this hub; and it has heard the members since
    - copied: the highest number of its heads that another member is known to have
    - wake: when `next_move` must be called
    """

    def __init__(self, own_id: int, fragment: Fragment, send: Send, calls: bool):
        self._id = own_id
        self._fragment = fragment
        self._send = send
        self._calls = calls
        self._view = View()
        self._scaler = MoveScaler()
        self.is_serving = False
        self.is_settled = False
        self.copied = 0
        self.wake = NEVER
        self._first_view = 0
        self._named_at = 0
        self._former: int | None = None  # the hub before this one
        self._source: int | None = None  # the member whose head is being fetched
        self._fetch_deadline = 0
        self._ids: dict[int, int] = {}  # by author
        self._all_wait = False
        self._leaving: set[int] = set()
        self._finished: set[int] = set()
        # By member:
        self._held: dict[int, _Held] = {}
        self._waits: dict[int, int] = {}  # of the changes in the last move
        self._reports: dict[int, _Report] = {}
        self._followers: dict[int, _Follower] = {}

    def take_view(self, view: View, gone: set[int], now: int) -> None:
        """gone: the members of the last view that have left or restarted."""
        is_serving = view.hub_of(self._fragment.index) == self._id
        if is_serving != self.is_serving:
            self.is_serving = is_serving
            self.is_settled = False
            self._first_view = view.number
            self._named_at = now
            self._former = self._view.hub_of(self._fragment.index)
            self._source = None
            if not is_serving:
                self._followers = {}
                self._held = {}
        self._view = view
        self._ids = {member.author: member.id for member in view.members}
        self._leaving = {other.id for other in view.members if other.is_leaving and other.weight}
        self._all_wait = all(other.waits for other in view.members if other.weight)
        self._finished -= gone
        if self._source in gone:
            self._source = None
        strangers = {*self._reports, *self._followers, *self._held} - view.authors.keys()
        for member in gone | strangers:
            self._reports.pop(member, None)
            self._followers.pop(member, None)
            self._held.pop(member, None)
        self.wake = now

    # A round.

    def on_change(self, sender: int, change: Change, now: int) -> None:
        if self._ids.get(change.entry.author, sender) != sender:
            return  # it would take the place of another member's change
        self.on_position(sender, change.position)
        if change.serial <= self._fragment.head.serial_of(change.entry.author):
            return
        awaited = self._view.awaited
        if self._calls and sender in awaited and self._held.keys().isdisjoint(awaited):
            for member in self._view.members:
                if member.weight and member.id != sender:
                    # A change that was late for the last round is in this one: call for the next.
                    number = self._fragment.head.number + (member.id in self._held)
                    self._send(member.id, Call(self._fragment.index, number))
        self._held[sender] = _Held(change, now)
        self.wake = now

    def next_move(self, now: int) -> Move | None:
        """The move that is due, if any. The owner applies it, and calls `follow_head`."""
        self.wake = NEVER
        if not (self.is_serving and self._settle(now)):
            return None
        head = self._fragment.head
        ready = {
            member: held
            for member, held in sorted(self._held.items())
            if held.change.serial == head.serial_of(held.change.entry.author) + 1
        }
        if not ready or (ready.keys() == {self._id} and self._is_ahead_of_all()):
            return None
        late = {
            member: held
            for member, held in ready.items()
            if held.change.turn <= head.turn and member not in self._leaving
            if not held.change.is_last
        }
        if late and self._all_wait:
            ready = late
        elif now < (due_at := self._due_at(ready)):
            self.wake = due_at
            return None
        self._waits = {member: now - held.arrived_at for member, held in ready.items()}
        self._finished.update(member for member, held in ready.items() if held.change.is_last)
        changes = [held.change for held in ready.values()]
        return self._fragment.move_for(changes, self._view.total_weight, self._factor_for(ready))

    def _factor_for(self, ready: dict[int, _Held]) -> FactorOf | None:
        view = self._view
        if view.scaling == Scaling() or any(held.change.repays for held in ready.values()):
            return None
        shares = [max(1, held.change.share) / WHOLE for held in ready.values()]
        are_awaited = [member in view.awaited or member in self._leaving for member in ready]
        return functools.partial(
            self._scaler.factor, view.scaling, shares, are_awaited, steps=self._most_steps()
        )

    def _most_steps(self) -> float:
        """The longest training of any author, in steps of the fastest member."""
        effort = max((mark.effort for mark in self._fragment.head.marks.values()), default=0)
        times = (member.speed.step_time for member in self._view.members if member.weight)
        return effort * TICKS_IN_MS / min(filter(None, times), default=NEVER)

    def _is_ahead_of_all(self) -> bool:
        """Its own changes cross no link, so nothing else keeps them from filling its uplink."""
        return len(self._view.members) > 1 and self._fragment.head.number > self.copied + 1

    def _due_at(self, ready: dict[int, _Held]) -> int:
        awaited = {*self._view.awaited} - self._finished
        leaving = self._leaving - self._finished
        groups = [group for group in (awaited, leaving) if group]
        if not groups or any(ready.keys() >= group for group in groups):
            return 0
        gathering = self._view.pace.gathering
        deadlines = []
        for member, held in ready.items():
            if member in awaited:
                wait = gathering
            elif member in self._leaving:
                wait = min(gathering, HEARTBEAT_TICKS) + 2 * self._longest_lag(leaving)
            else:  # it goes with the next round of the others
                wait = gathering + SUSPICION_TICKS
            deadlines.append(held.arrived_at + wait)
        return min(deadlines)

    def _longest_lag(self, members: Container[int]) -> int:
        return max(
            (other.speed.lag for other in self._view.members if other.id in members), default=0
        )

    def follow_head(self, now: int) -> None:
        """Send on the fragment's new head."""
        head = self._fragment.head
        self._held = {
            member: held
            for member, held in self._held.items()
            if held.change.serial > head.serial_of(held.change.entry.author)
        }
        if self.is_serving:
            self.wake = now
            for member in [*self._followers]:
                self._feed(member)
        self._waits = {}

    def on_position(self, sender: int, position: Position) -> None:
        if sender == self._id:
            return
        is_known = self._fragment.moves_after(position.id) is not None
        if is_known and sender not in self._followers:
            self._followers[sender] = _Follower([position.id], position.number, position.number)
        follower = self._followers.get(sender)
        if follower and (is_known or position.id in follower.ids):
            follower.confirmed = max(follower.confirmed, min(position.number, follower.number))
            if self._id in self._held and self._is_ahead_of_all():
                self.wake = 0
            self.copied = max(self.copied, min(position.number, self._fragment.head.number))
            if self.is_serving:
                self._feed(sender)

    def _feed(self, member: int) -> None:
        follower = self._followers[member]
        moves = self._fragment.moves_after(follower.ids[-1])
        if moves is None:  # it will pull
            del self._followers[member]
            return
        room = max(0, follower.confirmed + UNCONFIRMED_MOVES - follower.number)
        for move in moves[:room]:
            self._send(member, move._replace(held=self._waits.get(member, 0)))
            follower.ids = [*follower.ids[-UNCONFIRMED_MOVES:], move.id]
            follower.number += 1

    # Recovery.

    def _settle(self, now: int) -> bool:
        if self.is_settled:
            return True
        if self._is_fetching(now):
            self.wake = self._fetch_deadline
            return False
        others = self._view.authors.keys() - {self._id}
        unheard = {member for member in others if not self._is_level(member)}
        wait = HANDOVER_TICKS if self._former in unheard else SUSPICION_TICKS
        deadline = self._named_at + wait + 2 * self._longest_lag(unheard)
        self.is_settled = not unheard or now >= deadline
        if not self.is_settled:
            self.wake = deadline
        return self.is_settled

    def _is_fetching(self, now: int) -> bool:
        """A head that comes after the deadline is merged."""
        return self._source is not None and now < self._fetch_deadline

    def _is_level(self, member: int) -> bool:
        """Whether a member follows this hub, and is not ahead of it."""
        report = self._reports.get(member)
        if report is None or report.view < self._first_view:
            return False
        return report.number <= self._fragment.head.number

    def on_poll(self, sender: int, poll: Poll, position: Position, now: int) -> Receipt:
        self._reports[sender] = _Report(poll.view, position.number)
        self.on_position(sender, position)
        if self._fragment.moves_after(position.id) is not None:
            self.end_fetch(sender, now)
        if not self.is_settled:
            self.wake = now
        head = self._fragment.head
        serial = head.serial_of(poll.author)
        if (held := self._held.get(sender)) and held.change.entry.author == poll.author:
            serial = held.change.serial
        return Receipt(position.fragment, head.id, serial)

    def on_pull(self, sender: int, theirs: Head, now: int) -> None:
        """A pull that gets no answer is repeated after the next poll."""
        fragment = self._fragment
        head = fragment.head
        if not self.is_serving:
            return
        if not head.contains(theirs):
            self._followers.pop(sender, None)
            may_fetch = self._source == sender or not self._is_fetching(now)
            if may_fetch and sender in self._view.authors:
                if self._source != sender:
                    self._fetch_deadline = now + HANDOVER_TICKS + 2 * self._longest_lag([sender])
                self._source = sender
                self._send(sender, Fetch(fragment.index, head.id))
            return
        self.end_fetch(sender, now)
        if report := self._reports.get(sender):
            self._reports[sender] = report._replace(number=0)
        if fragment.moves_after(theirs.id) is not None:
            self._followers[sender] = _Follower([theirs.id], theirs.number, theirs.number)
            self._feed(sender)
        else:
            # No move follows before the state has arrived.
            confirmed = head.number - UNCONFIRMED_MOVES
            self._followers[sender] = _Follower([head.id], head.number, confirmed)
            self._send(sender, fragment.state)

    def forget_copies(self) -> None:
        """A state has replaced the head, and its numbers are those of another history."""
        self.copied = 0
        self._followers = {}

    def end_fetch(self, sender: int, now: int) -> None:
        if self._source == sender:
            self._source = None
            self.wake = now
