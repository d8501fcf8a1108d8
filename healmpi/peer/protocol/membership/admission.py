"""Decides which team a member is in: it founds one, or joins one that has more steps.

A member calls the addresses that it was given. If it may, and nobody answers, it founds a team. One
that returns with a saved state does so too, and also if the team that answers is less far. Any member
may begin a later stage of its script, since the first one may have gone. When two
teams meet, the members of one join the other (precedence.py). The sides of a partition remain one
team, and find each other again. Teams of unrelated trainings stay apart (refusals.py). A new member
whose key is refused founds no team.

To join, a member pulls the model from the hubs (round/newcomer.py), and then downloads the rest of
the state from one member (download.py). Until it has both, it keeps its own state.
"""

import json
import logging
from collections.abc import Mapping
from typing import NamedTuple

from healmpi.peer.protocol.averaging.batches import batches_of
from healmpi.peer.protocol.averaging.runner import Runner
from healmpi.peer.protocol.environment import Environment
from healmpi.peer.protocol.membership import progress_table
from healmpi.peer.protocol.membership.alerts import REFUSED_CALLS
from healmpi.peer.protocol.membership.download import Download, Upload
from healmpi.peer.protocol.membership.endpoint import Send
from healmpi.peer.protocol.membership.peer_table import CONNECT_TIMEOUT_TICKS, Contact, PeerTable
from healmpi.peer.protocol.membership.precedence import outranks
from healmpi.peer.protocol.membership.refusals import Refusals
from healmpi.peer.protocol.membership.replica import Entry, Replica
from healmpi.peer.protocol.messages import Batch, Envelope, Goodbye, Header, Piece, PieceRequest
from healmpi.peer.protocol.model_info import FIRST_HAS_ENDED, FOUND_AFTER_TICKS
from healmpi.peer.protocol.origin import are_alike
from healmpi.peer.protocol.snapshot import Snapshot
from healmpi.peer.protocol.training_history import UNKNOWN, Training
from healmpi.peer.round.newcomer import Newcomer
from healmpi.settings import UsageError
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.connection_state import State

LOG = logging.getLogger("healmpi.peer")

PIECE_TIMEOUT_TICKS = 2 * TICKS_IN_S
LONGEST_PIECE_TIMEOUT_TICKS = 600 * TICKS_IN_S
"""After this time without a piece of the model, a member asks again. The time then doubles.

The first answer is lost if it takes the connection to a process that had this address before.
"""


class _Request(NamedTuple):
    """Who was asked for the model, and the tick by which its next piece is due."""

    contact: Contact
    deadline: int


