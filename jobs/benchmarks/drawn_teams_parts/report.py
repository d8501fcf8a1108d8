"""What each drawn team has reached beside its baselines, and the tables of that."""

import itertools
import math
import statistics
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from costs.common import markdown
from drawn_teams_parts.settings import Machine, Setting
from drawn_teams_parts.tasks import TASKS, digits
from drawn_teams_parts.team import DrawnTeam
from drawn_teams_parts.training import Score, alone, ideal_ddp

REPETITIONS = 4
"""How often the fastest machine trains alone, each time on other batches."""

DEVIATIONS = 3
"""A difference of so many of their standard deviations is beyond the noise of seeds."""

LOW_RATE = 0.5

INTERVALS = 1, 2, 5, 16


class Outcome(NamedTuple):
    """alone, noise: the mean loss of the fastest machine, and by how much chance may change it."""

    setting: Setting
    alone: float
    noise: float
    ddp: Score
    team: Score
    interval: float = 1

    @property
    def is_worse(self) -> bool:
        return self.team.loss > self.alone + self.noise

    @property
    def has_gain(self) -> bool:
        """Whether DDP gains anything of which a team could have a share."""
        return not self.setting.has_own_data and self.ddp.loss < self.alone - self.noise

    @property
    def gain(self) -> float:
        """In percent of DDP's."""
        return 100 * (self.alone - self.team.loss) / (self.alone - self.ddp.loss)

    @property
    def points_behind(self) -> float:
        return 100 * (self.ddp.accuracy - self.team.accuracy)


def outcome_of(setting: Setting, options: Mapping[str, Any]) -> Outcome:
    losses = [alone(setting, repetition).loss for repetition in range(REPETITIONS)]
    finite = [*filter(math.isfinite, losses)]
    noise = DEVIATIONS * statistics.stdev(finite) if len(finite) > 1 else 0
    team = DrawnTeam(setting, options)
    score = team.train()
    return Outcome(
        setting, statistics.fmean(finite or losses), noise, ideal_ddp(setting), score, team.interval
    )


def summary(outcomes: Sequence[Outcome]) -> str:
    gaining = [one for one in outcomes if one.has_gain]
    low_adam = [one for one in gaining if _has_adam(one) and one.setting.rate <= LOW_RATE]
    own = [one for one in outcomes if one.setting.has_own_data]
    classes = [one for one in own if _has_adam(one) and TASKS[one.setting.task].data is digits]
    figures = {
        "share of ideal DDP's gain, in %": [one.gain for one in gaining],
        "the same with AdamW at up to half its best rate": [one.gain for one in low_adam],
        "own data: points of accuracy behind DDP": [one.points_behind for one in own],
        "the same with AdamW and own classes": [one.points_behind for one in classes],
    }
    for shortest, longest in itertools.pairwise(INTERVALS):
        gains = [one.gain for one in gaining if shortest <= one.interval < longest]
        figures[f"share of the gain with an average every {shortest} to {longest} steps"] = gains
    rows = [
        {
            "figure": name,
            "teams": str(len(values)),
            "median": f"{statistics.median(values):.1f}",
            "95 % interval": _interval_of_median(values),
        }
        for name, values in figures.items()
        if values
    ]
    worse = sum(outcome.is_worse for outcome in outcomes)
    return f"{worse} of {len(outcomes)} teams end worse than their fastest machine.\n\n{markdown(rows)}"


def _has_adam(outcome: Outcome) -> bool:
    return outcome.setting.optimizer == "AdamW"


def _interval_of_median(values: Sequence[float]) -> str:
    """From the order statistics, which needs at least six values."""
    count = len(values)
    tails = (sum(math.comb(count, below) for below in range(rank + 1)) for rank in range(count))
    outside = sum(tail <= 0.025 * 2**count for tail in tails)
    ordered = sorted(values)
    return f"{ordered[outside - 1]:.1f} to {ordered[-outside]:.1f}" if outside else "-"


def worst(outcomes: Sequence[Outcome], count: int) -> list[Outcome]:
    """All that are worse than one machine, and so many with the least gain, and most points behind."""
    by_gain = sorted((one for one in outcomes if one.has_gain), key=lambda one: one.gain)
    own = (one for one in outcomes if one.setting.has_own_data)
    by_points = sorted(own, key=lambda one: -one.points_behind)
    worse = [one for one in outcomes if one.is_worse]
    return [*dict.fromkeys([*worse, *by_gain[:count], *by_points[:count]])]


def table(outcomes: Sequence[Outcome]) -> str:
    return markdown([*map(_row, outcomes)])


def _row(outcome: Outcome) -> dict[str, str]:
    setting = outcome.setting
    machines = setting.machines
    verdict = f"{outcome.gain:.0f} %" if outcome.has_gain else "DDP gains nothing"
    if setting.has_own_data:
        verdict = f"{outcome.points_behind:.1f} points behind"
    return {
        "seed": str(setting.seed),
        "training": f"{setting.task}, {setting.optimizer} x {setting.rate:.2f}",
        "peers": str(len(machines)),
        "their speed": f"{sum(1 / machine.slowness for machine in machines):.1f}",
        "faults": str(
            sum((machine.lives != Machine().lives) + len(machine.outages) for machine in machines)
        ),
        "link": f"1/{setting.divisor:.0f}",
        "interval": f"{outcome.interval:.1f}",
        "alone": f"{outcome.alone:.3f} (noise {outcome.noise:.3f})",
        "DDP": f"{outcome.ddp.loss:.3f}",
        "team": f"{outcome.team.loss:.3f}",
        "verdict": "worse than alone" if outcome.is_worse else verdict,
    }
