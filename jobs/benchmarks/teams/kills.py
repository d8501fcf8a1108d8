"""Kills processes of a team on a schedule, and finds out which steps are in the final models."""

from __future__ import annotations

import random
import time
from pathlib import Path
from typing import NamedTuple

import numpy as np
from teams.programs import Program
from teams.team import COORDINATOR, TRAINING_SAMPLES, Team, Work, digits

# Times are multiples of the time for which a step sleeps.
LOCAL_STEPS = 20
GAP = 120  # between two kills, on average
DOWN = 40  # from a kill to the restart
SHORT = 600  # a schedule with at most one kill
SETTLE = 240  # after a schedule, for its last steps to reach everybody


class Schedule(NamedTuple):
    """Events (time, "kill" or "start", index), and the time during which steps count."""

    events: list[tuple[float, str, int]]
    duration: float


class Outcome(NamedTuple):
    """What became of the steps that were taken during a schedule.

    - kept: their mean share in the final models, see `shares`
    - present: the share of them that have any weight in all final models
    - pause_s: the longest time in which no such step was taken
    - loss: mean cross entropy of the final models on digits that nobody has trained on
    """

    kept: float
    present: float
    steps_per_s: float
    pause_s: float
    loss: float
    crashes: int


def random_kills(kills: int, size: int, seed: int) -> Schedule:
    """Return kills with restarts, every GAP on average. All processes are hit equally often."""
    generator, victims, events, now = random.Random(seed), [], [], 0.0
    for _ in range(kills):
        victims = victims or generator.sample(range(size), size)
        index = victims.pop()
        events += [(now, "kill", index), (now + DOWN, "start", index)]
        now += GAP * generator.uniform(2 / 3, 4 / 3)
    return Schedule(events, now)


def loss_of_first(program: Program, returns: bool) -> Schedule:
    """Return one kill of the process that was there first: the coordinator, or else the founder."""
    index = COORDINATOR if program.coordinator else 0
    return Schedule([(0.0, "kill", index), *[(DOWN, "start", index)] * returns], SHORT)


def shares(marks: np.ndarray, size: int) -> np.ndarray:
    """Return how much of each step is kept, from its marks with shape (models, steps).

    An average of the whole team gives a step the weight 1 / size. A step counts with the part of
    this that it has in every model; more weight does not make up for other steps.
    """
    return np.clip(marks.min(axis=0) * size, 0, 1)


def outcome(program: Program, schedule: Schedule, size: int, step_s: float, log: Path) -> Outcome:
    marked = round(schedule.duration + SETTLE + 60 / step_s)
    duration_s = schedule.duration * step_s
    with Team(program, Work(size, (32,), LOCAL_STEPS, step_s, marked), log) as team:
        team.assemble()
        start = time.monotonic()

        def wait_for(moment: float) -> None:
            team.wait_until(
                lambda: time.monotonic() >= start + moment * step_s, "the time has come"
            )

        for moment, action, index in schedule.events:
            wait_for(moment)
            getattr(team, action)(index)
        wait_for(schedule.duration)
        assert team.steps.max() < marked, "the team has taken so long to start that marks ran out"
        team.settle(SETTLE)
        models = team.models()
    times = team.times - start
    counts = (times >= 0) & (times < duration_s)
    kept = shares(np.stack([model.marks.detach().numpy()[counts] for model in models]), size)
    present = kept > 0.01
    x, y = (whole[TRAINING_SAMPLES:] for whole in digits())
    return Outcome(
        kept=kept.sum() / max(len(kept), 1),
        present=present.sum() / max(len(kept), 1),
        steps_per_s=len(kept) / duration_s,
        pause_s=np.diff([0, *np.sort(times[counts][present]), duration_s]).max(),
        loss=np.mean([model(x, y).item() for model in models]),
        crashes=team.crashes,
    )
