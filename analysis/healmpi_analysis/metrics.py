"""Figures of merit of a single run; nan if the run does not have them.

Scores are measured only in evaluated cycles. With `evaluation.every = 10`, the first cycle that
reaches a goal may be found up to 9 cycles late.
"""

from collections.abc import Sequence

import numpy as np
import pandas as pd

from healmpi_analysis import seeds, statistics
from healmpi_analysis.ratios import Time
from healmpi_analysis.records import Record
from healmpi_analysis.results import curves
from healmpi_analysis.results.integrity import damage_of
from healmpi_analysis.results.scores import MEAN_MODEL, OWN
from healmpi_analysis.source import BLOCK_BYTES, Source

_TICK_S = 1e-6
"""The step of simulated time."""


def last_score(record: Record) -> float:
    """The last value of `Record.main`; infinite if a model diverged."""
    return float(record.main.iloc[-1]) if len(record.main) else np.nan


def final_score(record: Record) -> float:
    """The score with which a run ends; nan if no node is left."""
    return np.nan if record.has_died_out else last_score(record)


def scored_models(records: Sequence[Record]) -> str:
    """Say in a sentence which models the scores of these runs are about."""
    prefixes = {record.prefix for record in records}
    if prefixes == {MEAN_MODEL}:
        return "Scores are those of the mean of all honest nodes' last averaged models."
    if prefixes != {OWN}:
        return _averaged_or_held(records, "before schema 1.15")
    own_data = "the test set weighted by the labels of its training samples"
    if any(record.has_owners for record in records):
        own_data = "the test samples of its owners"
    return f"{_averaged_or_held(records, 'before schema 1.23')} Each node is scored on {own_data}."


def _averaged_or_held(records: Sequence[Record], older: str) -> str:
    """older: when files were written that have only scores of held models."""
    averaged = "Scores are those of each node's last averaged model"
    count = sum(not record.is_averaged for record in records)
    if not count:
        return f"{averaged}."
    if not any(record.is_averaged and len(record.main) for record in records):
        return f"Scores are those of the models that nodes held: files {older} have no others."
    return (
        f"{averaged}, but in {count} of {len(records)} runs, which were written {older}, those of "
        "the models that nodes held."
    )


def of_held_models(records: Sequence[Record], separator: str = " ") -> str:
    """Return the words that follow the name of a score in a picture, after the separator.

    Empty if all these runs are scored on their averaged models, as is usual.
    """
    scored = [record for record in records if len(record.main)]
    held = sum(not record.is_averaged for record in scored)
    if not held:
        return ""
    return separator + ("of held models" if held == len(scored) else "partly of held models")


def kept_share(record: Record) -> float:
    """Share of the training steps that have entered a common model, as in docs/results.md."""
    return curves.kept_share(record.series, record.facts.config)


def consensus_distance(record: Record) -> float:
    """Mean squared distance of the live nodes' models from their mean, when last evaluated."""
    evaluated = record.series["consensus_distance"][record.series["evaluated"] > 0]
    return float(evaluated.iloc[-1]) if len(evaluated) else np.nan


def mean_final_score(records: Sequence[Record]) -> tuple[float, statistics.Bounds]:
    """Return the mean of the final scores over runs with the same main score, and its interval.

    The mean is infinite and has no interval if a model diverged in one of the runs.
    """
    values = [final_score(record) for record in records if len(record.main)]
    return seeds.mean_and_bounds(values, records[0].score if records else None)


def own_score(record: Record) -> float:
    """Main score on each node's own data, see Record.own.

    Mean over live nodes in the last evaluated cycle.
    """
    return float(record.own.iloc[-1]) if len(record.own) else np.nan


def score_before(record: Record, cycle: float) -> float:
    """Main score in the last evaluated cycle before `cycle`, mean over live nodes."""
    earlier = record.main[record.main.index < cycle]
    return float(earlier.iloc[-1]) if len(earlier) else np.nan


