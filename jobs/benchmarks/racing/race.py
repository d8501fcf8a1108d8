"""Runs peers in one race, and scores them as a run is scored."""

import math
import statistics
from typing import NamedTuple

import numpy as np
from racing.entrant import Entrant
from racing.team import CYCLE_S, RacingTeam

from healmpi import streams
from healmpi.config.configuration import Config
from healmpi.engine.goal import hardest_goal
from healmpi.engine.scoring import Scorer
from healmpi.results.scores import StoredScore
from healmpi.runs.preparation import Prepared, without_clock


class Finish(NamedTuple):
    """seconds: until the target, or the length of a run that has missed it."""

    seconds: float
    resolution_s: float
    is_missed: bool
    scores: list[float]


def main_score(config: Config) -> StoredScore:
    return StoredScore(*config.chosen.task.scores[0])


def run(config: Config, entrant: Entrant, give_up_s: float = math.inf) -> Finish:
    """config: that of any entrant's run in the race."""
    race = without_clock(config)
    team = RacingTeam(race, entrant)
    team.line_up()
    every_s = config.evaluation.every_s
    length_s = min(give_up_s, config.run.seconds)
    scores = []
    for cycle in range(1, round(length_s / CYCLE_S) + 1):
        team.run_cycle(cycle)
        if cycle * CYCLE_S % every_s == 0 and team.live:
            scores.append(_score(race, team, cycle))
            if main_score(config).reached(scores[-1], hardest_goal(config)):
                return Finish(cycle * CYCLE_S, every_s, False, scores)
    return Finish(length_s, 0.0, True, scores)


def _score(race: Prepared, team: RacingTeam, cycle: int) -> float:
    assert race.learner is not None
    count = min(race.config.evaluation.nodes, len(team.live))
    nodes = streams.picker(race.config.run.seed, "evaluation", cycle).sample(team.live, count)
    return mean_score(Scorer(race.learner), [*map(team.averaged_model, nodes)])


def mean_score(scorer: Scorer, models: list[np.ndarray]) -> float:
    results = scorer.score(models)
    return statistics.fmean(one.scores[0] if one.scores else one.accuracy for one in results)
