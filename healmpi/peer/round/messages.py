"""The messages of the round. Any may be lost, but those of one lane must keep their order.

A payload is bytes: the packed trained values of a fragment, and then its buffers as float32.
"""

from collections.abc import Callable
from typing import NamedTuple

import numpy as np

from healmpi.peer.round.heads import WHOLE, Entry, Head
from healmpi.peer.round.views import Codec, Profile, View

# The control lane. A View is a message too.


class Heartbeat(NamedTuple):
    """Says whom the sender follows, and the number of its view."""

    profile: Profile
    leader: int
    view: int
    is_reply: bool = False


class Handover(NamedTuple):
    """Shows a new leader the sender's last view, so that its members keep their shares."""

    view: View


class Ping(NamedTuple):
    """Asks whether a silent member can be reached."""

    is_reply: bool = False


class Call(NamedTuple):
    """A hub says that another trainer has begun the round that follows this head."""

    fragment: int
    number: int


class GradientRequest(NamedTuple):
    """A hub asks a trainer for its Gradient (control_variates.py)."""

    fragment: int


# The data lane: a round.


class Position(NamedTuple):
    """The id and number of the sender's head. As a message, it asks for the next moves."""

    fragment: int
    id: int
    number: int
    is_rounded: bool = False


class Change(NamedTuple):
    """What a member has learnt in a fragment since its last change, times its share.

    - share: of WHOLE, rounded up. The buffers in the payload are values, and still lack it
    """

    position: Position
    entry: Entry
    serial: int
    turn: int
    is_last: bool
    codec: Codec
    payload: np.ndarray
    share: int = WHOLE


class Move(NamedTuple):
    """The scaled sum of some changes, which leads from the head `parent` to the head `id`.

    - part: of WHOLE, how much of the team they stand for
    - held: the ticks for which the receiver's change has waited at the hub
    """

    fragment: int
    parent: int
    id: int
    turn: int
    entries: tuple[Entry, ...]
    part: int
    codec: Codec
    payload: np.ndarray
    held: int = 0


# The data lane: control variates. Their payloads have no buffers.


class Gradient(NamedTuple):
    """A trainer's mean gradient since its last one, and the ticks of one of its steps."""

    fragment: int
    step_time: int
    codec: Codec
    payload: np.ndarray


class Correction(NamedTuple):
    """What the receiver shall add to each of its gradients."""

    fragment: int
    codec: Codec
    payload: np.ndarray


# The data lane: recovery.


class Poll(NamedTuple):
    """Reports a client's heads. Once the reply is there, all that went before has come or is lost."""

    serial: int
    sent_at: int
    view: int
    author: int
    positions: tuple[Position, ...]


class Receipt(NamedTuple):
    """The id of a hub's head, and the serial of the last change that it has from the receiver."""

    fragment: int
    id: int
    serial: int


class PollReply(NamedTuple):
    serial: int
    sent_at: int
    receipts: tuple[Receipt, ...]


class Pull(NamedTuple):
    """A client has this head, which is not its hub's, or has only its rounded values.

    - is_rounded: its values are; a newcomer so says that rounded ones will do
    - saved_ids: of the heads whose values a newcomer may have
    """

    fragment: int
    head: Head
    is_rounded: bool = False
    saved_ids: tuple[int, ...] = ()


class Fetch(NamedTuple):
    """A hub whose head has this id wants the client's, which has further changes.

    - serial: of the client's own first one, if the hub lacks no others, and so needs no merge
    """

    fragment: int
    id: int
    serial: int = 0


class Shortcut(NamedTuple):
    """The rounded difference from the head `parent` to the hub's. Its head has an id of its own."""

    fragment: int
    parent: int
    head: Head
    codec: Codec
    payload: np.ndarray
    held: int = 0


class State(NamedTuple):
    """A head with the payload of its values, and its packed outer momentum, if any."""

    fragment: int
    head: Head
    values: np.ndarray
    momentum: np.ndarray
    held: int = 0
    is_rounded: bool = False


class Replay(NamedTuple):
    """The moves from a newcomer's saved values to this head. checksum: `id_of` the result."""

    fragment: int
    head: Head
    moves: tuple[Move, ...]
    checksum: int


Coordination = Heartbeat | Handover | View | Call
Recovery = Poll | PollReply | Pull | Fetch | State
ControlVariates = GradientRequest | Gradient | Correction
Round = Position | Change | Move
Message = Coordination | Round | Recovery | ControlVariates | Ping | Shortcut | Replay
Control = Coordination | GradientRequest | Ping

Send = Callable[[int, Message], None]
"""Queues a message for the member with this id, which may be the sender."""
