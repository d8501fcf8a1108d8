"""Select the results files that belong to published experiments, and extract their numbers."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import pandas as pd

from healmpi_analysis import metrics
from healmpi_analysis.published.overlays import can_be_measured, overlay_numbers
from healmpi_analysis.published.runs import Run, Value, agrees
from healmpi_analysis.records import Record
from healmpi_analysis.recovery import episodes
from healmpi_analysis.results.caveats import as_it_ran
from healmpi_analysis.results.scores import ACCURACY
from healmpi_analysis.scenario import FAULT_FREE

CHURN = "churn"
"""Kind of the faults that replace nodes."""


@dataclass(frozen=True, slots=True)
class Taken:
    """The runs that were selected for the comparison.

    - runs: the runs that belong to published experiments
    - left_out: one sentence for each other run
    - valid: whether any run was VALID
    """

    runs: list[Run]
    left_out: list[str]
    valid: bool


def take(records: Sequence[Record], data: dict) -> Taken:
    """Convert the records that belong to published experiments to runs.

    The runs are sorted by how often they were evaluated. If two runs differ only in that, `merged`
    keeps the later one, which was evaluated more often.
    """
    runs, left_out = [], []
    for record in sorted(records, key=lambda one: len(one.accuracy)):
        reason = _refused(record, data)
        if reason:
            left_out.append(f"{record.path} {reason}")
        else:
            runs.append(_run(record.held, data))  # the publications score these models
    return Taken(runs, left_out, any(record.valid for record in records))


def _refused(record: Record, data: dict) -> str:
    """Return why the run cannot be compared with a published one; empty if it can."""
    if not record.valid:
        return f"is {record.facts.verdict}"
    if record.score != ACCURACY:
        return f"is scored by its {record.score.name}, not by its accuracy"
    task, differing = _task(record, data)
    if differing:
        name = next(iter(differing))
        found, wanted = record.config.get(name), differing.get(name)
        return f"does not belong to a published experiment: {name} is {found}, not {wanted}"
    if data["tasks"][task].get("overlay"):
        unknown = "is a run of the overlay without recorded views or hub counts"
        return "" if can_be_measured(record) else unknown
    if record.algorithm not in data["algorithms"]:
        return f"uses an algorithm without published numbers ({record.algorithm})"
    if _scenario(record) not in _scenarios(data):
        return f"has faults without published numbers ({record.scenario})"
    return ""


def _task(record: Record, data: dict) -> tuple[str, dict]:
    """Return the task that the run matches best, and the task's options that it does not match."""
    found = []
    for name, task in data["tasks"].items():
        wanted = task["runs"] | ({} if task.get("overlay") else data["learning"])
        differing = {
            one: wanted[one] for one in wanted if not agrees(record.config, {one: wanted[one]})
        }
        # The first option defines the kind of run, so a difference there counts most.
        found.append((next(iter(wanted)) in differing, len(differing), name, differing))
    _, _, name, differing = min(found, key=lambda one: one[:2])
    return name, differing


def _scenario(record: Record) -> str:
    """The tables name only new ids, and only if the run has had them."""
    return as_it_ran(record.scenario, record.facts.provenance).replace(" (reused ids)", "")


def _scenarios(data: dict) -> set[str]:
    return {
        FAULT_FREE,
        *data["churn"]["scenarios"],
        *(name for one in data["crashes"]["tables"] for name in one["scenarios"]),
    }


def _run(record: Record, data: dict) -> Run:
    task, _ = _task(record, data)
    fields: dict[str, Value] = {"task": task}
    fields |= {"algorithm": record.algorithm, "scenario": _scenario(record)}
    fields |= {name: record.config[name] for name in data["fields"] if name in record.config}
    if data["tasks"][task].get("overlay"):
        numbers, curve = overlay_numbers(record, data["elevator"]["faults"]["watched_cycles"]), None
    else:
        numbers = _numbers(record, data)
        lines = data["glance"]["lines"] if task == data["glance"]["task"] else ()
        drawn = any(agrees(fields, line["fields"]) for line in lines)
        curve = (
            {int(one): float(value) for one, value in record.accuracy.items()} if drawn else None
        )
    return Run(fields, record.seed, numbers, str(record.facts.provenance.get("healmpi", "")), curve)


# Measures of learning runs.


def _numbers(record: Record, data: dict) -> dict[str, float]:
    """Return the measures of a run.

    accuracy: in the last evaluated cycle.
    mean: over all evaluated cycles.
    to_85 and others: cycles to an accuracy of 0.85.
    models: sent per cycle, in the window of published.toml.
    before: accuracy before the first fault.
    drop: accuracy before churn minus the mean accuracy during churn.
    drop_settled: the same without newcomers.
    alone: fraction of live nodes that received no other node's model in the last cycle.
    """
    window = data["models_sent"]
    taken = {target: metrics.cycles_to(record, target) for target in data["targets"]}
    never = np.inf if len(record.accuracy) else np.nan
    faults = episodes(record)[:1]
    return {
        "accuracy": metrics.final_score(record.held),
        "mean": float(record.accuracy.mean()),
        **{
            f"to_{round(100 * one)}": taken[one] if np.isfinite(taken[one]) else never
            for one in taken
        },
        "models": _models(record, window["first_cycle"], window["cycles"]),
        "before": metrics.score_before(record, faults[0].first) if faults else np.nan,
        "drop": _drop(record, record.series["accuracy"]),
        "drop_settled": _drop(record, record.series["accuracy_settled"]),
        "alone": metrics.share_alone(record),
    }


def _models(record: Record, first: int, cycles: int) -> float:
    """Return the mean over `cycles` cycles from `first` on, or the last value of a shorter run."""
    sent = record.series["model_messages"]
    return float(sent[sent.index >= min(first, sent.index.max())][:cycles].mean())


def _drop(record: Record, accuracies: pd.Series) -> float:
    """Return the accuracy before churn minus the mean during churn; nan without churn."""
    cycles = record.faults["cycle"][record.faults["kind"] == CHURN]
    if cycles.empty:
        return np.nan
    inside = accuracies.loc[cycles.min() : cycles.max()].mean()
    return metrics.score_before(record, cycles.min()) - float(inside)
