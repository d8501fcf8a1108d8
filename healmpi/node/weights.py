"""The weights with which a node averages its neighbours, as integers like those of every average.

Source of the Metropolis-Hastings weights: Xiao, Boyd, Kim 2007, "Distributed average consensus with
least-mean-square deviation".
"""

import math
from collections.abc import Mapping, Sequence

LARGEST_SUM = 2**24
"""Larger integers are not exact in float32."""


def metropolis_hastings(node: int, degrees: Mapping[int, int]) -> dict[int, int]:
    """Return 1 / (1 + the larger degree) for each neighbour and the rest for `node`, as integers.

    degrees: number of neighbours of `node`, and of each node that it averages
    """
    divisors = {
        other: 1 + max(degrees[node], degree) for other, degree in degrees.items() if other != node
    }
    total = min(math.lcm(*divisors.values()), LARGEST_SUM)
    weights = {other: total // divisor for other, divisor in divisors.items()}
    weights[node] = total - sum(weights.values())
    return dict(sorted(weights.items()))


def with_rest_for(node: int, given: Mapping[int, int], nodes: Sequence[int]) -> dict[int, int]:
    """Return the given weights of these nodes. Those of all other nodes are added to `node`'s."""
    weights = {other: given.get(other, 0) for other in nodes}
    weights[node] += sum(given.values()) - sum(weights.values())
    return weights
