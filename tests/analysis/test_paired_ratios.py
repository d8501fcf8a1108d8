"""The rule for times agrees with scipy, and errs as rarely as it promises.

With `-s`, the simulations print the figures in the docstring of ratios.py.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable

import numpy as np
import pytest

pytest.importorskip("scipy", reason="the extra `analysis` is not installed")

from healmpi_analysis.ratios import (
    AT_LEAST,
    LOSES,
    TIES,
    UNDECIDED,
    WINS,
    Limit,
    Ratio,
    Time,
    against_best,
    holm,
    paired,
)
from scipy import stats

SEED = 1
RACES = 1000
PAIRS = 6


def times(seconds: Iterable[float], every_s: float = 0, end_s: float = math.inf) -> dict[int, Time]:
    """Return what is seen of true times in runs that are evaluated every_s, and end at end_s."""
    seen = [math.ceil(value / every_s) * every_s if every_s else value for value in seconds]
    return {
        seed: Time(value, every_s) if value <= end_s else Time(end_s, is_missed=True)
        for seed, value in enumerate(seen)
    }


def test_the_interval_and_p_value_are_those_of_scipys_paired_test():
    ours = [50, 71, 64, 90, 41, 58]
    theirs = [66, 80, 95, 101, 60, 63]
    expected = stats.ttest_rel(np.log(ours), np.log(theirs))
    ratio = paired(times(ours), times(theirs))
    assert ratio.value == pytest.approx(stats.gmean(np.divide(ours, theirs)))
    assert [ratio.low, ratio.high] == pytest.approx(np.exp(expected.confidence_interval()))
    assert ratio.p == pytest.approx(expected.pvalue)


@pytest.mark.parametrize(
    ("ours", "verdict"),
    [
        ((79, 80, 81), WINS),
        ((94, 95, 96), TIES),  # although it excludes 1
        ((100, 100, 100), TIES),
        ((90, 100, 110), UNDECIDED),
        ((119, 120, 121), LOSES),
        ((10, 10), UNDECIDED),
    ],
)
def test_the_verdict_against_100_seconds(ours, verdict):
    assert paired(times(ours), times([100] * 3)).verdict == verdict


@pytest.mark.parametrize("ours", [99, 101])
def test_seeds_that_arrive_at_the_same_rare_evaluation_decide_nothing(ours):
    assert paired(times([ours] * 6, 20), times([99] * 6, 20)).verdict == UNDECIDED


def test_a_seed_without_partner_is_left_out_unless_it_misses():
    theirs = times([100] * 3)
    assert paired(times([50, 50, 50, 900]), theirs).verdict == WINS
    ratio = paired(times([50, 50, 50, 900], end_s=200), theirs)
    assert (ratio.verdict, ratio.bound) == (UNDECIDED, AT_LEAST)


def test_without_common_seeds_there_is_a_ratio_but_no_verdict():
    ratio = paired({seed: Time(50) for seed in (7, 8, 9)}, times([100] * 3))
    assert (ratio.value, ratio.verdict) == (pytest.approx(0.5), UNDECIDED)


@pytest.mark.parametrize(("end_s", "verdict"), [(50, UNDECIDED), (100, UNDECIDED), (200, LOSES)])
def test_a_method_that_misses_can_only_lose(end_s, verdict):
    assert paired(times([999] * 6, end_s=end_s), times([100] * 6)).verdict == verdict


def test_holms_correction_stops_at_the_first_verdict_that_fails():
    # The limits are 0.05 / 4, 0.05 / 3, 0.05 / 2 and 0.05.
    wins = [Ratio(0.5, "", 6, Limit(0.8, p), Limit()) for p in (0.04, 0.016, 0.03, 0.01)]
    assert holm(wins) == [False, True, False, True]


# Simulated races.


def shares(lead=1.0, spread=0.1, opponents=1, ours=None, theirs=None) -> dict[str, float]:
    """Return how often each verdict is given. We need about 100 s, opponents `lead` times as long.

    - spread: standard deviation of the logarithm of a paired ratio
    - ours, theirs: arguments of `times`
    """
    generator = np.random.default_rng(SEED)
    counts: Counter[str] = Counter()
    for _ in range(RACES):
        of_seed = 100 * generator.lognormal(0, 0.2, PAIRS)
        noise = generator.lognormal(0, spread / math.sqrt(2), (1 + opponents, PAIRS))
        our_times = times(of_seed * noise[0], **ours or {})
        ratios = [
            paired(our_times, times(lead * of_seed * own, **theirs or {})) for own in noise[1:]
        ]
        counts[against_best(ratios).verdict] += 1
    print(f"{SEED=} {lead=:.2f} {spread=} {opponents=} {ours=} {theirs=}: {dict(counts)}")
    return {verdict: counts[verdict] / RACES for verdict in (WINS, TIES, LOSES)}


def plausible(probability: float) -> np.ndarray:
    """Return the least and the largest share of the races that chance explains."""
    return np.array(stats.binom.interval(0.999, RACES, probability)) / RACES


def test_equals_win_and_lose_in_one_of_40_races_each():
    verdicts = shares(spread=0.2)
    least, most = plausible(0.025)
    assert least <= verdicts[WINS] <= most
    assert least <= verdicts[LOSES] <= most


def test_misses_do_not_make_the_rule_err_more_often():
    verdicts = shares(theirs={"end_s": 120})
    assert max(verdicts[WINS], verdicts[LOSES]) <= plausible(0.025)[1]


def test_an_opponent_does_not_lose_for_being_evaluated_less_often():
    assert shares(ours={"every_s": 1}, theirs={"every_s": 10})[WINS] <= plausible(0.025)[1]


def test_several_opponents_give_no_further_chances_to_win():
    verdicts = shares(opponents=3)
    assert verdicts[WINS] <= 0.025
    assert verdicts[LOSES] <= plausible(3 * 0.025)[1]


def test_a_ratio_at_the_end_of_the_range_is_rarely_called_a_tie():
    least, most = plausible(0.025)
    assert least <= shares(lead=1 / 1.1, spread=0.05)[TIES] <= most


@pytest.mark.parametrize("spread", [0.1, 0.2])
def test_a_lead_of_1_3_is_found_as_often_as_the_noncentral_t_says(spread):
    shift = math.log(1.3) * math.sqrt(PAIRS) / spread
    least, most = plausible(stats.nct.sf(stats.t.ppf(0.975, PAIRS - 1), PAIRS - 1, shift))
    assert least <= shares(lead=1.3, spread=spread)[WINS] <= most


def test_a_lead_of_1_3_is_mostly_found_although_the_opponent_misses():
    assert shares(lead=1.3, theirs={"end_s": 156})[WINS] > 0.8
