"""The second thread of a peer: it stays in touch with its team, and passes the node's messages on."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Mapping
from typing import Any, ClassVar

import numpy as np

from healmpi.algorithms.heal_fast.notes import NOTE
from healmpi.learning.privacy.options import NONE
from healmpi.messages import Message
from healmpi.overlay.roster.leader import DEDICATED, ORDINARY, UNREACHABLE
from healmpi.peer import options
from healmpi.peer.checkpoint.file_format import Snapshot
from healmpi.peer.checkpoint.writer import CheckpointWriter
from healmpi.peer.event_log import EventLog
from healmpi.peer.protocol.averaging.exact import ExactRunner
from healmpi.peer.protocol.averaging.payload_checks import is_sound
from healmpi.peer.protocol.averaging.runner import Arrival, Runner, RunnerContext, TeamPosition
from healmpi.peer.protocol.membership import download, progress_table, proposals
from healmpi.peer.protocol.membership.admission import Admission, Entry, ModelInfo
from healmpi.peer.protocol.membership.alerts import Alerts
from healmpi.peer.protocol.membership.arrivals import ArrivalLog
from healmpi.peer.protocol.membership.checkpoint_schedule import CheckpointSchedule, Flush
from healmpi.peer.protocol.membership.final_agreement import FinalAgreement
from healmpi.peer.protocol.membership.peer_table import CONNECT_TIMEOUT_TICKS, Contact, PeerTable
from healmpi.peer.protocol.membership.progress_tracker import ProgressTracker
from healmpi.peer.protocol.membership.replica_versions import ReplicaVersions, text_of
from healmpi.peer.protocol.messages import (
    ANSWER,
    ASK,
    BYE,
    FOR_NOTHING,
    FOR_ROLL,
    FOR_VERSIONS,
    HELLO,
    HERE,
    INVITATION,
    JOIN,
    NODE,
    ROLL,
    TEXT,
    VERSIONS,
    WELCOME,
    WHO,
    Envelope,
)
from healmpi.peer.protocol.shared_state import SharedState, Update
from healmpi.peer.protocol.training_history import SAVED
from healmpi.peer.status import answer_to_question
from healmpi.peer.transport.serializer import Serializer
from healmpi.peer.transport.tcp import Transport, is_reachable
from healmpi.transport.clock import TICKS_IN_S

LOG = logging.getLogger("healmpi.peer")

REVIEW_INTERVAL_TICKS = TICKS_IN_S // 2
"""Time between two reviews of the contacts. Every second one calls the view."""

ALONE_AFTER_REVIEWS = 10
"""After this many reviews without a live peer, a peer is alone."""

GOSSIP_FANOUT = 2
"""With so many members it exchanges the progress table at a time."""

FLUSH_POLL_TICKS = TICKS_IN_S // 100
"""How often it looks at the checkpoint writer during a shutdown."""

TICKS_FOR_VALUE = 100
"""A connection is kept until the pieces under way would have arrived at 0.3 Mbit/s."""

HUBS_TIMEOUT_TICKS = 5 * TICKS_IN_S
"""The longest that a newcomer with the model waits for its hubs, before its loop begins.

