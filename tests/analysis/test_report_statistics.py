"""The statistics of reports, compared with scipy.stats and with arithmetic by hand."""

import math

import numpy as np
import pytest
from healmpi_analysis import ratios, seeds, statistics
from healmpi_analysis.ratios import Limit, Ratio, Time
from healmpi_analysis.results.scores import ACCURACY, StoredScore
from scipy import stats

NAN, INF = math.nan, math.inf
NO_BOUNDS = (NAN, NAN, "")
SAMPLES = [[0.3, 0.5], [0.61, 0.64, 0.72], [12.0, 3.0, 7.0, 5.0, 11.0]]


def close(expected):
    return pytest.approx(expected, abs=1e-9, nan_ok=True)


def t_interval(values):
    return tuple(stats.ttest_1samp(values, 0).confidence_interval())


@pytest.mark.parametrize(
    ("summary", "of_three", "of_two", "of_one"),
    [
        (statistics.mean, 3, 1.5, 1),
        (statistics.median, 2, 1.5, 1),
        (statistics.harmonic_mean, 1.8, 4 / 3, 1),
        (statistics.spread, 7**0.5, 0.5**0.5, NAN),
        (lambda values: statistics.percentile(values, 75), 4, 1.75, NAN),
    ],
)
def test_summaries_use_only_finite_values(summary, of_three, of_two, of_one):
    assert summary([1, NAN, 6, INF, 2]) == close(of_three)
    assert summary([1, 2]) == close(of_two)
    assert summary([1]) == close(of_one)
    assert math.isnan(summary([NAN]))


def test_values_of_32_bits_are_added_in_64():
    assert statistics.mean(np.float32([2**24, 1])) == 2**23 + 0.5


@pytest.mark.parametrize("values", SAMPLES)
def test_the_interval_of_a_mean_is_students(values):
    assert statistics.of_mean([*values, NAN]) == close((*t_interval(values), "interval"))


@pytest.mark.parametrize(
    "bounds", [statistics.of_mean, statistics.of_median, statistics.of_harmonic_mean]
)
def test_equal_values_have_a_range_and_a_single_value_has_nothing(bounds):
    assert bounds([1e6] * 6 + [1e6 + 1e-8]) == (1e6, 1e6 + 1e-8, "range")
    assert bounds([0, 0]) == (0, 0, "range")
    assert bounds([4]) == close(NO_BOUNDS)
    assert bounds([]) == close(NO_BOUNDS)


def test_the_interval_of_a_median_is_that_of_the_sign_test():
    assert statistics.of_median([5, 1, 4, 2, 3]) == (1, 5, "range")
    for count in (6, 8, 9, 12, 17, 40):
        values = np.random.default_rng(count).random(count)
        expected = stats.quantile_test(values).confidence_interval()
        assert statistics.of_median(values) == (*expected, "interval")


@pytest.mark.parametrize(
    ("times", "median", "bounds"),
    [
        ([3, 1, 2], 2, (1, 3, "range")),
        ([2] * 6, 2, (2, 2, "range")),
        ([3, NAN, 2], 3, (2, INF, "range")),
        ([NAN, NAN, 2], INF, NO_BOUNDS),
        ([NAN, 1, 2, 3, 4, 5], 3.5, (1, INF, "interval")),
        ([NAN, *range(1, 9)], 5, (2, 8, "interval")),
    ],
)
def test_a_missed_target_takes_infinitely_long(times, median, bounds):
    assert statistics.median_time(times) == (median, close(bounds))


@pytest.mark.parametrize("rates", SAMPLES)
def test_a_harmonic_mean_has_the_relative_error_of_the_mean_time(rates):
    times = 1 / np.array(rates)
    factor = math.exp(t_interval(times)[1] / times.mean() - 1)
    expected = stats.hmean(rates) / factor, stats.hmean(rates) * factor, "interval"
    assert statistics.of_harmonic_mean(rates) == close(expected)


def test_a_rate_of_zero_has_no_harmonic_mean():
    assert math.isnan(statistics.harmonic_mean([0, 2]))
    assert statistics.of_harmonic_mean([0, 2]) == (0, 2, "range")


@pytest.mark.parametrize("values", SAMPLES)
@pytest.mark.parametrize("sign", [1, -1])
def test_a_difference_is_tested_against_the_largest_that_counts_as_nothing(values, sign):
    values = sign * np.array(values)
    low, high = t_interval(values)
    p = stats.ttest_1samp(values, sign * 0.1).pvalue
    expected = len(values), values.mean(), low, high, p, 0.1 + (high - low) / 2
    assert statistics.difference(values, 0.1) == close(expected)
    assert statistics.difference(values).p == close(stats.ttest_1samp(values, 0).pvalue)


def test_differences_without_a_spread():
    assert statistics.difference([0.5, 0.5], 0.25) == (2, 0.5, 0.5, 0.5, 0, 0.25)
    assert statistics.difference([0.5, 0.5], 0.5).p == 1
    assert statistics.difference([0.5]) == close((1, 0.5, NAN, NAN, NAN, NAN))
    assert statistics.difference([]) == close((0, NAN, NAN, NAN, NAN, NAN))


