"""Gathers the round's messages for one member into batches, which share an envelope."""

from collections.abc import Iterable, Iterator

from healmpi.peer.round.messages import (
    Change,
    Control,
    Correction,
    Gradient,
    Heartbeat,
    Message,
    Move,
    Pull,
    Replay,
    Shortcut,
    State,
)
from healmpi.peer.round.views import View

BATCH_BYTES = 2**18
"""A batch ends once it has about so many bytes, so that its receiver can begin to work."""

ENTRY_BYTES = 64
"""About the most that an entry or a mark takes."""


def batches_of(
    outgoing: Iterable[tuple[int, Message]], scale: float
) -> Iterator[tuple[int, list[Message]]]:
    """Yield receivers with their batches. Each has the messages of one lane, in their order.

    - scale: that of the model's layout
    """
    lanes: dict[tuple[int, bool], list[Message]] = {}
    for receiver, message in outgoing:
        lanes.setdefault((receiver, isinstance(message, Control)), []).append(message)
    for (receiver, _), messages in lanes.items():
        batch: list[Message] = []
        size = 0
        for message in messages:
            if size >= BATCH_BYTES:
                yield receiver, batch
                batch = []
                size = 0
            batch.append(message)
            size += _size_of(message, scale)
        yield receiver, batch


def members_in(batch: Iterable[Message]) -> Iterator[int]:
    """The ids whose addresses the receiver of a batch may need."""
    for message in batch:
        if isinstance(message, Heartbeat):
            yield message.leader
        elif isinstance(message, View):
            yield from message.hubs
            yield from message.authors


def _size_of(message: Message, scale: float) -> int:
    match message:
        case Change() | Gradient() | Correction():
            return round(scale * len(message.payload))
        case Move():
            return round(scale * len(message.payload)) + ENTRY_BYTES * len(message.entries)
        case Pull():
            return ENTRY_BYTES * len(message.head.marks)
        case Shortcut():
            return round(scale * len(message.payload)) + ENTRY_BYTES * len(message.head.marks)
        case Replay():
            return sum(_size_of(move, scale) for move in message.moves)
        case State():  # its values are used in place, and would keep the whole batch in memory
            return BATCH_BYTES
    return ENTRY_BYTES
