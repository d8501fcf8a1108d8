"""The bytes of the round's messages."""

import zlib

import pytest
from support.peer.round.round_fuzz import bytes_of, damaged_batches, framed
from support.peer.round.round_parts import view_of

from healmpi.peer.round.encoding import decode
from healmpi.peer.round.messages import Call


def test_a_batch_is_a_length_and_padded_json():
    assert bytes_of([Call(1, 2)]) == b"\x0c\0\0\0[[3,[1,2]]] "


def test_a_count_stops_at_the_largest_that_others_accept():
    assert decode(bytes_of([Call(1, 2**70)])) == [Call(1, 2**60 - 1)]


@pytest.mark.parametrize("fields", [b"1", b"1,2,3", b"1,-1", b"1,2.0", b"1,true", b"1,%d" % 2**60])
def test_wrong_fields_are_refused(fields):
    with pytest.raises(ValueError):
        decode(framed(b"[[3,[%s]]]" % fields))


@pytest.mark.parametrize(
    "data",
    [b"", framed(b"[[99,[]]]"), framed(b"[]", b"more"), framed(b"[" * 10**4)],
    ids=["empty", "unknown class", "too long", "too deep"],
)
def test_wrong_batches_are_refused(data):
    with pytest.raises(ValueError):
        decode(data)


def test_random_batches_come_back_and_damaged_ones_do_no_harm():
    for seed in range(30):
        damaged_batches(seed)


def test_a_long_view_travels_compressed():
    view = view_of(*range(100))
    assert decode(bytes_of([view])) == [view]
    assert len(bytes_of([view])) < 20 * 100


@pytest.mark.parametrize("damage", ["too long", "cut short", "no zlib"])
def test_a_bad_compressed_text_is_refused(damage):
    text = zlib.compress(b"[]" + b" " * 2**23)
    with pytest.raises(ValueError):
        decode(framed({"too long": text, "cut short": text[:100], "no zlib": b"xyz"}[damage]))
