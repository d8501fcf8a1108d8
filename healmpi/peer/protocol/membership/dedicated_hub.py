"""A member without a loop, for `healmpi hub`: it averages for others, and remembers their model.

It cannot found a team with a model of its own, so it invites one peer to do that. Once its peers are
gone, it takes its state for a team of its own. So it is never merged with those who return: the
further state wins, as after a restart.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import ClassVar

from healmpi.messages import Message
from healmpi.overlay.roster.leader import DEDICATED
from healmpi.peer.checkpoint.file_format import Snapshot
from healmpi.peer.checkpoint.writer import CheckpointWriter
from healmpi.peer.hub_limits import room_for_carried
from healmpi.peer.options import Plan
from healmpi.peer.protocol.averaging.runner import Runner
from healmpi.peer.protocol.layout import Layout
from healmpi.peer.protocol.membership import proposals
from healmpi.peer.protocol.membership.admission import (
    FOUND_AFTER_TICKS,
    Entry,
    ModelInfo,
    digests_in,
    new_team,
)
from healmpi.peer.protocol.membership.download import Download
from healmpi.peer.protocol.membership.final_agreement import MODEL_DIGEST, vouched
from healmpi.peer.protocol.membership.member import REVIEW_INTERVAL_TICKS, Member
from healmpi.peer.protocol.membership.peer_table import Contact
from healmpi.peer.protocol.messages import BYE, HELLO, INVITATION, JOIN, WELCOME, Envelope
from healmpi.peer.protocol.schema import Schema
from healmpi.peer.protocol.training_history import SAVED
from healmpi.peer.transport.tcp import Transport
from healmpi.transport.clock import TICKS_IN_S

LOG = logging.getLogger("healmpi.peer")

INVITE_INTERVAL_TICKS = 3 * TICKS_IN_S
"""Time between two invitations."""

TEAM_TIMEOUT_TICKS = 5 * TICKS_IN_S
"""After this time without a peer, the team is over."""

MODEL_TIMEOUT_TICKS = 10 * TICKS_IN_S
"""A hub that has terms but no model forgets them after this time without a peer."""

REFRESH_INTERVAL_TICKS = 2 * TICKS_IN_S
TICKS_FOR_BYTE = 10
"""How often it fetches what is carried beside the model: at most with 100 kB/s."""

REFRESH_TIMEOUT_TICKS = 60 * TICKS_IN_S
"""After this time without a piece, it asks anew for what is carried."""

HOLD_LEAVER_TICKS = 2 * TICKS_IN_S
"""The longest that a peer which leaves is held up for that."""

CATCH_UP_TIMEOUT_TICKS = 3 * TICKS_IN_S
"""Longest wait of a hub that is stopped for the versions that its peers have."""


class DedicatedHub(Member):
    """See Member. start: its checkpoint, if it has one."""

    _duty: ClassVar[int] = DEDICATED

    def __init__(
        self,
        plan: Plan,
        schema: Schema,
        layout: Layout,
        start: Snapshot | None,
        transport: Transport,
        writer: CheckpointWriter | None,
    ):
        own = ModelInfo(
            layout,
            schema,
            plan.has_momentum,
            room_bytes=room_for_carried(schema, plan, start),
            frozen_digests=lambda: self._digests,
            carried=lambda: self.shared.carried,
        )
        super().__init__(plan, own, start, transport, writer=writer)
        self._digests: Mapping[str, str] = start.digests if start else {}
        self._last_digest = ""
        self._last_texts: dict[str, str] = {}  # the greatest that peers have shown at their end
        self._peers: set[int] = set()  # the contacts that have had a loop in this team
        self._attended_at: int | None = None  # when one of them has last been live
        self._applicants: dict[int, Contact] = {}  # peers without a team, since the last review
        self._applied_at = 0
        self._next_invitation = FOUND_AFTER_TICKS if transport.has_join else REVIEW_INTERVAL_TICKS
        self._renewal: Download | None = None
        self._next_renewal = 0
        self._holds_until = -HOLD_LEAVER_TICKS
        self._stops_at = 0

    @property
    def is_in_vain(self) -> bool:
        """Whether the peer that has told the terms is gone before it has sent a model."""
        is_empty = self.runner is None and self._admission.start is None
        return is_empty and self._now > self._applied_at + MODEL_TIMEOUT_TICKS

    @property
    def _has_finished(self) -> bool:
        return True

    @property
    def _shown(self) -> Mapping[str, str]:
        return {**self._last_texts, MODEL_DIGEST: self._last_digest} if self._last_digest else {}

    def _may_stop(self) -> bool:
        if self.runner is None:
            return True
        if self._copies is None:
            self._stops_at = self._now + CATCH_UP_TIMEOUT_TICKS
        copies = self._copies or self._new_copies()
        live = self.peer_table.live()
        copies.ask(live, self._now)
        return copies.are_within(self.runner.versions, live) or self._now >= self._stops_at

    def _turn(self) -> int:
        self._now = self._tick()
        # It comes first, since a hub that was frozen must not answer with its old model.
        if self.runner and self._attended_at and self._now > self._attended_at + TEAM_TIMEOUT_TICKS:
            LOG.info("all peers are gone; the hub keeps their model")
            self.runner.part(self._now)
            self._enter(new_team(self._state()))
        return super()._turn()

    def _enter(self, entry: Entry) -> None:
        self._digests = entry.state.digests
        self._admission.stays = True
        self._peers = set()
        self._last_texts = {}
        self._attended_at = None
        self._renewal = None
        super()._enter(entry)

    def _open(self, letter: Envelope, sender: Contact) -> Message | None:
        message = super()._open(letter, sender)
        if letter.mark != self._mark:
            return message
        if letter.team or not letter.has_finished:
            self._applied_at = self._now
        if letter.says == HELLO and not (letter.team or letter.has_finished):
            self._applicants[sender.id] = sender
        if sender.is_live and not letter.has_finished:
            self._peers.add(sender.id)
            self._attended_at = self._now
        is_of_loop = letter.team == self._team and sender.id in self._peers
        if is_of_loop and letter.says == BYE:
            self._take_last(letter.description)
        if sender.is_live and letter.says == WELCOME:
            self._take_carried(letter, sender)
        return message

    def _review(self) -> None:
        super()._review()
        if self.runner is None:
            self._invite()
        self._applicants = {}
        peers = [contact for contact in self.peer_table.live() if contact.id in self._peers]
        if self._peers and not peers:
            self._admission.training = self._admission.training.told(self._team, SAVED)
            self.save_soon()
        self._peers = {contact.id for contact in peers}
        if peers:
            self._attended_at = self._now
            self._renew_carried(peers)

    def _invite(self) -> None:
        """Several hubs mostly choose the same peer."""
        is_empty = self._admission.start is None and not self._admission.is_fetching(self._now)
        if is_empty and self._applicants and self._now >= self._next_invitation:
            self._next_invitation = self._now + INVITE_INTERVAL_TICKS
            self._say(self._applicants[min(self._applicants)], INVITATION)

    def _review_end(self, runner: Runner) -> None:
        """Help peers to end with the same model (final_agreement.py), and stay."""
        live = self.peer_table.live()
        have_finished = all(contact.has_finished for contact in live)
        if have_finished:
            for contact in live:
                if contact.id in self._peers or not contact.is_reachable:
                    self._take_last(contact.shown)
        else:
            self._last_texts = {}
        is_wanted = any(contact.id in self._peers or not contact.is_reachable for contact in live)
        digest = vouched(runner.conclude(self._now), live) if have_finished and is_wanted else ""
        if digest != self._last_digest:
            self._last_digest = digest
            self._greet(live)

    # Counters and moving averages are not in the rounds, but newcomers and checkpoints need them.

    def _take_last(self, shown: Mapping[str, str]) -> None:
        """Peers that only dial out learn each other's proposals and digests from the hub."""
        texts = proposals.greatest([self._last_texts, shown], prefix="")
        if texts != self._last_texts:
            self._last_texts = texts
            self.shared.carried = proposals.for_hub(texts, self.shared.carried)

    def _renew_carried(self, peers: list[Contact]) -> None:
        is_orphan = self._renewal is not None and self._renewal.sender not in self._peers
        if is_orphan or self._now >= self._next_renewal:
            self._fetch_carried(peers[0])

    def _fetch_carried(self, source: Contact) -> None:
        self._next_renewal = self._now + REFRESH_TIMEOUT_TICKS
        self._renewal = self._own.download(self._team, wants_values=False)
        self._say(source, JOIN, part=self._renewal.ask(source.id))

    def _lets_go(self, leaver: Contact) -> bool:
        """It first fetches what is carried, since the peer may be its last."""
        if leaver.id not in self._peers:
            return True
        if self._now >= self._holds_until + HOLD_LEAVER_TICKS:
            self._holds_until = self._now + HOLD_LEAVER_TICKS
            self._fetch_carried(leaver)
        return self._renewal is None or self._now >= self._holds_until

    def _take_carried(self, letter: Envelope, sender: Contact) -> None:
        renewal = self._renewal
        if renewal is None or renewal.sender != sender.id or letter.message is None:
            return
        if not letter.part:
            self._digests = digests_in(letter)
        self._next_renewal = self._now + REFRESH_TIMEOUT_TICKS
        for number in renewal.take(letter.part, letter.message):
            self._say(sender, JOIN, part=number)
        if renewal.is_complete:
            _, carried = renewal.result()
            self.shared.carried = proposals.for_hub(self._last_texts, carried)
            self._renewal = None
            period = (
                REFRESH_INTERVAL_TICKS
                if carried or self._own.schema.most_carried
                else REFRESH_TIMEOUT_TICKS
            )
            self._next_renewal = self._now + period + TICKS_FOR_BYTE * renewal.arrived_bytes
