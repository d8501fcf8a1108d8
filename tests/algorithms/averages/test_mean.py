"""The weighted mean of models."""

import numpy as np

from healmpi.algorithms.averages.mean import Mean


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
