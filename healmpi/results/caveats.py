"""What a reader must know before comparing a run with others, and when there is no verdict."""

import json
import math
import re
import statistics
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

HANDICAPS = "handicaps"
"""In `provenance`: a JSON list of sentences on why the algorithm can learn badly with these options."""

NEWCOMER_IDS, NEWCOMER_START = "newcomer_ids", "newcomer_start"
"""There too, what the newcomers of churn really did: 'new' or 'reused', and 'ask' or 'train'."""

NO_VERDICT = "no verdict"

CYCLES, SECONDS, MEGABYTES = "cycles", "seconds", "megabytes"
"""The units in which the course of runs is compared."""

FEWEST_AVERAGES = 1
"""A run has hardly averaged if its mean node has averaged less often."""

ALIKE = 0.05
"""Cycles whose lengths differ by no more than this share are equally long."""

_FAULT = re.compile(
    r"\b(crash|churn|loss|partition|byzantine|trace|bursts) ((?:at |every |from )?\d[^,(]*)(\([^)]*)?"
)
"""Kind, time and details of an entry in a scenario, as faults/plan.py words it."""

_DURATION = re.compile(r"\S+ (?:s|cycles?)\b")


def as_it_ran(scenario: str, *provenances: Mapping[str, Any]) -> str:
    """Word a scenario so that it is true of these runs.

    A scenario names the plan, but a run with fixed members cannot have new ids.
    """
    ids = {provenance[NEWCOMER_IDS] for provenance in provenances if NEWCOMER_IDS in provenance}
    return scenario.replace("(new ids", f"({' or '.join(sorted(ids)) or 'new'} ids")


def handicaps_in(provenance: Mapping[str, Any]) -> list[str]:
    return json.loads(provenance.get(HANDICAPS, "[]"))


class Conditions(NamedTuple):
    """What decides whether a run can be judged against another.

    - scenario: its faults in words
    - cycles: its last cycle
    - period_s: the length of a cycle; NaN in lockstep
    - averages: how often its mean node has averaged
    """

    config: Mapping[str, Any]
    provenance: Mapping[str, Any]
    scenario: str
    cycles: int
    period_s: float
    averages: float

    @property
    def unit(self) -> str:
        """That of the run's budget."""
        budgets = (unit for unit in (SECONDS, MEGABYTES) if self.config["run"].get(unit))
        return next(budgets, CYCLES)

    @property
    def has_hardly_averaged(self) -> bool:
        """A single node has nobody to average with, and a custom rule need not report it."""
        is_unknown = self.config.get("rule", {}).get("factory") and not self.averages
        return (
            self.config["run"]["nodes"] > 1 and not is_unknown and self.averages < FEWEST_AVERAGES
        )

    @property
    def fault_times(self) -> list[str]:
        """The planned times of the faults that depend on the length of a cycle."""
        whole_run = "at 1", "at 0 s", "from 0 s", "1-end", f"1-{self.cycles}"
        times = []
        for kind, when, details in _FAULT.findall(self.scenario):
            repeats = kind == "churn" and "-" in when
            if repeats or when.strip() not in whole_run:
                times.append(when.strip())
            times += _DURATION.findall(details)
        return times


class Side(NamedTuple):
    """The runs of an algorithm in a comparison, one for each seed."""

    name: str
    runs: Sequence[Conditions]


def why_no_verdict(ours: Side, theirs: Side, unit: str = "") -> str:
    """A sentence if the two cannot be judged against each other, else ''.

    - unit: SECONDS for a race; by default that of the budget
    """
    reasons = hardly_averaged(ours), hardly_averaged(theirs), unlike_faults(ours, theirs, unit)
    return next(filter(None, reasons), unlike_newcomers(ours, theirs))


def hardly_averaged(side: Side) -> str:
    """A sentence if most runs have: their scores are those of nodes that train alone."""
    if 2 * sum(run.has_hardly_averaged for run in side.runs) <= len(side.runs):
        return ""
    averages = statistics.median(run.averages for run in side.runs)
    count = f"{math.floor(10 * averages) / 10:g} times for each node"
    return f"There is no verdict on {side.name}, since it has hardly averaged: {count}."


def unlike_faults(ours: Side, theirs: Side, unit: str = "") -> str:
    """A sentence if the faults of the two were planned for unlike points of their course."""
    unit, times = unit or ours.runs[0].unit, ours.runs[0].fault_times
    if not (times and theirs.runs[0].fault_times):
        return ""
    opening = _between(ours, theirs)
    if times != theirs.runs[0].fault_times:
        return f"{opening} their faults were planned for different times."
    planned_in = {SECONDS if re.search(r"\d s\b", time) else CYCLES for time in times}
    if unit == MEGABYTES:
        lengths = [statistics.fmean(run.cycles for run in side.runs) for side in (ours, theirs)]
    else:
        lengths = [statistics.fmean(run.period_s for run in side.runs) for side in (ours, theirs)]
    if planned_in == {unit} or not max(lengths) > (1 + ALIKE) * min(lengths):
        return ""
    other = min(planned_in - {unit})
    return f"{opening} faults that are placed in {other} hit them after unlike numbers of {unit}."


def unlike_newcomers(ours: Side, theirs: Side) -> str:
    """A sentence if only the newcomers of one side fetch a model, which outweighs the algorithm."""
    starts = {side.runs[0].provenance.get(NEWCOMER_START): side.name for side in (ours, theirs)}
    if starts.keys() != {"ask", "train"}:
        return ""
    return (
        f"{_between(ours, theirs)} only the newcomers of {starts['ask']} first fetch a model "
        "(faults.newcomer_start)."
    )


def _between(ours: Side, theirs: Side) -> str:
    return f"There is no verdict between {ours.name} and {theirs.name}, since"
