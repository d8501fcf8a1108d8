"""Compares the clock of a rank with that of the first live rank.

The ranks exchange their times in several rounds. The first rank reads its clock after every rank
has begun the round before, and before any rank ends this round. That bounds the difference from both
sides, whatever the delays of the network.
"""

import time
from collections.abc import Callable
from typing import Any, NamedTuple

ROUNDS = 8


class Anchor(NamedTuple):
    """At `own_ns` on this rank's clock, the time of the trace is `own_ns + offset_ns`.

    error_ns: bound of the error; 0 if the rank has the same clock as the first one
    """

    own_ns: int
    offset_ns: int
    error_ns: int


def aligned(
    allgather: Callable[[Any], list[Any]],
    rank: int,
    offset_ns: int,
    clock: Callable[[], int] = time.perf_counter_ns,
) -> Anchor:
    """Compare the clocks, on all ranks together. offset_ns: counts if this rank is the first."""
    rounds, before = [], clock()
    allgather(None)
    for _ in range(ROUNDS):
        now = clock()
        first, there, its_offset = allgather((rank, now, offset_ns))[0]
        rounds.append((first, there - clock(), there - before))
        before = now
    # If the first rank dies meanwhile, the next one takes its place.
    low = max(least for one, least, _ in rounds if one == first)
    high = min(most for one, _, most in rounds if one == first)
    if low <= 0 <= high:
        return Anchor(now, its_offset, 0)
    return Anchor(now, its_offset + (low + high) // 2, abs(high - low) // 2)


def converter(start: Anchor, end: Anchor, origin_ns: int) -> Callable[[int], int]:
    """The function from a rank's clock to nanoseconds after the origin. It removes steady drift."""
    shift = start.offset_ns - origin_ns
    if end.offset_ns == start.offset_ns:
        return shift.__add__
    drift = (end.offset_ns - start.offset_ns) / (end.own_ns - start.own_ns)
    return lambda own: own + shift + round((own - start.own_ns) * drift)
