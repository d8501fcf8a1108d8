"""Chooses hubs by their capacity, and gives each a share of the model that fits it."""

import math
from collections.abc import Mapping

WHOLE = 2**20
"""The shares of all hubs add up to about this number."""

FEWEST_HUBS = 5

WORTH_A_CHANGE = 0.8
"""Hubs are chosen anew if the load of the busiest would fall to this share, at most.

New slices cost the round that is under way.
"""

CLIFF = 3
"""Nodes that are this many times slower than all hubs so far are not added to them, if these have a
third of the wanted capacity.
"""

Shares = dict[int, int]
"""hub -> its share of the model, in the order of the slices."""


def chosen(
    costs: Mapping[int, int], before: Shares, enough: float, most: int, are_measured: bool
) -> Shares:
    """Return the hubs. A hub that is gone is replaced in its slice, unless all should change.

    - costs: for each node that may be a hub, the ticks for one model on its link; at least 1
    - before: the hubs so far
    - enough: a `load` that is not worth more hubs
    - most: largest number of hubs
    - are_measured: no cost is a guess
    """
    fastest = sorted(costs, key=lambda node: (costs[node], node))
    candidates = fastest[:most]
    best = _best(candidates, costs, enough, math.inf)
    if are_measured:
        few = _best(candidates, costs, enough, CLIFF)
        if len(few) < len(best):
            if len(before) > 2 * len(few):
                return few
            best = few
    spare = [node for node in reversed(fastest) if node not in before]
    if not before or len(spare) < len(before.keys() - costs.keys()):
        return best
    kept = {hub if hub in costs else spare.pop(): share for hub, share in before.items()}
    return kept if _is_good(kept, best, costs, enough) and 2 * len(kept) > len(best) else best


def shared(costs: Mapping[int, int], before: Shares, enough: float, most: int) -> Shares:
    """The same if some nodes accept no connections, so that no other one is kept in reserve."""
    fastest = sorted(costs, key=lambda node: (costs[node], node))
    fast_enough = _best(fastest, costs, enough, cliff=math.inf)
    wanted = [*fastest[:FEWEST_HUBS], *fast_enough]
    hubs = list(dict.fromkeys(wanted))[:most]
    capacities = {hub: 1 / max(costs[hub], enough) for hub in sorted(hubs)}
    total = sum(capacities.values())
    best = {hub: math.ceil(WHOLE * capacity / total) for hub, capacity in capacities.items()}
    are_enough = len(before) >= min(FEWEST_HUBS, len(best))
    are_available = before.keys() <= costs.keys()
    if not (are_enough and are_available):
        return best
    return before if _is_good(before, best, costs, enough) else best


def _is_good(shares: Shares, best: Shares, costs: Mapping[int, int], enough: float) -> bool:
    return WORTH_A_CHANGE * load(shares, costs) <= max(enough, load(best, costs))


def _best(fastest: list[int], costs: Mapping[int, int], enough: float, cliff: float) -> Shares:
    """The fastest nodes, until they are fast enough together."""
    fewest = min(FEWEST_HUBS, math.ceil(len(costs) / 4))
    capacity = 0.0
    hubs: list[int] = []
    for node in fastest:
        wanted = 1 / 3 if hubs and costs[node] > cliff * costs[hubs[-1]] else 1
        if capacity * enough >= wanted and len(hubs) >= fewest:
            break
        hubs.append(node)
        capacity += 1 / costs[node]
    return {hub: math.ceil(WHOLE / costs[hub] / capacity) for hub in sorted(hubs)}


def load(shares: Shares, costs: Mapping[int, int]) -> float:
    """Return the ticks that the busiest hub needs for the slice of one client."""
    return max(share * costs[hub] for hub, share in shares.items()) / sum(shares.values())
