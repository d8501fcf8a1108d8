"""Select the results files that belong to published experiments, and extract their numbers."""

import numpy as np

from healmpi_analysis import metrics
from healmpi_analysis.published.overlays import can_be_measured, overlay_numbers
from healmpi_analysis.published.runs import Run, Value, agrees
from healmpi_analysis.records import CHURN, Record
from healmpi_analysis.recovery import episodes
from healmpi_analysis.results.caveats import as_it_ran
from healmpi_analysis.results.scores import ACCURACY
from healmpi_analysis.scenario import FAULT_FREE


def why_left_out(record: Record, data: dict) -> str:
    """Return why a run cannot be compared with a published one; empty if it can."""
    if not record.valid:
        return f"is {record.facts.verdict}"
    if record.score != ACCURACY:
        return f"is scored by its {record.score.name}, not by its accuracy"
    task, differing = _task(record, data)
    if name := next(iter(differing), ""):
        value = f"{name} is {record.config[name]}, not {differing[name]}"
        return f"does not belong to a published experiment: {value}"
    if data["tasks"][task].get("overlay"):
        unknown = "is a run of the overlay without recorded views or hub counts"
        return "" if can_be_measured(record) else unknown
    if record.algorithm not in data["algorithms"]:
        return f"uses an algorithm without published numbers ({record.algorithm})"
    crashes = [name for table in data["crashes"]["tables"] for name in table["scenarios"]]
    if _scenario(record) not in (FAULT_FREE, *data["churn"]["scenarios"], *crashes):
        return f"has faults without published numbers ({record.scenario})"
    return ""


def _task(record: Record, data: dict) -> tuple[str, dict]:
    """Return the task that the run matches best, and the task's options that it does not match."""
    differing = {}
    distances = {}
    for task, entry in data["tasks"].items():
        wanted = entry["runs"] | ({} if entry.get("overlay") else data["learning"])
        differing[task] = {
            name: value
            for name, value in wanted.items()
            if not agrees(record.config, {name: value})
        }
        # The first option defines the kind of run, so a difference there counts most.
        distances[task] = next(iter(wanted)) in differing[task], len(differing[task])
    best = min(distances, key=distances.__getitem__)
    return best, differing[best]


def _scenario(record: Record) -> str:
    """The tables name only new ids, and only if the run has had them."""
    return as_it_ran(record.scenario, record.facts.provenance).replace(" (reused ids)", "")


def run_of(record: Record, data: dict) -> Run:
    """Return the row of a run that is not left out. data: published.toml."""
    task, _ = _task(record, data)
    fields: dict[str, Value] = {"task": task}
    fields |= {"algorithm": record.algorithm, "scenario": _scenario(record)}
    fields |= {name: record.config[name] for name in data["fields"] if name in record.config}
    version = str(record.facts.provenance.get("healmpi", ""))
    if data["tasks"][task].get("overlay"):
        watched = data["elevator"]["faults"]["watched_cycles"]
        return Run(fields, record.seed, overlay_numbers(record, watched), version)
    lines = data["glance"]["lines"] if task == data["glance"]["task"] else ()
    is_drawn = any(agrees(fields, line["fields"]) for line in lines)
    curve = record.accuracy.to_dict() if is_drawn else None
    # The publications score the models that the nodes held.
    return Run(fields, record.seed, _numbers(record.held, data), version, curve)


def _numbers(record: Record, data: dict) -> dict[str, float]:
    """Return the measures of a run that learns.

    accuracy: in the last evaluated cycle.
    mean: over all evaluated cycles.
    models: sent per cycle, in the window of published.toml, or in the last cycle of a shorter run.
    alone: fraction of live nodes that received no other node's model in the last cycle.
    to_85 and others: cycles to an accuracy of 0.85.
    before: accuracy before the first fault.
    drop: accuracy before churn minus the mean accuracy during churn.
    drop_settled: the same without newcomers.
    """
    window = data["models_sent"]
    last_cycle = record.cycles.max(initial=0)
    sent = record.series["model_messages"].loc[min(window["first_cycle"], last_cycle) :]
    numbers = {
        "accuracy": metrics.final_score(record),
        "mean": float(record.accuracy.mean()),
        "models": float(sent.head(window["cycles"]).mean()),
        "alone": metrics.share_alone(record),
    }
    for target in data["targets"] if len(record.accuracy) else ():
        numbers[f"to_{round(100 * target)}"] = np.fmin(metrics.cycles_to(record, target), np.inf)
    if faults := episodes(record):
        numbers["before"] = metrics.score_before(record, faults[0].first)
    churn = record.faults["cycle"][record.faults["kind"] == CHURN]
    if len(churn):
        before = metrics.score_before(record, churn.min())
        during = record.series.loc[churn.min() : churn.max()].mean()
        numbers["drop"] = before - during["accuracy"]
        numbers["drop_settled"] = before - during["accuracy_settled"]
    return numbers
