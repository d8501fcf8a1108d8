"""Counts the training steps that end up in a common model (docs/results.md).

Only the receiver knows whether it has averaged a model, so ranks tell each other after each cycle.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import numpy as np

from healmpi.lineage import Lineage


def count_steps(
    lineages: Mapping[int, Lineage], allgather: Callable[[Any], list[Any]]
) -> dict[str, np.ndarray]:
    """The columns `schema.STEPS` of this cycle, by name. Called on all ranks together.

    lineages: those of the nodes of this rank, by ascending id
    """
    mine = lineages.values()
    used = allgather({pair for one in mine for pair in one.used})
    for node, tick in sorted(pair for part in used for pair in part if pair[0] in lineages):
        lineages[node].shared(tick)
    found = np.array([(one.steps_trained, one.steps_kept, one.steps_open) for one in mine])
    found = found.reshape(-1, 3)  # also on a rank without nodes
    for one in mine:
        one.used, one.steps_trained, one.steps_kept = [], 0, 0
    return {"steps_trained": found[:, 0], "steps_kept": found[:, 1], "steps_open": found[:, 2]}
