"""Random input for all that a peer decodes. Each function raises if the peer handles it wrongly.

tests/peer/protocol/test_fuzzed_input.py uses a few seeds, and peer_soak.py new ones all the time.
"""

from __future__ import annotations

import contextlib
import functools
import json
import random
import time
import zlib
from collections.abc import Mapping
from typing import Any, Literal, get_args, get_origin, get_type_hints

import numpy as np
from support.peer.checkpoint.checkpoint_fuzz import folders
from support.peer.peers import DEADLINE_S, free_address
from support.peer.protocol.key_fuzz import key_files, notes, revocation_files, team_files
from support.peer.protocol.peer_network import SIZE, Network
from support.peer.protocol.result_fuzz import ends, results_for_hubs, results_for_peers
from support.peer.training.observed_models import Odd

from healmpi.messages import LOST, Message
from healmpi.peer.hub_limits import plan_for
from healmpi.peer.protocol import wire_format
from healmpi.peer.protocol.membership import access_log, progress_table
from healmpi.peer.protocol.messages import Header
from healmpi.peer.protocol.origin import are_alike
from healmpi.peer.protocol.schema import Schema
from healmpi.peer.protocol.serializer import (
    END,
    HISTORY,
    ORIGIN,
    TEXT,
    VERSIONS,
    deserialize,
    serialize,
)
from healmpi.peer.protocol.wire_format import Code, Frame
from healmpi.peer.round import messages as round_messages
from healmpi.peer.status import status_of
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.transport.tcp.address import Address
from healmpi.transport.tcp.framing import HEADER
from healmpi.transport.tcp.links import Links
from healmpi.transport.wire import WireError

IDS = (0, 1, 2, 3, -1, 1000, 2**30, 2**31 - 1, -(2**31))
NUMBERS = (*IDS, 2**31, 2**32, 2**33, 2**60 - 1, 2**60, 2**63 - 1, -(2**63))
COUNTS = tuple(number for number in NUMBERS if 0 <= number < 2**60)
JSON = (*NUMBERS, 10**400, 0.5, float("nan"), None, True, "", "\ud800", [], [[]], {}, {"": 1})


def everything(seed: int) -> None:
    of_keys = key_files, team_files, revocation_files, notes, access_logs
    of_states = schema, folders, carried, ends, results_for_peers, results_for_hubs
    for fuzz in (envelopes, pieces, contents, progress_tables, *of_states, *of_keys):
        try:
            fuzz(random.Random(seed))
        except Exception as error:
            error.add_note(f"repeat: peer_fuzz.{fuzz.__name__}(random.Random({seed}))")
            raise


