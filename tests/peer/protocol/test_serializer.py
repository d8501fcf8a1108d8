"""Each message has the bytes that wire_format.py describes, and other bytes are rejected."""

import json
import typing

import numpy as np
import pytest

from healmpi.messages import Message
from healmpi.peer.protocol import messages
from healmpi.peer.protocol.messages import Envelope, Header
from healmpi.peer.protocol.serializer import deserialize, serialize
from healmpi.peer.round import messages as round_messages
from healmpi.peer.round.heads import Entry
from healmpi.transport import wire
from healmpi.transport.wire import WireError

HEAD = [
    1,
    0,
    "a",
    "hash",
    2,
    3,
    4,
    5,
    6,
    True,
    7,
    ["b"],
    {"c": "d"},
    0,
    8,
    9,
    10,
    11,
    12,
    13,
    14,
    15,
]

FRAMES = [
    (messages.Hello(7, ["b"], {"": "x"}), "hash", 0, [7, ["b"], {"": "x"}]),
    (messages.SchemaRequest({"a": "b"}), "", 0, [0, [], {"a": "b"}]),
    (messages.HelloReply(7), "hash", 1, [7, [], {}]),
    (messages.PieceRequest(3), "hash", 2, [0, [], {}, 3]),
    (messages.Refusal({"text": "b"}), "hash", 4, [0, [], {"text": "b"}]),
    (messages.Refusal({"a": "b"}), "", 4, [0, [], {"a": "b"}]),
    (messages.SchemaRejection("why"), "", 4, [0, [], {"text": "why"}]),
    (messages.Goodbye({"": "x"}), "hash", 5, [0, [], {"": "x"}]),
    (messages.AddressRequest("b"), "hash", 7, [0, ["b"], {}]),
    (messages.AddressReply("b"), "hash", 8, [0, ["b"], {}]),
    (messages.ProgressReport("[0]"), "hash", 9, [0, [], {"text": "[0]"}]),
    (messages.ProgressRequest("[0]"), "hash", 9, [0, [], {"text": "[0]"}, 1]),
    (messages.VersionsRequest("[0]"), "hash", 9, [0, [], {"text": "[0]"}, 2]),
    (messages.VersionsReply("[0]", "4"), "hash", 9, [0, [], {"text": "[0]", "versions": "4"}]),
    (
        messages.StatusReply("[0]", "5"),
        "hash",
        9,
        [0, [], {"the version of the protocol": "5", "text": "[0]", "access": "[]"}],
    ),
    (messages.StatusRequest(), "", 10, [0, [], {}]),
    (messages.SchemaReply("{}"), "hash", 11, [0, [], {"text": "{}"}]),
    (messages.Invitation(), "hash", 12, [0, [], {}]),
]


def framed(fields, message=None):
    head = json.dumps(fields, separators=(",", ":")).encode()
    while len(head) % 4:
        head += b" "
    tail = b"".join(wire.pieces(message, message.tick)) if message else b""
    return len(head).to_bytes(4, "little") + head + tail


def short_head(code, fields, schema_hash="hash"):
    return [1, code, "a", schema_hash, 0, 0, 0, 0, 0, False, *fields]


def bytes_of(envelope):
    return b"".join(serialize(envelope))


@pytest.mark.parametrize(("body", "schema_hash", "code", "fields"), FRAMES)
def test_a_message_has_its_documented_frame(body, schema_hash, code, fields):
    envelope = Envelope(Header("a", schema_hash), body)
    data = framed(short_head(code, fields, schema_hash))
    assert bytes_of(envelope) == data
    assert deserialize(data) == envelope


def test_no_class_of_message_is_untested():
    tested = {type(body) for body, *_ in FRAMES}
    tested |= {messages.Piece, messages.RoundMessage, messages.Batch}
    assert tested == {*typing.get_args(messages.Body)}


def test_a_piece_and_a_round_message_follow_their_heads():
    values = np.array([1.5], np.float32)
    texts = {"w": "digest", "text": "[0]", "origin": "o", "history": "[]"}
    piece = messages.Piece(2, values, 12, ["b"], {"w": "digest"}, "[0]", "o", "[]")
    inner = Message(1, 2, 3, 4, 5, (6, 7), 8)
    for body, data in (
        (piece, framed(short_head(3, [0, ["b"], texts, 2]), Message(0, 0, 0, 0, 0, values, 12))),
        (messages.RoundMessage(inner, ["b"]), framed(short_head(6, [0, ["b"], {}]), inner)),
    ):
        assert bytes_of(Envelope(Header("a", "hash"), body)) == data
        assert deserialize(data).body == body


