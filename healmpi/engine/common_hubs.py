"""Counts the ids that are in the views of all live nodes.

Only the ids of one view can be in all views. So the ranks agree on the shortest view and count its
ids alone, in reductions whose size does not depend on the number of nodes.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import chain

import numpy as np

from healmpi.transport.interface import Transport

NO_VIEW = -(2**62)


def count_candidates(
    views: Mapping[int, Sequence[int]], nodes: int, transport: Transport
) -> list[int]:
    """How often this rank's views name each id of the shortest view. Called on all ranks together.

    - views: those of the live nodes of this rank, by node
    - nodes: number of nodes in the run

    An id is in all views if its counts on all ranks add up to the number of live nodes.
    """
    mine = max((-len(view) * nodes - node for node, view in views.items()), default=NO_VIEW)
    shortest = transport.allreduce(mine)
    if shortest == NO_VIEW:
        return []
    length, owner = divmod(-shortest, nodes)
    if not length:
        return []
    ids = transport.totals(np.array(views.get(owner, [0] * length), np.int64))
    named = Counter(chain.from_iterable(views.values()))
    return [named[one] for one in sorted({*ids.tolist()})]
