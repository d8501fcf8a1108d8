"""The interval of the difference between two unpaired samples agrees with scipy."""

import pytest

pytest.importorskip("scipy", reason="the extra `analysis` is not installed")

from healmpi_analysis.statistics import between
from scipy import stats


def test_the_interval_is_welchs_for_unequal_sizes_and_variances():
    before = [1.0, 2.5, 6.0]
    after = [7.0, 7.5, 8.5, 9.0, 11.0]
    expected = stats.ttest_ind(after, before, equal_var=False).confidence_interval(0.95)
    assert between(before, after) == pytest.approx((expected.low, expected.high))
