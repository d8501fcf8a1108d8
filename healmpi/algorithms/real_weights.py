"""Turns weights that are real numbers of any scale into the integers that averages take.

Between hubs such a weight travels as a *code*: the upper 32 bits of its float64. A code fits where
an integer weight does, has the same order as its weight, and is 0 only if the weight is 0. Unlike a
float32 it has the whole range of a float64, which a high power of a loss needs.
"""

import struct
from collections.abc import Sequence

LARGEST_SHARE = 2**30
"""The integer that stands for the largest weight in an average."""

LARGEST_CODE = 0x7FEF_FFFF
"""The code of the largest finite float64."""

_DROPPED_BITS = 32


def as_integers(weights: Sequence[float]) -> tuple[int, ...]:
    """Return integers in the proportions of finite weights >= 0. A positive weight stays positive."""
    largest = max(weights, default=0.0)
    return tuple(
        max(1, round(weight / largest * LARGEST_SHARE)) if weight else 0 for weight in weights
    )


def code_of(weight: float) -> int:
    """Return the code of a weight >= 0. It is exact to 1 part in 2 million."""
    if not weight:
        return 0
    bits = int.from_bytes(struct.pack(">d", weight))
    rounded = (bits + 2 ** (_DROPPED_BITS - 1)) >> _DROPPED_BITS
    return min(max(1, rounded), LARGEST_CODE)


def codes_as_integers(codes: Sequence[int]) -> tuple[int, ...]:
    """Return integers in the proportions of the weights that have these codes."""
    return as_integers([_weight_of(code) for code in codes])


def _weight_of(code: int) -> float:
    weight: float = struct.unpack(">d", (max(0, code) << _DROPPED_BITS).to_bytes(8))[0]
    return weight
