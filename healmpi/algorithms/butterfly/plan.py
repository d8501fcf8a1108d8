"""Who averages which slice. Each member derives the same plan from the group and the links."""

import functools
import itertools
from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np

from healmpi.algorithms.bitmaps import ids_in
from healmpi.algorithms.codecs.codec import FEW_BITS
from healmpi.algorithms.heal_fast.piecewise import Span
from healmpi.node.capacities import Capacities

HALVINGS = 40

LEAST_HOLDERS = 2 / 3
"""With so few of the possible reducers, means of 8 bits lose the time that parts of 4 bits save."""


class Plan(NamedTuple):
    """The roles in a group.

    - members: all that get the average, ascending
    - givers: those whose models count
    - spans: each *reducer*, with the slice that it averages
    - ticks: how long the links need for all of it, without a codec
    - holders: if parts are differences, the members that have the reference (reference.py)
    """

    members: tuple[int, ...]
    givers: frozenset[int]
    spans: tuple[tuple[int, Span], ...]
    ticks: int
    holders: frozenset[int] = frozenset()


@functools.lru_cache(maxsize=4)
def plan_of(group: tuple[int, ...], size: int, links: Capacities, settings: Any) -> Plan:
    """group: the payload of coordinator.GROUP. size: the floats in a model."""
    words = (len(group) - 1) // 3 if settings.codec in FEW_BITS else len(group) // 2
    members = ids_in(group[:words])
    current = ids_in(group[words : 2 * words])
    holders = frozenset(ids_in(group[2 * words : 3 * words]))
    up, down = ticks_of_a_float(links, members)

    left_out = int(settings.left_out * len(current))
    slowest_up = sorted(up[list(current)])[-1 - left_out]
    givers = frozenset(node for node in current if up[node] <= slowest_up)

    reachable = [node for node in members if node not in links.unreachable]
    reachable_holders = [node for node in reachable if node in holders]
    if givers <= holders and len(reachable_holders) > LEAST_HOLDERS * len(reachable):
        reachable = reachable_holders
    else:
        holders = frozenset()
    reachable.sort(key=lambda node: up[node] + down[node])
    reducers = sorted(reachable[: settings.most_reducers])
    if not reducers:
        return Plan(members, givers, (), 0)
    shares, per_float = _shares(
        len(givers) * down[reducers], len(members) * up[reducers], slowest_up
    )
    ends = np.rint(size * np.cumsum(shares) / shares.sum()).astype(int).tolist()
    spans = zip(reducers, itertools.pairwise([0, *ends]), strict=True)
    filled = tuple((node, span) for node, span in spans if span[0] < span[1])
    per_float = max(per_float, slowest_up + down[list(members)].max())
    return Plan(members, givers, filled, int(size * per_float), holders)


def ticks_of_a_float(links: Capacities, members: Sequence[int]) -> tuple[np.ndarray, np.ndarray]:
    """On the uplink and on the downlink of each node; 0 if there is no limit."""
    unlimited = [0.0] * (members[-1] + 1)
    return np.array(links.up or unlimited), np.array(links.down or unlimited)


def _shares(gather: np.ndarray, scatter: np.ndarray, earliest: float) -> tuple[np.ndarray, float]:
    """The shares of the model with which all reducers end together, and when they do.

    - gather, scatter: how long each would receive and send if it had the whole model
    - earliest: when the slowest giver has sent all
    """
    if not (gather + scatter).all():
        return np.ones(len(gather)), 0.0

    def done_by(end: float) -> np.ndarray:
        shares = end / (gather + scatter)
        return np.minimum(shares, (end - earliest) / scatter) if scatter.all() else shares

    too_early = earliest
    enough = earliest + (gather + scatter).min()
    for _ in range(HALVINGS):
        middle = (too_early + enough) / 2
        if done_by(middle).sum() >= 1:
            enough = middle
        else:
            too_early = middle
    return done_by(enough), enough
