"""The state machine of one member of a team. states.py has its states and transitions.

Its driver calls `tick` whenever bytes or updates have arrived, and at the time that `tick` returns.
To end it, the driver calls `request_stop`, ticks until `may_leave`, and calls `leave` and `close`.
"""

from collections.abc import Mapping, Sequence
from typing import Any, ClassVar

import numpy as np

from healmpi.learning.privacy.options import NONE
from healmpi.messages import LOST, Message
from healmpi.peer.failure_times import HEARTBEAT_TICKS
from healmpi.peer.options import Plan
from healmpi.peer.protocol import messages
from healmpi.peer.protocol.averaging.batches import members_in
from healmpi.peer.protocol.averaging.runner import Arrival, Delivery, Runner, RunnerContext
from healmpi.peer.protocol.environment import Environment
from healmpi.peer.protocol.membership import download, progress_table, proposals
from healmpi.peer.protocol.membership.admission import Admission
from healmpi.peer.protocol.membership.alerts import Alerts
from healmpi.peer.protocol.membership.checkpoint_schedule import CheckpointSchedule
from healmpi.peer.protocol.membership.discovery import Discovery
from healmpi.peer.protocol.membership.endpoint import EMPTY_TABLE, Endpoint
from healmpi.peer.protocol.membership.failure_detector import FailureDetector
from healmpi.peer.protocol.membership.final_agreement import FinalAgreement
from healmpi.peer.protocol.membership.flush import Flush
from healmpi.peer.protocol.membership.freshness_alert import FreshnessAlert
from healmpi.peer.protocol.membership.gathering import GATHER_POLL_TICKS, Gathering
from healmpi.peer.protocol.membership.gossip import Gossip
from healmpi.peer.protocol.membership.other_stages import ResultDownload, serve_result
from healmpi.peer.protocol.membership.peer_table import Contact, PeerTable
from healmpi.peer.protocol.membership.progress_tracker import ProgressTracker
from healmpi.peer.protocol.membership.rate_alert import RateAlert
from healmpi.peer.protocol.membership.replica import Entry, Replica
from healmpi.peer.protocol.membership.same_batches import refuse_same_batches
from healmpi.peer.protocol.membership.states import Event, MemberState, next_state
from healmpi.peer.protocol.messages import NO_SCHEMA, Body, Envelope, Header
from healmpi.peer.protocol.model_info import ModelInfo
from healmpi.peer.protocol.snapshot import Snapshot
from healmpi.peer.round import messages as round_messages
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.identity import Access, is_reachable

REVIEW_INTERVAL_TICKS = HEARTBEAT_TICKS
"""Time between two *reviews*, in which a member checks its timeouts. Every second one greets."""

ALONE_AFTER_REVIEWS = 10
"""After this many reviews without a live peer, a member trains alone."""

GOSSIP_FANOUT = 2
"""With so many members it exchanges the progress table at a time."""

FLUSH_POLL_TICKS = TICKS_IN_S // 100
"""How often it looks at the checkpoint writer during a flush."""

TRANSFER_TICKS_PER_VALUE = 100
"""The time of a float32 at 0.3 Mbit/s. A download keeps its connection even at that rate."""

HUBS_TIMEOUT_TICKS = 5 * TICKS_IN_S
"""The longest that a newcomer with the model waits for its hubs, before its loop begins.

Steps that peers make apart at the start of a training are worth little.
"""


