"""Stops a peer that makes the same changes as another, since healmpi could not part their batches.

It compares fingerprints (training/fingerprint.py) step by step from each loop's start, so the two
need not have begun together.

It can miss a peer that repeats another's batches hundreds of steps later, or whose weights have 16
bits. It misses loops that have only a few different batches.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from healmpi.peer.protocol.membership.progress_table import Row
from healmpi.peer.protocol.membership.roster import rank_of
from healmpi.peer.shared_state import FINGERPRINT_BITS
from healmpi.settings import UsageError

FEWEST_STEPS = 24

SHIFTS = range(1, 9)
"""What also agrees so many steps apart comes from an oscillation or the optimizer, not the batches."""

DEVIATIONS = 4.5
"""Over n steps, chance gives a correlation of up to about 1 / sqrt(n)."""


def refuse_same_batches(name: str, trainers: Sequence[Row]) -> None:
    """Raise UsageError if this peer repeats one that comes before it. That one trains on."""
    own = next((row for row in trainers if row.name == name), None)
    for row in trainers:
        if own and rank_of(row) < rank_of(own) and are_alike(own.fingerprint, row.fingerprint):
            raise UsageError(
                f"this peer keeps making the same changes as {row.name}, so it trains on the same "
                "batches and adds nothing. Loop with peer.batches(loader, steps), which gives each "
                "peer its own, or seed the generator of your batches with peer.seed"
            )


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
