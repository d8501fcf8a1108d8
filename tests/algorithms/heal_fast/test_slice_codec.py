"""Rounding errors are carried over, and a client notices if a move does not give the hub's bits."""

import numpy as np
import pytest

from healmpi.algorithms.heal_fast.moves import Moves, moved
from healmpi.algorithms.heal_fast.slice_codec import SliceCodec, no_error

STEPS = {"bf16": 2**-7, "int8": 2 / 127}
"""The largest distance between two rounded numbers below 2."""

pytestmark = pytest.mark.parametrize("name", STEPS)

SPAN = 10, 5010
TRAINED = 5000
"""The span ends with 10 buffers."""


def test_a_sum_of_400_rounded_differences_is_off_by_about_one_step(name):
    """Independent roundings would be off by 8 steps in the mean, and by 30 somewhere."""
    codec = SliceCodec(name, TRAINED)
    differences = np.random.default_rng(1).uniform(-1.9, 1.9, (400, TRAINED)).astype(np.float32)
    error = no_error(TRAINED)
    rounded = [codec.rounded(difference.copy(), error)[1] for difference in differences]
    missing = differences.sum(axis=0, dtype=float) - np.sum(rounded, axis=0, dtype=float)
    assert 0.5 * STEPS[name] < np.abs(missing).max() < 1.2 * STEPS[name]


def test_an_infinite_difference_does_not_spoil_later_ones(name):
    codec = SliceCodec(name, 3)
    error = no_error(3)
    _, spoilt = codec.rounded(np.float32([1, np.inf, 0.3]), error)
    _, later = codec.rounded(np.float32([1, 0, -1]), error)
    assert not np.isfinite(spoilt).all()
    np.testing.assert_allclose(later, [1, 0, -1], atol=1e-6)


def made_move(codec: SliceCodec, span: tuple[int, int]) -> tuple[np.ndarray, ...]:
    """The old values, the hub's new ones, and what it sends."""
    rng = np.random.default_rng(2)
    old, new = rng.standard_normal((2, span[1] - span[0]), np.float32)
    count = codec.differences_in(span)
    moves = Moves(codec)
    moves.begin(span)
    new[:count] = old[:count] + moves.rounded(new[:count].copy())
    moves.conclude(2, new, is_moved=True)
    return old, new, moves.payload_for(client=1, version=2)


@pytest.mark.parametrize(
    "span", [SPAN, (0, 1), (7, 1031), (4999, 5001), (5000, 5003), (5002, 5004)]
)
def test_a_move_gives_the_bits_of_the_hub_and_its_buffers(name, span):
    codec = SliceCodec(name, TRAINED)
    old, new, payload = made_move(codec, span)
    assert moved(codec, span, old, payload).tobytes() == new.tobytes()


def test_a_client_with_other_values_cannot_follow_a_move(name):
    codec = SliceCodec(name, TRAINED)
    old, _, payload = made_move(codec, SPAN)
    for place in (0, 1500, 4989):
        other = old.copy()
        other[place] += 1e-5
        assert moved(codec, SPAN, other, payload) is None


def test_values_that_have_changed_places_have_another_checksum(name):
    codec = SliceCodec(name, TRAINED)
    moves = Moves(codec)
    moves.begin((0, TRAINED))
    values = np.zeros(TRAINED, np.float32)
    moves.rounded(values.copy())
    values[3] = 0.5
    moves.conclude(2, values, is_moved=True)
    payload = moves.payload_for(client=1, version=2)
    assert moved(codec, (0, TRAINED), values, payload) is not None
    assert moved(codec, (0, TRAINED), np.roll(values, 1), payload) is None


def test_a_client_gets_all_moves_only_while_they_take_fewer_bytes_than_float32(name):
    in_float32 = {"bf16": 2, "int8": 4}[name]
    moves = Moves(SliceCodec(name, TRAINED))
    moves.owed_to(client=1, version=10)
    assert moves.owed_to(client=1, version=10 + in_float32) >= in_float32
    assert moves.owed_to(client=1, version=11 + 2 * in_float32) == 0


def test_the_error_is_carried_in_all_parts_of_a_long_vector(name):
    size = 150_001
    codec = SliceCodec(name, size)
    difference = np.random.default_rng(1).uniform(-1.9, 1.9, size).astype(np.float32)
    error = no_error(size)
    _, first = codec.rounded(difference.copy(), error)
    _, second = codec.rounded(np.zeros(size, np.float32), error)
    np.testing.assert_allclose(first + second, difference, atol=STEPS[name] / 50)


def test_a_faulty_move_is_refused_without_an_error(name):
    codec = SliceCodec(name, TRAINED)
    old, _, payload = made_move(codec, SPAN)
    faulty = [payload[:length] for length in (0, 1, 2, len(payload) - 1)]
    faulty.append(np.append(payload, payload[-1]))
    for place in (0, 1, 100, -2, -1):
        for word in (0, 2**32 - 1, 0x7F7F7F7F, 0x7F807F80):
            faulty.append(payload.copy())
            faulty[-1].view(np.uint32)[place] = word
    assert all(moved(codec, SPAN, old, move) is None for move in faulty)
