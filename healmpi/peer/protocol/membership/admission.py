"""Which team a member is in: it founds one, or fetches the model of one that outranks its own.

A member calls the addresses that it was given. If it may, and nobody answers, it founds a team. One
that returns with a saved state does so too, and also if the team that answers is less far. When two
teams meet, the members of the one with fewer steps join the other. If they are about level, the
older one wins. The sides of a partition remain one team, and their nodes find each other again.
Teams of unrelated trainings (training_history.py) stay apart.
"""

from __future__ import annotations

import json
import logging
import math
import time
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from healmpi.messages import Message
from healmpi.peer import options
from healmpi.peer.checkpoint.file_format import Snapshot
from healmpi.peer.protocol.averaging.runner import Runner
from healmpi.peer.protocol.layout import Layout
from healmpi.peer.protocol.membership import download, progress_table
from healmpi.peer.protocol.membership.download import Download
from healmpi.peer.protocol.membership.peer_table import CONNECT_TIMEOUT_TICKS, Contact, PeerTable
from healmpi.peer.protocol.messages import (
    BLANK,
    BYE,
    HELLO,
    HISTORY,
    JOIN,
    ORIGIN,
    REFUSAL,
    TERMS,
    TEXT,
    WELCOME,
    Envelope,
)
from healmpi.peer.protocol.origin import are_alike
from healmpi.peer.protocol.schema import Schema, SchemaMismatch
from healmpi.peer.protocol.shared_state import SharedState
from healmpi.peer.protocol.training_history import SAVED, UNKNOWN, Training, are_unrelated
from healmpi.settings import UsageError
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.tcp.links import State

LOG = logging.getLogger("healmpi.peer")

FOUND_AFTER_TICKS = 2 * TICKS_IN_S
"""How long a member that may found a team waits for an answer."""

AGE_TOLERANCE_TICKS = 5 * TICKS_IN_S
"""Between teams whose ages differ by less, the clocks of the founders decide."""

TIE_S = 3
"""Teams are level if they differ by the steps of so many seconds, which a member may not know of yet."""

TIE_SHARE = 0.1
TIE_STEPS = 100
"""That difference is at most this share of their steps, or else so many."""

PIECE_TIMEOUT_TICKS = 2 * TICKS_IN_S
LONGEST_PIECE_TIMEOUT_TICKS = 600 * TICKS_IN_S
"""After PIECE_TIMEOUT_TICKS without a piece of the model, a member asks again. The time then doubles.

The first answer is lost if it takes the connection to a process that had this address before.
"""


class ModelInfo(NamedTuple):
    """What the thread may ask of the user's model. See BorrowedModel for the functions.

    - has_momentum: whether an outer momentum goes with the model
    - is_counted: whether the user or a checkpoint has said how many steps the model has
    - waiting: the ticks after which a model with steps founds a team, although `join` does not allow it
    - room_bytes: see Download
    """

    layout: Layout
    schema: Schema
    has_momentum: bool
    is_counted: bool = True
    waiting: int = FOUND_AFTER_TICKS
    room_bytes: float = math.inf
    frozen_digests: Callable[[], Mapping[str, str]] = dict
    carried: Callable[[], bytes] = bytes
    carried_digests: Callable[[], Mapping[str, str]] = dict

    def download(self, team: int, wants_values: bool = True) -> Download:
        lengths = [stop - start for start, stop in self.layout.fragments]
        if self.has_momentum:
            lengths = [*lengths, *lengths]
        return Download(team, lengths, self.schema.longest_carried, wants_values, self.room_bytes)


class Entry(NamedTuple):
    """A team that a member enters. See Envelope.

    - welcome: the last one; None: the member founds the team
    - rows: of the progress table whose total is the progress of `state`
    """

    team: int
    state: Snapshot
    rows: list[progress_table.AgedRow]
    welcome: Envelope | None = None


class _Asked(NamedTuple):
    """Who was asked for the model, and the tick by which its next piece is due."""

    contact: Contact
    deadline: int


