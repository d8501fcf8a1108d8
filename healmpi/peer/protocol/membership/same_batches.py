"""Stops a peer that makes the same changes as another, since healmpi could not part their batches.

It compares complete fingerprints (training/fingerprint.py) step by step from each loop's start. A
wrong refusal would cost a machine, so they must be nearly equal. That misses peers whose steps also
differ in another way: by dropout, by a late start, or by the rounding of 16 bits.
"""

from collections.abc import Sequence

from healmpi.peer.protocol.membership.progress_table import Row
from healmpi.peer.protocol.membership.roster import rank_of
from healmpi.peer.shared_state import FINGERPRINT_BITS, FINGERPRINT_STEPS
from healmpi.settings import UsageError

LEAST_CORRELATION = 0.9
"""The same batches give 0.97 or more. Different ones reach 0.77 at rates that are far too high."""

SHIFTS = range(1, 9)
MOST_SHIFTED_CORRELATION = 0.5
"""What also agrees so many steps apart comes from an oscillation or the optimizer, not the batches."""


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
    if (
        min(len(one), len(other)) < FINGERPRINT_STEPS
        or _correlation(one, other) < LEAST_CORRELATION
    ):
        return False
    return all(_correlation(one[shift:], other) < MOST_SHIFTED_CORRELATION for shift in SHIFTS)


def _correlation(one: str, other: str) -> float:
    steps = min(len(one), len(other))
    different = int(one[:steps], 16) ^ int(other[:steps], 16)
    return 1 - 2 * different.bit_count() / (FINGERPRINT_BITS * steps)