Steps that peers make apart at the start of a training are worth little.
"""

BYTES_IN_TICK = 300
"""How much the transport copies and encrypts in a tick. Its thread has no clock of its own."""


class Member:
    """One peer's part in a team. start: see Admission. It tells event log and checkpoint writer what happens.

    The user's thread may call `start`, `wake`, `save_soon` and `stop`, use `shared state`, and read:

    - members: the addresses of this peer and the live ones
    - runner: None until it is in a team
    - progress: that of its team
    """

    _duty: ClassVar[int] = ORDINARY

    def __init__(
        self,
        plan: options.Plan,
        own: ModelInfo,
        start: Snapshot | None,
        transport: Transport,
        event_log: EventLog | None = None,
        writer: CheckpointWriter | None = None,
    ):
        self._plan = plan
        self._new_runner = _runner_class(plan)
        self._loops_carried = own.carried
        own = own._replace(carried=self._carried)
        self._own = own
        self._transport = transport
        self._event_log = event_log
        self._writer = writer
        first_progress = start.progress if start and start.folder else 0
        self._saving = CheckpointSchedule(writer, self._state, self._version, first_progress)
        self._mark = options.schema_hash_of(own.schema.description)
        self.peer_table = PeerTable(transport)
        self._serializer = Serializer(transport, self.peer_table, event_log)
        self.shared = SharedState()
        self.runner: Runner | None = None
        self.members: tuple[str, ...] = (transport.address,)
        self.progress = ProgressTracker(
            transport.address,
            self.shared,
            team=0,
            total=start.progress if start else 0,
            rows=[],
            now=0,
        )
        self._admission = Admission(own, start, self.peer_table, self.shared, self._say)
        self._ending: FinalAgreement | None = None
        self._attendance = ArrivalLog()
        self.alerts = Alerts(transport, self.peer_table)
        self._must_stop = False
        self._origin = time.monotonic_ns()
        self._now = 0
        self._team = 0  # see Envelope
        self._branch = 0  # see Training
        self._handovers = 0  # those with steps
        self._founded = 0  # when that team was founded
        self._entered = 0  # when this member entered it
        self._entries = 0  # the teams that it has entered
        self._next_review = 0
        self._reviews = 0
        self._lonely = 0  # reviews in a row without a live peer
        self._copies: ReplicaVersions | None = None
        self._flush: Flush | None = None
        self._flushed_handovers: int | None = None
        self._has_stopped = threading.Event()  # an exception in Thread.join can spoil later ones
        self._lock = threading.Lock()  # nobody wakes a transport that is closed
        self._thread = threading.Thread(target=self._run, name="healmpi.Peer", daemon=True)

    # For the user's thread.

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Leave the team. The thread waits only for the transport and the checkpoint writer, with deadlines."""
        self.wake(stops=True)
        self._has_stopped.wait()
        self._thread.join()

    def save_soon(self) -> None:
        if self._writer:
            self._writer.hurry()

    def wake(self, stops: bool = False) -> None:
        """Make the thread look at the shared state."""
        with self._lock:
            if not self._must_stop:
                self._must_stop = stops
                self._transport.wake()

    # The thread.

    def _run(self) -> None:
        try:
            with np.errstate(over="ignore", invalid="ignore"):  # averages reject such models
                self._serve()
        except Exception as error:  # the user's thread raises it
            self.shared.failure = error
        finally:
            self.wake(stops=True)
            self.shared.has_joined.set()
            self.shared.has_ended.set()
            try:
                self._transport.close()
            finally:
                self._has_stopped.set()

    def _serve(self) -> None:
        """It saves at its end, also after an error of its own."""
        try:
            while not (self._must_stop and self._may_stop()):
                next_turn = self._turn()
                self._transport.wait((next_turn - self._tick()) / TICKS_IN_S)
            if self.runner is not None:
                self._take_handovers(self.runner)
                self.alerts.warn_if_lonely()
            self._say_goodbye()
        finally:
            is_flushed = self._ending is None and self._handovers == self._flushed_handovers
            self._saving.finish(self._now, is_flushed)
            self._saving.report_failure(self.progress.total)

    def _may_stop(self) -> bool:
        return True

    def _tick(self) -> int:
        return (time.monotonic_ns() - self._origin) // 1000

    def _effort(self) -> int:
        moved = self._serializer.bytes_sent + self._serializer.bytes_received
        return time.thread_time_ns() // 1000 + moved // BYTES_IN_TICK

    def _turn(self) -> int:
        """Do all that is due. Returns when to do so again."""
        now = self._tick()
        self._now = now
        if self.shared.missing is not None:  # the model must stay the one that it has shown
            while self._transport.receive() is not None:
                pass
            return now + REVIEW_INTERVAL_TICKS
        arrivals = self._arrived()
        if self.runner is None:
            entry = self._admission.founding(
                now, self._transport.may_found, self._transport.has_join
            )
            if entry is not None:
                self._enter(entry)
        if self.runner is not None:
            self._average(self.runner, arrivals)
        if now >= self._next_review:
            self._next_review = now + REVIEW_INTERVAL_TICKS
            self._review()
        wake = now + FLUSH_POLL_TICKS if self._flush else self._next_review
        return wake if self.runner is None else min(wake, self.runner.wake)

    def _average(self, runner: Runner, arrivals: list[Arrival]) -> None:
        flushed = self.shared.flushed  # it is read before the updates that it is about
        self._take_handovers(runner)
        if not runner.has_company and (live := self.peer_table.live()):
            self._lonely = 0
            runner.meet([contact.id for contact in live], self._now)
        runner.run(self._now, arrivals)
        if self._may_begin(runner):
            self.shared.has_joined.set()
        if flushed is not None and not flushed.is_set():
            self._go_on_flushing(runner, flushed)
        else:
            self._flush = None  # the loop may have given up on it
        self._review_end(runner)

    def _go_on_flushing(self, runner: Runner, flushed: threading.Event) -> None:
        live = self.peer_table.live()
        if self._flush is None or self._flush.flushed is not flushed:
            self._flush = Flush(self._saving, flushed, self._new_copies(), self._now)
            self._gossip(live)  # the process may end before a later progress table has left
        if not self._flush.is_done(runner, live, self._now):
            return
        self._saving.report_failure(self.progress.total)
        if self._flush.is_confirmed:
            self.alerts.note_confirmation(self.progress.counted_step)
        elif self._writer is None or not runner.has_delivered:
            self.alerts.warn_of_unshared(self.progress.counted_step)
        self._flush = None
        self._flushed_handovers = self._handovers
        self._gossip(live)
        flushed.set()

    def _new_copies(self) -> ReplicaVersions:
        self._copies = ReplicaVersions(lambda contacts: self._gossip(contacts, FOR_VERSIONS))
        return self._copies

    def _may_begin(self, runner: Runner) -> bool:
        """A founder whose model is being fetched waits for that, like a newcomer for its hubs."""
        if self._admission.is_awaited and not runner.has_company:
            return self._now >= max(self._entered, self._admission.served_at) + HUBS_TIMEOUT_TICKS
        return runner.is_ready or self._now >= self._entered + HUBS_TIMEOUT_TICKS

    def _take_handovers(self, runner: Runner) -> None:
        while not self.shared.updates.empty():
            update = self.shared.updates.get()
            if update.team == self._entries:
                runner.trained(update, self._now)
                self._count(update)
            if update.linger is not None:
                runner.has_finished = True
                self._ending = FinalAgreement(self._now, update.linger, self._own.carried_digests())
                if self._plan.config.privacy.unit == NONE:
                    carried = self._loops_carried()
                    self._ending.proposals = proposals.proposals_of(
                        carried, self.shared.steps, self.peer_table.id
                    )
                self._gossip(self.peer_table.live())
                self._greet(self.peer_table.live())

    def _count(self, update: Update) -> None:
        is_alone = len(self.members) == 1
        branch = self._team ^ (self.peer_table.id + 1) if is_alone else self._team
        if update.steps and branch != self._branch:
            self._renew_history()
            self._branch = branch
        self.progress.submitted(update)
        if update.steps and self.progress.has_learnt:
            self._handovers += 1

    def _review(self) -> None:
        now = self._now
        for contact in self.peer_table.review(now):
            self._attendance.note_departure(now, contact, has_left=False)
        self._reviews += 1
        self._admission.review(now)
        if (runner := self.runner) is None:
            self._greet(self.peer_table.seeds)
            return
        live = self.peer_table.live()
        self._lonely = 0 if live else self._lonely + 1
        runner.adapt(now, live)
        runner.warn_of_silence(now, len(live))
        if runner.has_company and self._lonely >= ALONE_AFTER_REVIEWS:
            runner.part(now)
        self._call(runner, live)
        self._count_members()
        self._write_row()
        if self.progress.review(now):
            # Gossip with others would keep connections open that have no other use.
            neighbours = {*runner.view, *runner.callers}
            self._gossip(self.peer_table.some_live(GOSSIP_FANOUT, neighbours), FOR_ROLL)
        self._saving.review(now)
        self.alerts.review(now, self.progress.present)
        if self._flush is None:
            self.alerts.note_delivery(runner, self.progress.counted_step)

    def _call(self, runner: Runner, live: list[Contact]) -> None:
        """Renew the view, and greet it. Peers that only dial out learn their addresses that way."""
        peer_table = self.peer_table
        view: list[int] = []
        size = self._plan.config.chosen.topology.view_size
        if runner.has_company:
            view = peer_table.renewed(runner.view, size, self._now)
            runner.set_view(view)
        called = live if self._ending or self._shown else []
        if self._reviews % 2:
            viewed = filter(None, map(peer_table.get, (*view, *runner.callers)))
            called = [*called, *viewed, *peer_table.to_call(len(view) < size)]
        self._greet(called, addresses=peer_table.addresses(view))

    def _greet(self, contacts: list[Contact], **fields: object) -> None:
        for contact in {contact.id: contact for contact in contacts}.values():
            if not contact.is_live and contact in self.peer_table.seeds:
                self._say(contact, WHO, addresses=[contact.address])
            self._say(contact, HELLO, stamp=self._now, description=self._shown, **fields)

    def _count_members(self) -> None:
        live = self.peer_table.live()
        if self.runner is not None:
            self.runner.callers = [contact.id for contact in live if not contact.is_reachable]
        addresses = [contact.address for contact in live]
        self.members = tuple(sorted((self._transport.address, *addresses)))
        self._attendance.note_arrivals(addresses)
        if live:
            self.alerts.note_company()
        if self._event_log:
            self._event_log.saw(self.members)

    # The progress table.

    def _write_row(self) -> None:
        runner = self.runner
        assert runner is not None
        flags = {
            progress_table.IS_HUB: runner.is_hub,
            progress_table.LEADS: runner.leads,
            progress_table.HAS_NO_DATA: self._duty == DEDICATED,
            progress_table.HAS_FINISHED: self._has_finished,
            progress_table.HAS_LEFT: self._must_stop,
            progress_table.HAS_FOLDER: self._writer is not None,
        }
        self.progress.write(
            self._now,
            runner.averaged_at,
            flags=sum(flag for flag, holds in flags.items() if holds),
            bytes_sent=self._serializer.bytes_sent,
            bytes_received=self._serializer.bytes_received,
            **self._saving.figures(self._now),
        )

    def _roll(self) -> str:
        self._write_row()
        return self.progress.as_json(self._now)

    def _gossip(self, contacts: list[Contact], asks: int = FOR_NOTHING) -> None:
        description = {TEXT: self._roll()} if contacts else {}
        for contact in contacts:
            self._say(contact, ROLL, description=description, part=asks)

    def _hear_roll(self, letter: Envelope, sender: Contact) -> None:
        assert self.runner is not None
        self.progress.hear(letter.description.get(TEXT, ""), self._now)
        if self._copies and VERSIONS in letter.description:
            self._copies.hear(sender, letter.description[VERSIONS])
        if letter.part == FOR_ROLL:
            self._gossip([sender])
        elif letter.part == FOR_VERSIONS and self._lets_go(sender):
            versions = text_of(self.runner.versions)
            self._say(sender, ROLL, description={TEXT: self._roll(), VERSIONS: versions})

    def _lets_go(self, leaver: Contact) -> bool:
        """Whether it needs nothing more from a member that is about to leave."""
        return True

    # Checkpoints.

    def _carried(self) -> bytes:
        """Until the loop has loaded the state of this team, its model has another one."""
        taken = self.shared.taken
        is_loaded = bool(taken) and taken[0].team == self._entries
        return (
            self._loops_carried() if is_loaded or not self.shared.carried else self.shared.carried
        )

    def _version(self) -> tuple[int, ...] | None:
        if (runner := self.runner) is None or not self.progress.total:
            return None
        return self._entries, self.progress.total, self._handovers, runner.round, runner.heard_at

    def _renew_history(self) -> None:
        if self.runner is not None:
            admission = self._admission
            admission.training = admission.training.advanced(self._branch, self.progress.total)

    def _state(self, is_last: bool = False) -> Snapshot:
        runner = self.runner
        assert runner is not None
        self._renew_history()
        return Snapshot(
            schema=self._own.schema,
            progress=self.progress.total,
            round=runner.round,
            fragments=runner.last_values() if is_last else [*runner.common],
            momentum=[fragment.copy() for fragment in runner.momentum],
            carried=self._own.carried(),
            digests=self._own.frozen_digests(),
            origin=self._admission.origin,
            training=self._admission.training.told(self._team, SAVED),
        )

    # The end.

    @property
    def _has_finished(self) -> bool:
        return self._ending is not None

    @property
    def _shown(self) -> Mapping[str, str]:
        return self._ending.shown if self._ending else {}

    def _review_end(self, runner: Runner) -> None:
        if (ending := self._ending) is None:
            return
        live = self.peer_table.live()
        self.alerts.note_delivery(runner, self.progress.counted_step)
        shown = ending.shown
        lost = self._attendance.lost
        unseen = self.progress.unseen()
        missing = ending.missing(self._now, runner, live, lost, self._transport.finish(), unseen)
        if missing is None:
            if ending.shown != shown:
                self._greet(live)
            return
        if runner.has_company and not live and not ending.is_agreed:
            runner.part(self._now)
        if self._admission.is_fetching(self._now):
            missing = "a team with more steps has answered, but its model has not arrived yet"
        if self.alerts.has_seen_hub and not (live or ending.is_agreed or self._writer):
            self.alerts.warn_of_unshared(self.progress.counted_step)
        runner.offer_last()
        self.shared.settled = proposals.for_peer(ending.proposals)
        self.shared.missing = missing
        self.shared.has_ended.set()

    def _say_goodbye(self) -> None:
        ending = self._ending
        proof = (ending.shown or ending.proof) if ending and ending.is_agreed else {}
        self._gossip(self.peer_table.live())
        for contact in self.peer_table.acquainted():
            self._say(contact, BYE, description=proof)

    # Teams.

    def _enter(self, entry: Entry) -> None:
        state = entry.state
        welcome = entry.welcome
        age = welcome.age if welcome else 0
        self._announce(entry, age)
        self._give_up_state(entry)
        self._admission.entered(entry)
        if welcome is not None:
            self.alerts.note_company()
        self._team = entry.team
        self._branch = entry.team
        self._founded = self._now - age
        self._entered = self._now
        self._entries += 1
        self.shared.carried = state.carried
        address = self._transport.address
        self.progress = ProgressTracker(
            address, self.shared, self._entries, state.progress, entry.rows, self._now
        )
        acquainted = self.peer_table.acquainted()
        for contact in self.peer_table.live():
            contact.is_live = False
        around = RunnerContext(
            plan=self._plan,
            layout=self._own.layout,
            node=self.peer_table.id,
            shared=self.shared,
            send=self._send,
            effort=self._effort,
            event_log=self._event_log,
            duty=self._duty if is_reachable(address) else UNREACHABLE,
        )
        cycle = welcome.cycle if welcome else 0
        standing = TeamPosition(self._entries, state.fragments, state.momentum, cycle, state.round)
        runner = self._new_runner(around, standing, self._now)
        runner.has_finished = self._ending is not None
        self.runner = runner
        self._write_row()
        self.progress.review(self._now)
        named = (welcome.sender, *welcome.addresses) if welcome else self._transport.seeds
        contacts = (self.peer_table.add(name, self._now) for name in named)
        self._greet([*filter(None, contacts), *acquainted])

    def _give_up_state(self, entry: Entry) -> None:
        """Warn if the new team lacks training that this member has, and keep that."""
        self._renew_history()
        warning = self._admission.loss(entry, self.progress.total, self.progress.has_learnt)
        if warning and self._writer:
            place = self._writer.give_up(self._admission.start or self._state(is_last=True))
            LOG.warning("%s. It is kept in %s", warning, place)
        elif warning:
            LOG.warning("%s", warning)

    def _announce(self, entry: Entry, age: int) -> None:
        address = self._transport.address
        state = entry.state
        through = entry.welcome.sender if entry.welcome else None
        steps = f", with {state.progress} steps" if state.progress else ""
        if through is None:
            LOG.info("the peer at %s has founded a team%s", address, steps)
            if self._writer and state.folder not in (None, self._writer.folder.path):
                LOG.warning(
                    "this peer goes on from the folder of another address, %s", state.folder
                )
        else:
            LOG.info(
                "the peer at %s has joined a team through %s, and taken its model of round %d%s",
                address,
                through,
                state.round,
                steps,
            )
        if self._event_log:
            self._event_log.entered(entry.team, age / TICKS_IN_S, state.round, through)

    # Receiving.

    def _arrived(self) -> list[Arrival]:
        """Handle the envelopes that have arrived, and return their messages for the node."""
        opened = []
        for letter in self._serializer.letters():
            if letter.says == ASK:
                self._answer(letter.sender)
            elif sender := self.peer_table.add(letter.sender, self._now):
                opened.append((letter, self._open(letter, sender)))
        # The member may have left the team of the first ones.
        return [
            (letter.part, message)
            for letter, message in opened
            if message is not None and letter.team == self._team
        ]

    def _answer(self, asker: str) -> None:
        head = self._head(ROLL)
        answer = answer_to_question(head, self._roll()) if self.runner else answer_to_question(head)
        self._serializer.answer(asker, answer)

    def _open(self, letter: Envelope, sender: Contact) -> Message | None:
        if letter.says in (WHO, HERE):
            self._locate(letter, sender)
            return None
        if letter.mark != self._mark:
            self._admission.meet_stranger(letter, sender, self._head(HELLO))
            return None
        if letter.says == INVITATION and self.runner is None:
            self._admission.is_awaited = True
        if letter.team not in (0, self._team):
            entry = self._admission.consider(letter, sender, self._head(HELLO), self._now)
            if entry is not None:
                self._enter(entry)
        if (runner := self.runner) is None:
            return None
        if letter.says == HELLO:
            self._say(sender, ANSWER, stamp=letter.stamp)
        elif letter.says == BYE and not letter.team:
            self._admission.refuses(letter, sender, self._head(HELLO))
        elif letter.says == JOIN:
            self._renew_history()
            self._admission.welcome(sender, letter.part, runner, self._roll(), self._now)
        if letter.team != self._team:
            sender.is_live = False
            return None
        if not (sender.has_left and letter.says == NODE):  # a goodbye can overtake slices
            self._note(letter, sender)
        runner.heard_round = max(runner.heard_round, letter.round)
        runner.heard_cycle = max(runner.heard_cycle, letter.cycle)
        return self._for_node(letter.message, sender) if letter.says == NODE else None

    def _locate(self, letter: Envelope, sender: Contact) -> None:
        """The address at which a seed is called need not be the one that it advertises."""
        if not letter.addresses:
            return
        called = letter.addresses[0]
        if letter.says == WHO:
            self._say(sender, HERE, addresses=[called])
        elif self.peer_table.rename(called, sender, self._now):
            self._greet([sender])

    def _note(self, letter: Envelope, sender: Contact) -> None:
        """Note what a peer of the team tells of itself and of others."""
        was_live = sender.is_live
        now = self._now
        sender.is_live = True
        sender.has_left = letter.says == BYE
        sender.seen = now
        sender.work = letter.work
        if letter.says in (HELLO, ANSWER, BYE):  # models can be overtaken by these
            sender.has_finished = letter.has_finished
            self._admission.training = self._admission.training.told(letter.training, letter.source)
        if letter.says == NODE:
            sender.lag = letter.stamp
        elif letter.says == HELLO:
            sender.shown = letter.description
        elif letter.says == ANSWER and was_live:  # the first one has waited for the connection
            sender.round_trip = max(0, min(CONNECT_TIMEOUT_TICKS, now - letter.stamp))
        elif letter.says == ROLL:
            self._hear_roll(letter, sender)
        elif letter.says == BYE:
            self.peer_table.drop(sender)
            self._attendance.note_departure(now, sender, has_left=True)
            if self._ending is not None and letter.description:
                self._ending.proof = letter.description
        for address in letter.addresses:
            self.peer_table.add(address, now)
        if sender.is_live != was_live:
            self._count_members()

    def _for_node(self, message: Message | None, sender: Contact) -> Message | None:
        """The message in this peer's terms; None if it is not one of the run."""
        if message is None or message.kind >= len(self._plan.kinds):
            return None
        kind = self._plan.kinds[message.kind]
        if not is_sound(kind, message.payload, message.number):
            return None
        return message._replace(kind=kind, source=sender.id, tick=self._now)

    # Sending.

    def _send(self, message: Message, part: int) -> None:
        """Send a message of the node, with the addresses of the ids in it."""
        if (contact := self.peer_table.get(message.target)) is not None:
            names_peers = type(message.payload) is tuple and message.kind != NOTE
            ids = message.payload if names_peers else ()
            message = message._replace(kind=self._plan.kinds.index(message.kind))
            lag = self.runner.lag if self.runner else 0
            addresses = self.peer_table.addresses(ids)
            self._say(contact, NODE, stamp=lag, addresses=addresses, part=part, message=message)

    def _head(self, says: int) -> Envelope:
        """What it says of itself in each envelope."""
        if (runner := self.runner) is None:
            return Envelope(
                says, self._transport.address, self._mark, has_finished=self._has_finished
            )
        return Envelope(
            says,
            self._transport.address,
            self._mark,
            team=self._team,
            age=self._now - self._founded,
            round=runner.round,
            cycle=runner.cycle,
            work=runner.work(self._now),
            has_finished=self._has_finished,
            progress=self.progress.total,
            speed=self.progress.speed,
            training=self._admission.training.id,
            source=self._admission.training.source,
        )

    def _say(self, to: Contact, says: int, **fields: Any) -> None:
        letter = self._head(says)._replace(**fields)
        needed_for = CONNECT_TIMEOUT_TICKS
        if says in (JOIN, WELCOME):
            needed_for += TICKS_FOR_VALUE * min(self._own.layout.size, download.WINDOW_VALUES)
        if says == NODE and self.runner is not None:
            needed_for += self.runner.patience
        self._serializer.send(to, letter, self._now, needed_for)


def _runner_class(plan: options.Plan) -> Callable[[RunnerContext, TeamPosition, int], Runner]:
    if plan.exact:
        return ExactRunner
    from healmpi.peer.protocol.averaging.by_rule import (
        RuleRunner,  # only it needs the hub groups of transport/
    )

    return RuleRunner
