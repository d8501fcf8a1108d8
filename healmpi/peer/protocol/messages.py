"""The messages that members send each other, with a class for each.

A message travels in an `Envelope`, whose `Header` describes the sender. Times are ticks, which are
microseconds. serializer.py turns envelopes into bytes.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np

from healmpi.messages import Message
from healmpi.peer.round import messages as round_messages

NO_SCHEMA = ""
"""The schema hash of `healmpi status`, and of a hub that does not know its team's model yet."""

LARGEST = 2**60 - 1
"""Limit of every count in a message."""


def is_count(value: Any) -> bool:
    return type(value) is int and 0 <= value <= LARGEST


class Header(NamedTuple):
    """What the sender says about itself with every message.

    - sender: its address
    - schema_hash: of its model's shapes and its options. Members work together only if it is equal
    - team: the id of its team, which is the founder's wall time; 0: it has none yet
    - age: the ticks since that team was founded
    - round, cycle: the averages of its team, and its own count of the overlay's cycles
    - work: the ticks that others must wait for its part in a round; 0: it does not train
    - has_finished: its training loop has ended, or it has none
    - progress, speed: the steps of its team, so far and in a second
    - training, source: the id of its training, and where its state is from (training_history.py)
    - trial, stage: which training of its script it is in (peer/stages/)
    - plan: the longest of the plans that the loops of its team have shared, in steps
    - changes_in: the first step, from 1, for which a loop has ended this stage to train further
      tensors; 0: none has
    """

    sender: str
    schema_hash: str
    team: int = 0
    age: int = 0
    round: int = 0
    cycle: int = 0
    work: int = 0
    has_finished: bool = False
    progress: int = 0
    speed: int = 0
    training: int = 0
    source: int = 0
    trial: int = 0
    stage: int = 0
    plan: int = 0
    changes_in: int = 0


# Discovery and failure detection.


@dataclass(frozen=True, slots=True)
class Hello:
    """A sign of life, which asks for a `HelloReply`.

    - addresses: of other members
    - final_digests: of the model with which the sender would end (membership/final_agreement.py)
    """

    sent_at: int
    addresses: Sequence[str]
    final_digests: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class HelloReply:
    """Repeats the time of a `Hello`, whose sender so learns the round trip."""

    sent_at: int


@dataclass(frozen=True, slots=True)
class Goodbye:
    """The sender leaves, or has an unrelated training. final_digests: those that all have shown."""

    final_digests: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class AddressRequest:
    """Asks who listens at an address of `join`, which may be one end of a tunnel."""

    called: str


@dataclass(frozen=True, slots=True)
class AddressReply:
    """Says that the sender was reached at this address."""

    called: str


# Joining.


@dataclass(frozen=True, slots=True)
class PieceRequest:
    """Asks for one `Piece` of the team's state (membership/download.py)."""

    index: int


@dataclass(frozen=True, slots=True)
class Piece:
    """One piece of the team's state, as float32. snapshot.py describes that state.

    - carried_bytes: the length of the whole carried state, which follows the model
    - addresses: of other members
    - frozen_digests: of the frozen parameters, by name. Only the first piece has them, and no values
    - progress_table, history: as JSON
    - end: in the first piece of an earlier stage's result, the record of its end. The `origin` of
      such pieces names that stage (membership/other_stages.py)
    """

    index: int
    values: np.ndarray
    carried_bytes: int
    addresses: Sequence[str]
    frozen_digests: Mapping[str, str]
    progress_table: str
    origin: str
    history: str
    keeps_mean: bool = False  # as in Snapshot
    end: str = ""


@dataclass(frozen=True, slots=True)
class Refusal:
    """Answers a `Hello` with another schema hash, and describes the sender's model and options.

    A hub without a schema answers so too, and a member with its protocol sends a `SchemaReply`.
    """

    description: Mapping[str, str]


# The start of `healmpi hub`.


@dataclass(frozen=True, slots=True)
class SchemaRequest:
    """A hub asks its seeds what they train. description: names the version of its protocol."""

    description: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class SchemaReply:
    """Tells a hub the team's schema, as JSON."""

    schema: str


@dataclass(frozen=True, slots=True)
class SchemaRejection:
    """A hub cannot serve that schema, as when the model exceeds its memory."""

    reason: str


@dataclass(frozen=True, slots=True)
class Invitation:
    """A hub has no model of its own, and lets the receiver found the team."""


# Progress. Each `progress_table` is JSON (membership/progress_table.py).


@dataclass(frozen=True, slots=True)
class ProgressReport:
    """Gossips the sender's progress table."""

    progress_table: str


@dataclass(frozen=True, slots=True)
class ProgressRequest:
    """Gossips the sender's progress table, and asks for a `ProgressReport`."""

    progress_table: str


@dataclass(frozen=True, slots=True)
class VersionsRequest:
    """A member that is about to leave asks how new the receiver's copy of the model is."""

    progress_table: str


@dataclass(frozen=True, slots=True)
class VersionsReply:
    """Tells the version of each fragment of the sender's model, separated by spaces."""

    progress_table: str
    versions: str


@dataclass(frozen=True, slots=True)
class StatusRequest:
    """The question of `healmpi status`. Its sender does not become a member."""


@dataclass(frozen=True, slots=True)
class StatusReply:
    """The answer to `healmpi status`.

    - protocol: the sender's version of it
    - access_log: as JSON (membership/access_log.py)
    """

    progress_table: str
    protocol: str
    access_log: str = "[]"


# Averaging.


@dataclass(frozen=True, slots=True)
class Batch:
    """Carries messages of the streamed round. addresses: of the members that they name."""

    messages: Sequence[round_messages.Message]
    addresses: Sequence[str]


@dataclass(frozen=True, slots=True)
class RoundMessage:
    """Carries a message of another rule, or of an overlay such as Elevator.

    - message: its `kind` is the index in `Plan.kinds`
    - addresses: of the members whose ids are in the message
    """

    message: Message
    addresses: Sequence[str]


Averaging = Batch | RoundMessage

GossipMessage = ProgressReport | ProgressRequest | VersionsRequest | VersionsReply

Body = (
    (Hello | HelloReply | Goodbye | AddressRequest | AddressReply)
    | (PieceRequest | Piece | Refusal)
    | (SchemaRequest | SchemaReply | SchemaRejection | Invitation)
    | (GossipMessage | StatusRequest | StatusReply)
    | Averaging
)


class Envelope(NamedTuple):
    """One message with the description of its sender."""

    header: Header
    body: Body
