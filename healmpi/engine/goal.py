"""When a run with `run.until_goal` has reached its goal, by the rule of results/curves.py."""

import numpy as np

from healmpi.config.configuration import Config
from healmpi.engine.recorder import Evaluations
from healmpi.results.scores import StoredScore
from healmpi.transport.interface import Transport


def hardest_goal(config: Config) -> float:
    """The hardest of `task.goals`, rounded as in the names of the figures of merit."""
    score = StoredScore(*config.chosen.task.scores[0])
    return float(f"{score.best(np.array(config.task.goals)):.6g}")


def is_reached(config: Config, evaluations: Evaluations, transport: Transport) -> bool:
    """Whether the averaged models have reached the hardest goal. Called on all ranks together."""
    leading = evaluations.leading(config.chosen.task.score_prefix)
    local_values = leading[~np.isnan(leading)]
    # A sum of the ranks' sums would be rounded differently for each number of ranks.
    values = np.sort(np.concatenate(transport.allgather(local_values.tolist())))
    if not values.size:
        return False
    score = StoredScore(*config.chosen.task.scores[0])
    return bool(score.reached(values.mean(), hardest_goal(config)))
