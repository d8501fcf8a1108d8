"""The published claims, each with an effect, its interval, and a verdict by a fixed rule."""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from healmpi_analysis import statistics
from healmpi_analysis.formatting import DASH, extent
from healmpi_analysis.published.runs import Library
from healmpi_analysis.published.tables import paragraphs, section, table
from healmpi_analysis.scenario import FAULT_FREE
from healmpi_analysis.statistics import FEWEST_SEEDS

HOLDS = "**holds**"
FAILS = "**does not hold**"

_RESULT = ["verdict", "effect", "true if", "seeds", "runs"]
"""Headings of the last columns."""


@dataclass(frozen=True, slots=True)
class Effect:
    """The effect that a claim is about. values: one number per seed. runs: number of runs used."""

    values: tuple[float, ...]
    runs: int

    def verdict(self, low: float, high: float) -> str:
        """Return the verdict. If the claim is true, the effect lies between `low` and `high`."""
        if len(self.values) < FEWEST_SEEDS:
            return "undecided: too few runs" if self.values else "not run"
        least, most, _ = statistics.of_mean(self.values)
        if low <= least and most <= high:
            return HOLDS
        return FAILS if most < low or least > high else "undecided"

    def text(self, form: str) -> str:
        """Format the mean and its interval. form: as in `format`."""
        low, high, kind = statistics.of_mean(self.values)
        mean = format(statistics.mean(self.values), form) if self.values else DASH
        if kind == statistics.INTERVAL:
            return f"{mean} [{low:{form}}, {high:{form}}]"
        return f"{mean} in all seeds" if kind else mean


def claims(library: Library) -> str:
    """Return how many claims hold, and a table with one row per claim and task."""
    rows = []
    verdicts = []
    for claim in library.data["claims"]:
        effects = {}
        for task in claim["tasks"]:
            effect = _effect(library, claim, task, _scenarios(claim, task) or [FAULT_FREE])
            remark = claim.get("remarks", {}).get(task)
            title = library.data["tasks"][task]["title"] + (f" ({remark})" if remark else "")
            if effect.values:
                effects[title] = effect
        for title, effect in (effects or {DASH: Effect((), 0)}).items():
            rows.append([claim["text"], claim["published"], title, *_result(claim, effect)])
        if tested := [effect for effect in effects.values() if len(effect.values) >= FEWEST_SEEDS]:
            verdicts.append({effect.verdict(*claim["range"]) for effect in tested})
    tally = library.data["tally"].format(
        claims=len(verdicts), hold=verdicts.count({HOLDS}), fail=verdicts.count({FAILS})
    )
    return paragraphs(
        tally if verdicts else "", table(["claim", "published", "data", *_RESULT], rows)
    )


def in_detail(library: Library, task: str) -> str:
    """Return a table of claims about several faults, one row per fault."""
    rows = []
    for claim in library.data["claims"]:
        for scenario in _scenarios(claim, task) if task in claim["tasks"] else []:
            effect = _effect(library, claim, task, [scenario])
            if effect.values:
                sides = " - ".join(side["algorithm"] for side in _sides(claim))
                measure = library.data["measures"][claim["measure"]]
                rows.append([sides, scenario, measure, *_result(claim, effect)])
    return section("Claims by fault", "", ["", "faults", "measure", *_RESULT], rows)


def _scenarios(claim: dict, task: str) -> Sequence[str]:
    """Return the faults over which a claim is averaged; none if its sides name their own."""
    return claim.get("scenarios_of", {}).get(task, claim.get("scenarios", []))


def _sides(claim: dict) -> list[dict]:
    """Return the options of the runs that are measured, and of those that are subtracted."""
    return [claim[side] for side in ("of", "less") if side in claim]


def _result(claim: dict, effect: Effect) -> list[str]:
    low, high = claim["range"]
    condition = f"{low:g} or more" if np.isinf(high) else extent([low, high], "g")
    if np.isinf(low):
        condition = f"{high:g} or less"
    text = effect.text(f"{'+' if 'less' in claim else ''}.{claim.get('digits', 3)}f")
    return [effect.verdict(low, high), text, condition, str(len(effect.values)), str(effect.runs)]


def _effect(library: Library, claim: dict, task: str, scenarios: Sequence[str]) -> Effect:
    """Return the effect averaged over scenarios, for the seeds that were run in all of them."""
    effects = [_by_seed(library, claim, task, scenario) for scenario in scenarios]
    seeds = sorted(set.intersection(*map(set, effects)))
    values = tuple(float(np.mean([effect[seed] for effect in effects])) for seed in seeds)
    return Effect(values, len(seeds) * len(scenarios) * len(_sides(claim)))


def _by_seed(library: Library, claim: dict, task: str, scenario: str) -> dict[int, float]:
    """Return the measure, or the difference of two runs, for the longest that both sides have."""
    sides = []
    for options in _sides(claim):
        runs = library.where(task, {"scenario": scenario} | options)
        sides.append({(run.cycles, run.seed): run[claim["measure"]] for run in runs})
    both = set.intersection(*map(set, sides))
    longest = max((cycles for cycles, _ in both), default=0)
    effects = {}
    for cycles, seed in both:
        # An event that never happened counts as happening one cycle after the end of the run.
        values = np.nan_to_num(
            [side[cycles, seed] for side in sides], nan=np.nan, posinf=cycles + 1
        )
        if cycles == longest and np.isfinite(values).all():
            effects[seed] = values[0] - sum(values[1:])
    return effects
