"""Converts between noise and epsilon, with the Rényi accountant of Opacus (Mironov et al. 2019).

Four of its results are tested against Google's dp-accounting, and agree within 0.5 %.
"""

import functools
import importlib.util
import warnings
from collections.abc import Iterable
from typing import NamedTuple

import numpy as np

from healmpi.learning.privacy.options import PrivacySettings
from healmpi.settings import installing

TOLERANCE = 1e-3
"""The planned epsilon is below the wanted one by at most this share."""

ORDERS = (
    *(1 + tenths / 10 for tenths in range(1, 100)),
    *range(12, 64),
    *(64, 72, 80, 96, 112, 128, 160, 192, 256, 320, 384, 512, 768, 1024),
)
"""The orders of the Rényi divergence, of which the best gives epsilon.

Those of Opacus end at 63, which allows no epsilon below 0.103 with the default delta. Beyond 1029,
its binomial coefficients overflow. With these orders, epsilon can be as small as 0.004.
"""


class Spending(NamedTuple):
    """Equal uses of the Gaussian mechanism.

    - noise: its standard deviation, divided by the clipping norm
    - rate: the probability that a unit takes part in one use; 1 for a node's update
    - steps: the number of uses
    """

    noise: float
    rate: float
    steps: int


def require_opacus(settings: PrivacySettings) -> None:
    """Raise UsageError if Opacus is not installed."""
    if importlib.util.find_spec("opacus") is None:
        raise settings.refusal("unit", f"it needs Opacus; {installing('privacy')}")


def sampling_rate(samples: int, batch_size: int) -> float:
    """The probability that a sample is in a batch, as Opacus derives it from a DataLoader."""
    return 1 / -(-samples // batch_size)


def epsilon_of(history: Iterable[Spending], delta: float) -> float:
    """The epsilon of all these uses together."""
    from opacus.accountants.analysis.rdp import get_privacy_spent

    divergences = [_divergences(noise, rate) * steps for noise, rate, steps in history if steps]
    if not divergences:
        return 0.0
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Optimal order is the")  # the bound holds all the same
        epsilon, _ = get_privacy_spent(orders=ORDERS, rdp=sum(divergences), delta=delta)
    return float(epsilon)


@functools.lru_cache(maxsize=1024)
def _divergences(noise: float, rate: float) -> np.ndarray:
    """The Rényi divergences of one use: float64 [ORDERS]. Those of several uses add up."""
    from opacus.accountants.analysis.rdp import compute_rdp

    return compute_rdp(q=rate, noise_multiplier=noise, steps=1, orders=ORDERS)


def noise_for(settings: PrivacySettings, rate: float, steps: int) -> float:
    """The noise that the user has set, or that spends the epsilon in these steps.

    Raises UsageError.
    """
    require_opacus(settings)
    if settings.noise:
        return settings.noise
    from opacus.accountants.utils import get_noise_multiplier

    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Optimal order is the")
        try:
            return float(
                get_noise_multiplier(
                    target_epsilon=settings.epsilon,
                    target_delta=settings.delta,
                    sample_rate=rate,
                    steps=steps,
                    accountant="rdp",
                    alphas=ORDERS,
                    epsilon_tolerance=TOLERANCE * settings.epsilon,
                )
            )
        except ValueError:
            why = (
                f"no noise is enough for it in {steps} steps with this privacy.delta; raise either"
            )
            raise settings.refusal("epsilon", why) from None


def noise_for_all(settings: PrivacySettings, plans: Iterable[tuple[float, int]]) -> float:
    """Like `noise_for`, with enough noise for each of these pairs of rate and steps."""
    noise, longest = 0.0, 0
    # A search takes long, and the highest rate usually needs most.
    for rate, steps in sorted(plans, reverse=True):
        if steps <= longest or (noise and settings.noise):
            continue
        longest = steps
        if (
            not noise
            or epsilon_of([Spending(noise, rate, steps)], settings.delta) > settings.epsilon
        ):
            noise = max(noise, noise_for(settings, rate, steps))
    return noise
