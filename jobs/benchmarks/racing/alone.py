"""Finds the learning rate of a user's script: the highest at which one process is stable."""

import dataclasses
import statistics
from collections.abc import Iterable, Mapping, Sequence

import numpy as np
from racing import race
from racing.entrant import Entrant
from racing.trainer import Trainer

from healmpi.config.configuration import Config
from healmpi.engine.scoring import Scorer
from healmpi.runs.preparation import without_clock

STEPS = 600
"""Those of a node in a race of 300 s."""

TOLERANCE = 0.05
"""A rate is stable if its last score is within this fraction of that of the best rate."""


def last_scores(
    trials: Sequence[Config], loop: Entrant, rates: Iterable[float]
) -> dict[float, float]:
    """By rate, as means of the trials."""
    scores = {}
    for rate in rates:
        at_rate = loop._replace(rate=rate)
        scores[rate] = statistics.fmean(_last_score(trial, at_rate) for trial in trials)
        print(f"rate {rate}: {scores[rate]:.4g}", flush=True)
    return scores


def highest_stable_rate(scores: Mapping[float, float], higher_is_better: bool) -> float:
    best = max(scores.values()) if higher_is_better else min(scores.values())
    return max(rate for rate, score in scores.items() if abs(score - best) <= TOLERANCE * best)


def _last_score(trial: Config, loop: Entrant) -> float:
    prepared = without_clock(trial)
    assert prepared.learner is not None
    with_all_data = dataclasses.replace(prepared, parts=(np.concatenate(prepared.parts),))
    trainer = Trainer(with_all_data, loop, node=0, life=1)
    for _ in range(STEPS):
        trainer.step()
    return race.mean_score(Scorer(prepared.learner), [trainer.weights])