def test_a_batch_has_a_list_of_its_messages_and_then_their_arrays():
    payload = np.frombuffer(b"abcd", np.uint8)
    move = round_messages.Move(1, 2, 3, 5, (Entry(6, 7, 8, 13, 14, True),), 9, "none", payload, 10)
    batch = messages.Batch([move, round_messages.Call(11, 12)], ["b"])
    rows = [[6, [1, 2, 3, 5, [[6, 7, 8, 13, 14, True]], 9, "none", 4, 10]], [3, [11, 12]]]
    data = framed(short_head(13, [0, ["b"], {}])) + framed(rows) + b"abcd"
    assert bytes_of(Envelope(Header("a", "hash"), batch)) == data
    assert bytes_of(deserialize(data)) == data


def test_the_messages_of_a_batch_have_their_documented_numbers():
    names = "Heartbeat Handover View Call Position Change Move Poll PollReply Pull Fetch State"
    names += " GradientRequest Gradient Correction Ping Shortcut Replay"
    assert [kind.__name__ for kind in typing.get_args(round_messages.Message)] == names.split()


@pytest.mark.parametrize(
    ("rows", "arrays"),
    [
        ([], b""),
        ([[12, []]], b""),
        ([[3, [1]]], b""),
        ([[3, [1, -1]]], b""),
        ([[3, [1, 2]]], b"abcd"),
    ],
    ids=["empty", "unknown class", "missing field", "negative", "further bytes"],
)
def test_a_malformed_batch_is_rejected(rows, arrays):
    with pytest.raises(WireError):
        deserialize(framed(short_head(13, [0, [], {}])) + framed(rows) + arrays)


def test_texts_that_a_frame_lacks_are_empty():
    values = np.ones(1, np.float32)
    piece = framed(short_head(3, [0, [], {}]), Message(0, 0, 0, 0, 0, values, 0))
    assert deserialize(piece).body == messages.Piece(0, values, 0, [], {}, "", "", "")
    assert deserialize(framed(short_head(9, [0, [], {}]))).body == messages.ProgressReport("")
    assert deserialize(framed(short_head(11, [0, [], {}]))).body == messages.SchemaReply("")


def test_the_header_surrounds_the_fields_of_the_message():
    envelope = deserialize(framed(HEAD))
    assert envelope.header == ("a", "hash", 2, 3, 4, 5, 6, True, 8, 9, 10, 11, 12, 13, 14, 15)
    assert bytes_of(envelope) == framed(HEAD)


@pytest.mark.parametrize(
    ("field", "limit"),
    [("age", 2**60 - 1), ("round", 2**60 - 1), ("speed", 2**60 - 1), ("cycle", 2**30)],
)
def test_a_huge_count_is_sent_as_the_largest_that_others_accept(field, limit):
    header = Header("a", "hash", **{field: limit + 1})
    arrived = deserialize(bytes_of(Envelope(header, messages.Invitation())))
    assert arrived.header == Header("a", "hash", **{field: limit})


@pytest.mark.parametrize(
    ("place", "value"),
    [
        *(
            (0, 0),
            (0, 2),
            (1, 13),
            (1, 14),
            (1, 3),
            (1, 6),
            (2, 1),
            (4, -1),
            (4, 2**60),
            (7, 2**30 + 1),
        ),
        *((9, 1), (11, [1]), (11, ["b"] * 1025), (12, {"c": 1}), (17, 0.5)),
    ],
)
def test_a_field_beyond_its_limit_is_rejected(place, value):
    with pytest.raises(WireError):
        deserialize(framed([*HEAD[:place], value, *HEAD[place + 1 :]]))


@pytest.mark.parametrize(
    "data",
    [
        *(b"", framed(HEAD)[:-1], framed(HEAD[:12]), framed([*HEAD, 0]), framed({})),
        framed(HEAD, Message(0, 0, 0, 0, 0, None, 0)),
        framed(short_head(3, [0, [], {}]), Message(0, 0, 0, 0, 0, (1, 2), 0)),
        *(framed(short_head(code, [0, [], {}])) for code in (7, 8)),
    ],
    ids=len,
)
def test_a_frame_with_too_little_or_too_much_is_rejected(data):
    with pytest.raises(WireError):
        deserialize(data)
