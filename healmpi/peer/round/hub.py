"""The hub of one fragment: it gathers changes, makes the next head, and sends all members the move.

A new hub first hears every member's head, and fetches one that is ahead of its own. That only
avoids forks. Whenever a member turns out to have changes that the hub lacks, it fetches and merges.
If those are only the last ones of one live member, it gets them from that as changes. A merge would
leave next to nothing of them.
A new hub with rounded values fetches exact ones, if any member has them.

If all loops wait, a change that has missed its turn gets a move at once. Otherwise two members could
wait for each other at two hubs, or take their steps alternately from then on.

Every member has a FragmentHub for each fragment, since a client may learn of a view before its hub does.
"""

import functools
from collections.abc import Container
from typing import NamedTuple

from healmpi.node import NEVER
from healmpi.peer.failure_times import HEARTBEAT_TICKS, SUSPICION_TICKS
from healmpi.peer.round.feed import Feed
from healmpi.peer.round.fragment import FactorOf, Fragment
from healmpi.peer.round.heads import NO_HEAD, WHOLE, Head
from healmpi.peer.round.messages import (
    Call,
    Change,
    Fetch,
    Move,
    Poll,
    Position,
    Pull,
    Receipt,
    Send,
)
from healmpi.peer.round.scaling import MoveScaler
from healmpi.peer.round.views import UNIT, View

HANDOVER_TICKS = 20 * SUSPICION_TICKS
"""How long a new hub waits for a former one that lives. Its last moves may be in a long queue."""

EXACT_TICKS = 10 * HANDOVER_TICKS
"""How long a rounded one waits for exact values. One link may have to carry the whole model."""


class _Held(NamedTuple):
    change: Change
    arrived_at: int


class _Report(NamedTuple):
    """The numbers of a member's view and head at its last poll, and whether that is rounded."""

    view: int
    number: int
    is_rounded: bool