def final_distance(source: Source) -> float:
    """Root mean square over live nodes of the L2 distance from a final model to the mean model.

    It is nan if models were not saved. Its square is the `consensus_distance`.
    """
    models = source.models()
    if models is None or not len(source.cycles) or 0 in models.shape:
        return np.nan
    alive = source.read("alive", len(source.cycles) - 1, len(source.cycles))[0] != 0
    step = max(1, BLOCK_BYTES // (8 * models.shape[1]))
    shift, total, squares, count = None, np.zeros(models.shape[1]), 0.0, 0
    for start in range(0, models.shape[0], step):
        with damage_of(source.facts.path, "models/parameters"):
            rows = models[start : start + step].astype(np.float64)[alive[start : start + step]]
        rows = rows[np.isfinite(rows).all(axis=1)]
        if len(rows):
            # Subtract one of the models first: near consensus, distances are much smaller than the
            # models.
            shift = rows[0].copy() if shift is None else shift
            rows -= shift
            total += rows.sum(axis=0)
            squares += float((rows**2).sum())
            count += len(rows)
    if not count:
        return np.nan
    # Mean of squares minus square of the mean. Rounding can make it slightly negative.
    return float(np.sqrt(max(0.0, squares / count - float(((total / count) ** 2).sum()))))


def class_accuracy(record: Record) -> np.ndarray:
    """Accuracy of each class in the last evaluated cycle; empty if it was not recorded."""
    known = record.class_accuracy[~np.isnan(record.class_accuracy).all(axis=1)]
    return known[-1] if len(known) else np.empty(0)


def group_class_accuracy(records: Sequence[Record]) -> np.ndarray:
    """Final accuracy of each class, mean over runs; empty if their numbers of classes differ."""
    found = [class_accuracy(record) for record in records]
    if not found or len({len(values) for values in found}) != 1 or not found[0].size:
        return np.empty(0)
    return pd.DataFrame(found).mean().to_numpy()


def cycles_to(record: Record, target: float) -> float:
    """First evaluated cycle in which the mean of the main score is at least as good as `target`."""
    reached = record.main.index[record.score.reached(record.main.to_numpy(), target)]
    return float(reached[0]) if len(reached) else np.nan


def goodput(record: Record, fault_free: Record) -> float:
    """Fraction of its training that the fault-free run needs to reach the final score of this run.

    Training is measured in cycles, since a fault-free run processes the same number of samples in
    each. The score is interpolated between evaluated cycles. The result is 1 if this run ends at
    least as well as the fault-free run, and 0 if it ends no better than that run's first
    evaluation.

    fault_free: the run with the same seed and configuration, but without faults.
    """
    if not (len(record.main) and len(fault_free.main)):
        return np.nan
    score, end, curve = record.score, final_score(record), fault_free.main
    if score.reached(end, float(curve.iloc[-1])):
        return 1.0
    after = int(np.argmax(score.reached(curve, end)))  # the first cycle that is as good
    if after == 0:
        return 0.0
    before, cycles = curve.iloc[after - 1], curve.index
    part = (end - before) / (curve.iloc[after] - before) if np.isfinite(before) else 1.0
    cycle = cycles[after - 1] + part * (cycles[after] - cycles[after - 1])
    return float(cycle / cycles[-1])


def seconds_to(record: Record, target: float) -> float:
    """Seconds to the end of the cycle that reaches `target`, without evaluation and recording."""
    cycle = cycles_to(record, target)
    return float(record.series["elapsed"][cycle]) if np.isfinite(cycle) else np.nan


def seconds_until_ready(record: Record, target: float) -> float:
    """Like `seconds_to`, without the rest of the cycle in which no averaged model changed any more.

    Models are evaluated at the ends of periods. This measure does not charge an algorithm with a
    long period for that.
    """
    end = seconds_to(record, target)
    if not (record.is_averaged and np.isfinite(end)):
        return end
    ready, lasted = record.series.loc[cycles_to(record, target), ["ready_s", "seconds"]]
    return float(np.clip(ready, end - lasted, end)) if np.isfinite(ready) else end


def time_to(record: Record, target: float) -> Time:
    """The `seconds_until_ready` of an evaluated run or, if it misses, until its last evaluation.

    A cycle without live nodes has no score, but is known to miss. So it counts as an evaluation.
    """
    cycle = cycles_to(record, target)
    evaluations = record.series["elapsed"][record.main.index]
    if np.isnan(cycle):
        without_nodes = record.series["elapsed"][record.series["live"] == 0]
        return Time(float(max(_TICK_S, *evaluations, *without_nodes)), is_missed=True)
    before_s = float(evaluations[evaluations.index < cycle].to_numpy().max(initial=0.0))
    ready_s = max(seconds_until_ready(record, target), _TICK_S)
    return Time(ready_s, resolution_s=ready_s - before_s)


def rounds_until(record: Record, cycle: float) -> float:
    """How often a node has trained and then averaged up to this cycle; mean over live nodes.

    A round of heal-fast counts twice if its slices arrive during two trainings.
    """
    return np.nan if record.rounds is None else float(record.rounds[record.cycles <= cycle].sum())


def bytes_to(record: Record, target: float) -> float:
    """The `link_bytes` at the end of the cycle that reaches `target`."""
    cycle = cycles_to(record, target)
    return float(link_bytes(record)[cycle]) if np.isfinite(cycle) else np.nan


def sent_bytes(record: Record) -> pd.Series:
    """Bytes sent by all nodes from the first recorded cycle to the end of each cycle."""
    return record.series["bytes"].cumsum()


def link_bytes(record: Record) -> pd.Series:
    """Like `sent_bytes`, without what is queued, and with models as in `network.model_mb`."""
    return record.series["link_bytes"].cumsum(skipna=False)


def seconds(record: Record) -> float:
    """Seconds of all cycles, without evaluation and recording."""
    return float(record.series["elapsed"].max())


def wall_seconds(record: Record) -> float:
    """Wall time with evaluation and recording: that of the slowest rank, if the file has it."""
    stored = record.rank_table.get("wall_s", pd.Series(dtype=np.float64)).max()
    return float(stored if stored > 0 else record.series["wall_elapsed"].max())


def seconds_per_cycle(record: Record) -> float:
    return seconds(record) / len(record.series) if len(record.series) else np.nan


def cycles_per_second(record: Record) -> float:
    return len(record.series) / seconds(record) if seconds(record) > 0 else np.nan


def messages_per_cycle(record: Record) -> float:
    return float(record.series["messages"].mean())


def bytes_per_cycle(record: Record) -> float:
    return float(record.series["bytes"].mean())


def share_alone(record: Record) -> float:
    """Fraction of live nodes that used no other node's model in the last cycle.

    1 if no node is alive.
    """
    if not len(record.series):
        return np.nan
    live, stale = record.series[["live", "stale"]].iloc[-1]
    return float(stale / live) if live else 1.0


def model_messages_per_cycle(record: Record) -> float:
    """Models sent per cycle, averaged over the learning cycles, which start at cycle 1."""
    return float(record.series.loc[1:, "model_messages"].mean())


def load(record: Record, what: str) -> tuple[float, float]:
    """Return the traffic per cycle, sent plus accepted, of (one hub, one other live node).

    A value is nan if there is no such node.

    what: 'messages' or 'bytes'.
    """
    series = record.series
    hubs, others = series["hubs"].sum(), (series["live"] - series["hubs"]).sum()
    of_hub = float(series[f"hub_{what}"].sum() / hubs) if hubs else np.nan
    return of_hub, float(series[f"other_{what}"].sum() / others) if others else np.nan


def phase_shares(record: Record) -> dict[str, float]:
    """Fraction of time spent in each phase except evaluation, over all ranks and cycles."""
    totals = pd.Series(np.nansum(record.rank_seconds, axis=0), record.facts.phases)
    counted = totals.drop("evaluation", errors="ignore")
    whole = sum(counted)
    return (counted / (whole if whole > 0 else np.nan)).to_dict()


def goals_reached(records: Sequence[Record]) -> dict[str, float]:
    """Return the goals that at least one run reached, as text and number, the easiest first.

    records: runs with the same main score.
    """
    goals = {goal: float(goal) for record in records for goal in record.facts.goals}
    easiest_first = sorted(
        goals, key=lambda goal: goals[goal] * (1 if records[0].score.higher_is_better else -1)
    )
    return {
        goal: goals[goal]
        for goal in easiest_first
        if any(np.isfinite(cycles_to(record, goals[goal])) for record in records)
    }
