"""Random input for the streamed round. Each function raises if it is handled wrongly."""

from __future__ import annotations

import functools
import random
from collections.abc import Mapping
from typing import Literal, get_args, get_origin, get_type_hints

import numpy as np
from support.peer.round.round_parts import PLANNER, floats, fragment_of, trainer, view_of

from healmpi.peer.round.encoding import decode, encode
from healmpi.peer.round.events import Outgoing
from healmpi.peer.round.heads import NO_HEAD
from healmpi.peer.round.messages import Heartbeat, Message, Replay, State
from healmpi.peer.round.newcomer import Newcomer
from healmpi.peer.round.node import RoundNode
from healmpi.peer.round.outbox import Steps

NUMBERS = (0, 0, 0, 1, 1, 1, 2, 2, 3, 2**60 - 1)
SCRAPS = (b"", b"-1", b"1.5", b"null", b"true", b"[]", b"{}", b'"a"', b"9" * 30, b"\xff", b"[" * 99)

fields_of = functools.cache(get_type_hints)


def drawn(rng, annotation, numbers=NUMBERS):
    """A random value of this type."""
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    draw = functools.partial(drawn, rng, numbers=numbers)
    if annotation is int:
        return rng.choice(numbers)
    if annotation is bool:
        return rng.random() < 0.5
    if annotation is Message:
        return draw(rng.choice(arguments))
    if annotation is np.ndarray:
        values = rng.choices((0, 1, -2, 5, np.nan, np.inf), k=rng.choice((0, 1, 2, 2, 2, 3)))
        return floats(*values).view(np.uint8)
    if origin is Literal:
        return rng.choice((arguments[0], rng.choice(arguments)))
    if origin is tuple:
        return tuple(draw(arguments[0]) for _ in range(rng.randrange(3)))
    if origin is Mapping:
        return {draw(int): draw(arguments[1]) for _ in range(rng.randrange(3))}
    return annotation(*map(draw, fields_of(annotation).values()))


def bytes_of(messages):
    return b"".join(encode(messages))


def framed(text, arrays=b""):
    text += b" " * (-len(text) % 4)
    return len(text).to_bytes(4, "little") + text + arrays


def damaged_batches(seed):
    """A batch comes back as it was. A damaged one raises ValueError, or is another valid batch."""
    rng = random.Random(seed)
    messages = [drawn(rng, Message) for _ in range(3)]
    data = bytes_of(messages)
    assert repr(decode(data)) == repr(messages)
    end = 4 + int.from_bytes(data[:4], "little")
    for _ in range(10):
        place = rng.randrange(4, end)
        text = data[4:place] + rng.choice(SCRAPS) + data[place + rng.randrange(3) : end]
        for damaged in framed(text, data[end:]), data[:place] + rng.randbytes(4):
            try:
                read = decode(damaged)
            except ValueError:
                continue
            assert repr(decode(bytes_of(read))) == repr(read)


def odd_messages(seed):
    """No message of the right types makes a node raise, or send what others cannot read."""
    rng = random.Random(seed)
    fragments = [fragment_of(0, 0, index=index, buffers=index) for index in range(2)]
    node = RoundNode(trainer(1), fragments, PLANNER, 0)
    node.set_live([0, 2], 0)
    node.receive(2, Heartbeat(trainer(2), 1, 0), 0)
    if rng.random() < 0.5:
        node.receive(0, view_of(0, 1, 2, number=2, hubs=(1, 0)), 0)
    for now in range(0, 6_000_000, 150_000):
        fragment = rng.choice(fragments)
        message = drawn(rng, Message, (*NUMBERS, fragment.head.id, fragment.head.id))
        if isinstance(message, State):
            message = message._replace(momentum=fragment.state.momentum)
        node.receive(rng.choice((0, 2, 3)), message, now)
        node.serve(9, message)
        node.take_steps(fragment.index, Steps(floats(1, 1), floats(0, 0), 10), now)
        node.seal(lambda index: 0.5, now)
        decode(bytes_of([event.message for event in node.run(now) if isinstance(event, Outgoing)]))
        assert np.isfinite(fragment.values).all()


def odd_answers(seed):
    """The same holds for a newcomer."""
    rng = random.Random(seed)
    fragments = [fragment_of(0, 0, index=index, buffers=index) for index in range(2)]
    for fragment in fragments:
        fragment.head = NO_HEAD
    newcomer = Newcomer(fragments, [1, None], scale=rng.choice((1, 10**6)))
    newcomer.may_round = True
    for now in range(0, 6_000_000, 150_000):
        kind = rng.choice((Message, State, Replay))
        newcomer.receive(rng.choice((0, 2)), [drawn(rng, kind)], now)
        newcomer.review()
        decode(bytes_of([message for _, message in newcomer.take_outgoing()]))
        assert all(len(fragment.values) == 2 for fragment in fragments)
