"""Says which rank hosts which node.

Usually ranks host blocks of consecutive ids; `run.placement` can give them the nodes in turn. With
`data.local` a rank hosts the nodes whose files it has found: any nodes, or none.
"""

import functools
from collections.abc import Sequence
from dataclasses import dataclass

from healmpi.transport.interface import blocks


@dataclass(frozen=True)
class Placement:
    """The nodes of a run on its ranks.

    - hosted: for each rank, the ids of its nodes in ascending order
    """

    hosted: tuple[Sequence[int], ...]

    @functools.cached_property
    def rank_of(self) -> list[int]:
        """The rank of each node."""
        found = [0] * sum(map(len, self.hosted))
        for rank, nodes in enumerate(self.hosted):
            for node in nodes:
                found[node] = rank
        return found


def cyclic(nodes: int, ranks: int) -> Placement:
    """The placement in which node i is on rank i modulo the number of ranks."""
    return Placement(tuple(range(rank, nodes, ranks) for rank in range(ranks)))


def placed(nodes: int | Placement, ranks: int) -> Placement:
    """This placement, or the usual one for this number of nodes."""
    return nodes if isinstance(nodes, Placement) else Placement(tuple(blocks(nodes, ranks)))