class FragmentHub:
    """Times are ticks. calls: the first change of a round calls the other trainers.

    - is_serving, is_settled: the view names this hub; and it has heard the members since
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
        self.feed = Feed(fragment, send)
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
                self._held = {}
        self._view = view
        self.feed.take_view(view, gone, view.part_of(self._id) if is_serving else 0)
        self._ids = {member.author: member.id for member in view.members}
        self._leaving = {other.id for other in view.members if other.is_leaving and other.weight}
        self._all_wait = all(other.waits for other in view.members if other.weight)
        self._finished -= gone
        if self._source in gone:
            self._source = None
        strangers = {*self._reports, *self._held} - view.authors.keys()
        for member in gone | strangers:
            self._reports.pop(member, None)
            self._held.pop(member, None)
        self.wake = now

    # A round.

    def on_change(self, sender: int, change: Change, now: int) -> None:
        if self._ids.get(change.entry.author, sender) != sender:
            return  # it would take the place of another member's change
        self.on_position(sender, change.position)
        if change.serial <= self._fragment.head.serial_of(change.entry.author):
            return
        held = self._held.get(sender)
        if held and self._is_next(held.change) and not self._is_next(change):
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

    def _is_next(self, change: Change) -> bool:
        return change.serial == self._fragment.head.serial_of(change.entry.author) + 1

    def next_move(self, now: int) -> Move | None:
        """The move that is due, if any. The owner applies it, and calls `follow_head`."""
        self.wake = NEVER
        if not (self.is_serving and self._settle(now)):
            return None
        head = self._fragment.head
        ready = {
            member: held
            for member, held in sorted(self._held.items())
            if self._is_next(held.change)
        }
        if not ready or (ready.keys() == {self._id} and self._is_ahead_of_all()):
            return None
        late = {
            member: held
            for member, held in ready.items()
            if held.change.turn <= head.turn and member not in self._leaving
            if not held.change.is_last
        }
        if self._source in ready:  # it cannot follow this hub before its change is in the head
            ready = {self._source: ready[self._source]}
            self._source = None
        elif late and self._all_wait:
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
        if view.scaling.boost == UNIT:
            return None
        shares = [max(1, held.change.share) / WHOLE for held in ready.values()]
        are_awaited = [member in view.awaited or member in self._leaving for member in ready]
        boost = view.scaling.boost / UNIT
        return functools.partial(self._scaler.factor, boost, shares, are_awaited)

    def _is_ahead_of_all(self) -> bool:
        """Its own changes cross no link, so nothing else keeps them from filling its uplink."""
        return len(self._view.members) > 1 and self._fragment.head.number > self.feed.copied + 1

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
        self.feed.follow_head(self._waits)
        self._waits = {}

    def on_position(self, sender: int, position: Position) -> None:
        if sender == self._id or self._fragment.is_rounded:
            return
        if self._id in self._held and self._is_ahead_of_all():
            self.wake = 0
        self.feed.on_position(sender, position)

    # Recovery.

    def _settle(self, now: int) -> bool:
        if self.is_settled:
            return True
        if self._is_fetching(now):
            self.wake = self._fetch_deadline
            return False
        others = self._view.authors.keys() - {self._id}
        unheard = {member for member in others if not self._is_up_to_date(member)}
        wait = HANDOVER_TICKS if self._former in unheard else SUSPICION_TICKS
        if exact := {*filter(self._has_finer_values, others)}:
            unheard |= exact
            wait = EXACT_TICKS
        deadline = self._named_at + wait + 2 * self._longest_lag(unheard)
        self.is_settled = not unheard or now >= deadline
        if not self.is_settled:
            self.wake = deadline
        elif self._fragment.is_rounded:
            self._fragment.keep_rounding()
            self.feed.forget_copies()
        return self.is_settled

    def _is_fetching(self, now: int) -> bool:
        """A head that comes after the deadline is merged."""
        return self._source is not None and now < self._fetch_deadline

    def _is_up_to_date(self, member: int) -> bool:
        """Whether a member follows this hub, and is not ahead of it."""
        report = self._reports.get(member)
        if report is None or report.view < self._first_view:
            return False
        return report.number <= self._fragment.head.number

    def _has_finer_values(self, member: int) -> bool:
        """If so, it will pull, and can then be fetched from."""
        report = self._reports.get(member)
        if report is None or report.is_rounded or not self._fragment.is_rounded:
            return False
        return report.number >= self._fragment.head.number

    def on_poll(self, sender: int, poll: Poll, position: Position, now: int) -> Receipt:
        self._reports[sender] = _Report(poll.view, position.number, position.is_rounded)
        self.on_position(sender, position)
        if self._fragment.moves_after(position.id) is not None and not self._fragment.is_rounded:
            self.end_fetch(sender, now)
        if not self.is_settled:
            self.wake = now
        head = self._fragment.head
        serial = head.serial_of(poll.author)
        if (held := self._held.get(sender)) and held.change.entry.author == poll.author:
            serial = held.change.serial
        return Receipt(position.fragment, self._shown_id, serial)

    @property
    def _shown_id(self) -> int:
        """With rounded values it shows no head, so that all members pull, and send whole states."""
        return (NO_HEAD if self._fragment.is_rounded else self._fragment.head).id

    def on_pull(self, sender: int, pull: Pull, now: int) -> None:
        """A pull that gets no answer is repeated after the next poll."""
        if not self.is_serving:
            return
        head = self._fragment.head
        theirs = pull.head
        is_finer = self._fragment.is_rounded and not pull.is_rounded and theirs.contains(head)
        if head.contains(theirs) and not is_finer:
            self._settle_without(sender, now)
            if not self._fragment.is_rounded:
                self.feed.on_pull(sender, pull)
            return
        self.feed.drop(sender)
        author = self._only_lacking(theirs)
        if theirs.contains(head) or author is None or (author == sender and self.is_settled):
            self._fetch(sender, theirs, now)
        else:  # a settled hub takes those as changes from their author, and spares the team a merge
            self._settle_without(sender, now)
            self.wake = now

    def _settle_without(self, member: int, now: int) -> None:
        """The hub need not wait for this member's head."""
        self.end_fetch(member, now)
        if report := self._reports.get(member):
            self._reports[member] = report._replace(number=0)

    def _only_lacking(self, theirs: Head) -> int | None:
        """The member that has made all changes which the hub lacks of a head, if there is one."""
        authors = theirs.authors_beyond(self._fragment.head)
        return self._ids.get(authors[0]) if len(authors) == 1 else None

    def _fetch(self, sender: int, theirs: Head, now: int) -> None:
        head = self._fragment.head
        author = self._view.authors.get(sender)
        may_fetch = self._source == sender or not self._is_fetching(now)
        if author is None or not may_fetch:
            return
        if self._source != sender:
            self._fetch_deadline = now + HANDOVER_TICKS + 2 * self._longest_lag([sender])
        self._source = sender
        takes_changes = self.is_settled and self._only_lacking(theirs) == sender
        serial = head.serial_of(author) + 1 if takes_changes else 0
        self._send(sender, Fetch(self._fragment.index, self._shown_id, serial))

    def end_fetch(self, sender: int, now: int) -> None:
        if self._source == sender:
            self._source = None
            self.wake = now
