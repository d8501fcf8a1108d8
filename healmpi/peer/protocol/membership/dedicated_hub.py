"""The member of `healmpi hub`: it has no loop, averages for others, and remembers their model.

It cannot found a team with a model of its own, so it invites one peer to do that. Once its peers are
gone, it takes its state for a team of its own. So it is never merged with those who return: the
further state wins, as after a restart. It serves one stage; peer/serve.py makes another for the next.
"""

import logging
from collections.abc import Iterator, Mapping
from typing import ClassVar

from healmpi.peer.options import Plan
from healmpi.peer.protocol.averaging.runner import Arrival, Runner
from healmpi.peer.protocol.description import schema_hash_of, with_other_steps
from healmpi.peer.protocol.environment import Environment
from healmpi.peer.protocol.membership.carried_refresh import CarriedRefresh
from healmpi.peer.protocol.membership.final_agreement import MODEL_DIGEST, vouched
from healmpi.peer.protocol.membership.following import TEAM_TIMEOUT_TICKS, Following, goes_with
from healmpi.peer.protocol.membership.member import REVIEW_INTERVAL_TICKS, Member
from healmpi.peer.protocol.membership.peer_table import Contact
from healmpi.peer.protocol.membership.replica import Entry
from healmpi.peer.protocol.membership.replica_versions import ReplicaVersions
from healmpi.peer.protocol.membership.result_fetch import ResultFetch, Shelf, stage_of
from healmpi.peer.protocol.membership.states import MemberState
from healmpi.peer.protocol.messages import (
    NO_SCHEMA,
    AddressReply,
    AddressRequest,
    Envelope,
    Goodbye,
    Header,
    Hello,
    HelloReply,
    Invitation,
    Piece,
    PieceRequest,
)
from healmpi.peer.protocol.model_info import FOUND_AFTER_TICKS, ModelInfo
from healmpi.peer.protocol.snapshot import Snapshot
from healmpi.peer.protocol.training_history import SAVED
from healmpi.transport.clock import TICKS_IN_S

LOG = logging.getLogger("healmpi.peer")

INVITE_INTERVAL_TICKS = 3 * TICKS_IN_S

MODEL_TIMEOUT_TICKS = 2 * TEAM_TIMEOUT_TICKS
"""A hub that has a schema but no model forgets the schema after this time without a peer."""

CATCH_UP_TIMEOUT_TICKS = 3 * TICKS_IN_S
"""Longest wait of a hub that is stopped for the versions that its peers have."""


