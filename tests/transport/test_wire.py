"""Encoded messages decode to the same message, and invalid bytes are rejected."""

import copy
import pickle

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from healmpi.algorithms.heal.rule import Heal
from healmpi.messages import (
    HEADER_BYTES,
    LONGEST_WAY,
    LOST,
    MODEL,
    Message,
    kind,
    kind_count,
    named,
    numbered,
)
from healmpi.overlay.elevator import topology as elevator
from healmpi.transport.wire import WireError, decode, encode

int32 = st.integers(-(2**31), 2**31 - 1)
payloads = st.one_of(
    st.none(),
    st.lists(int32, max_size=50).map(tuple),
    st.lists(st.floats(width=32), max_size=50).map(lambda values: np.array(values, np.float32)),
)
kinds = st.sampled_from((*elevator.KINDS, *Heal.kinds))
ticks, ways = (
    st.integers(0, 2**48 - 1),
    st.one_of(st.integers(0, 100), st.integers(0, LONGEST_WAY - 1)),
)
messages = st.builds(
    Message, kinds, int32, int32, int32, ticks, payloads, st.integers(-(2**63), 2**63 - 1)
)


def expected_bytes(message: Message) -> int:
    """Return the size of a message: its header, and 4 bytes for each id or float."""
    return HEADER_BYTES + (0 if message.payload is None else 4 * len(message.payload))


@given(messages, ways)
def test_a_decoded_message_equals_the_original_and_is_due_at_the_same_time(message, way):
    due = message.tick + way
    buffer = encode(message, due)
    assert len(buffer) == expected_bytes(message)
    due_there, back = decode(np.frombuffer(bytes(buffer), np.uint8))
    assert due_there == due and back.kind is message.kind is numbered(int(back.kind))
    assert back[:5] == message[:5] and back.number == message.number
    if isinstance(message.payload, np.ndarray):
        assert (
            back.payload.dtype == np.float32 and back.payload.tobytes() == message.payload.tobytes()
        )
        assert not back.payload.flags.writeable
    else:
        assert back.payload == message.payload


@given(messages, st.integers(1, 40))
def test_a_message_with_an_incomplete_value_is_rejected(message, by):
    """The number of values follows from the length, which MPI reports."""
    buffer = encode(message, message.tick + 7)
    for broken in (buffer[:-by], buffer + bytes(by)):
        if by % 4 or message.payload is None or len(broken) < HEADER_BYTES:
            with pytest.raises(WireError):
                decode(broken)
        else:
            assert expected_bytes(decode(broken)[1]) == len(broken)


def test_the_header_is_small_and_fixed():
    assert HEADER_BYTES == 32 and len(encode(Message(elevator.CACHE_REQUEST, 1, 2, 3, 4), 5)) == 32


def test_a_lost_message_is_sent_as_a_header_with_this_mark():
    message = Message(MODEL, 1, 2, 3, 4, LOST, 5)
    buffer = encode(message, 9)
    assert len(buffer) == HEADER_BYTES and decode(buffer) == (9, message)


# Message kinds.


def test_a_kind_is_found_by_name_and_number_and_can_be_pickled():
    for number in range(kind_count()):
        one = numbered(number)
        assert one == number and named(one.name) is one and repr(one) == one.name
        assert pickle.loads(pickle.dumps(one)) is one and copy.deepcopy(one) is one


def test_a_kind_can_be_declared_again_only_with_the_same_meaning():
    assert kind("model", carries_model=True) is MODEL
    with pytest.raises(ValueError, match="'model' are already declared with different properties"):
        kind("model")


@pytest.mark.parametrize("name", ["", "two words", "8th", "gr\u00f6\u00dfe", "x" * 17])
def test_a_kind_needs_a_valid_name(name):
    with pytest.raises(ValueError, match="at most 16 ASCII characters"):
        kind(name)


@pytest.mark.parametrize("odd_one", [0, -1, 2**16 - 1, 2**16, 2**31 - 1])
def test_a_long_list_of_ids_decodes_to_the_same_numbers(odd_one):
    ids = (*range(3000, 0, -1), odd_one)
    _, message = decode(encode(Message(elevator.CACHE_REPLY, 1, 2, 3, 4, ids), 5))
    assert message.payload == ids
    assert {type(one) for one in message.payload} == {int}


def test_long_views_share_the_objects_of_their_ids():
    sent = encode(Message(elevator.CACHE_REPLY, 1, 2, 3, 4, tuple(range(3000))), 5)
    first, second = (decode(sent)[1].payload for _ in range(2))
    assert first[2999] is second[2999]