def new_team(state: Snapshot) -> Entry:
    team = time.time_ns() // 1000
    if state.training.id == UNKNOWN and not state.progress:
        state = state._replace(training=Training(team))
    return Entry(team, state, rows=[])


def outranks(theirs: Envelope, ours: Envelope) -> bool:
    """Whether the sender of `ours` should join the team of the other one."""
    if theirs.team in (0, ours.team):
        return False
    most = max(TIE_STEPS, TIE_SHARE * max(theirs.progress, ours.progress))
    lead = theirs.progress - ours.progress
    if abs(lead) > min(most, TIE_S * (theirs.speed + ours.speed)):
        return lead > 0
    return _is_older(theirs, ours)


def _is_older(theirs: Envelope, ours: Envelope) -> bool:
    if not (theirs.team and ours.team):
        return bool(theirs.team)
    older_by = theirs.age - ours.age
    return older_by > 0 if abs(older_by) > AGE_TOLERANCE_TICKS else theirs.team < ours.team


def digests_in(welcome: Envelope) -> dict[str, str]:
    others = TEXT, ORIGIN, HISTORY
    return {name: text for name, text in welcome.description.items() if name not in others}


def frozen_differences(own: Mapping[str, str], other: Mapping[str, str]) -> str:
    """What differs between frozen values, or ''. Those that a loop changes have no digest."""
    names = [name for name in own if name in other]
    ours = {name: own[name] for name in names}
    theirs = {name: other[name] for name in names}
    cure = "frozen values that are meant to differ belong in model.local"
    return "" if ours == theirs else f"{options.differences(ours, theirs)}; {cure}"


