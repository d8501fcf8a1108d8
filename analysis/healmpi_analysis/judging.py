"""Decides by which form of their main score runs are compared, see results/scores.py.

A model with local layers is good on its node's own data and bad on all others. So runs with and
without such layers are comparable only by one and the same score.
"""

from collections.abc import Sequence
from typing import NamedTuple

from healmpi_analysis.results.scores import MEAN_MODEL, OWN


class Judged(NamedTuple):
    """What a run says about its score.

    - option: its `task.score`, and prefix: the form of the main score that this names
    - is_given: whether the user has set that option
    """

    option: str
    prefix: str
    is_given: bool
    has_local_layers: bool


def common_choice(runs: Sequence[Judged]) -> Judged | None:
    """The run whose score counts for all those whose users have set none; None: each keeps its own.

    - runs: with the same main score
    """
    if not any(run.has_local_layers for run in runs):
        return None
    # With local layers there is no mean model.
    given = {run.prefix: run for run in runs if run.is_given and run.prefix != MEAN_MODEL}
    if len(given) == 1:
        return next(iter(given.values()))
    return next((run for run in runs if run.prefix == OWN), None)
