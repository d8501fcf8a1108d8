"""Epsilons, compared with those of Google's dp-accounting 0.6.0, which shares no code with Opacus.

That package needs an old version of attrs, so its results are recorded. Each is
`accountant.compose(SelfComposedDpEvent(PoissonSampledDpEvent(rate, GaussianDpEvent(noise)), steps))`
and `get_epsilon(delta)`, with its RdpAccountant and its PLDAccountant as they come.
"""

import pytest

from healmpi.learning.privacy.accounting import Spending, epsilon_of, noise_for
from healmpi.learning.privacy.options import PrivacySettings
from healmpi.settings import UsageError

pytest.importorskip("opacus")


@pytest.mark.parametrize(
    ("spending", "delta", "by_renyi", "by_loss_distribution"),
    [
        (Spending(1.1, 256 / 60000, 14063), 1e-5, 2.596656, 2.381779),
        (Spending(2.0, 1.0, 10), 1e-6, 8.846874, 8.306225),
        (Spending(40.0, 0.01, 10000), 1e-5, 0.084649, 0.076075),
        (Spending(0.8, 0.1, 50), 1e-5, 9.256821, 8.062457),
    ],
)
def test_epsilon_is_that_of_dp_accounting(spending, delta, by_renyi, by_loss_distribution):
    """The two try other orders. The distribution of the loss gives a tighter bound than either."""
    epsilon = epsilon_of([spending], delta)
    assert epsilon == pytest.approx(by_renyi, rel=0.005)
    assert epsilon > by_loss_distribution


@pytest.mark.parametrize("rate", [0.01, 1.0])
def test_an_epsilon_of_a_tenth_can_be_planned(rate):
    noise = noise_for(PrivacySettings(unit="sample", epsilon=0.1), rate, 1000)
    assert 0.0998 < epsilon_of([Spending(noise, rate, 1000)], 1e-5) <= 0.1


def test_an_epsilon_that_no_noise_reaches_is_refused():
    with pytest.raises(UsageError, match=r"privacy\.epsilon = 0\.003 .* no noise is enough"):
        noise_for(PrivacySettings(unit="sample", epsilon=0.003), 1.0, 10)
