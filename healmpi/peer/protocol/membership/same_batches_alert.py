"""Warns a peer's user, once, when another peer makes the same changes.

It compares fingerprints (training/fingerprint.py) step by step from each loop's start, so the two
need not have begun together.

It can miss a peer that repeats another's batches hundreds of steps later, or whose weights have 16
bits. It misses loops that have only a few different batches.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Sequence

from healmpi.peer.protocol.membership.progress_table import AgedRow
from healmpi.peer.shared_state import FINGERPRINT_BITS, SharedState

LOG = logging.getLogger("healmpi.peer")

FEWEST_STEPS = 24

SHIFTS = range(1, 9)
"""What also agrees so many steps apart comes from an oscillation or the optimizer, not the batches."""

DEVIATIONS = 4.5
"""Over n steps, chance gives a correlation of up to about 1 / sqrt(n)."""


class SameBatchesAlert:
    """Compares the loop's fingerprint with those in the progress table."""

    def __init__(self, name: str, shared: SharedState):
        self._name = name
        self._shared = shared
        self._has_warned = False

    def review(self, present: Sequence[AgedRow]) -> None:
        if self._has_warned:
            return
        for row, _ in present:
            if row.name != self._name and are_alike(self._shared.fingerprint, row.fingerprint):
                self._has_warned = True
                LOG.warning(
                    "this peer and %s keep making the same changes, so they seem to train on the "
                    "same batches, and learn no more than one. Draw samples with "
                    "peer.sampler(dataset), or shuffle them with peer.seed",
                    row.name,
                )
                return


def are_alike(one: str, other: str) -> bool:
    """Whether two fingerprints agree far more than those of different batches would."""
    steps = min(len(one), len(other))
    if steps < FEWEST_STEPS:
        return False
    margin = _correlation(one, other) - DEVIATIONS / math.sqrt(steps)
    return margin > 0 and all(margin > _correlation(one[shift:], other) for shift in SHIFTS)


def _correlation(one: str, other: str) -> float:
    steps = min(len(one), len(other))
    different = int(one[:steps], 16) ^ int(other[:steps], 16)
    return 1 - 2 * different.bit_count() / (FINGERPRINT_BITS * steps)
