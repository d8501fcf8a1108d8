"""Counts the training steps that end up in a common model (docs/results.md).

Only the receiver knows whether it has averaged a model, so after each cycle its rank tells the
sender's rank.
"""

from collections.abc import Mapping

import numpy as np

from healmpi.faults.node_ids import NodeIds
from healmpi.node.lineage import Lineage
from healmpi.transport.interface import Transport


def count_steps(
    lineages: Mapping[int, Lineage], ids: NodeIds, transport: Transport
) -> dict[str, np.ndarray]:
    """The columns `schema.STEPS` of this cycle, by name. Called on all ranks together.

    - lineages: those of the nodes of this rank, by ascending id
    - ids: those of the run. A custom rule may report any number as a sender
    """
    mine = lineages.values()
    used = {
        (ids.place_of(sender), tick)
        for lineage in mine
        for sender, tick in lineage.used
        if 0 <= sender < ids.limit
    }
    for node, tick in sorted(transport.deliver(used)):
        lineages[node].shared(tick)
    found = np.array([(one.steps_trained, one.steps_kept, one.steps_open) for one in mine])
    found = found.reshape(-1, 3)  # also on a rank without nodes
    for one in mine:
        one.used, one.steps_trained, one.steps_kept = [], 0, 0
    return {"steps_trained": found[:, 0], "steps_kept": found[:, 1], "steps_open": found[:, 2]}
