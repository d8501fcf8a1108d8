"""Deals with members that are in another stage of the script (peer/stages/).

A member offers the result of each stage that it has stored to whoever is still in that stage. It
travels like a carried state (download.py). Once it has arrived, the receiver ends with StagePassed.

Two messages name no schema: the pieces of a peer between two stages (peer/stages/interlude.py), and
the requests of a hub that collects the results of earlier ones (result_fetch.py).
"""

import json

from healmpi.peer.protocol.description import StageId
from healmpi.peer.protocol.environment import Environment
from healmpi.peer.protocol.membership.download import Download, Upload
from healmpi.peer.protocol.membership.endpoint import Send
from healmpi.peer.protocol.membership.peer_table import CONNECT_TIMEOUT_TICKS, Contact
from healmpi.peer.protocol.messages import Envelope, Header, Hello, HelloReply, Piece, PieceRequest
from healmpi.peer.protocol.schema import Schema
from healmpi.peer.protocol.training_history import are_unrelated
from healmpi.peer.protocol.wire_format import LONGEST_HEAD
from healmpi.settings import UsageError
from healmpi.transport.clock import TICKS_IN_S

ASK_AGAIN_TICKS = 2 * TICKS_IN_S
OTHER_SENDER_TICKS = 60 * TICKS_IN_S
"""After these times without a piece, a member asks again, and takes the offer of another one."""

OFFER_TIMEOUT_TICKS = 20 * TICKS_IN_S
"""So long a newcomer waits for an offer, once it has met a team in a later stage."""


class StagePassed(Exception):
    """The team has left this member's stage. end, checkpoint: its result, as in StoredResult.

    - is_final: a later stage has begun
    - epsilon: what the receiver has spent, if it is private
    """

    def __init__(self, sender: str, end: str, checkpoint: bytes, is_final: bool):
        super().__init__(f"the peer at {sender} has left this stage")
        self.sender = sender
        self.end = end
        self.checkpoint = checkpoint
        self.is_final = is_final
        self.epsilon: float | None = None


def serve_result(envelope: Envelope, sender: Contact, environment: Environment, send: Send) -> bool:
    """Offer the result of the sender's stage, or send a piece of it. Returns whether there is one."""
    header, body = envelope
    if not isinstance(body, Hello | HelloReply | PieceRequest):
        return False
    stage = StageId(header.trial, header.stage)
    if (result := environment.results(stage)) is None:
        return False
    index = body.index if isinstance(body, PieceRequest) else 0
    if (values := Upload(result.checkpoint).piece((), index)) is not None:
        end = "" if index else result.end
        size = len(result.checkpoint)
        send(sender, Piece(index, values, size, (), {}, "", json.dumps(stage), "", end=end))
    return True


class ResultDownload:
    """Gets the result of one member's own stage. Times are ticks."""

    def __init__(self, schema: Schema, environment: Environment, send: Send):
        self._stage = StageId.of(schema.description)
        self._most_bytes = 2 * 4 * schema.size + schema.longest_carried + 4 * LONGEST_HEAD
        self._shared = environment.shared
        self._settles_for = environment.settles_for
        self._send = send
        self._download: Download | None = None
        self._end = ""
        self._arrived_at = 0  # of the last piece, or else of the first sign of a later stage
        self._passed_until = 0

    def is_expected(self, now: int) -> bool:
        """Whether a team has lately been in a later stage."""
        return now < self._passed_until

    def note_later_team(self, sender: Contact, now: int, may_give_up: bool) -> None:
        """Raises UsageError."""
        if not (self.is_expected(now) or self._download):
            self._arrived_at = now
        self._passed_until = now + CONNECT_TIMEOUT_TICKS
        if may_give_up and not self._download and now > self._arrived_at + OFFER_TIMEOUT_TICKS:
            raise UsageError(
                f"the peer at {sender.address} has left stage {self._stage.number}, and no member "
                "has stored a result of it that fits this model. Members store results in their "
                "`checkpoint`. To join a later stage directly, give Peer stage=NUMBER"
            )

    def take_between_stages(
        self, piece: Piece, theirs: Header, sender: Contact, ours: Header, now: int
    ) -> None:
        """Take a piece from a peer that is in no stage. Raises StagePassed and UsageError."""
        if are_unrelated(theirs, ours):
            return
        is_final = (theirs.trial, theirs.stage) > self._stage
        end = piece.end or self._end
        # A member that has finished is about to agree with the same team.
        if is_final or (not ours.has_finished and self._settles_for(end, ours.progress)):
            self.note_later_team(sender, now, may_give_up=not ours.team)
            self.take(piece, sender, now, is_final)

    def take(self, piece: Piece, sender: Contact, now: int, is_final: bool = True) -> None:
        """Raises StagePassed."""
        if (
            piece.origin != json.dumps(self._stage)
            or not 0 < piece.carried_bytes <= self._most_bytes
        ):
            return
        download = self._download
        is_silent = now > self._arrived_at + OTHER_SENDER_TICKS
        if piece.end and (download is None or (download.sender != sender.id and is_silent)):
            download = self._download = Download(0, (), self._most_bytes, wants_values=False)
            download.ask(sender.id)
            self._end = piece.end
        if download is None or download.sender != sender.id:
            return
        arrived = download.arrived
        wanted = download.take(piece.index, piece.values, piece.carried_bytes)
        if download.arrived > arrived:
            self._arrived_at = now
            self._shared.pieces += 1
        elif piece.end and now > self._arrived_at + ASK_AGAIN_TICKS:
            wanted = [download.ask(sender.id)]
        for index in wanted:
            self._send(sender, PieceRequest(index))
        if download.is_complete:
            raise StagePassed(sender.address, self._end, download.result()[1], is_final)
