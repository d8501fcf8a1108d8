"""Differences with 4 or 2 bits: their size at any length, and the error of their sums."""

import math

import numpy as np
import pytest

from healmpi.algorithms.codecs import changes, few_bits
from healmpi.algorithms.heal_fast.slice_codec import SliceCodec, no_error

BITS = {"int4": 4, "int2": 2}

pytestmark = pytest.mark.parametrize("codec", BITS)


@pytest.mark.parametrize("count", [1, 8, 17, 30, 255, 256, 257, 1000])
def test_any_number_of_values_arrives_as_between_peers_but_without_padding(codec, count):
    differences = np.random.default_rng(count).standard_normal(count, np.float32)
    packed = few_bits.pack(codec, differences)
    assert len(packed) == math.ceil(count / 256) + math.ceil(count * BITS[codec] / 32)
    at_a_peer = np.zeros(count, np.float32)
    changes.add_unpacked(codec, changes.pack(codec, differences.copy()), at_a_peer, at_a_peer)
    assert few_bits.unpack(codec, packed, count).tolist() == at_a_peer.tolist()


@pytest.mark.parametrize("count", [30, 3000])
def test_a_sum_of_400_rounded_differences_is_off_by_less_than_one_of_them(codec, count):
    """With 4 bits the error e is at most half a step, so e <= (1 + e) / 14.

    Independent roundings would be off by 0.8 in the mean with 4 bits, and by 2.9 with 2.
    """
    slices = SliceCodec(codec, count)
    differences = np.random.default_rng(1).uniform(-1, 1, (400, count)).astype(np.float32)
    error = no_error(count)
    rounded = [slices.rounded(difference.copy(), error)[1] for difference in differences]
    missing = differences.sum(axis=0, dtype=float) - np.sum(rounded, axis=0, dtype=float)
    assert np.abs(missing).max() < {"int4": 1.1 / 13, "int2": 1}[codec]


@pytest.mark.parametrize("flaw", [np.inf, np.nan])
def test_a_difference_that_is_not_finite_is_noticed_and_spoils_no_later_one(codec, flaw):
    slices = SliceCodec(codec, 3)
    error = no_error(3)
    packed, _ = slices.rounded(np.float32([1, flaw, 0.3]), error)
    _, later = slices.rounded(np.float32([1, 0, -1]), error)
    assert np.isnan(slices.unpacked(packed, (0, 3))).all()
    assert later.tolist() == pytest.approx([1, 0, -1])


@pytest.mark.parametrize("span", [(0, 1), (5, 35), (900, 1003), (1000, 1003)])
def test_values_without_error_feedback_keep_8_bits_and_their_buffers(codec, span):
    start, stop = span
    values = np.random.default_rng(1).uniform(-1, 1, 1003).astype(np.float32)[start:stop]
    slices = SliceCodec(codec, 1000)
    packed = slices.pack_with_buffers(values, span)
    arrived = slices.unpacked(packed, span)
    assert np.abs(arrived - values).max() <= 1 / 127
    assert arrived[1000 - start :].tolist() == values[1000 - start :].tolist()
    assert slices.unpacked(np.append(packed, packed[-1]), span) is None


def test_whole_models_are_rounded_without_a_bias(codec):
    """Each level is at most 2/3 from the next, so the mean of 250 has a deviation below 0.022."""
    block = np.linspace(-1, 1, 256, dtype=np.float32)
    values = np.tile(block, 251)[:-100]
    rounded = few_bits.unpack(codec, few_bits.pack_unbiased(codec, values), len(values))
    step = {"int4": 1 / 7, "int2": 0.67}[codec]
    assert np.abs(rounded - values).max() <= step
    assert np.abs(rounded[: 250 * 256].reshape(250, 256).mean(axis=0) - block).max() < step / 8


@pytest.mark.parametrize(("value", "expected"), [(0, 0), (np.inf, np.nan), (np.nan, np.nan)])
def test_a_whole_model_of_zeros_stays_and_a_broken_one_is_noticed(codec, value, expected):
    rounded = few_bits.unpack(codec, few_bits.pack_unbiased(codec, np.float32([0, value])), 2)
    np.testing.assert_allclose(rounded, expected, atol=1e-20)