class Admission:
    """Times are ticks. say: see Member. `ours` is what the member says of itself.

    - start: the state with which it would found a team; None once it is in one
    - origin, training: those of its team, see origin.py and training_history.py
    - is_awaited: another member wants this one's model
    - stays: it gives way to no member that differs
    - served_at: when it has last sent a piece of that
    """

    def __init__(
        self,
        own: ModelInfo,
        start: Snapshot | None,
        peer_table: PeerTable,
        shared: SharedState,
        say: Callable[..., None],
    ):
        self._own = own
        self._peer_table = peer_table
        self._shared = shared
        self._say = say
        self.start = start
        self.origin = start.origin if start else ""
        self.training = start.training if start else Training()
        self._folder = start.folder if start else None
        self.is_awaited = False
        self.stays = False
        self.served_at = 0
        self._asked: _Asked | None = None
        self._asking = PIECE_TIMEOUT_TICKS
        self._outranked_until = 0
        self._source: Contact | None = None  # of the last piece, while it is connected
        self._download: Download | None = None
        self._digests: dict[str, str] = {}  # those of the sender
        self._warned: set[int] = set()

    def review(self, now: int) -> None:
        if self._asked and (self._asked.contact.opened is None or now > self._asked.deadline):
            self._asked = None
        if self._source and self._source.opened is None:
            self._source = None
        # Until then it is kept, since the lead can change hands faster than a large model travels.
        if self._asked is None and now > self._outranked_until + LONGEST_PIECE_TIMEOUT_TICKS:
            self._download = None
            self._source = None

    def is_fetching(self, now: int) -> bool:
        """On a slow link, pieces come after their deadlines."""
        return bool(self._asked or self._source) or now < self._outranked_until

    def founding(self, now: int, may_found: bool, has_join: bool) -> Entry | None:
        """The member's own team, if it is time to found it."""
        if self.start is None or self.is_fetching(now):
            return None
        has_waited = now >= FOUND_AFTER_TICKS or not has_join
        if self.is_awaited or (may_found and has_waited):
            return new_team(self.start)
        is_refused = any(seed.state is State.REFUSED for seed in self._peer_table.seeds)
        if may_found or is_refused or not self.start.progress or now < self._own.waiting:
            return None
        LOG.warning(
            "no team has answered at `join` so far; this one goes on from its %d steps, "
            "and keeps calling",
            self.start.progress,
        )
        return new_team(self.start)

    def entered(self, entry: Entry) -> None:
        training = entry.state.training
        if training.id == UNKNOWN and self.training.source == SAVED:
            training = training.told(self.training.id, SAVED)
        if entry.welcome is not None:
            self.is_awaited = False
        if training.id != self.training.id:
            self._folder = None
        self.training = training
        self.origin = entry.state.origin
        self.start = None
        self._asked = None
        self._download = None
        self._source = None
        self._outranked_until = 0

    def loss(self, entry: Entry, progress: int, has_learnt: bool) -> str:
        """A warning if the entry costs training, or ''. The arguments describe the present state."""
        if entry.welcome is None:
            return ""
        new = entry.state
        team = f"the team of {entry.welcome.sender}, which has {new.progress}"
        if has_learnt or progress > new.progress or not new.training.contains(self.training):
            return (
                f"your trained model was replaced, after {progress} steps, by that of {team}: of "
                "two teams the further one goes on, or the older if they are about level"
            )
        if self._own.is_counted or are_alike(self.origin, new.origin):
            return ""
        return (
            f"your model was replaced by that of {team} steps. Yours may have had more, since it "
            "is unlike the team's first one. If it is from your own checkpoint, pass "
            "progress=STEPS, so that the furthest wins; if not, progress=0"
        )

    # As a newcomer.

    def consider(self, letter: Envelope, sender: Contact, ours: Envelope, now: int) -> Entry | None:
        """Handle an envelope from another team. Returns that team once its model has arrived."""
        ours = ours._replace(**self._of_start())
        is_unrelated = self.refuses(letter, sender, ours)
        if is_unrelated or not outranks(letter, ours):
            self.is_awaited |= self.start is not None and not is_unrelated
            if self._source is sender:
                self._source = None
            if self._asked and self._asked.contact is sender:
                self._asked = None
                self._asking = PIECE_TIMEOUT_TICKS
            return None
        self._outranked_until = now + CONNECT_TIMEOUT_TICKS
        begun = self._download
        if begun and begun.sender == sender.id and begun.team != letter.team:
            self._asked = None  # the sender has changed its team
        is_piece = letter.says == WELCOME and begun is not None and begun.team == letter.team
        if begun and is_piece and begun.sender == sender.id:
            return self._take_piece(begun, letter, sender, now)
        if self._asked is None and letter.says != BYE:
            if begun is None or begun.team != letter.team:
                begun = self._own.download(letter.team)
                self._download = begun
            is_first = begun.sender is None
            self._asking = (
                PIECE_TIMEOUT_TICKS
                if is_first
                else min(2 * self._asking, LONGEST_PIECE_TIMEOUT_TICKS)
            )
            self._asked = _Asked(sender, deadline=now + self._asking)
            self._say(sender, JOIN, part=begun.ask(sender.id))
        return None

    def _take_piece(
        self, begun: Download, letter: Envelope, sender: Contact, now: int
    ) -> Entry | None:
        assert letter.message is not None
        if not letter.part:
            self._digests = digests_in(letter)
            if differences := frozen_differences(self._own.frozen_digests(), self._digests):
                self._give_way(sender, _other_terms(differences), is_newcomer=True)
                return None
        self._asked = _Asked(sender, deadline=now + self._asking)
        self._source = sender
        for number in begun.take(letter.part, letter.message):
            self._say(sender, JOIN, part=number)
        self._shared.pieces = max(self._shared.pieces, begun.arrived)
        return self._entry(begun, letter) if begun.is_complete else None

    def _entry(self, complete: Download, welcome: Envelope) -> Entry:
        try:
            progress, rows = progress_table.parse(welcome.description.get(TEXT, ""))
        except ValueError:  # the sender is faulty
            progress = welcome.progress
            rows = []
        vectors, carried = complete.result()
        count = len(self._own.layout.fragments)
        state = Snapshot(
            schema=self._own.schema,
            progress=progress,
            round=welcome.round,
            fragments=vectors[:count],
            momentum=vectors[count:],
            carried=carried,
            digests=self._digests,
            origin=welcome.description.get(ORIGIN, ""),
            training=Training.of_welcome(welcome),
        )
        return Entry(welcome.team, state, rows, welcome)

    # As a member.

    def welcome(self, newcomer: Contact, number: int, runner: Runner, rows: str, now: int) -> None:
        """Send a piece of the model. rows: the progress table."""
        newcomer.is_welcomed = True
        self.served_at = now
        if newcomer.carried is None:
            newcomer.carried = self._own.carried()
        carried = newcomer.carried
        vectors = [*runner.common, *runner.momentum]
        piece = download.piece_of(vectors, carried, number)
        if piece is None:
            return
        if download.is_last(vectors, carried, number) or not carried:
            newcomer.carried = None
        digests = {} if number else self._own.frozen_digests()
        history = json.dumps(self.training.history)
        self._say(
            newcomer,
            WELCOME,
            addresses=self._peer_table.addresses(runner.view),
            description={**digests, TEXT: rows, ORIGIN: self.origin, HISTORY: history},
            part=number,
            message=Message(
                kind=0, source=0, target=0, cycle=0, tick=0, payload=piece, number=len(carried)
            ),
        )

    # Strangers.

    def _of_start(self) -> dict[str, Any]:
        """The fields that a member without a team leaves out of its envelopes."""
        if self.start is None:
            return {}
        number, source, _ = self.training
        return {"progress": self.start.progress, "training": number, "source": source}

    def refuses(self, letter: Envelope, sender: Contact, ours: Envelope) -> bool:
        """Whether the sender has an unrelated training. Both sides then tell their users."""
        if not are_unrelated(letter, ours):
            return False
        if sender.id not in self._warned:
            self._say(sender, BYE, **self._of_start())
        own = f"the one from {self._folder}" if self._folder else "this member's"
        why = (
            f"has a training of {letter.progress} steps that is unrelated to {own}, which has "
            f"{ours.progress} (to continue either one, restart the members of the other with new "
            "checkpoint folders)"
        )
        # A model that is in no folder would end with its loop.
        is_newcomer = self._folder is not None and _is_older(letter, ours)
        self._give_way(sender, why, is_newcomer)
        return True

    def meet_stranger(self, letter: Envelope, sender: Contact, ours: Envelope) -> None:
        """Handle a member with another model or other options, or a hub that has none yet."""
        sender.is_live = False
        schema = self._own.schema
        if letter.mark == BLANK and options.has_protocol(letter.description):
            self._say(sender, TERMS, description={TEXT: schema.as_json()})
        elif letter.says == HELLO and ours.team:
            # Earlier releases cannot read a head with these fields.
            later = {"progress": 0, "speed": 0, "training": 0, "source": 0}
            self._say(sender, REFUSAL, description=schema.description, **later)
        elif letter.says == REFUSAL and letter.mark == BLANK and TEXT in letter.description:
            why = options.printable(letter.description[TEXT])
            self._give_way(sender, f"is a hub that refuses: {why}", is_newcomer=not ours.team)
        elif letter.says == REFUSAL:
            differences = options.differences(schema.description, dict(letter.description))
            self._give_way(
                sender, _other_terms(differences), _is_older(letter, ours), letter.description
            )

    def _give_way(
        self, sender: Contact, why: str, is_newcomer: bool, theirs: Mapping[str, str] | None = None
    ) -> None:
        """Of two members that differ, the newcomer gives way. theirs: the other's description."""
        text = f"the peer at {sender.address} {why}"
        if is_newcomer and not (self.stays or self._peer_table.live()):
            if theirs is None:
                raise UsageError(text)
            raise SchemaMismatch(text).between(self._own.schema.description, theirs)
        if sender.id not in self._warned:
            self._warned.add(sender.id)
            LOG.warning("%s; it is left out", text)


def _other_terms(differences: str) -> str:
    return f"has another model or options: {differences}"