@pytest.mark.parametrize("others", SAMPLES)
def test_unpaired_samples_get_welchs_intervals(others):
    ones = np.array([0.2, 0.9, 0.4, 0.7])
    welch = stats.ttest_ind(others, ones, equal_var=False)
    assert statistics.between(ones, others) == close(tuple(welch.confidence_interval()))

    relative = stats.ttest_ind(others / np.mean(others), ones / ones.mean(), equal_var=False)
    expected = np.mean(others) / ones.mean() * np.exp(relative.confidence_interval())
    assert statistics.ratio(ones, others) == close(tuple(expected))


def test_unpaired_samples_that_are_constant_too_small_or_not_positive():
    assert statistics.between([2, 2], [6, 6]) == (4, 4)
    assert statistics.ratio([2, 2], [6, 6]) == (3, 3)
    for samples in ([1], [2, 3]), ([2, 3], [1]):
        assert np.isnan([statistics.between(*samples), statistics.ratio(*samples)]).all()
    for samples in ([0, 1], [2, 3]), ([2, 3], [0, 1]):
        assert np.isnan(statistics.ratio(*samples)).all()


@pytest.mark.parametrize(
    ("values", "score", "least", "most"),
    [
        ([0.1, 0.9], ACCURACY, 0, 1),
        ([0.0, 0.9], None, 0, INF),
        ([-0.1, 0.9], None, -INF, INF),
        ([0.1, 0.9], StoredScore("rmse", "1", False), 0, INF),
        ([0.1, 0.9], StoredScore("r2", "1", True), -INF, INF),
    ],
)
def test_an_interval_over_seeds_stays_within_the_possible_scores(values, score, least, most):
    low, high = np.clip(t_interval(values), least, most)
    mean, bounds = seeds.mean_and_bounds(values, score)
    assert (mean, *bounds) == close((sum(values) / 2, low, high, "interval"))


def test_a_seed_that_diverged_decides_the_mean():
    assert seeds.mean_and_bounds([1, INF, 2], None) == (INF, close(NO_BOUNDS))


def curve(x, y):
    return seeds.Curve(np.array(x, float), np.array(y, float))


def test_curves_of_equal_length_are_averaged_point_by_point():
    curves = [curve([1, 2], [0.25, 0.5]), curve([], []), curve([2, 6], [0.75, 1])]
    mean = seeds.mean_curve(curves, ACCURACY)
    assert np.array(mean).tolist() == [[1.5, 4], [0.5, 0.75], [0.25, 0.5], [0.75, 1]]
    assert np.array(mean.where(mean.x > 2)).tolist() == [[4], [0.75], [0.5], [1]]
    assert np.shape(seeds.mean_curve([], None)) == (4, 0)


def test_other_curves_are_interpolated_where_all_have_values():
    curves = [curve([2, 3, 4, 10], [20, 30, 40, 100]), curve([1, 2, 6], [0, 2, 4])]
    mean = seeds.mean_curve(curves, None)
    assert mean.x.tolist() == [2, 6]
    assert mean.mean.tolist() == [11, 32]


def timed(seconds, resolution_s=0.0):
    return {seed: Time(time_s, resolution_s) for seed, time_s in enumerate(seconds)}


def test_a_tie_is_judged_by_two_one_sided_tests():
    ours, theirs = [98, 205, 291, 404], [100, 200, 300, 400]
    logs = np.log(ours) - np.log(theirs)
    ratio = ratios.paired(timed(ours), timed(theirs))
    assert ratio.ours.p_margin == close(stats.ttest_1samp(logs, math.log(1.1)).pvalue)
    assert ratio.theirs.p_margin == close(stats.ttest_1samp(logs, math.log(0.9)).pvalue)
    assert ratio.theirs.p_lead == 1


def test_a_time_may_have_ended_anywhere_between_two_evaluations():
    ratio = ratios.paired(timed([50] * 3, 10), timed([100] * 3, 20))
    assert (ratio.low, ratio.high) == pytest.approx((40 / 100, 50 / 80))
    assert ratios.paired(timed([50] * 3), timed([100] * 3, 100)).high == INF

    centred = np.log([29 / 90, 49 / 90, 79 / 90])
    ratio = ratios.paired(timed([30, 50, 80], 2), timed([100] * 3, 20))
    assert ratio.high == close(math.exp(t_interval(centred)[1]))


def test_against_several_opponents_a_win_needs_all_and_a_loss_pays_for_the_choice():
    easy = Ratio(0.5, "", 3, Limit(0.95, 0.01, 0.004), Limit(3.0, 0.8, 0.7))
    hard = Ratio(0.8, "at most", 5, Limit(0.9, 0.03, 0.002), Limit(1.5, 0.25, 0.125))
    expected = Ratio(0.8, "at most", 3, Limit(0.95, 0.03, 0.004), Limit(1.5, 0.5, 0.25))
    assert ratios.against_best([easy, hard]) == expected
    assert ratios.against_best([easy, easy]).theirs == (3, 1, 1)
