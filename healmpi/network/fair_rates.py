"""How fast each node may send to its peers, so that no downlink is flooded.

A real receiver slows its senders down, as TCP does. In the simulation a sender does not see the
queues of others, so it keeps to a fixed rate instead: the senders of a downlink share it with
max-min fairness. Those that need less than an equal share leave the rest to the others.
"""

import math
from collections import defaultdict
from collections.abc import Sequence

import numpy as np

USABLE_AT_RANDOM = 0.8
"""The share of a downlink that random senders may fill. Near 1, chance makes its queue long."""


def among_random_peers(up: Sequence[float], down: Sequence[float]) -> list[float]:
    """The highest rate of each node if any node is equally likely to get its messages.

    up, down: the rates of all nodes' links
    """
    shares = np.full(len(up), 1 / len(up))
    return [_fair_rate(np.array(up), shares, USABLE_AT_RANDOM * min(down))] * len(up)


def on_graph(
    up: Sequence[float], down: Sequence[float], links: Sequence[Sequence[int]]
) -> list[float]:
    """The highest rate of each node if it sends equally much over each of its fixed links.

    links: for each node, the nodes that it sends to
    """
    senders = defaultdict(list)
    for node, receivers in enumerate(links):
        for receiver in receivers:
            senders[receiver].append(node)
    rates = np.array(up)
    shares = np.array([1 / max(1, len(receivers)) for receivers in links])
    fair = {
        receiver: _fair_rate(rates[nodes], shares[nodes], down[receiver])
        for receiver, nodes in senders.items()
    }
    return [min((fair[one] for one in receivers), default=math.inf) for receivers in links]


def _fair_rate(rates: np.ndarray, shares: np.ndarray, capacity: float) -> float:
    """The rate to which senders must be limited to fit into one downlink; inf if they fit anyway.

    - rates: of their uplinks
    - shares: how much of each one's traffic goes to this downlink
    """
    order = np.argsort(rates, kind="stable")
    of_the_rest = math.fsum(shares)
    for rate, share in zip(rates[order].tolist(), shares[order].tolist(), strict=True):
        if rate * of_the_rest > capacity:
            return capacity / of_the_rest
        capacity -= rate * share
        of_the_rest -= share
    return math.inf
