"""What peers send each other: four bytes for the length of a head, the head, and maybe a message.

The head is JSON, padded to a multiple of four bytes. The message has the format of
transport/wire.py, with the position in the run's kinds in place of its kind.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from healmpi.files.nesting import parse_json
from healmpi.messages import Message
from healmpi.transport import wire
from healmpi.transport.wire import WireError

VERSION = 1

SAYINGS = range(13)
HELLO, ANSWER, JOIN, WELCOME, REFUSAL, BYE, NODE, WHO, HERE, ROLL, ASK, TERMS, INVITATION = SAYINGS
"""What an envelope says.

- HELLO: asks for an ANSWER, which repeats its stamp
- JOIN: asks for a WELCOME, whose message has one piece of the model (download.py). Its `number`
  counts the bytes for BorrowedModel.load_carried
- REFUSAL: the answer to a peer with another model or other options
- BYE: the sender leaves
- NODE: it has a message from node to node
- WHO: has the address that was called, and asks for a HERE, which repeats it
- ROLL: what the sender knows of all members (progress_table.py). Its `part` says what it asks for
- ASK: asks for a ROLL, and is no sign of life (status.py)
- TERMS: tells a hub whose mark is BLANK what the team trains (hub_bootstrap.py)
- INVITATION: from a hub that has no model. The receiver may found a team
"""

FOR_NOTHING, FOR_ROLL, FOR_VERSIONS = range(3)
"""What a ROLL asks for. The last is answered by a progress table with VERSIONS."""

BLANK = ""

TEXT = "text"
"""In a description, the key of the JSON of a progress table or of terms, or of why a hub refuses."""

ORIGIN = "origin"
"""In a description, the key of the team's origin (origin.py)."""

VERSIONS = "versions"
"""In a description, the key of how new the sender's model is (replica_versions.py)."""

HISTORY = "history"
"""In a description, the key of the JSON of its training's history (training_history.py)."""

LENGTH_BYTES = 4
"""Those before the head, which say how long it is."""

ALIGNMENT = 4
"""A head is padded to a multiple of this, so that the float32 after it can be used in place."""

LONGEST_HEAD = 2**22
MOST_ADDRESSES = 1024
LAST_CYCLE = 2**30
LARGEST = 2**60 - 1


class Envelope(NamedTuple):
    """Times are in microseconds.

    - says: one of SAYINGS
    - sender: its address
    - mark: see options.py:schema_hash_of
    - team: when the team was founded, by its founder's clock; 0: the sender has none yet
    - age: how long ago that was
    - round, cycle: those of the sender
    - work: see Runner.work
    - has_finished: its loop has ended
    - stamp: when a HELLO was sent, by its sender's clock. In a NODE: see Runner.lag
    - addresses: of other peers, such as those whose ids are in the message
    - description: that of the sender, in a REFUSAL; its frozen digests, in a WELCOME; what a peer
      shows at its end (final_agreement.py), in a HELLO or BYE
    - part: the position of a NODE, which tells its fragment (fragment.py); the piece in a JOIN or WELCOME
    - progress, speed: the steps of the sender's team, so far and in a second
    - training, source: the id of its training, and where it has its state from (training_history.py)
    """

    says: int
    sender: str
    mark: str
    team: int = 0
    age: int = 0
    round: int = 0
    cycle: int = 0
    work: int = 0
    has_finished: bool = False
    stamp: int = 0
    addresses: Sequence[str] = ()
    description: Mapping[str, str] = {}
    part: int = 0
    progress: int = 0
    speed: int = 0
    training: int = 0
    source: int = 0
    message: Message | None = None

    def within_limits(self) -> Envelope:
        """A peer counts on from the numbers of others. A huge one must not silence it for good."""
        if max(self.age, self.round, self.speed) <= LARGEST and self.cycle <= LAST_CYCLE:
            return self
        return self._replace(
            age=min(self.age, LARGEST),
            round=min(self.round, LARGEST),
            cycle=min(self.cycle, LAST_CYCLE),
            speed=min(self.speed, LARGEST),
        )


TYPES = [
    int,
    int,
    str,
    str,
    int,
    int,
    int,
    int,
    int,
    bool,
    int,
    list,
    dict,
    int,
    int,
    int,
    int,
    int,
]
"""The types in a head: VERSION, then the fields of an envelope without the message."""

ALWAYS = 13
"""Zeros after so many are left out, so that peers of all releases can tell each other why they differ."""

COMPACT_JSON = json.JSONEncoder(separators=(",", ":"))


def buffers_of(envelope: Envelope) -> tuple[Any, ...]:
    """The bytes of an envelope in a row of buffers. A vector is one of them, and is not copied."""
    fields = [VERSION, *envelope[:-1]]
    while len(fields) > ALWAYS and not fields[-1]:
        fields.pop()
    head = COMPACT_JSON.encode(fields).encode()
    head += b" " * (-len(head) % ALIGNMENT)
    length = len(head).to_bytes(LENGTH_BYTES, "little")
    message = envelope.message
    if message is None:
        return (length + head,)
    header, *payload = wire.pieces(message, message.tick)
    return length + head + header, *payload


def encode(envelope: Envelope) -> bytes:
    return b"".join(buffers_of(envelope))


def decode(buffer: Any) -> Envelope:
    """Decode any bytes. A vector in the result is a view of them. Raises WireError."""
    whole = memoryview(buffer)
    end = LENGTH_BYTES + int.from_bytes(whole[:LENGTH_BYTES], "little")
    if end > min(len(whole), LONGEST_HEAD) or end % ALIGNMENT:
        raise WireError(f"an envelope of {len(whole)} bytes cannot have a head that ends at {end}")
    envelope = _decode_head(whole[LENGTH_BYTES:end])
    has_message = end < len(whole)
    if has_message != (envelope.says in (WELCOME, NODE)):
        raise WireError("an envelope lacks its message, or has one that it should not have")
    if not has_message:
        return envelope
    _, message = wire.decode(whole[end:])
    return envelope._replace(message=message)


def _decode_head(data: memoryview) -> Envelope:
    """An envelope without its message. Raises WireError."""
    try:
        head = parse_json(str(data, "ascii"))
    except ValueError:
        raise WireError("the head of an envelope is not JSON") from None
    if (
        type(head) is not list
        or [*map(type, head)] != TYPES[: max(ALWAYS, len(head))]
        or head[0] != VERSION
    ):
        raise WireError(f"the head of an envelope is not one of version {VERSION}")
    envelope = Envelope(*head[1:])
    texts = [*envelope.addresses, *envelope.description.values()]
    if (
        envelope.says not in SAYINGS
        or envelope.cycle > LAST_CYCLE
        or len(envelope.addresses) > MOST_ADDRESSES
        or any(type(field) is int and not 0 <= field <= LARGEST for field in head)
        or any(type(text) is not str for text in texts)
    ):
        raise WireError("the head of an envelope has a value that is not allowed")
    return envelope