def _payload(rng: random.Random) -> object:
    ids = tuple(rng.choices(IDS, k=rng.randrange(8)))
    length, value = rng.choice((0, 1, SIZE // 2, SIZE, SIZE + 1)), rng.choice((0, np.nan, 3e38))
    return rng.choice((None, LOST, ids, ids, np.full(length, value, np.float32)))


def any_of(annotation: Any, rng: random.Random) -> Any:
    """A random value of a type that occurs in the messages of the streamed round."""
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if annotation is int:
        return rng.choice(COUNTS)
    if annotation is bool:
        return rng.random() < 0.5
    if annotation is np.ndarray:
        length = rng.choice((0, 1, SIZE // 4, SIZE, SIZE + 1))
        return np.full(length, rng.choice((0, np.nan, 3e38)), np.float32).view(np.uint8)
    if origin is Literal:
        return rng.choice(arguments)
    if origin is tuple:
        return tuple(any_of(arguments[0], rng) for _ in range(rng.randrange(3)))
    if origin is Mapping:
        return {rng.choice(COUNTS): any_of(arguments[1], rng) for _ in range(rng.randrange(3))}
    return annotation(*(any_of(field, rng) for field in _fields_of(annotation).values()))


_fields_of = functools.cache(get_type_hints)


def _batch(rng: random.Random) -> list[round_messages.Message]:
    classes = rng.choices(get_args(round_messages.Message), k=rng.randint(1, 3))
    return [any_of(chosen, rng) for chosen in classes]


def envelopes(rng: random.Random, count: int = 1000) -> None:
    """Damaged bytes are rejected with WireError, or give an envelope that can be encoded again."""
    for _ in range(count):
        code = rng.choice([*Code, Code.BATCH, Code.BATCH])
        batch = _batch(rng) if code == Code.BATCH else ()
        has_message = code in (Code.ROUND, Code.PIECE)
        message = Message(1, 2, 3, 4, 5, _payload(rng), 6) if has_message else None
        header = rng.choice(
            (Header("a", "hash"), Header("a", "", 1, stage=2, plan=3, changes_in=4))
        )
        texts = rng.choice(({}, {ORIGIN: "[0, 1]", END: "{}"}))
        data = _bytes_of(Frame(code, header, 0, ["b"], texts, 0, message, batch))
        assert _bytes_of(wire_format.decode(data)) == data
        intact = 0
        if batch and rng.random() < 0.8:  # a batch begins like a frame, with a length and a list
            intact = 4 + int.from_bytes(data[:4], "little")
        damaged = data[:intact] + _damaged(data[intact:], rng)
        with contextlib.suppress(WireError):
            again = b"".join(serialize(deserialize(damaged)))
            assert b"".join(serialize(deserialize(again))) == again


def _damaged(data: bytes, rng: random.Random) -> bytes:
    end, at = 4 + int.from_bytes(data[:4], "little"), rng.randrange(len(data))
    text = data[4:end]
    fields = _altered(json.loads(text if text.startswith(b"[") else zlib.decompress(text)), rng)
    head = rng.choice([json.dumps(fields).encode()] * 6 + [b"[" * 10**4, b"9" * 10**4])
    head += b" " * (-len(head) % 4)
    return rng.choice(
        (
            len(head).to_bytes(4, "little") + head + data[end:],
            data[:at],
            data[:at] + rng.randbytes(1) + data[at + 1 :],
            data[: end + 1] + rng.randbytes(3) + data[end + 4 :],
            data[:at] + rng.randbytes(rng.randrange(9)) + data[at:],
            rng.randbytes(rng.randrange(80)),
        )
    )


def pieces(rng: random.Random, count: int = 1000) -> None:
    """Among odd frames a whole message still arrives, and none is too large or has a gap."""
    address = Address.parse(free_address())
    links = Links(address, b"secret", DEADLINE_S, largest=SIZE)
    lengths = (0, 0, 1, 2, 3, SIZE, SIZE + 1)

    def receive() -> memoryview:
        deadline = time.monotonic() + DEADLINE_S
        while (message := links.receive()) is None:
            assert time.monotonic() < deadline
            links.wait(0.1)
        return message

    with contextlib.closing(links):
        links.send(address, b"first")
        caller = links._outgoing[address][0].sender
        expected = [b"first"]
        for _ in range(count):
            length = rng.choice((*lengths, 2**40, 2**64 - 1))
            frames = [rng.randbytes(rng.choice(lengths)) for _ in range(rng.randint(1, 3))]
            caller.send_multipart([HEADER.pack(length) + frames[0], *frames[1:]])
            if sum(map(len, frames)) == length <= SIZE:
                expected.append(b"".join(frames))
            caller.send_multipart([rng.randbytes(rng.randrange(HEADER.size)), *frames[1:]])
        caller.send(HEADER.pack(4) + b"last")
        for message in (*expected, b"last"):
            assert receive() == message


def contents(rng: random.Random) -> None:
    """Members go on, with models of the right size, if well-formed envelopes have odd contents."""
    elected = {"run": {"algorithm": "heal"}, "elevator": {"hub_count": 2}}
    options = rng.choice(({}, {}, {"rule": {"codec": "int4"}}, elected))
    network = Network(options, fragments=rng.choice((1, 4)))
    share = rng.choice((0.03, 0.1, 0.3))

    def alter(data: bytes) -> bytes:
        return _bytes_of(_odd(wire_format.decode(data), rng)) if rng.random() < share else data

    for number in range(4):
        network.add(number, [0][:number], listens=number < 3)
    network.add_hub(4, [0])
    network.run(2)
    network.alter = alter
    network.add_hub(5, [0])
    network.run(6)
    assert all(model.shape == (SIZE,) for model in network.models.values())


def carried(rng: random.Random, count: int = 200) -> None:
    """A damaged carried state is loaded, or rejected with ValueError."""
    model = BorrowedModel(Odd())
    model.module.advance(3.0)
    model.read()
    whole = model.carried()
    for _ in range(count):
        place = rng.randrange(len(whole))
        rest = whole[place + rng.randrange(3) :]
        damaged = whole[:place] + rng.randbytes(rng.randrange(3)) + rest
        with contextlib.suppress(ValueError):
            BorrowedModel(Odd()).load_carried(damaged)


def progress_tables(rng: random.Random, count: int = 1000) -> None:
    """A damaged progress table is rejected with ValueError, or can be merged, passed on and shown."""
    own = progress_table.ProgressTable("a", 1, 0, 0)
    for now_ms in range(count):
        text = json.dumps(
            _altered([7, [*progress_table.Row("b", rng.randrange(3), now_ms), 5]], rng)
        )
        assert are_alike("1 2", text)
        try:
            heard = progress_table.parse(text)
        except ValueError:
            continue
        own.merge(*heard, now_ms)
        total, rows = progress_table.parse(own.as_json(now_ms))
        assert (
            str(status_of("a", total, 0, progress_table.present(rows)))
            .replace("\n", "")
            .isprintable()
        )


def access_logs(rng: random.Random, count: int = 1000) -> None:
    """A damaged access log is rejected with ValueError, or can be shown."""
    for _ in range(count):
        text = json.dumps(_altered([["download", "ada", "a text", 2, 5]], rng))
        try:
            summaries = access_log.parse(text)
        except ValueError:
            continue
        assert str(status_of("a", 0, 0, [], summaries)).replace("\n", "").isprintable()


def schema(rng: random.Random, count: int = 200) -> None:
    """A damaged schema is rejected with ValueError, or describes a model within the hub's limit."""
    options = {"rule": {"codec": "int8", "average": "mean"}, "run": {"nodes": 8}}
    whole = Schema(
        {"a": "b"}, options, {"weight": [10, 3], "mean": [3]}, {"tied": "weight"}, 3, 12, 2
    )
    for _ in range(count):
        try:
            damaged = Schema.from_json(json.dumps(_altered(whole._asdict(), rng)))
            plan_for(damaged, SIZE)
        except ValueError:
            continue
        assert all(0 <= start < stop <= SIZE for start, stop in damaged.layout().fragments)


def _altered(tree: object, rng: random.Random) -> object:
    """A copy of plain data with an odd value at any depth."""
    if not (isinstance(tree, list | dict) and tree) or rng.random() < 0.1:
        return rng.choice(JSON)
    copy = tree.copy()
    place = rng.choice([*copy] if isinstance(copy, dict) else range(len(copy)))
    copy[place] = _altered(copy[place], rng)
    return copy


def _with_odd_field(value: Any, annotation: Any, rng: random.Random) -> Any:
    """A copy of a message of the streamed round, with a random value at any depth."""
    if not (isinstance(value, tuple | dict) and value) or rng.random() < 0.1:
        return any_of(annotation, rng)
    if isinstance(value, dict):
        key = rng.choice([*value])
        return value | {key: _with_odd_field(value[key], get_args(annotation)[1], rng)}
    if type(value) is tuple:
        place = rng.randrange(len(value))
        odd = _with_odd_field(value[place], get_args(annotation)[0], rng)
        return (*value[:place], odd, *value[place + 1 :])
    name, field = rng.choice([*_fields_of(annotation).items()])
    return value._replace(**{name: _with_odd_field(getattr(value, name), field, rng)})


def _odd_batch(
    batch: list[round_messages.Message], rng: random.Random
) -> list[round_messages.Message]:
    if rng.random() < 0.2:
        return batch + _batch(rng)
    place = rng.randrange(len(batch))
    batch[place] = _with_odd_field(batch[place], type(batch[place]), rng)
    return batch


def _of_other_stage(frame: Frame, rng: random.Random) -> Frame:
    """With an odd field about stages, and maybe as a piece of a result or a request for one."""
    odd = {rng.choice(("trial", "stage", "plan", "changes_in")): rng.choice(NUMBERS)}
    header = frame.header._replace(schema_hash=rng.choice((frame.header.schema_hash, "")), **odd)
    texts = {ORIGIN: rng.choice(("[0, 0]", "[0, 1]", "")), END: rng.choice(("", "{}"))}
    values = Message(
        0, 0, 0, 0, 0, np.zeros(rng.choice((0, SIZE)), np.float32), rng.choice(NUMBERS)
    )
    return rng.choice(
        (
            frame._replace(header=frame.header._replace(**odd)),
            Frame(Code.PIECE_REQUEST, header, part=rng.choice(COUNTS)),
            Frame(Code.PIECE, header, texts=texts, part=rng.randrange(2), message=values),
        )
    )


def _bytes_of(frame: Frame) -> bytes:
    return b"".join(wire_format.buffers_of(frame))


def _odd(frame: Frame, rng: random.Random) -> Frame:
    message = frame.message
    if frame.batch and rng.random() < 0.9:
        return frame._replace(batch=_odd_batch([*frame.batch], rng))
    if TEXT in frame.texts and frame.code != Code.SCHEMA and rng.random() < 0.5:
        text = json.dumps(_altered(json.loads(frame.texts[TEXT]), rng))
        return frame._replace(texts={TEXT: text, HISTORY: text, VERSIONS: text})
    if rng.random() < 0.2:
        return _of_other_stage(frame, rng)
    if message is None or rng.random() < 0.1:
        counts = "team", "age", "round", "cycle", "work", "stamp", "part", "progress", "speed"
        field = rng.choice((*counts, "training", "source", "sender", "addresses"))
        texts = rng.choices(("", "x", "0", "1", "3~", "99"), k=2)
        value = {"sender": texts[0], "addresses": texts}.get(field, rng.choice(NUMBERS))
        if field in Header._fields:
            return frame._replace(header=frame.header._replace(**{field: value}))
        return frame._replace(**{field: value})
    changes = [
        {"kind": rng.randrange(12)},
        {"cycle": rng.choice(IDS)},
        {"number": rng.choice(NUMBERS)},
        {"number": message.number & 2**32 - 1 | rng.choice(IDS) << 32},
        {"payload": _payload(rng)},
    ]
    if type(message.payload) is tuple and (ids := [*message.payload]):
        ids[rng.randrange(len(ids))] = rng.choice(IDS)
        changes += [{"payload": tuple(ids)}] * 3
    return frame._replace(message=message._replace(**rng.choice(changes)))
