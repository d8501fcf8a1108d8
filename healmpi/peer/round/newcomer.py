"""Pulls each fragment from its hub, for a peer that is in no view yet. Times are ticks.

As with a member (client.py), a poll behind a pull shows whether that is lost. Any member answers, so
another one stands in for a hub that is dead or out of reach. The team changes nothing for a newcomer,
and the newcomer gives up nothing, until it has all fragments.
"""

import collections
from collections.abc import Sequence
from typing import NamedTuple

from healmpi.node import TICKS_IN_S
from healmpi.peer.round.events import Outgoing
from healmpi.peer.round.fragment import Fragment, id_of
from healmpi.peer.round.heads import NO_HEAD
from healmpi.peer.round.messages import Message, Ping, Poll, PollReply, Pull, Replay, State
from healmpi.peer.round.reachability import LOST_PINGS
from healmpi.peer.round.views import View

EXACT_TICKS = 4 * TICKS_IN_S
"""A newcomer waits for float32 if that takes at most so long."""

WINDOW_BYTES = 2**20
"""So much may be on its way from each hub, and at least two fragments. A smaller model is exact."""


class _OpenPull(NamedTuple):
    source: int
    after_poll: int


class Newcomer:
    """fragments: they begin with NO_HEAD. scale: as in planning.py.

    - saved_ids: by fragment, the head that its first values may be those of; None: it has no values
    - may_round: its loop and the team have steps to make, so waiting costs some
    - arrivals: grows while answers arrive, or are on their way
    """

    def __init__(
        self, fragments: Sequence[Fragment], saved_ids: Sequence[int | None], scale: float
    ):
        self.fragments = fragments
        self.may_round = False
        self.arrivals = 0
        self.is_complete = False
        self._saved_ids = [*saved_ids]
        self._fragment_bytes = scale * (fragments[0].values.nbytes + fragments[0].momentum.nbytes)
        self._scale = scale
        self._outgoing: list[Outgoing] = []
        self._pings = collections.Counter[int]()  # by member, since its last message
        self._view = View()
        self._last_heard = 0
        self._open: dict[int, _OpenPull] = {}  # by fragment
        self._polls = 0
        self._has_lost = False  # a pull, since the last answer
        self._begun_at: int | None = None
        self._arrived_bytes = 0.0

    def _send(self, receiver: int, message: Message) -> None:
        self._outgoing.append(Outgoing(receiver, message))

    def take_outgoing(self) -> list[Outgoing]:
        outgoing = self._outgoing
        self._outgoing = []
        return outgoing

    def ask(self, member: int) -> None:
        """Begin, or go on after a silence. The member answers a poll with its view."""
        self._view = View()
        self._send(member, Poll(self._polls, 0, 0, 0, ()))

    def review(self) -> None:
        """Call it with each heartbeat."""
        self._polls += 1
        for source in sorted({pull.source for pull in self._open.values()}):
            self._pings[source] += 1
            self._send(source, Ping())  # it overtakes the fragments
            self._send(source, Poll(self._polls, 0, self._view.number, 0, ()))

    def receive(self, sender: int, messages: Sequence[Message], now: int) -> None:
        self._last_heard = sender
        del self._pings[sender]
        for message in messages:
            match message:
                case View() if message.number > self._view.number:
                    self._view = message
                case Ping(is_reply=True):
                    self.arrivals += bool(self._open) and not self._has_lost
                case PollReply(serial):
                    self._note_losses(sender, serial)
                case State() | Replay() if message.fragment < len(self.fragments):
                    self._take(message)
        self._pull(now)

    def _note_losses(self, sender: int, serial: int) -> None:
        for index, pull in [*self._open.items()]:
            if pull.source == sender and pull.after_poll < serial:
                self._has_lost = True
                del self._open[index]

    def _take(self, answer: State | Replay) -> None:
        index = answer.fragment
        fragment = self.fragments[index]
        self._saved_ids[index] = None  # they are replaced, or have proved to be of another head
        if isinstance(answer, Replay):
            fragment.replay(answer)
            size = sum(len(move.payload) for move in answer.moves)
        elif self._lacks(fragment, wants_exact=True) and fragment.accepts_state(answer):
            fragment.take_state(answer)
            size = len(answer.values) + len(answer.momentum)
        else:
            return
        self._open.pop(index, None)
        self._arrived_bytes += self._scale * size
        self._has_lost = False
        self.arrivals += 1

    @staticmethod
    def _lacks(fragment: Fragment, wants_exact: bool) -> bool:
        return fragment.head is NO_HEAD or (wants_exact and fragment.is_rounded)

    def _wants_exact(self, now: int) -> bool:
        """Whether all float32 would be there in time, at the rate so far."""
        if not self.may_round or self._fragment_bytes * len(self.fragments) <= WINDOW_BYTES:
            return True
        if self._begun_at is None or not self._arrived_bytes:
            return False
        lacking = sum(self._lacks(fragment, wants_exact=True) for fragment in self.fragments)
        all_bytes = self._arrived_bytes + lacking * self._fragment_bytes
        return (now - self._begun_at) * all_bytes <= EXACT_TICKS * self._arrived_bytes

    def _pull(self, now: int) -> None:
        wants_exact = self._wants_exact(now)
        wanted = [fragment for fragment in self.fragments if self._lacks(fragment, wants_exact)]
        self.is_complete = not wanted
        if self._begun_at is None:
            self._begun_at = now
        self._open = {
            index: pull for index, pull in self._open.items() if self._answers(pull.source)
        }
        loads = collections.Counter(pull.source for pull in self._open.values())
        for fragment in wanted:
            index = fragment.index
            hub = self._view.hub_of(index)
            source = hub if hub is not None and self._answers(hub) else self._last_heard
            has_room = loads[source] < max(2, WINDOW_BYTES / self._fragment_bytes)
            if index not in self._open and has_room:
                loads[source] += 1
                self._open[index] = _OpenPull(source, self._polls)
                self._send(source, Pull(index, NO_HEAD, not wants_exact, self._ids_of(fragment)))

    def _answers(self, member: int) -> bool:
        is_member = member in self._view.authors or not self._view.number
        return member == self._last_heard or (is_member and self._pings[member] <= LOST_PINGS)

    def _ids_of(self, fragment: Fragment) -> tuple[int, ...]:
        """That of its checkpoint's head, and the one that its values would have in a new team."""
        saved_id = self._saved_ids[fragment.index]
        return () if saved_id is None else (saved_id, id_of(fragment.values, fragment.momentum))
