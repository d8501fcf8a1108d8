"""The member of a Peer whose key has the role `watch`: it downloads the model again and again.

To the others it stays a newcomer (roles.py). So it is in no view, and nobody waits for it. Its loop
gets each download like the model of a new team, and its runner never runs.
"""

import logging

from healmpi.peer.failure_times import HEARTBEAT_TICKS
from healmpi.peer.options import Plan
from healmpi.peer.protocol.averaging.runner import Runner
from healmpi.peer.protocol.environment import Environment
from healmpi.peer.protocol.membership import progress_table
from healmpi.peer.protocol.membership.member import REVIEW_INTERVAL_TICKS, Member
from healmpi.peer.protocol.membership.peer_table import Contact
from healmpi.peer.protocol.membership.replica import Entry
from healmpi.peer.protocol.membership.roles import QUESTIONS
from healmpi.peer.protocol.membership.states import Event, MemberState
from healmpi.peer.protocol.messages import Body, Envelope, Goodbye, Header, Piece
from healmpi.peer.protocol.model_info import ModelInfo
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.identity import Role

LOG = logging.getLogger("healmpi.peer")

SHORTEST_PAUSE_TICKS = TICKS_IN_S
PAUSE_FACTOR = 9
"""A pause is so many times as long as the download before it, which leaves the link to the team."""

DOUBT_TICKS = 3 * REVIEW_INTERVAL_TICKS
SILENCE_TICKS = 20 * HEARTBEAT_TICKS
"""After these times without an answer it calls other members, and counts the team as gone."""

LAST_PIECE_TIMEOUT_TICKS = 60 * TICKS_IN_S
"""Longest wait for each piece of the last download."""


class Watcher(Member):
    """See Member. members: those that came with the last download, while the team answers."""

    def __init__(self, plan: Plan, model: ModelInfo, environment: Environment):
        super().__init__(plan, model, None, environment)
        self._admission.may_pull = False
        self._source: Contact | None = None  # the member that has answered last
        self._answered_at = 0
        self._download_since: int | None = None
        self._next_download = 0
        self._gives_up_at = 0

    def tick(self, now: int) -> int:
        self._now = now
        if self.state is MemberState.FINISHED:
            self._endpoint.discard_arrivals()
            return now + REVIEW_INTERVAL_TICKS
        self._follow_loop()
        self._receive()
        self._follow_download()
        if now >= self._next_review:
            self._next_review = now + REVIEW_INTERVAL_TICKS
            self._review()
        return self._next_review

    def leave(self) -> None:
        """Nobody needs its goodbye."""

    def _follow_loop(self) -> None:
        """Drop the loop's updates. After the last one, begin the last download."""
        if flushed := self.shared.flushed:
            flushed.set()
        while not self.shared.updates.empty():
            if self.shared.updates.get().linger is not None:
                self._advance(Event.LOOP_ENDED)
                self._next_download = self._now
                self._gives_up_at = self._now + LAST_PIECE_TIMEOUT_TICKS

    def _review(self) -> None:
        now = self._now
        self._review_connections()
        if self._source and now < self._answered_at + DOUBT_TICKS:
            self._greet([self._source])
        else:
            self._greet([*self.peer_table.seeds, *self._discovery.to_probe(view_has_room=True)])
        is_gone = now >= self._answered_at + SILENCE_TICKS
        if is_gone:
            self._lose_team()
        if self.state is MemberState.FINISHING and (is_gone or now >= self._gives_up_at):
            self._end("it is that of the last download, since no member sends another")

    def _lose_team(self) -> None:
        if len(self.members) > 1:
            LOG.warning("no member answers; this peer keeps the model that it has last downloaded")
        self.members = (self.environment.transport.address,)
        self.progress.present = []
        self._download_since = None

    def _end(self, missing: str) -> None:
        self._advance(Event.CONCLUDED)
        self.shared.final_warning = missing
        self.shared.has_ended.set()

    # Downloads.

    def _choose_team(self, envelope: Envelope, sender: Contact) -> None:
        header, body = envelope
        if not header.team or isinstance(body, Goodbye) or self.state is MemberState.FINISHED:
            return
        self._source = sender
        self._answered_at = self._now
        if isinstance(body, Piece):
            self._gives_up_at = self._now + LAST_PIECE_TIMEOUT_TICKS
        if self._now >= self._next_download:
            if self._download_since is None:
                self._download_since = self._now
            self._consider(envelope, sender)

    def _enter(self, entry: Entry) -> None:
        now = self._now
        self._advance(Event.JOINED)
        if self.runner is None:
            self._admission.announce(entry)
        self._admission.end_download()
        self.replica.enter(entry, now)
        self.progress.present = progress_table.present(entry.rows)
        others = (row.name for row, _ in self.progress.present)
        self.members = tuple(sorted({self.environment.transport.address, *others}))
        for address in entry.addresses:
            self.peer_table.add(address, now)
        self._finish_download()

    def _finish_download(self) -> None:
        assert self._download_since is not None
        begun_at = self._download_since
        self._download_since = None
        if self.state is MemberState.FINISHING:
            if begun_at >= self._next_download:  # otherwise it began before the loop's end
                self._end(missing="")
            return
        pause = max(SHORTEST_PAUSE_TICKS, PAUSE_FACTOR * (self._now - begun_at))
        self._next_download = self._now + pause
        if self.state is MemberState.STARTING:
            self._advance(Event.READY)
            self.shared.has_joined.set()

    # It only asks.

    def _handle_in_team(self, runner: Runner, envelope: Envelope, sender: Contact) -> None:
        """It serves nobody."""

    def _header(self) -> Header:
        return self.replica.plain_header

    def _send(self, to: Contact, body: Body, header: Header | None = None) -> None:
        if isinstance(body, QUESTIONS[Role.WATCH]):
            super()._send(to, body, header)
