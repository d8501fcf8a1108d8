"""The published claims, each with an effect, its interval, and a verdict by a fixed rule."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from healmpi_analysis import statistics
from healmpi_analysis.formatting import DASH
from healmpi_analysis.published.runs import Library, Run
from healmpi_analysis.published.tables import section, table
from healmpi_analysis.scenario import FAULT_FREE
from healmpi_analysis.statistics import FEWEST_SEEDS

HOLDS, FAILS = "**holds**", "**does not hold**"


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

    def text(self, digits: int, signed: bool) -> str:
        """Format the mean and its interval."""
        if not self.values:
            return DASH
        *bounds, kind = statistics.of_mean(self.values)
        form = f"{'+' if signed else ''}.{digits}f"
        texts = [f"{one:{form}}" for one in (statistics.mean(self.values), *bounds)]
        if kind == statistics.INTERVAL:
            return "{} [{}, {}]".format(*texts)
        return f"{texts[0]} in all seeds" if kind else texts[0]


_RESULT = ["verdict", "effect", "true if", "seeds", "runs"]
"""Headings of the last columns."""


def claims(library: Library) -> list[str]:
    """Return how many claims hold, and a table with one row per claim and task."""
    rows, verdicts = [], []
    for claim in library.data["claims"]:
        effects = {
            task: _effect(library, claim, task, _scenarios(claim, task) or [""])
            for task in claim["tasks"]
        }
        effects = {task: one for task, one in effects.items() if one.values}
        for task, effect in (effects or {"": Effect((), 0)}).items():
            title = library.data["tasks"][task]["title"] if task else DASH
            if remark := claim.get("remarks", {}).get(task):
                title += f" ({remark})"
            rows.append([claim["text"], claim["published"], title, *_result(claim, effect)])
        tested = [one for one in effects.values() if len(one.values) >= FEWEST_SEEDS]
        if tested:
            verdicts.append({one.verdict(*claim["range"]) for one in tested})
    tally = library.data["tally"].format(
        claims=len(verdicts), hold=verdicts.count({HOLDS}), fail=verdicts.count({FAILS})
    )
    lines = table(["claim", "published", "data", *_RESULT], rows)
    return [tally, "", *lines] if verdicts else lines


def in_detail(library: Library, task: str) -> list[str]:
    """Return a table of claims about several faults, one row per fault."""
    rows = []
    for claim in library.data["claims"]:
        for scenario in _scenarios(claim, task) if task in claim["tasks"] else []:
            effect = _effect(library, claim, task, [scenario])
            if effect.values:
                sides = [claim[side]["algorithm"] for side in ("of", "less") if side in claim]
                measure = library.data["measures"][claim["measure"]]
                rows.append([" - ".join(sides), scenario, measure, *_result(claim, effect)])
    return section("Claims by fault", "", ["", "faults", "measure", *_RESULT], rows)


def _scenarios(claim: dict, task: str) -> Sequence[str]:
    """Return the fault scenarios over which a claim is averaged.

    Empty if the claim involves no faults, or if its `of` and `less` name the scenario themselves.
    """
    return claim.get("scenarios_of", {}).get(task, claim.get("scenarios", []))


def _result(claim: dict, effect: Effect) -> list[str]:
    low, high = claim["range"]
    text = effect.text(claim.get("digits", 3), "less" in claim)
    counts = [str(len(effect.values)), str(effect.runs)]
    return [effect.verdict(low, high), text, _range(low, high), *counts]


def _range(low: float, high: float) -> str:
    if low == high:
        return f"{low:g}"
    if np.isinf(high):
        return f"{low:g} or more"
    return f"{high:g} or less" if np.isinf(low) else f"{low:g} to {high:g}"


# Effects.


def _effect(library: Library, claim: dict, task: str, scenarios: Sequence[str]) -> Effect:
    """Return the effect averaged over scenarios, for the seeds that were run in all of them."""
    found = [
        _by_seed(library, claim, task, {"scenario": name} if name else {}) for name in scenarios
    ]
    seeds = sorted(set.intersection(*(set(one) for one in found)))
    values = tuple(float(np.mean([one[seed] for one in found])) for seed in seeds)
    return Effect(values, len(seeds) * len(scenarios) * (2 if "less" in claim else 1))


def _by_seed(library: Library, claim: dict, task: str, scenario: dict) -> dict[int, float]:
    """Return the measure, or the difference of two runs, by seed.

    Uses the longest runs that both sides have.
    """
    sides = [
        {
            (run.cycles, run.seed): run
            for run in library.where(task, {"scenario": FAULT_FREE} | scenario | claim[side])
        }
        for side in ("of", "less")
        if side in claim
    ]
    both = set.intersection(*(set(side) for side in sides))
    longest = max((cycles for cycles, _ in both), default=0)
    found = {}
    for cycles, seed in both:
        numbers = [_number(side[cycles, seed], claim["measure"]) for side in sides]
        if cycles == longest and np.isfinite(numbers).all():
            found[seed] = numbers[0] - sum(numbers[1:])
    return found


def _number(run: Run, measure: str) -> float:
    """Return a measure of a run.

    An event that never happened counts as happening one cycle after the end of the run.
    """
    return run.cycles + 1.0 if np.isinf(run[measure]) else run[measure]
