"""Intervals and comparisons of benchmarks, against scipy.stats and arithmetic by hand."""

import math

import numpy as np
import pytest
from scipy import stats

from healmpi.bench import statistics
from healmpi.bench.case import Key
from healmpi.bench.comparing import compare
from healmpi.results.bench_file import BenchFile


def zigzag(count):
    """Return 1 to count, low and high in turn, so that neighbours do not resemble each other."""
    ascending = np.arange(1.0, count + 1)
    return np.column_stack([ascending, ascending[::-1]]).ravel()[:count]


@pytest.mark.parametrize("count", [6, 8, 9, 17, 100])
def test_independent_rounds_get_the_interval_of_the_sign_test(count):
    low, high = stats.quantile_test(zigzag(count)).confidence_interval()
    assert statistics.interval(zigzag(count)) == (low, high)
    assert statistics.half_width(zigzag(count)) == pytest.approx((high - low) / (count + 1))


def test_five_rounds_have_no_interval_and_a_trend_has_the_whole_range():
    assert np.isnan(statistics.interval(zigzag(5))).all()
    assert statistics.half_width(zigzag(5)) == math.inf
    assert statistics.interval(range(1, 31)) == (1, 30)


def test_a_correlation_counts_as_at_most_0_95():
    # 390 rounds count as 390 * 0.05 / 1.95 = 10, of which one lies outside on each side.
    assert statistics.interval(range(390)) == (39, 350)


def test_p_values_are_those_of_mann_and_whitney():
    def by_scipy(ones, others):
        return stats.mannwhitneyu(ones, others, alternative="greater", method="asymptotic").pvalue

    ones, others = zigzag(7) + 2.5, zigzag(10)
    assert statistics.p_greater(ones, others) == pytest.approx(by_scipy(ones, others))
    assert statistics.least_p(7, 10) == pytest.approx(by_scipy(ones + 100, others))


def test_a_trend_in_either_sample_widens_the_test_and_ties_count_half():
    # Neighbours in 1, 2, 3, 4 correlate by 1/4. That multiplies the variance, 8, by 5/3.
    trend, level = np.arange(1.0, 5), np.full(3, 2.0)
    statistic = stats.norm(6, math.sqrt(8 * 5 / 3))
    assert statistics.p_greater(trend, level) == pytest.approx(statistic.sf(7.5 - 0.5))
    assert statistics.p_greater(level, trend) == pytest.approx(statistic.sf(4.5 - 0.5))


def test_holms_correction_stops_at_the_first_failure():
    assert statistics.holm([0.04, 0.016, 0.03]) == [False, True, False]
    assert statistics.holm([0.5, 0.25], level=0.5) == [True, True]


def rounds(median_s, count=21):
    return median_s * (1 + (zigzag(count) - (count + 1) / 2) / 1000)


def bench_file(preempted_above_s=math.inf, **seconds):
    """Return a file with one sample in each round. seconds: benchmark -> its rounds."""
    rows = [(name, "plain", 0, 0, 0, name != "invalid") for name in seconds]
    columns = map(np.array, zip(*rows, strict=True))
    counts = [len(values) for values in seconds.values()]
    samples = {
        "seconds": np.concatenate(list(seconds.values())),
        "case": np.repeat(range(len(counts)), counts),
        "round": np.concatenate([np.arange(count) for count in counts]),
    }
    samples["core_lost"] = samples["seconds"] > preempted_above_s
    return BenchFile({}, dict(zip((*Key._fields, "valid"), columns, strict=True)), samples)


def test_a_comparison_names_each_change_and_counts_the_rest():
    same = {"few": rounds(2, 4), "invalid": rounds(2), "skipped": []}
    old = bench_file(up=rounds(2), down=rounds(2), near=rounds(2), gone=rounds(2), **same)
    new = bench_file(up=rounds(2.4), down=rounds(1), near=rounds(2.1), come=rounds(2), **same)
    assert compare([old], new, 0.1).text(0.1).splitlines() == [
        "SLOWER 1.20 times as long: up (plain)",
        "FASTER 0.50 times as long: down (plain)",
        "only in the old file: gone (plain)",
        "only in the new file: come (plain)",
        "4 cases: 1 slower, 1 faster, 1 without a significant change of more than 10%",
        "1 cases have too few rounds to compare: measure longer, on idle cores",
    ]


@pytest.mark.parametrize(
    ("other", "ratio", "verdict"),
    [(rounds(2), 1.5, "slower"), (rounds(4), 0.75, ""), (rounds(3, 1), 3, "slower")],
)
def test_all_old_files_with_enough_rounds_must_agree(other, ratio, verdict):
    old = [bench_file(case=rounds(1)), bench_file(case=other)]
    (change,) = compare(old, bench_file(case=rounds(3)), 0.1).changes
    assert (change.ratio, change.verdict) == (pytest.approx(ratio), verdict)


def test_a_case_is_not_slower_if_a_fifth_of_its_rounds_is_as_fast_as_before():
    seconds = rounds(4, 40)
    seconds[::5] = 2.1
    assert not compare([bench_file(case=rounds(2, 40))], bench_file(case=seconds), 0.1).slower


@pytest.mark.parametrize(("old_preempted", "ratio"), [(10, 1), (11, 2)])
def test_preempted_rounds_count_only_if_they_are_the_most_in_both_files(old_preempted, ratio):
    old = bench_file(5, case=[10.0] * old_preempted + [1.0] * (20 - old_preempted))
    new = bench_file(5, case=[20.0] * 11 + [1.0] * 9)
    assert compare([old], new, 0.1).changes[0].ratio == ratio