class DedicatedHub(Member):
    """A member without a training loop.

    - start: its checkpoint, if it has one
    - shelf: keeps the results of earlier stages
    - leader: the member that it has followed to this stage
    - following: says when it must go to another one
    """

    _is_dedicated: ClassVar[bool] = True

    def __init__(
        self,
        plan: Plan,
        model: ModelInfo,
        start: Snapshot | None,
        environment: Environment,
        shelf: Shelf | None = None,
        leader: Header | None = None,
    ):
        refresh = CarriedRefresh(
            model, environment.shared, self._send, start.digests if start else {}
        )
        model = model._replace(
            frozen_digests=lambda: refresh.frozen_digests,
            carried=lambda: environment.shared.carried,
        )
        super().__init__(plan, model, start, environment)
        self._refresh = refresh
        self._leader = leader
        self.following = Following(may_go_back=leader is not None)
        self._fetch = shelf and ResultFetch(shelf, environment, self._send)
        self._model_digest = ""  # of the last model, once it can vouch for it
        self._peers: set[int] = set()  # the contacts that have had a loop in this team
        self._peer_seen_at: int | None = None
        self._applicants: dict[int, Contact] = {}  # peers without a team, since the last review
        self._model_seen_at = 0  # when a member that has a model was last heard
        has_join = environment.transport.has_join
        self._next_invitation = FOUND_AFTER_TICKS if has_join else REVIEW_INTERVAL_TICKS
        self._others: ReplicaVersions | None = None  # once it is asked to stop
        self._leaves_at = 0
        offers = with_other_steps(model.schema.description)
        self._open_choices = {schema_hash_of(one): one for one in offers}  # until its first peer

    @property
    def is_abandoned(self) -> bool:
        """Whether the peer that has told the schema is gone before it has sent a model."""
        has_no_team = self.state in (MemberState.DISCOVERING, MemberState.DOWNLOADING)
        is_empty = has_no_team and self.replica.start is None
        return is_empty and self._now > self._model_seen_at + MODEL_TIMEOUT_TICKS

    def tick(self, now: int) -> int:
        # This comes first, since a hub that was frozen must not answer with its old model.
        if self.runner and self._peer_seen_at and now > self._peer_seen_at + TEAM_TIMEOUT_TICKS:
            self._now = now
            LOG.info("all peers are gone; the hub keeps their model")
            self.runner.part(now)
            self._enter(self._admission.new_team(self.replica.snapshot()))
        wake = super().tick(now)
        if self._fetch:
            self._fetch.review(self.peer_table.live, now)
        return wake

    def request_stop(self) -> None:
        super().request_stop()
        self._others = self._gossip.collect_versions()
        self._leaves_at = self._now + CATCH_UP_TIMEOUT_TICKS

    def may_leave(self) -> bool:
        """Whether the model that it will save is as new as that of its peers. It asks them."""
        assert self._others is not None
        if self.runner is None:
            return True
        live = self.peer_table.live()
        self._others.ask(live, self._now)
        return (
            self._others.have_nothing_beyond(self.runner.versions, live)
            or self._now >= self._leaves_at
        )

    @property
    def _has_finished(self) -> bool:
        return True

    @property
    def _final_digests(self) -> Mapping[str, str]:
        if not self._model_digest:
            return {}
        return {**self._refresh.final_texts, MODEL_DIGEST: self._model_digest}

    def _enter(self, entry: Entry) -> None:
        self._admission.refusals.never_yields = True
        self._refresh.restart(entry.team, entry.snapshot.digests)
        self._peers = set()
        self._peer_seen_at = None
        super()._enter(entry)

    def _handle(self, envelope: Envelope, sender: Contact) -> Arrival | None:
        header, body = envelope
        is_about_address = isinstance(body, AddressRequest | AddressReply)
        if not (self.runner or is_about_address or goes_with(header, self._leader)):
            return None
        if isinstance(body, Piece) and self._is_of_result(header, body):
            self._take_result(header, body, sender)
            return None
        if self.replica.keeps_mean and not sender.only_watches:
            self._take_step_options(header.schema_hash)
        arrival = super()._handle(envelope, sender)
        if header.schema_hash == self.replica.schema_hash:
            self._watch_peers(envelope, sender)
        self._forget_plans_if_alone()
        return arrival

    def _live_peers(self) -> Iterator[Contact]:
        contacts = filter(None, map(self.peer_table.get, self._peers))
        return (contact for contact in contacts if contact.is_live)

    def _forget_plans_if_alone(self) -> None:
        """A hub only passes these on. Later peers may run another script."""
        if not any(self._live_peers()):
            self.shared.plan = 0
            self.shared.change_at = None

    # Other stages.

    def _is_of_result(self, header: Header, piece: Piece) -> bool:
        return header.schema_hash != self.replica.schema_hash or stage_of(piece) is not None

    def _take_result(self, theirs: Header, piece: Piece, sender: Contact) -> None:
        if stage_of(piece) == self.replica.stage:
            self._hear_other_stage(theirs, sender, has_result=True)
        elif self._fetch:
            self._fetch.take(piece, sender, self._now)

    def _handle_other_stage(self, envelope: Envelope, sender: Contact) -> None:
        theirs, body = envelope
        if isinstance(body, Hello | HelloReply) and self._hear_other_stage(theirs, sender):
            return  # an answer might refuse the sender, or end its stage
        ours = self._header()
        if isinstance(body, Hello) and theirs.trial == ours.trial and theirs.stage > ours.stage:
            self._send(sender, PieceRequest(0), ours._replace(schema_hash=NO_SCHEMA))
        super()._handle_other_stage(envelope, sender)

    def _hear_other_stage(self, theirs: Header, sender: Contact, has_result: bool = False) -> bool:
        ours = self.replica.with_start(self._header())
        peers = [peer for peer in self._live_peers() if peer is not sender]
        return self.following.consider(theirs, ours, peers, has_result, self._now)

    # Its own stage.

    def _take_step_options(self, schema_hash: str) -> None:
        """Take those of the first peer. A hub's moves follow its trainers' profiles."""
        if description := self._open_choices.get(schema_hash):
            schema = self.replica.model.schema._replace(description=description)
            self.replica.model = self.replica.model._replace(schema=schema)
            self.replica.schema_hash = schema_hash
            self._open_choices = {}

    def _watch_peers(self, envelope: Envelope, sender: Contact) -> None:
        header, body = envelope
        if not header.has_finished:
            self._open_choices = {}
        if header.team or not header.has_finished:
            self._model_seen_at = self._now
        if sender.is_live and not header.has_finished:
            self._peers.add(sender.id)
            self._peer_seen_at = self._now
            self.following.note_loop(self._now)
        match body:
            case Hello() if not (header.team or header.has_finished):
                self._applicants[sender.id] = sender
            case Goodbye() if header.team == self.replica.team and sender.id in self._peers:
                self._refresh.take_final(body.final_digests)
                self.following.has_ended = header.has_finished
            case Piece() if sender.is_live:
                self._refresh.take_piece(body, sender, self._now)

    def _review(self) -> None:
        super()._review()
        if self.state is MemberState.DISCOVERING and self.replica.start is None:
            self._invite()
        self._applicants = {}
        peers = [contact for contact in self.peer_table.live() if contact.id in self._peers]
        if self._peers and not peers:
            self.replica.training = self.replica.training.merged_with(self.replica.team, SAVED)
            if self.environment.writer:
                self.environment.writer.hurry()
        self._peers = {contact.id for contact in peers}
        self._forget_plans_if_alone()
        if peers:
            self._peer_seen_at = self._now
            self._refresh.review(peers, self._now)

    def _invite(self) -> None:
        """Invite the peer with the lowest id, so that several hubs mostly choose the same."""
        if self._applicants and self._now >= self._next_invitation:
            self._next_invitation = self._now + INVITE_INTERVAL_TICKS
            self._send(self._applicants[min(self._applicants)], Invitation())

    def _seek_agreement(self, runner: Runner) -> None:
        """Help peers to end with the same model (final_agreement.py), and stay."""
        live = self.peer_table.live()
        peers = [peer for peer in live if peer.id in self._peers or not peer.is_reachable]
        have_finished = all(contact.has_finished for contact in live)
        if have_finished:
            for peer in peers:
                self._refresh.take_final(peer.final_digests)
        else:
            self._refresh.final_texts = {}
        digest = vouched(runner, live, self._now) if have_finished and peers else ""
        if digest != self._model_digest:
            self._model_digest = digest
            self._greet(live)

    def _lets_go(self, leaver: Contact) -> bool:
        return leaver.id not in self._peers or self._refresh.lets_go(leaver, self._now)
