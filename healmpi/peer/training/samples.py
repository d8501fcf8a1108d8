"""The number of samples that a loop reports with each step."""

import numbers
from typing import Any

from healmpi.algorithms.heal.settings import BY_SAMPLES
from healmpi.settings import UsageError

MOST_SAMPLES = 2**22
"""Limit of the samples in one step. The sum over the peers is sent as a number of 31 bits."""


def needs_samples(config: Any) -> bool:
    return bool(config.rule.weighting == BY_SAMPLES)


def count_of(samples: Any, is_needed: bool) -> int:
    """The argument `samples` of `Peer.step` as a plain number; 0 for None. Raises UsageError."""
    if samples is None and not is_needed:
        return 0
    count = samples.item() if getattr(samples, "shape", None) == () else samples
    is_whole = isinstance(count, numbers.Integral) and not isinstance(count, bool)
    if not (is_whole and 0 <= count <= MOST_SAMPLES):
        allowed = f"expected the number of samples in this step, from 0 to {MOST_SAMPLES}"
        raise UsageError("samples", samples, f"{allowed}, as in `peer.step(samples=len(x))`")
    return int(count)
