"""The weighted mean of models."""

import functools

import numpy as np
import pytest

from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.averaging import MOST_AT_ONCE, is_finite


def test_the_mean_adds_models_in_order_and_slices_give_the_same_bits():
    rng, mean = np.random.default_rng(1), Mean()
    vectors = [rng.normal(size=1001).astype(np.float32) * 10.0**k for k in range(-3, 4)]
    whole = mean(vectors, [1, 2, 0, 1, 3, 1, 1])
    parts = [
        mean([one[low:high] for one in vectors], [1, 2, 0, 1, 3, 1, 1])
        for low, high in ((0, 3), (3, 500), (500, 1001))
    ]
    assert whole.tobytes() == np.concatenate(parts).tobytes()
    exact = np.average(np.array(vectors, np.float64), axis=0, weights=[1, 2, 0, 1, 3, 1, 1])
    np.testing.assert_allclose(whole, exact, rtol=1e-4, atol=1e-4)
    assert mean(vectors, [0] * 7) is None and mean([]) is None


def long_vectors(count):
    rng = np.random.default_rng(count)
    vectors = [rng.normal(size=MOST_AT_ONCE + 77).astype(np.float32) for _ in range(count)]
    for vector in vectors:
        vector[:3] = -0.0, 1e-44, 3e38 / count**2
        vector.flags.writeable = False
    return vectors


@pytest.mark.parametrize("weights", [[1], [3], [1, 1], [1, 1, 1], [2, 1, 5], [1, 1, 1, 1]])
def test_a_long_mean_has_the_bits_of_a_plain_sum_and_division(weights):
    vectors = long_vectors(len(weights))
    with np.errstate(over="ignore"):
        terms = [
            vector * np.float32(weight) for vector, weight in zip(vectors, weights, strict=True)
        ]
        expected = (functools.reduce(np.add, terms) / np.float32(sum(weights))).tobytes()
        out = np.empty_like(vectors[0])
        for mean in (Mean(), Mean().into(out)):
            found = mean(vectors, weights)
            assert found.tobytes() == expected and not found.flags.writeable
            assert is_finite(found) == np.isfinite(found).all()
        own = Mean().average(vectors, weights)
    assert own.tobytes() == expected and own.flags.writeable, "a subclass may go on to change it"


@pytest.mark.parametrize("place", [0, MOST_AT_ONCE // 2, -1])
def test_a_long_vector_with_nan_is_rejected_wherever_that_is(place):
    sound, broken = (np.ones(MOST_AT_ONCE + 77, np.float32) for _ in range(2))
    broken[place] = np.nan
    broken.flags.writeable = False
    found, places = Mean().sift([sound, broken])
    assert places == [0] and (found == 1).all()
    assert Mean().sift([broken]) == (None, [])
