"""The usual time of a step, its interval and its warm-up."""

import numpy as np
import pytest

from healmpi.results.steady_time import half_width, trimmed_mean, warm_up


def test_the_trimmed_mean_leaves_out_a_fifth_at_each_end():
    assert trimmed_mean(np.array([1000, 1, 2, 3, 4, 5, 6, 10, 0, 99.0])) == 5


def test_nineteen_times_have_no_interval_and_twenty_equal_ones_a_point():
    assert half_width(np.ones(19)) == np.inf
    assert half_width(np.ones(20)) == 0


@pytest.mark.parametrize(("slow", "count", "expected"), [(0, 60, 0), (7, 60, 7), (7, 20, 0)])
def test_the_warm_up_is_the_slow_beginning_unless_too_few_times_remain(slow, count, expected):
    seconds = np.resize([0.9, 1.1], count)
    seconds[:slow] = 3
    assert warm_up(seconds) == expected


def test_times_that_never_become_steady_have_a_wide_interval():
    seconds = np.linspace(2, 1, 60)
    assert warm_up(seconds) == 30
    assert half_width(seconds[30:]) > 0.1


@pytest.mark.parametrize(("correlation", "least_share"), [(0.0, 0.93), (0.5, 0.85)])
def test_the_interval_after_a_warm_up_contains_the_true_time(correlation, least_share):
    noise = np.random.default_rng(1).normal(0, 0.1, (59, 300))
    for cycle in range(1, len(noise)):
        noise[cycle] += correlation * noise[cycle - 1]
    noise[:4] += 2
    steady = [run[warm_up(run) :] for run in 1 + noise.T]
    hits = [abs(1 / trimmed_mean(run) - 1) <= half_width(run) for run in steady]
    assert least_share <= np.mean(hits) < 0.995