class Member:
    """Joins a team, stays in touch with it, drives its averaging, and leaves it.

    Times are ticks since its start. Other threads may read the public attributes.

    - start: the state with which it would found a team
    - members: the addresses of this member and the live ones
    """

    _is_dedicated: ClassVar[bool] = False

    def __init__(
        self, plan: Plan, model: ModelInfo, start: Snapshot | None, environment: Environment
    ):
        transport = environment.transport
        self._plan = plan
        self.environment = environment
        self.shared = environment.shared
        self.state = MemberState.DISCOVERING
        self.members: tuple[str, ...] = (transport.address,)

        self.peer_table = PeerTable(transport)
        self.replica = Replica(model, start, self._runner_context(model), environment)
        self.alerts = Alerts(transport, self.peer_table)
        self._freshness_alert = FreshnessAlert(plan, self.shared)
        self._rate_alert = RateAlert(transport.address, self.shared)
        self._gathering = Gathering(model, self.shared)
        self._endpoint = Endpoint(environment, self.peer_table)
        self.access_log = self._endpoint.access_log
        self._detector = FailureDetector(transport, self.peer_table)
        self._discovery = Discovery(self.peer_table, environment.rng)
        self._admission = Admission(self.replica, self.peer_table, environment, self._send)
        self._result = ResultDownload(model.schema, environment, self._send)
        self._gossip = Gossip(self.replica, self._send, self._figures)
        self._checkpoints = CheckpointSchedule(self.replica, environment)
        self._agreement: FinalAgreement | None = None  # from the end of its loop
        self._flush: Flush | None = None

        self._now = 0
        self._next_review = 0
        self._reviews = 0
        self._reviews_alone = 0

    @property
    def runner(self) -> Runner | None:
        """Averages the team's model; None until the member is in a team."""
        return self.replica.runner

    @property
    def progress(self) -> ProgressTracker:
        return self.replica.progress

    # For the driver.

    def tick(self, now: int) -> int:
        """Handle messages, updates and timeouts. Returns when to do so again at the latest."""
        self._now = now
        if self.state is MemberState.FINISHED:  # the model must stay the one that it has shown
            self._endpoint.discard_arrivals()
            return now + REVIEW_INTERVAL_TICKS
        arrivals = self._receive()
        self._follow_download()
        may_found = self.state is MemberState.DISCOVERING and not self._result.is_expected(now)
        if may_found and (entry := self._admission.founding(now)):
            self._enter(entry)
        if runner := self.runner:
            self._work_in_team(runner, arrivals)
        if now >= self._next_review and not self.shared.has_ended.is_set():
            self._next_review = now + REVIEW_INTERVAL_TICKS
            self._review()
        wake = now + FLUSH_POLL_TICKS if self._flush else self._next_review
        if self._gathering.is_waiting:
            wake = min(wake, now + GATHER_POLL_TICKS)
        return min(wake, runner.wake) if runner else wake

    def request_stop(self) -> None:
        """Begin to leave. The driver calls this once."""
        self._advance(Event.STOP_REQUESTED)

    def may_leave(self) -> bool:
        """Whether a member that was asked to stop needs no further tick."""
        return True

    def leave(self) -> None:
        """Take the loop's last updates, and say goodbye."""
        if self.runner is not None:
            self._take_updates(self.runner)
        agreed = self._agreement.agreed_digests if self._agreement else {}
        self._gossip.tell(self.peer_table.live(), self._now)
        for contact in self.peer_table.live_or_served():
            self._send(contact, messages.Goodbye(agreed))

    def close(self) -> None:
        """Save the state, also after an error."""
        self._advance(Event.STOPPED)
        self.access_log.review(self._now, is_last=True)
        self._checkpoints.finish(self._now, has_last_model=self._agreement is not None)

    # Transitions.

    def _advance(self, event: Event) -> None:
        self.state = next_state(self.state, event)

    def _follow_download(self) -> None:
        is_downloading = self._admission.is_downloading(self._now)
        if self.state is MemberState.DISCOVERING and is_downloading:
            self._advance(Event.DOWNLOAD_BEGAN)
        elif self.state is MemberState.DOWNLOADING and not is_downloading:
            self._advance(Event.DOWNLOAD_FAILED)

    def _enter(self, entry: Entry) -> None:
        """Found or join a team. Members count as live again once they speak from that team."""
        if entry.through is None:
            self._advance(Event.FOUNDED)
        else:
            self._advance(Event.JOINED)
            self.alerts.note_company()
        self._admission.prepare_entry(entry)
        known = self.peer_table.live_or_served()
        for contact in known:
            contact.is_live = False
        runner = self.replica.enter(entry, self._now)
        runner.has_finished = self._agreement is not None
        self._gossip.write_row(self._now)
        self.progress.review(self._now)
        self.progress.renew_place(connected=())
        if self.state is MemberState.STARTING:
            self._gathering.begin(self.progress.trainers, self._now)
        named = (self.peer_table.add(address, self._now) for address in entry.addresses)
        self._greet([*filter(None, named), *known])

    def _start_if_ready(self, runner: Runner) -> None:
        """Let the loop begin. A founder whose model is being downloaded waits for that."""
        waits_since = self.replica.entered_at
        is_ready = runner.is_ready
        if self._admission.is_awaited and not runner.has_company:
            waits_since = max(waits_since, self._admission.served_at)
            is_ready = False
        if self._gathering.is_due(self._now):
            self._count_peers(runner)
        if self._gathering.is_waiting:
            return
        if is_ready or self._now >= waits_since + HUBS_TIMEOUT_TICKS:
            self._advance(Event.READY)
            if not self.replica.begins_later_stage:
                self.alerts.warn_if_lonely()
            self.shared.has_joined.set()

    def _count_peers(self, runner: Runner) -> None:
        """Gossip far more often than in a review, so that all loops begin at about one time."""
        asked = self._discovery.some_live(GOSSIP_FANOUT, runner.view)
        self._gossip.tell(asked, self._now, messages.ProgressRequest)
        self._gossip.write_row(self._now)
        self.progress.review(self._now)
        self._list_members(runner)
        self._gathering.count(self.progress.trainers, self.progress.finished_gatherers, self._now)

    def _end_loop(self, runner: Runner, linger: int) -> None:
        self._advance(Event.LOOP_ENDED)
        runner.has_finished = True
        self._gathering.end()
        model = self.replica.model
        self._agreement = FinalAgreement(self._now, linger, model.carried_digests())
        if self._plan.config.privacy.unit == NONE:
            self._agreement.proposals = proposals.proposals_of(
                model.carried(), self.shared.steps, self.peer_table.id
            )
            # A hub so has all proposals before it shows a digest to peers that never meet.
            self._agreement.digests = self._agreement.proposals
        self._gossip.tell(self.peer_table.live(), self._now)
        self._greet(self.peer_table.live())

    def _conclude(self, runner: Runner, agreement: FinalAgreement, missing: str) -> None:
        """Give the loop its last model. missing: what that lacks, or ''."""
        self._advance(Event.CONCLUDED)
        is_left_alone = not (self.peer_table.live() or agreement.is_agreed)
        if is_left_alone and runner.has_company:
            runner.part(self._now)
        if self._admission.is_downloading(self._now):
            missing = "a team with more steps has answered, but its model has not arrived yet"
        if is_left_alone and self.alerts.has_seen_hub and not self.environment.writer:
            self.alerts.warn_of_unshared(self.progress.counted_step)
        runner.offer_last()
        self.shared.settled = proposals.for_peer(agreement.proposals)
        hubs = {
            row.name for row, _ in self.progress.present if row.flags & progress_table.HAS_NO_DATA
        }
        self.shared.finishers = 1 + len(agreement.finished - hubs)
        self.shared.had_company = agreement.had_company or agreement.is_agreed
        live = self.peer_table.live()
        is_unseen_at_work = bool(live and self.progress.unseen()) and not agreement.is_agreed
        self.shared.leaves_early = is_unseen_at_work or not all(one.has_finished for one in live)
        finishers = {self.environment.transport.address, *agreement.finished} - hubs
        self.progress.conclude(() if self.shared.leaves_early else finishers, self._now)
        self.shared.final_warning = missing
        self.shared.has_ended.set()

    # Each tick in a team.

    def _work_in_team(self, runner: Runner, arrivals: list[Arrival]) -> None:
        flushed = self.shared.flushed  # it is read before the updates that it is about
        self._take_updates(runner)
        if self.progress.notice_marks(self._now):
            self._gossip.tell(self.peer_table.live(), self._now, messages.ProgressRequest)
        if not runner.has_company and (live := self.peer_table.live()):
            self._reviews_alone = 0
            runner.meet([contact.id for contact in live], self._now)
        runner.run(self._now, arrivals)
        if self.state is MemberState.STARTING:
            self._start_if_ready(runner)
        if flushed is None or flushed.is_set():
            self._flush = None  # the loop may have given up on it
        elif self._advance_flush(runner, flushed):
            flushed.set()
        self._seek_agreement(runner)

    def _take_updates(self, runner: Runner) -> None:
        while not self.shared.updates.empty():
            update = self.shared.updates.get()
            self.replica.apply(update, is_alone=len(self.members) == 1, now=self._now)
            if update.linger is not None:
                self._end_loop(runner, update.linger)

    def _advance_flush(self, runner: Runner, request: object) -> bool:
        """Begin a flush, or go on with it. Returns whether it is over."""
        now = self._now
        live = self.peer_table.live()
        if self._flush is None or self._flush.request is not request:
            self._flush = Flush(request, self._checkpoints, self._gossip.collect_versions(), now)
            self._gossip.tell(live, now)  # the process may end before a later table has left
        if not self._flush.advance(runner, live, now):
            return False
        self._checkpoints.note_flush()
        if self._flush.is_confirmed:
            self.alerts.note_confirmation(self.progress.counted_step)
        elif self.environment.writer is None or not runner.has_delivered:
            self.alerts.warn_of_unshared(self.progress.counted_step)
        self._flush = None
        self._gossip.tell(live, now)
        return True

    def _seek_agreement(self, runner: Runner) -> None:
        if self.state is not MemberState.FINISHING:
            return
        agreement = self._agreement
        assert agreement is not None
        live = self.peer_table.live()
        self.alerts.note_delivery(runner, self.progress.counted_step)
        shown = agreement.digests
        all_ranks_finished = self.environment.transport.finish()
        unseen = self.progress.unseen()
        agreement.finished.update(self.progress.unseen(have_finished=True))
        if self.shared.board.awaits_trainers and self.shared.steps:
            agreement.await_trainers(self.progress.awaited_steps, self._now)
        missing = agreement.missing(
            self._now, runner, live, self._detector.lost, all_ranks_finished, unseen
        )
        if missing is not None:
            self._conclude(runner, agreement, missing)
        elif agreement.digests != shown:
            self._greet(live)

    # Each review.

    def _review(self) -> None:
        now = self._now
        self._reviews += 1
        self._review_connections()
        if (runner := self.runner) is None:
            self._greet(self.peer_table.seeds)
            return
        live = self.peer_table.live()
        self._reviews_alone = 0 if live else self._reviews_alone + 1
        runner.adapt(now, live)
        self._detector.forget_cuts(runner.has_member, now)
        runner.warn_of_silence(now, len(live))
        if runner.has_company and self._reviews_alone >= ALONE_AFTER_REVIEWS:
            runner.part(now)
        self._greet_view(runner, live)
        self._list_members(runner)
        self._gossip.write_row(now)
        for address in self.peer_table.watchers():
            self.progress.list_watcher(address, self.environment.transport.key_times(address), now)
        if self.progress.review(now):
            # Gossip with others would keep connections open that have no other use.
            neighbours = self._discovery.some_live(GOSSIP_FANOUT, {*runner.view, *runner.callers})
            self._gossip.tell(neighbours, now, messages.ProgressRequest)
        self._checkpoints.review(now)
        self.alerts.review(self.progress.present)
        self._rate_alert.review(self.progress.trainers)
        self._freshness_alert.review(now, runner.round, self.progress.has_learnt)
        refuse_same_batches(self.environment.transport.address, self.progress.trainers)
        if self.environment.event_log:
            step_factor = self.shared.optimizer.step_factor
            self.environment.event_log.measured(self.shared.freshness, step_factor)
        if self._flush is None:
            self.alerts.note_delivery(runner, self.progress.counted_step)

    def _review_connections(self) -> None:
        self._detector.review(self._now)
        self.access_log.review(self._now)
        self._admission.review(self._now)
        self._follow_download()

    def _greet_view(self, runner: Runner, live: list[Contact]) -> None:
        """Renew the view, and greet it. Members that only dial out so learn its addresses."""
        view: list[int] = []
        size = self._plan.config.chosen.topology.view_size
        if runner.has_company:
            view = self._discovery.renewed_view(runner.view, size, self._now)
            runner.set_view(view)
        called = live if self._agreement or self._final_digests else []
        if self._reviews % 2:
            viewed = filter(None, map(self.peer_table.get, (*view, *runner.callers)))
            called = [*called, *viewed, *self._discovery.to_probe(len(view) < size)]
        self._greet(called, self.peer_table.addresses(view))

    def _list_members(self, runner: Runner) -> None:
        live = self.peer_table.live()
        runner.set_live(live, self._now)
        addresses = [self.environment.transport.address, *(contact.address for contact in live)]
        self.progress.renew_place(addresses)
        self.members = tuple(sorted(addresses))
        self._detector.announce_arrivals()
        if live:
            self.alerts.note_company()
        elif self._reviews_alone > 1 and not self._is_dedicated:  # a goodbye may come late
            self.alerts.warn_if_bereft(self._detector.last_lost)
        if self.environment.event_log:
            self.environment.event_log.saw(self.members)

    # Receiving.

    def _receive(self) -> list[Arrival]:
        """Handle the messages that have arrived, and return those for the averaging round."""
        arrivals = []
        for envelope in self._endpoint.receive(self._now):
            header, body = envelope
            if isinstance(body, messages.StatusRequest):
                table = self._gossip.table(self._now) if self.runner else EMPTY_TABLE
                self._endpoint.send_status(header.sender, self._header(), self._now, table)
            elif sender := self.peer_table.add(header.sender, self._now):
                if header.stage and not sender.is_live and sender.opened_at is not None:
                    self._detector.note_changes(self._now)  # its last stage has just hung up
                arrivals.append((header.team, self._handle(envelope, sender)))
        # The member may have left the team of the first ones.
        return [arrival for team, arrival in arrivals if arrival and team == self.replica.team]

    def _handle(self, envelope: Envelope, sender: Contact) -> Arrival | None:
        """Handle a message from anybody."""
        theirs, body = envelope
        match body:
            case messages.AddressRequest(called):
                self._send(sender, messages.AddressReply(called))
            case messages.AddressReply(called):
                self._admission.expects_hub |= theirs.has_finished
                if self.peer_table.rename(called, sender, self._now):
                    self._greet([sender])
            case messages.PieceRequest() if theirs.schema_hash == NO_SCHEMA:
                serve_result(envelope, sender, self.environment, self._send)
            case messages.Piece() if theirs.schema_hash == NO_SCHEMA:
                ours = self.replica.with_start(self._header())
                self._result.take_between_stages(body, theirs, sender, ours, self._now)
            case _ if self._is_in_other_stage(envelope):
                self._handle_other_stage(envelope, sender)
            case _ if theirs.schema_hash != self.replica.schema_hash:
                self._admission.refusals.handle_other_schema(envelope, sender, self._header())
            case _:
                self._choose_team(envelope, sender)
                if self.runner is not None:
                    return self._handle_in_team(self.runner, envelope, sender)
        return None

    def _is_in_other_stage(self, envelope: Envelope) -> bool:
        """A refusal and a hub without a schema name no stage."""
        header, body = envelope
        has_stage = header.schema_hash != NO_SCHEMA and not isinstance(body, messages.Refusal)
        return has_stage and (header.trial, header.stage) != self.replica.stage

    def _handle_other_stage(self, envelope: Envelope, sender: Contact) -> None:
        theirs, body = envelope
        ours = self._header()
        refusals = self._admission.refusals
        is_same_trial = theirs.trial == ours.trial
        if sender.is_live and self.runner is not None:
            sender.is_live = False
            self._list_members(self.runner)
        if is_same_trial and refusals.refuses_training(
            theirs, sender, self.replica.with_start(ours)
        ):
            return
        if is_same_trial and theirs.team and theirs.stage > ours.stage and not self._is_dedicated:
            self._result.note_later_team(sender, self._now, may_give_up=not ours.team)
        # A member that still looks for the team of its stage has left the earlier ones too.
        may_serve = ours.team or (is_same_trial and theirs.stage < ours.stage)
        if isinstance(body, messages.Piece):
            self._result.take(body, sender, self._now)
        elif may_serve and serve_result(envelope, sender, self.environment, self._send):
            return
        elif not is_same_trial:
            refusals.handle_other_schema(envelope, sender, ours)
        elif isinstance(body, messages.Hello):
            self._send(sender, messages.HelloReply(body.sent_at))

    def _choose_team(self, envelope: Envelope, sender: Contact) -> None:
        if self.runner is None and isinstance(envelope.body, messages.Invitation):
            self._admission.is_awaited = True
        if self.runner is None and not envelope.header.team:
            self._admission.note_rival(sender, self._now)
        if envelope.header.team not in (0, self.replica.team):
            self._consider(envelope, sender)

    def _consider(self, envelope: Envelope, sender: Contact) -> None:
        entry = self._admission.consider(envelope, sender, self._header(), self._now)
        self._follow_download()  # a late piece resumes a download that had failed
        if entry is not None:
            self._enter(entry)

    def _handle_in_team(
        self, runner: Runner, envelope: Envelope, sender: Contact
    ) -> Arrival | None:
        """Answer any member with the same schema, and listen to those of the own team."""
        header, body = envelope
        match body:
            case messages.Hello(sent_at):
                self._send(sender, messages.HelloReply(sent_at))
            case messages.Goodbye() if not header.team:
                self._admission.refusals.refuses_training(header, sender, self._header())
            case messages.Batch() if header.team != self.replica.team:
                if not header.has_finished:
                    runner.expect_newcomer(self._now)
                self._admission.serve_pulls(runner, sender, body, self._now)
            case messages.PieceRequest(index):
                if not (header.has_finished or sender.only_watches):
                    runner.expect_newcomer(self._now)
                self._admission.serve_piece(sender, index, self._gossip.table(self._now), self._now)
        if header.team != self.replica.team:
            if sender.is_live:
                sender.is_live = False
                self._list_members(runner)
            return None
        # A goodbye can overtake fragments, which must not revive their sender.
        if not (sender.has_left and isinstance(body, messages.Averaging)):
            self._hear_teammate(runner, envelope, sender)
        runner.heard_round = max(runner.heard_round, header.round)
        runner.heard_cycle = max(runner.heard_cycle, header.cycle)
        if isinstance(body, messages.Batch):
            return Delivery(sender.id, body.messages)
        return self._arrival(body, sender) if isinstance(body, messages.RoundMessage) else None

    def _hear_teammate(self, runner: Runner, envelope: Envelope, sender: Contact) -> None:
        header, body = envelope
        was_live = sender.is_live
        self._detector.hear(envelope, sender, self._now)
        self.replica.hear_stage(header)
        # These overtake models, whose headers may therefore be out of date.
        if isinstance(body, (messages.Hello, messages.HelloReply, messages.Goodbye)):
            sender.has_finished = header.has_finished
            self.replica.training = self.replica.training.merged_with(
                header.training, header.source
            )
        match body:
            case messages.Batch() | messages.RoundMessage() | messages.Hello() | messages.Piece():
                for address in body.addresses:
                    self.peer_table.add(address, self._now)
            case messages.ProgressReport() | messages.ProgressRequest() | messages.VersionsReply():
                self._gossip.hear(body, sender, self._now)
            case messages.VersionsRequest():
                self._gossip.hear(body, sender, self._now)
                if self._lets_go(sender):
                    self._gossip.tell_versions(sender, runner.versions, self._now)
            case messages.Goodbye(final_digests) if final_digests and self._agreement:
                self._agreement.proof = final_digests
        if sender.is_live != was_live:
            self._list_members(runner)

    def _lets_go(self, leaver: Contact) -> bool:
        """Whether this member needs nothing more from one that is about to leave."""
        return True

    # Sending.

    @property
    def _has_finished(self) -> bool:
        return self._agreement is not None

    @property
    def _final_digests(self) -> Mapping[str, str]:
        return self._agreement.digests if self._agreement else {}

    def _header(self) -> Header:
        return self.replica.header(self._now, self._has_finished)

    def _figures(self) -> dict[str, Any]:
        """The fields of the member's row in the progress table, apart from its steps."""
        assert self.runner is not None
        transport = self.environment.transport
        flags = {
            progress_table.IS_HUB: self.runner.is_hub,
            progress_table.LEADS: self.runner.leads,
            progress_table.HAS_NO_DATA: self._is_dedicated,
            progress_table.HAS_FINISHED: self._has_finished,
            progress_table.HAS_LEFT: self.state is MemberState.LEAVING,
            progress_table.GATHERS: self.replica.model.min_peers > 1,
            progress_table.IS_FOUNDER: self.replica.is_founder,
            progress_table.HAS_FOLDER: self.environment.writer is not None,
        }
        return {
            "flags": sum(flag for flag, holds in flags.items() if holds),
            "bytes_sent": self._endpoint.bytes_sent,
            "bytes_received": self._endpoint.bytes_received,
            "downloads": self.access_log.totals[Access.DOWNLOAD],
            "refusals": self.access_log.totals[Access.REFUSED],
            **transport.key_times(transport.address)._asdict(),
            **self._checkpoints.figures(self._now),
        }

    def _greet(self, contacts: list[Contact], addresses: Sequence[str] = ()) -> None:
        for contact in {contact.id: contact for contact in contacts}.values():
            if not contact.is_live and contact in self.peer_table.seeds:
                self._send(contact, messages.AddressRequest(contact.address))
            self._send(contact, messages.Hello(self._now, addresses, self._final_digests))

    def _send(self, to: Contact, body: Body, header: Header | None = None) -> None:
        answer_ticks = 0
        if isinstance(body, messages.Averaging) and self.runner is not None:
            answer_ticks = self.runner.patience
        elif isinstance(body, (messages.PieceRequest, messages.Piece)):
            layout = self.replica.model.layout
            values = min(round(layout.size * layout.scale), download.WINDOW_VALUES)
            answer_ticks = TRANSFER_TICKS_PER_VALUE * values
        self._endpoint.send(to, Envelope(header or self._header(), body), self._now, answer_ticks)

    # For the averaging round, which knows ids and no addresses.

    def _runner_context(self, model: ModelInfo) -> RunnerContext:
        environment = self.environment
        return RunnerContext(
            plan=self._plan,
            layout=model.layout,
            node=self.peer_table.id,
            shared=self.shared,
            send=self._send_for_round,
            send_batch=self._send_batch,
            cpu_ticks=self._cpu_ticks,
            random_bits=environment.rng.getrandbits,
            event_log=environment.event_log,
            dials_out=not is_reachable(environment.transport.address),
            is_dedicated=self._is_dedicated,
            name_of=self.peer_table.name_of,
        )

    def _cpu_ticks(self) -> int:
        return self.environment.cpu_ticks(self._endpoint.bytes_sent + self._endpoint.bytes_received)

    def _send_batch(self, receiver: int, batch: Sequence[round_messages.Message]) -> None:
        if (contact := self.peer_table.get(receiver)) is not None:
            addresses = self.peer_table.addresses(members_in(batch))
            self._send(contact, messages.Batch(batch, addresses))

    def _send_for_round(self, message: Message) -> None:
        if (contact := self.peer_table.get(message.target)) is not None:
            names_peers = type(message.payload) is tuple
            addresses = self.peer_table.addresses(message.payload) if names_peers else []
            indexed = message._replace(kind=self._plan.kinds.index(message.kind))
            self._send(contact, messages.RoundMessage(indexed, addresses))

    def _arrival(self, body: messages.RoundMessage, sender: Contact) -> Arrival | None:
        """The message as the round expects it; None if the round could not handle it."""
        message = body.message
        if message.kind >= len(self._plan.kinds) or message.payload is LOST:
            return None
        kind = self._plan.kinds[message.kind]
        if message.payload is None and kind.ids_mean:
            return None
        is_vector = type(message.payload) is np.ndarray
        if message.payload is not None and is_vector != kind.carries_model:
            return None
        return message._replace(kind=kind, source=sender.id, tick=self._now)