class Admission:
    """Finds a team for one member, and sends that team's model to newcomers. Times are ticks.

    - is_awaited: another member wants this one's model
    - served_at: when it has last sent a part of that
    - expects_hub: a seed without a loop has answered. It will follow to this stage, and invite
    - may_pull: false for a watcher, which gets all from one member
    """

    def __init__(
        self, replica: Replica, peer_table: PeerTable, environment: Environment, send: Send
    ):
        self._replica = replica
        self._peer_table = peer_table
        self._environment = environment
        self._send = send
        self.refusals = Refusals(replica, peer_table, send)
        self.is_awaited = False
        self.served_at = 0
        self.expects_hub = False
        self.may_pull = True
        self._request: _Request | None = None
        self._timeout = PIECE_TIMEOUT_TICKS
        self._outranked_until = 0
        self._begins_stage_at = 2 * FOUND_AFTER_TICKS
        self._rivals: set[int] = set()
        self._source: Contact | None = None  # of the last piece, while it is connected
        self._download: Download | None = None
        self._newcomer: Newcomer | None = None  # for the team of the download
        self._frozen_digests: Mapping[str, str] = {}  # those of the source

    # Founding a team.

    def founding(self, now: int) -> Entry | None:
        """The member's own team, if it is time to found it. Raises UsageError."""
        if (start := self._replica.start) is None:
            return None
        transport = self._environment.transport
        may_found = transport.may_found
        if self.is_awaited:
            return self.new_team(start)
        if self._is_refused(could_found=may_found or start.progress > 0):
            return None
        if may_found and (now >= FOUND_AFTER_TICKS or not transport.has_join):
            return self.new_team(start)
        begins_stage = self._replica.begins_later_stage and not transport.is_rank
        found_after = self._replica.model.found_after
        if begins_stage:
            found_after = max(self._begins_stage_at, found_after if self.expects_hub else 0)
        if now >= CONNECT_TIMEOUT_TICKS and self._replica.model.has_first_ended():
            if not (start.progress or begins_stage or self.is_downloading(now)):
                raise UsageError(FIRST_HAS_ENDED)
            found_after = 0
        if may_found or not (start.progress or begins_stage) or now < found_after:
            return None
        if not begins_stage:
            LOG.warning(
                "no team has answered at `join` so far; this one goes on from its %d steps, "
                "and keeps calling",
                start.progress,
            )
        return self.new_team(start)

    def _is_refused(self, could_found: bool) -> bool:
        """Whether a seed refuses a new member, and none accepts it. Raises once that is certain.

        One that could not train alone waits for its other seeds.
        """
        seeds = self._peer_table.seeds
        if not self._replica.model.is_new or any(seed.state is State.UP for seed in seeds):
            return False
        refusing = [seed for seed in seeds if seed.state is State.REFUSED]
        certain = [seed.address for seed in refusing if seed.refusals >= REFUSED_CALLS]
        if certain and (could_found or len(certain) == len(seeds)):
            raise UsageError(
                f"{certain[0]} in `join` refuses this peer: {State.REFUSED.value}. Copy one key to "
                "all machines, or correct that address"
            )
        return bool(refusing)

    def note_rival(self, rival: Contact, now: int) -> None:
        """Another member has no team either. If both began a stage at once, one would lose steps."""
        if rival.id not in self._rivals:
            self._rivals.add(rival.id)
            turns = 3 if rival.id < self._peer_table.id else 2
            self._begins_stage_at = max(self._begins_stage_at, now + turns * FOUND_AFTER_TICKS)

    def new_team(self, snapshot: Snapshot) -> Entry:
        team = self._environment.wall_ticks()
        if snapshot.training.id == UNKNOWN and not snapshot.progress:
            snapshot = snapshot._replace(training=Training(team))
        seeds = self._environment.transport.seeds
        return Entry(team, snapshot, rows=[], through=None, addresses=seeds)

    # Joining a team.

    def is_downloading(self, now: int) -> bool:
        """Whether a team's model is expected. On a slow link, pieces come after their deadlines."""
        return bool(self._request or self._source) or now < self._outranked_until

    def review(self, now: int) -> None:
        """Give up on a source that is silent or disconnected, so that another one is asked."""
        request = self._request
        if request and (request.contact.opened_at is None or now > request.deadline):
            self._request = None
        if self._source and self._source.opened_at is None:
            self._source = None
        # Until then it is kept, since the lead can change hands faster than a large model travels.
        if self._request is None and now > self._outranked_until + LONGEST_PIECE_TIMEOUT_TICKS:
            self.end_download()
        if self._request and (newcomer := self._pulling):
            newcomer.review()
            self._send_pulls(newcomer)

    @property
    def _pulling(self) -> Newcomer | None:
        return None if self._newcomer is None or self._newcomer.is_complete else self._newcomer

    def consider(self, envelope: Envelope, sender: Contact, ours: Header, now: int) -> Entry | None:
        """Handle a message from another team. Returns that team once its model has arrived."""
        theirs, body = envelope
        ours = self._replica.with_start(ours)
        is_unrelated = self.refusals.refuses_training(theirs, sender, ours)
        if is_unrelated or not outranks(theirs, ours):
            self.is_awaited |= self._replica.start is not None and not is_unrelated
            self._stop_asking(sender)
            return None
        self._replica.hear_stage(theirs)
        self._outranked_until = now + CONNECT_TIMEOUT_TICKS
        begun = self._download
        if begun and (newcomer := self._pulling):
            if begun.team == theirs.team and isinstance(body, Batch):
                newcomer.may_round = theirs.progress > 0 and not ours.has_finished
                self._take_batch(newcomer, body, sender, now)
            elif begun.team != theirs.team and self._request and self._request.contact is sender:
                self._request = None
        elif begun and begun.sender == sender.id:
            if begun.team != theirs.team:
                self._request = None
            elif isinstance(body, Piece):
                is_complete = self._take_piece(begun, body, sender, now)
                return self._entry(begun, theirs, body) if is_complete else None
        if self._request is None and not isinstance(body, Goodbye):
            self._ask(sender, theirs.team, now)
        return None

    def _ask(self, source: Contact, team: int, now: int) -> None:
        if self._download is None or self._download.team != team:
            self._newcomer = self._replica.newcomer() if self.may_pull else None
            self._download = Download.of(self._replica.model, team, self._newcomer is None)
        if self._download.sender is None:
            self._timeout = PIECE_TIMEOUT_TICKS
        else:
            self._timeout = min(2 * self._timeout, LONGEST_PIECE_TIMEOUT_TICKS)
        self._request = _Request(source, deadline=now + self._timeout)
        if newcomer := self._pulling:
            newcomer.ask(source.id)
            self._send_pulls(newcomer)
        else:
            self._send(source, PieceRequest(self._download.ask(source.id)))

    def _take_batch(self, newcomer: Newcomer, batch: Batch, sender: Contact, now: int) -> None:
        for address in batch.addresses:
            self._peer_table.add(address, now)
        newcomer.receive(sender.id, batch.messages, now)
        self._count_arrivals()
        self._send_pulls(newcomer)
        self._source = sender
        self._request = None if newcomer.is_complete else _Request(sender, now + self._timeout)

    def _send_pulls(self, newcomer: Newcomer) -> None:
        for receiver, messages in batches_of(newcomer.take_outgoing(), scale=1):
            if contact := self._peer_table.get(receiver):
                self._send(contact, Batch(messages, ()))

    def _stop_asking(self, contact: Contact) -> None:
        if self._source is contact:
            self._source = None
        if self._request and self._request.contact is contact:
            self._request = None
            self._timeout = PIECE_TIMEOUT_TICKS

    def _take_piece(self, begun: Download, piece: Piece, sender: Contact, now: int) -> bool:
        """Keep a piece, and ask for the next ones. Returns whether the download is complete."""
        if piece.index == 0:
            self._frozen_digests = piece.frozen_digests
            if self.refusals.refuses_frozen(piece.frozen_digests, sender):
                return False
        self._request = _Request(sender, deadline=now + self._timeout)
        self._source = sender
        for index in begun.take(piece.index, piece.values, piece.carried_bytes):
            self._send(sender, PieceRequest(index))
        self._count_arrivals()
        return begun.is_complete

    def _count_arrivals(self) -> None:
        """The loop waits while the count grows. To begin again with another team is no progress."""
        assert self._download is not None
        arrived = self._download.arrived + (self._newcomer.arrivals if self._newcomer else 0)
        shared = self._environment.shared
        shared.pieces = max(shared.pieces, arrived)

    def _entry(self, complete: Download, header: Header, last: Piece) -> Entry:
        try:
            progress, rows = progress_table.parse(last.progress_table)
        except ValueError:  # the sender is faulty
            progress = header.progress
            rows = []
        fragments, carried = complete.result()
        pulled = self._newcomer.fragments if self._newcomer else ()
        model = self._replica.model
        snapshot = Snapshot(
            schema=model.schema,
            progress=progress,
            global_step=progress_table.global_step_in(rows),
            round=header.round,
            fragments=fragments or [fragment.values for fragment in pulled],
            momentum=[fragment.momentum for fragment in pulled if model.has_momentum],
            carried=carried,
            digests=self._frozen_digests,
            origin=last.origin,
            keeps_mean=last.keeps_mean,
            training=Training.of_sender(header, last.history),
        )
        addresses = [header.sender, *last.addresses]
        return Entry(
            header.team,
            snapshot,
            rows,
            header.sender,
            addresses,
            header.age,
            header.cycle,
            pulled,
        )

    # Entering either one.

    def prepare_entry(self, entry: Entry) -> None:
        """End the download, tell the user, and keep a training that the new team lacks."""
        self.announce(entry)
        for contact in self._peer_table.live_or_served():
            contact.upload = None
        replica = self._replica
        writer = self._environment.writer
        replica.renew_history()
        warning = self._loss(entry)
        if warning and writer:
            place = writer.queue_backup(replica.start or replica.snapshot(is_last=True))
            LOG.warning("%s. It is kept in %s", warning, place)
        elif warning:
            LOG.warning("%s", warning)
        if entry.through is not None:
            self.is_awaited = False
        self.end_download()

    def end_download(self) -> None:
        self._request = None
        self._download = None
        self._newcomer = None
        self._source = None
        self._outranked_until = 0

    def announce(self, entry: Entry) -> None:
        """Tell the user and the log of a new team."""
        address = self._environment.transport.address
        writer = self._environment.writer
        snapshot = entry.snapshot
        steps = f", with {snapshot.progress} steps" if snapshot.progress else ""
        if snapshot.global_step != snapshot.progress:
            steps += f" of all peers, at global step {snapshot.global_step}"
        if stage := self._replica.stage.number:
            steps += f", in stage {stage}"
        if entry.through is None:
            LOG.info("the peer at %s has founded a team%s", address, steps)
            if writer and snapshot.folder not in (None, writer.folder.path):
                text = "this peer goes on from the folder of another address, %s"
                LOG.warning(text, snapshot.folder)
        else:
            text = "the peer at %s has joined a team through %s, and taken its model of round %d%s"
            LOG.info(text, address, entry.through, snapshot.round, steps)
        if event_log := self._environment.event_log:
            event_log.entered(entry.team, entry.age / TICKS_IN_S, snapshot.round, entry.through)

    def _loss(self, entry: Entry) -> str:
        """A warning if the entry costs training, or ''."""
        if entry.through is None:
            return ""
        old = self._replica
        new = entry.snapshot
        if old.stage.number and not (old.progress.global_step or old.progress.has_learnt):
            return ""  # it has only offered the weights from which a later stage may begin
        steps = old.progress.total
        team = f"the team of {entry.through}, which has {new.progress}"
        if (
            old.progress.has_learnt
            or steps > new.progress
            or not new.training.contains(old.training)
        ):
            return (
                f"your trained model was replaced, after {steps} steps, by that of {team}: of "
                "two teams the further one goes on, or the older if they are about level"
            )
        if old.model.is_counted or are_alike(old.origin, new.origin):
            return ""
        return (
            f"your model was replaced by that of {team} steps. Yours may have had more, since it "
            "is unlike the team's first one. If it is from your own checkpoint, pass "
            "progress=STEPS, so that the furthest wins; if not, progress=0"
        )

    # Admitting others.

    def serve_pulls(self, runner: Runner, newcomer: Contact, batch: Batch, now: int) -> None:
        self.served_at = now
        runner.serve(newcomer.id, batch.messages)

    def serve_piece(self, newcomer: Contact, index: int, table: str, now: int) -> None:
        """Answer a `PieceRequest`. table: the progress table, as JSON."""
        replica = self._replica
        runner = replica.runner
        assert runner is not None
        replica.renew_history()
        newcomer.is_served = True
        if not newcomer.only_watches:
            self.served_at = now
        upload = newcomer.upload if index and newcomer.upload else Upload()
        upload.carried = upload.carried or replica.carried()
        values = upload.piece(runner.common, index)
        newcomer.upload = upload if upload.is_open else None
        if values is None:
            return
        piece = Piece(
            index=index,
            values=values,
            carried_bytes=len(upload.carried),
            addresses=self._peer_table.addresses(runner.view),
            frozen_digests=replica.model.frozen_digests() if index == 0 else {},
            progress_table=table,
            origin=replica.origin,
            history=json.dumps(replica.training.history),
            keeps_mean=replica.keeps_mean,
        )
        self._send(newcomer, piece)
