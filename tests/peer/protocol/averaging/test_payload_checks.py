"""Payloads just inside and just outside of what a node can handle."""

import numpy as np
import pytest

from healmpi.algorithms.heal_fast.notes import (
    FETCH,
    GLOBAL_SLICE,
    NOTE,
    REQUEST,
    SLICE,
    UNPACK,
    Receipt,
)
from healmpi.algorithms.heal_fast.probes import ECHO, PIECE
from healmpi.messages import LOST, MODEL
from healmpi.overlay.roster.leader import Roster
from healmpi.overlay.roster.node import CLAIM, INTRODUCTION, PULSE, ROSTER
from healmpi.peer.options import CALL
from healmpi.peer.protocol.averaging.payload_checks import is_sound

VECTOR = np.zeros(1, np.float32)


def receipt(*rows, **changes):
    """A receipt for the values 2 to 9. rows: client, start and stop."""
    ids = tuple(number for row in rows for number in (*row, 0))
    return (
        Receipt(2, 9, 1, parts=2, clients=2, is_complete=1, rows=ids)._replace(**changes).as_ids()
    )


def roster(hubs, shares):
    return Roster(hubs=hubs, shares=shares).as_ids()


def assert_divides(kind, sound, unsound, number=0):
    for payload in sound:
        assert is_sound(kind, payload, number), payload
    for payload in (*unsound, LOST):
        assert not is_sound(kind, payload, number), payload


def test_only_kinds_with_models_have_vectors():
    assert_divides(MODEL, [None, VECTOR], [(1,)])
    assert_divides(CALL, [None, (1,)], [VECTOR])


@pytest.mark.parametrize("kind", [SLICE, GLOBAL_SLICE, PIECE])
def test_a_slice_has_values_and_no_negative_number(kind):
    assert_divides(kind, [VECTOR], [None, VECTOR[:0]])
    assert not is_sound(kind, VECTOR, -1)


@pytest.mark.parametrize(
    ("kind", "payload"), [(PIECE, VECTOR), (NOTE, receipt()), (ROSTER, roster((), ()))]
)
def test_a_number_that_is_passed_on_has_31_bits(kind, payload):
    assert is_sound(kind, payload, 2**31 - 1)
    assert not is_sound(kind, payload, 2**31)
    assert not is_sound(kind, payload, -4)


@pytest.mark.parametrize(
    ("kind", "ids"), [(ECHO, (1, 0)), (CLAIM, (0, 0)), (PULSE, (0, 0, 0, 0)), (INTRODUCTION, (0,))]
)
def test_small_messages_have_a_fixed_length_and_least_values(kind, ids):
    assert_divides(
        kind, [ids], [None, ids[:-1], (*ids, 0), (*ids[:-1], -1), (ids[0] - 1, *ids[1:])]
    )


@pytest.mark.parametrize("number", [REQUEST, FETCH, UNPACK])
def test_a_request_names_a_span_and_a_version(number):
    sound = [(0, 1, -1, 0), (3, 9, 2**30 - 1, 5)]
    wrong_lengths = [None, (0, 1), (0, 1, 1), (0, 1, 1, 0, 0)]
    wrong_values = [(-1, 1, 1, 0), (1, 1, 1, 0), (0, 1, -2, 0), (0, 1, 2**30, 0), (0, 1, 1, -1)]
    assert_divides(NOTE, sound, wrong_lengths + wrong_values, number)


def test_a_receipt_has_a_possible_head_and_whole_rows():
    wrong_lengths = [receipt()[:-1], receipt((7, 2, 9))[:-1]]
    wrong_values = [receipt(parts=3), receipt(parts=-1), receipt(version=0)]
    assert_divides(NOTE, [receipt(), receipt(parts=0)], wrong_lengths + wrong_values)


def test_the_rows_of_each_client_cover_the_slice_once():
    sound = [receipt((7, 2, 9)), receipt((7, 2, 3), (7, 3, 9), (8, 2, 5), (8, 5, 9))]
    unsound = [
        receipt((7, 3, 9)),
        receipt((7, 2, 8)),
        receipt((7, 2, 10)),
        receipt((7, 2, 2), (7, 2, 9)),
        receipt((7, 2, 4), (7, 5, 9)),
        receipt((7, 2, 5), (7, 4, 9)),
        receipt((7, 2, 4), (8, 4, 9)),
        receipt((7, 2, 4), (8, 2, 9)),
        receipt((7, 2, 9), (7, 2, 9)),
    ]
    assert_divides(NOTE, sound, unsound)


def test_a_roster_has_distinct_hubs_with_a_share_each():
    wrong_hubs = [roster((3, 3), (1, 1)), roster((-1,), (1,))]
    wrong_shares = [roster((3, 4), (1,)), roster((3, 4), (1, 0))]
    assert_divides(ROSTER, [roster((0, 4), (1, 2))], [None, (0, 0, 0), *wrong_hubs, *wrong_shares])
