"""When a member asks again for a slice, and when it gives up. All values are ticks.

A member asks for a slice as soon as the links should have delivered it, given its packed size.
After a few tries it does without, and in lockstep at once. Each try costs a round trip, so loss
hurts most where rounds are short and latencies long.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from healmpi.algorithms.butterfly.plan import Plan, ticks_of_a_float
from healmpi.node import NEVER
from healmpi.node.capacities import Capacities
from healmpi.node.pace import Pace

FEWEST_RETRIES, MOST_RETRIES = 2, 16
"""So many requests fit into the patience. If a giver has died, all members ask all reducers."""


class Timing(NamedTuple):
    """The durations of one round for one member.

    - patience: how long either half of the round may take
    - parts, means: from when all members have begun until these have arrived, unless one is lost
    - retry: for a request and the slice that answers it
    - own_means: until the means that this member sends have arrived
    """

    patience: int
    parts: int = NEVER
    means: int = NEVER
    retry: int = 0
    own_means: int = 0


def timing_of(
    node: int,
    plan: Plan,
    part_floats: Sequence[int],
    mean_floats: Sequence[int],
    links: Capacities,
    pace: Pace,
) -> Timing:
    """part_floats, mean_floats: the packed length of each slice of the plan."""
    if pace.in_step or not plan.spans:  # a lost slice delays nobody
        return Timing(pace.model_hop + plan.ticks)
    _, (_, size) = plan.spans[-1]
    packed_share = sum(mean_floats) / size
    model_ticks = packed_share * (pace.model_hop - pace.hop)
    if plan.ticks:
        busy = _on_links(node, plan, np.array(part_floats), np.array(mean_floats), links)
    else:
        one_slice = model_ticks / len(plan.spans)
        busy = _Busy(model_ticks, model_ticks, 2 * model_ticks, model_ticks, one_slice)
    retry = 2 * pace.hop + round(busy.one_slice)
    patience = max(model_ticks + packed_share * plan.ticks, busy.all_parts + FEWEST_RETRIES * retry)
    return Timing(
        patience=pace.hop + round(patience),
        parts=pace.hop + round(busy.own_parts),
        means=2 * pace.hop + round(busy.whole_round),
        retry=max(retry, round(patience / MOST_RETRIES)),
        own_means=pace.hop + round(busy.own_means),
    )


class _Busy(NamedTuple):
    """How long the links need, without latencies. The own parts are those that a node averages."""

    own_parts: float
    all_parts: float
    whole_round: float
    own_means: float
    one_slice: float


def _on_links(
    node: int, plan: Plan, parts: np.ndarray, means: np.ndarray, links: Capacities
) -> _Busy:
    members = list(plan.members)
    reducers = np.array([reducer for reducer, _ in plan.spans])
    up, down = ticks_of_a_float(links, members)
    slowest_up = up[list(plan.givers)].max()
    # For each reducer: the time of one slice on each link of its way.
    part_up = slowest_up * parts
    part_down = down[reducers] * parts
    mean_up = up[reducers] * means
    mean_down = down[node] * means
    gather = np.maximum(part_up.sum() + part_down, len(plan.givers) * part_down)
    scatter = len(members) * mean_up
    is_own = reducers == node
    return _Busy(
        own_parts=gather[is_own].sum(),
        all_parts=gather.max(),
        whole_round=max((gather + scatter + mean_down).max(), gather.max() + mean_down.sum()),
        own_means=scatter[is_own].sum(),
        one_slice=np.maximum(part_up + part_down, mean_up + mean_down).max(),
    )
