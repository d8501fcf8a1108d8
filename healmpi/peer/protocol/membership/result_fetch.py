"""A dedicated hub collects the results of earlier stages, for machines that can reach only the hub.

It asks the members of its team in the background, and passes each piece straight to the disk. So
that needs no memory, and no stage waits for it. A transfer that breaks off begins anew.
"""

import math
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

from healmpi.peer.protocol.description import StageId
from healmpi.peer.protocol.environment import Environment
from healmpi.peer.protocol.membership.download import PIECE_BYTES
from healmpi.peer.protocol.membership.endpoint import Send
from healmpi.peer.protocol.membership.member import REVIEW_INTERVAL_TICKS
from healmpi.peer.protocol.membership.other_stages import OTHER_SENDER_TICKS
from healmpi.peer.protocol.membership.peer_table import Contact
from healmpi.peer.protocol.messages import NO_SCHEMA, Header, Piece, PieceRequest

WINDOW_PIECES = 4
"""Pieces that may be under way. Averages wait behind them."""

MOST_ASKED = 8
"""For so many stages it asks at a time."""

ORIGIN = re.compile(r"\[([0-9]{1,19}), ([0-9]{1,19})\]")


class Shelf(Protocol):
    """Stores one result at a time. No method raises.

    - lacking: the stages whose results it wants
    """

    lacking: list[StageId]

    def begin(self, stage: StageId, end: str, size_bytes: int) -> None: ...

    def append(self, data: bytes) -> None:
        """Add to the checkpoint. Once that is whole or has failed, its stage is no longer lacking."""

    def break_off(self) -> None: ...


def stage_of(piece: Piece) -> StageId | None:
    """The stage to whose result a piece belongs, if any."""
    numbers = ORIGIN.fullmatch(piece.origin)
    return StageId(*map(int, numbers.groups())) if numbers else None


@dataclass
class _Transfer:
    """index, arrived_at: of the last piece."""

    stage: StageId
    source: Contact
    size_bytes: int
    arrived_at: int
    index: int = 0


class ResultFetch:
    """Fills a shelf. Times are ticks."""

    def __init__(self, shelf: Shelf, environment: Environment, send: Send):
        self._shelf = shelf
        self._rng = environment.rng
        self._header = Header(environment.transport.address, NO_SCHEMA, has_finished=True)
        self._send = send
        self._transfer: _Transfer | None = None
        self._next_call = 0

    def review(self, live: Callable[[], Sequence[Contact]], now: int) -> None:
        """Give up a silent source, and ask a member for its results."""
        transfer = self._transfer
        if transfer and (
            not transfer.source.is_live or now > transfer.arrived_at + OTHER_SENDER_TICKS
        ):
            self._break_off()
        lacking = self._shelf.lacking
        if lacking and not self._transfer and now >= self._next_call and (members := live()):
            self._next_call = now + REVIEW_INTERVAL_TICKS
            member = self._rng.choice(members)
            for stage in self._rng.sample(lacking, min(len(lacking), MOST_ASKED)):
                self._ask(member, stage, 0)

    def take(self, piece: Piece, sender: Contact, now: int) -> None:
        stage = stage_of(piece)
        transfer = self._transfer
        if stage is None or stage not in self._shelf.lacking or not sender.is_live:
            return
        if transfer is None and piece.index == 0 and piece.carried_bytes > 0:
            self._shelf.begin(stage, piece.end, piece.carried_bytes)
            self._transfer = _Transfer(stage, sender, piece.carried_bytes, now)
            self._ask_ahead(self._transfer, range(1, 1 + WINDOW_PIECES))
        elif (
            transfer and piece.index and (stage, sender.id) == (transfer.stage, transfer.source.id)
        ):
            self._append(transfer, piece, now)
        if self._transfer and self._transfer.stage not in self._shelf.lacking:
            self._transfer = None
            self._next_call = now

    def _append(self, transfer: _Transfer, piece: Piece, now: int) -> None:
        if (piece.index, piece.carried_bytes) != (transfer.index + 1, transfer.size_bytes):
            self._break_off()
            return
        self._shelf.append(piece.values.tobytes())
        transfer.index = piece.index
        transfer.arrived_at = now
        self._ask_ahead(transfer, [piece.index + WINDOW_PIECES])

    def _ask_ahead(self, transfer: _Transfer, indices: Sequence[int]) -> None:
        for index in indices:
            if index <= math.ceil(transfer.size_bytes / PIECE_BYTES):
                self._ask(transfer.source, transfer.stage, index)

    def _ask(self, member: Contact, stage: StageId, index: int) -> None:
        header = self._header._replace(trial=stage.trial, stage=stage.number)
        self._send(member, PieceRequest(index), header)

    def _break_off(self) -> None:
        self._transfer = None
        self._shelf.break_off()
