"""Changes few slices of a roster. While hubs keep dying, new slices for all would cost each round."""

import math
from collections.abc import Mapping

from healmpi.overlay.roster.choice import WORTH_A_CHANGE, Shares


def repaired(costs: Mapping[int, int], before: Shares, enough: float, most: int) -> Shares:
    """The hubs without those that are gone. At least one must be left. See `choice.chosen`."""
    shares = before
    for gone in sorted(before.keys() - costs.keys(), key=lambda hub: (-before[hub], hub)):
        shares = _without(gone, shares, costs)
    return _relieved(shares, costs, enough, most)


def _without(gone: int, shares: Shares, costs: Mapping[int, int]) -> Shares:
    """The fastest spare node takes the slice, unless a neighbour is much faster with both."""
    hubs = [*shares]
    place = hubs.index(gone)
    neighbours = [hub for hub in hubs[max(0, place - 1) : place + 2] if hub != gone]
    loads = {hub: (shares[hub] + shares[gone]) * costs[hub] for hub in neighbours if hub in costs}
    spare = _fastest_spare(shares, costs)
    lightest = min(loads.values(), default=math.inf)
    if spare is not None and WORTH_A_CHANGE * shares[gone] * costs[spare] <= lightest:
        return _in_place_of(gone, {spare: shares[gone]}, shares)
    # A neighbour that is gone too passes both slices on.
    heir = min(loads, key=loads.__getitem__, default=neighbours[0])
    return _in_place_of(gone, {}, shares | {heir: shares[heir] + shares[gone]})


def _relieved(shares: Shares, costs: Mapping[int, int], enough: float, most: int) -> Shares:
    """A spare node takes all or a part of the busiest hub's slice, if that holds up the others."""
    busiest = max(shares, key=lambda hub: shares[hub] * costs[hub])
    share = shares[busiest]
    balanced = 1 / sum(1 / costs[hub] for hub in shares)
    if WORTH_A_CHANGE * share * costs[busiest] <= max(enough, balanced) * sum(shares.values()):
        return shares
    if (spare := _fastest_spare(shares, costs)) is not None:
        kept = share * costs[spare] // (costs[spare] + costs[busiest])
        if len(shares) < most and share / 4 < kept < WORTH_A_CHANGE * share:
            return _in_place_of(busiest, {busiest: kept, spare: share - kept}, shares)
        if costs[spare] < WORTH_A_CHANGE * costs[busiest]:
            return _in_place_of(busiest, {spare: share}, shares)
    return shares


def _fastest_spare(shares: Shares, costs: Mapping[int, int]) -> int | None:
    return min(costs.keys() - shares.keys(), key=lambda node: (costs[node], node), default=None)


def _in_place_of(old: int, new: Shares, shares: Shares) -> Shares:
    changed: Shares = {}
    for hub, share in shares.items():
        changed |= new if hub == old else {hub: share}
    return changed
