"""The tables of a report.

A dash stands for a number that was not measured, or for the interval of a single run. *Never* means
that an event could have been observed but happened in no run.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import asdict, replace

import numpy as np
import pandas as pd

from healmpi_analysis import metrics, statistics, verdicts
from healmpi_analysis.formatting import (
    DASH,
    Column,
    Table,
    capitalized,
    decimals,
    file_name,
    near,
    number,
    score_number,
    size,
    span,
    time_until,
    to_goal,
    with_unit,
)
from healmpi_analysis.groups import Group, by_ranks, of_full_length, score_of
from healmpi_analysis.records import Record, by
from healmpi_analysis.recovery import NEVER, Recovery, by_episode
from healmpi_analysis.results.scores import ACCURACY, StoredScore
from healmpi_analysis.series import column_of
from healmpi_analysis.source import EPSILONS
from healmpi_analysis.timing import scaling

MOST_CLASSES = 12
"""Maximum number of classes that get a column in the displayed table. The CSV has all."""


def all_tables(groups: Sequence[Group], consensus: dict | None = None) -> list[Table]:
    """Return all tables with at least one row.

    Groups with different main scores have separate tables of scores. consensus: final distance of
    the models by path of the run.
    """
    timed = by_ranks(groups)
    made = [
        *_by_score(score_table, groups),
        class_table(of_full_length(groups)),
        *_by_score(target_table, timed),
        traffic_table(groups),
        load_table(groups),
        time_table(timed),
        *_by_score(recovery_table, timed),
        scaling_table("strong", timed),
        scaling_table("weak", timed),
        consensus_table(groups, consensus or {}),
    ]
    return [table for table in made if len(table.frame)]


def _by_score(make: Callable[[Sequence[Group]], Table], groups: Sequence[Group]) -> list[Table]:
    """Make a table for each main score. If several have the same name, they are numbered."""
    found = by(groups, lambda group: score_of([group]))
    tables: dict[str, Table] = {}
    for _, mine in sorted(found.items(), key=lambda one: one[0] != ACCURACY) or [(ACCURACY, [])]:
        table = make(mine)
        number = sum(name.partition("-")[0] == table.name for name in tables)
        name = f"{table.name}-{number + 1}" if number else table.name
        tables[name] = replace(table, name=name)
    return list(tables.values())


# Columns.


def _text(header: str, key: str) -> Column:
    return Column(header, lambda row: str(row[key]), numeric=False)


_ENDS = ("low", "high", "bounds")
"""Suffixes of the names of the columns that contain the bounds of a value."""

Digits = int | dict[str, int]
"""Number of decimals. Scores can have any magnitude, so they use a dict by group label."""


def _digits(groups: Sequence[Group], digits: int) -> dict[str, int]:
    """Return the decimals for the scores of each group. digits: decimals for an accuracy."""
    score = score_of(groups)
    ends = {group.label: metrics.mean_final_score(group.runs)[0] for group in groups}
    return {label: decimals(score.scale(end), digits) for label, end in ends.items()}


def _number(
    header: str,
    key: str,
    digits: Digits,
    *,
    bounds: bool = False,
    show: Callable[[float, int], str] = number,
) -> Column:
    """Return a column of numbers. bounds: also show the interval or range."""

    def shown(row: dict) -> str:
        places = digits if isinstance(digits, int) else digits[row["group"]]
        around = span(_bounds(row, key), lambda value: show(value, places)) if bounds else ""
        return show(row[key], places) + around

    return Column(header, shown)


def _time(header: str, key: str, digits: int) -> Column:
    """A number or time with its interval or range."""
    return _number(header, key, digits, bounds=True, show=time_until)


def _bounds(row: dict, key: str) -> statistics.Bounds:
    return statistics.Bounds(*(row[f"{key}_{end}"] for end in _ENDS))


def _in_how_many(header: str, key: str, of: str) -> Column:
    return Column(header, lambda row: f"{row[key]} of {row[of]}" if row[of] else DASH)


def _size(header: str, key: str) -> Column:
    return Column(header, lambda row: size(row[key]))


def _count(header: str, key: str) -> Column:
    return Column(header, lambda row: DASH if pd.isna(row[key]) else str(int(row[key])))


_OF_MEDIANS = (
    f"with the 95 % interval if there are at least {statistics.FEWEST_FOR_MEDIAN} runs, otherwise "
    "with their range"
)

_GROUP = _text("group", "group")
_N = _count("n", "n")


def _with_bounds(name: str, value: float, bounds: statistics.Bounds) -> dict:
    """Return columns for a value and its bounds.

    `NAME_bounds` says whether they are an interval or a range.
    """
    return dict(zip((name, *(f"{name}_{end}" for end in _ENDS)), (value, *bounds), strict=True))


def _mean(name: str, values: Sequence[float], least: float = 0.0, most: float = np.inf) -> dict:
    """least, most: limits of possible values."""
    return _with_bounds(name, statistics.mean(values), statistics.of_mean(values, least, most))


def _median(name: str, values: Sequence[float]) -> dict:
    return _with_bounds(name, statistics.median(values), statistics.of_median(values))


def _time_until(name: str, values: Sequence[float]) -> dict:
    """Return the median time over the runs in which the event happened; NEVER if there are none."""
    if len(statistics.finite(values)) or NEVER not in values:
        return _median(name, values)
    return _with_bounds(name, NEVER, statistics.of_median([]))


# Learning.


def score_table(groups: Sequence[Group]) -> Table:
    """Return the table of final scores. The groups must have the same main score."""
    score, rows = score_of(groups), []
    for group in of_full_length(groups):
        runs = group.one_of_each_seed
        if values := [metrics.final_score(run) for run in runs if len(run.main)]:
            spreads = [run.series[run.column("std")].dropna().tail(1).mean() for run in runs]
            rows.append(
                {"group": group.label, "n": len(values)}
                | _with_bounds("mean", *metrics.mean_final_score(runs))
                | {
                    "std": statistics.spread(values),
                    "median": statistics.median(values),
                    "p10": statistics.percentile(values, 10),
                    "p90": statistics.percentile(values, 90),
                    "nodes_std": statistics.mean(spreads),
                    "own": statistics.mean([metrics.own_score(run) for run in runs]),
                    "sent_bytes": statistics.mean(
                        [run.series["link_bytes"].sum(skipna=False) for run in runs]
                    ),
                    "kept_share": statistics.mean([metrics.kept_share(run) for run in runs]),
                    "consensus_distance": statistics.mean(
                        [metrics.consensus_distance(run) for run in runs]
                    ),
                }
                | {
                    name: max(run.facts.epsilons.get(name, np.inf) for run in runs)
                    for name in runs[0].facts.epsilons
                }
            )
    note = (
        "Mean over live nodes in the last evaluated cycle, then over n seeds, with its 95 % "
        "interval (Student's t). std: standard deviation over seeds. std over nodes: standard "
        "deviation over the nodes of a run, mean over seeds. sent: by all nodes in the whole run. "
        + metrics.scored_models([run for group in groups for run in group.runs])
    )
    digits, frame, own, kept = _digits(groups, 4), pd.DataFrame(rows), [], []
    if "kept_share" in frame and frame["kept_share"].notna().any():
        note += " steps kept: share of the training steps that have entered a common model."
        kept = [_number("steps kept", "kept_share", 2)]
    spent = [_number(name.replace("_", ", "), name, 3) for name in EPSILONS if name in frame]
    if spent:
        note += " epsilon: the largest of all seeds; global: if only global models are seen."
    if "own" in frame and frame["own"].notna().any():
        own_data = "own labels: the test set weighted by the labels of each node's training shard"
        if any(group.runs[0].has_owners for group in groups):
            own_data = "own samples: the test samples of each node's owners"
        note += f" on {own_data}, for the models that nodes held."
        own = [_number(f"on {own_data.partition(':')[0]}", "own", digits)]
    columns = (
        _GROUP,
        _N,
        _number(with_unit(score), "mean", digits, bounds=True),
        *(_number(name, name, digits) for name in ("std", "median")),
        _number("10 %", "p10", digits),
        _number("90 %", "p90", digits),
        _number("std over nodes", "nodes_std", digits),
        *own,
        *kept,
        *spent,
        _size("sent", "sent_bytes"),
    )
    scores = ("mean", "median", "p10", "p90")
    return Table(file_name("{}", score), f"Final {score.name}", note, frame, columns, scores)


def class_table(groups: Sequence[Group]) -> Table:
    """Return one row per group and one column per class, if classes were evaluated separately."""
    rows = [
        {
            "group": group.label,
            "n": len(group.one_of_each_seed),
            "worst": float(np.nanmin(values)),
            "worst_class": int(np.nanargmin(values)),
            **{f"class_{index}": float(value) for index, value in enumerate(values)},
        }
        for group in groups
        if len(values := metrics.group_class_accuracy(group.one_of_each_seed))
    ]
    frame = pd.DataFrame(rows)
    most = len(frame.columns) - 4
    note = (
        "On the test samples of each class, in the last evaluated cycle; mean over evaluated "
        "nodes, then over n seeds."
    )
    if most > MOST_CLASSES:
        note += f" Of {most} classes, the table shows the first {MOST_CLASSES}. The CSV has all."

    def worst(row: dict) -> str:
        return f"{number(row['worst'], 3)} (class {row['worst_class']})"

    classes = (_number(str(index), f"class_{index}", 3) for index in range(min(most, MOST_CLASSES)))
    columns = (_GROUP, _N, Column("worst class", worst), *classes)
    return Table("class_accuracy", "Final accuracy by class", note, frame, columns)


def target_table(timed: Sequence[Group]) -> Table:
    """Return the table of cycles, seconds and bytes to each goal.

    timed: groups split by ranks, all with the same main score.
    """
    score, rows = score_of(timed), []
    goals = metrics.goals_reached([run for group in timed for run in group.runs])
    measures = (metrics.cycles_to, metrics.seconds_to, metrics.bytes_to)
    for group in timed:
        for target in goals.values() if any(len(run.main) for run in group.runs) else ():
            found = [[measure(run, target) for run in group.runs] for measure in measures]
            row = {"group": group.label, "target": target, "n": len(group.runs)}
            row["reached"] = len(statistics.finite(found[0]))
            for name, values in zip(("cycles", "seconds", "bytes"), found, strict=True):
                row |= _with_bounds(name, *statistics.median_time(values))
            rows.append(row)
    note = (
        f"The first evaluated cycle in which the mean {score.name} reaches the goal; the seconds "
        "until its end, without evaluation and recording; the bytes that all nodes had sent by "
        f"then. Medians over all runs, {_OF_MEDIANS}. A run that did not reach it counts as the "
        "slowest. never: at most half of the runs reached it. "
        + metrics.scored_models([run for group in timed for run in group.runs])
    )
    texts = {value: text for text, value in goals.items()}
    columns = (
        _GROUP,
        Column(with_unit(score), lambda row: texts[row["target"]]),
        _in_how_many("reached", "reached", "n"),
        _time("cycles", "cycles", 1),
        _time("seconds", "seconds", 2),
        _size("sent", "bytes"),
    )
    title = f"Cycles, seconds and bytes {to_goal(score)}"
    return Table(file_name("time_to_{}", score), title, note, pd.DataFrame(rows), columns)


def recovery_table(timed: Sequence[Group]) -> Table:
    """Return the table of recoveries. timed: groups split by ranks, all with one main score."""
    score = score_of(timed)
    rows = [
        {
            "group": label,
            "episode": found[0].episode.title,
            "first_cycle": found[0].episode.first,
            "last_cycle": found[0].episode.last,
            "n": len(found),
            **_episode_numbers(found, score),
            "against": against,
        }
        for (label, _, against), found in by_episode(timed).items()
    ]
    below, drop = ("below", "drop") if score.higher_is_better else ("above", "rise")
    note = (
        "Hubs are back when the intended number of live nodes consider themselves hubs, and the "
        f"same ones do so a cycle later. {capitalized(score.name)} is back when it is within "
        f"{near(score)} of its reference in the same cycle. The reference (column '{score.name} "
        "against') is the fault-free run with the same seed and configuration. Without such a "
        "run, it is the last value before the fault; even nodes that learn alone can pass that "
        "value. Cycles and seconds count from the last cycle of the episode. They are medians "
        f"over the runs that recovered, {_OF_MEDIANS}. {below}: largest gap until recovery; "
        f"{below} at the end: gap before the next episode or at the end of the run; means over "
        f"runs. hubs back, {score.name} back: number of runs that recovered, out of those in "
        f"which recovery could be observed. {drop}: from the last value before the fault, mean "
        f"over runs. settled: the {drop} without nodes that were replaced in that cycle."
    )
    name, digits = _column_of(score), _digits(timed, 3)
    columns = (
        _GROUP,
        _text("episode", "episode"),
        _N,
        _number("nodes hit", "nodes_hit", 1),
        _number("hits on hubs", "hub_hits", 1),
        _in_how_many("hubs back", "hubs_back", "hubs_watched"),
        _time("cycles", "hub_cycles", 1),
        _time("seconds", "hub_seconds", 3),
        _text(f"{score.name} against", "against"),
        _number(below, f"{name}_gap", digits, bounds=True),
        _in_how_many(f"{score.name} back", f"{name}_back", f"{name}_watched"),
        _time("cycles", f"{name}_cycles", 1),
        _time("seconds", f"{name}_seconds", 3),
        _number(f"{below} at the end", "final_gap", digits),
        _number(drop, f"{name}_drop", digits, bounds=True),
        _number("settled", "settled_drop", digits),
    )
    title = "Recovery after faults" + f": {score.name}" * (score != ACCURACY)
    return Table("recovery", title, note, pd.DataFrame(rows), columns)


def _column_of(score: StoredScore) -> str:
    """Return the prefix of the score's columns in the table of recoveries."""
    return column_of(score, ("hub", "hubs"))


def _episode_numbers(found: Sequence[Recovery], score: StoredScore) -> dict:
    hubs, scores = ([getattr(one, f"{what}_cycles") for one in found] for what in ("hub", "score"))
    name, most = _column_of(score), 1.0 if score.is_accuracy else np.inf
    return {
        "nodes_hit": statistics.mean([one.episode.nodes for one in found]),
        "hub_hits": statistics.mean([one.episode.hubs for one in found]),
        "hubs_back": int(np.isfinite(hubs).sum()),
        "hubs_watched": int((~np.isnan(hubs)).sum()),
        **_time_until("hub_cycles", hubs),
        **_time_until("hub_seconds", [one.hub_seconds for one in found]),
        **_mean(f"{name}_drop", [one.score_drop for one in found], -most, most),
        "settled_drop": statistics.mean([one.settled_drop for one in found]),
        **_mean(f"{name}_gap", [one.score_gap for one in found], most=most),
        "final_gap": statistics.mean([one.final_gap for one in found]),
        f"{name}_back": int(np.isfinite(scores).sum()),
        f"{name}_watched": int((~np.isnan(scores)).sum()),
        **_time_until(f"{name}_cycles", scores),
        **_time_until(f"{name}_seconds", [one.score_seconds for one in found]),
    }


def consensus_table(groups: Sequence[Group], distances: dict) -> Table:
    rows = []
    for group in groups:
        found = [distances.get(run.path, np.nan) for run in group.one_of_each_seed]
        if count := len(statistics.finite(found)):
            rows.append({"group": group.label, "n": count, **_mean("distance", found)})
    note = (
        "For runs that saved their models: root mean square over live nodes of the L2 distance "
        "between the final model and the mean model; mean over n seeds."
    )
    columns, title = (_GROUP, _N, _time("distance", "distance", 4)), "Consensus distance at the end"
    return Table("consensus", title, note, pd.DataFrame(rows), columns)


def answer_table(cells_of_tasks: Mapping[str, Collection[verdicts.Cell]]) -> Table:
    """Return the verdicts of all tasks as one table. The keys are the names of the tasks."""
    tasks = cells_of_tasks.items()
    frames = [verdicts.as_frame(task, own) for task, own in tasks if own]
    cells = {(task, cell.variant, cell.scenario): cell for task, own in tasks for cell in own}
    scores = {cell.score for cell in cells.values()} or {ACCURACY}
    (score, *others), in_points = scores, all(one.is_accuracy for one in scores)

    def cell_of(row: dict) -> verdicts.Cell:
        return cells[row["task"], row["variant"], row["scenario"]]

    def final(row: dict) -> str:
        cell = cell_of(row)
        return f"{cell.score.name} " * bool(others) + number(cell.final, decimals(cell.scale, 3))

    def interval(row: dict) -> str:
        low, high = (
            verdicts.plain(cell_of(row), row["loss_low"]),
            verdicts.plain(cell_of(row), row["loss_high"]),
        )
        return f"{low} to {high}" if row["pairs"] > 1 else DASH

    def difference(name: str) -> Column:
        header = {"loss": "points lost" if in_points else "worse by", "least_seen": "detectable"}
        return Column(header[name], lambda row: verdicts.plain(cell_of(row), row[name]))

    columns = (
        _text("task", "task"),
        _text("algorithm", "variant"),
        _text("scenario", "scenario"),
        _N,
        Column("final score" if others else with_unit(score), final),
        difference("loss"),
        Column("95 %", interval),
        difference("least_seen"),
        _number("p", "p", 3),
        _number("goodput", "goodput", 2),
        Column("verdict", lambda row: row["verdict"] or DASH, numeric=False),
    )
    paired = "Losses are paired by seed; a point is 0.01 of the accuracy."
    if not in_points:
        paired = (
            "Worse by: difference from the fault-free run with the same seed; negative is better."
        )
    note = (
        f"{paired} p: probability of such a loss if the fault has no effect; it is below 0.05 if the "
        "interval excludes 0.0. Detectable: the smallest mean loss that would be detected. Goodput: "
        "fraction of its training that the fault-free run needs to be as good as the run with the "
        "fault finally is. The report's section on faults has the rules of the "
        "verdicts."
    )
    frame = pd.concat(frames, ignore_index=True) if frames else pd.DataFrame()
    title = "Accuracy and loss by fault" if in_points else "Final score by fault"
    names = tuple(map(verdicts.final_column, scores))
    return Table("answers", title, note, frame, columns, names)


# Traffic.


def traffic_table(groups: Sequence[Group]) -> Table:
    def over_runs(measure: Callable[[Record], float], group: Group) -> list[float]:
        return [measure(run) for run in group.one_of_each_seed]

    rows = [
        {
            "group": group.label,
            "n": len(group.one_of_each_seed),
            **_mean("messages", over_runs(metrics.messages_per_cycle, group)),
            "model_messages": statistics.mean(over_runs(metrics.model_messages_per_cycle, group)),
            **_mean("bytes", over_runs(metrics.bytes_per_cycle, group)),
        }
        for group in groups
    ]
    note = (
        "Offered to the links per cycle by all nodes together, including headers; mean over n "
        "seeds with its 95 % interval. Averaging among hubs is counted as the equivalent "
        "point-to-point messages."
    )
    columns = (
        _GROUP,
        _N,
        _time("messages", "messages", 1),
        _number("with a model", "model_messages", 1),
        _number("bytes", "bytes", 0, bounds=True, show=lambda value, _: size(value)),
    )
    return Table("traffic", "Traffic", note, pd.DataFrame(rows), columns)


def load_table(groups: Sequence[Group]) -> Table:
    rows = []
    for group in groups:
        row: dict = {"group": group.label, "n": len(group.one_of_each_seed)}
        for what in ("messages", "bytes"):
            pairs = [metrics.load(run, what) for run in group.one_of_each_seed]
            hub, other = map(statistics.mean, zip(*pairs, strict=True))
            row |= {f"hub_{what}": hub, f"other_{what}": other}
        if np.isfinite(row["hub_messages"]):
            rows.append(row)
    note = (
        "Sent and accepted per cycle by one hub and by one other live node; mean over n seeds. "
        "A hub is a node that considers itself one at the end of the cycle."
    )

    def ratio(what: str) -> Column:
        return Column("ratio", lambda row: number(row[f"hub_{what}"] / row[f"other_{what}"], 1))

    columns = (
        _GROUP,
        _N,
        _number("messages, hub", "hub_messages", 1),
        _number("messages, other", "other_messages", 1),
        ratio("messages"),
        _size("bytes, hub", "hub_bytes"),
        _size("bytes, other", "other_bytes"),
        ratio("bytes"),
    )
    return Table("load", "Load of hubs and of others", note, pd.DataFrame(rows), columns)


# Time.


def time_table(timed: Sequence[Group]) -> Table:
    def percent(share: str) -> Column:
        return Column(f"{share.removesuffix('_share')} %", lambda row: number(100 * row[share], 1))

    frame = pd.DataFrame([_time_row(group) for group in timed])
    note = (
        "Cycles per second, without evaluation and recording: harmonic mean over n runs with its "
        "95 % interval. wall s: wall time without start-up; median, 10th and 90th percentile. "
        "Percentages: time spent in each phase, over all ranks, without evaluation."
    )
    columns = (
        _GROUP,
        _count("ranks", "ranks"),
        _count("nodes", "nodes"),
        _N,
        _time("cycles/s", "rate", 2),
        _number("wall s", "wall_s", 2),
        _number("10 %", "wall_s_p10", 2),
        _number("90 %", "wall_s_p90", 2),
        *map(percent, (name for name in frame.columns if name.endswith("_share"))),
    )
    return Table("time", "Time", note, frame, columns)


def _time_row(group: Group) -> dict:
    rates = [metrics.cycles_per_second(run) for run in group.runs]
    walls = [metrics.wall_seconds(run) for run in group.runs]
    shares = [metrics.phase_shares(run) for run in group.runs]
    names = dict.fromkeys(name for one in shares for name in one)
    return {
        "group": group.label,
        "ranks": group.ranks[0],
        "nodes": group.runs[0].facts.nodes,
        "n": len(group.runs),
        **_with_bounds("rate", statistics.harmonic_mean(rates), statistics.of_harmonic_mean(rates)),
        **_median("wall_s", walls),
        "wall_s_p10": statistics.percentile(walls, 10),
        "wall_s_p90": statistics.percentile(walls, 90),
        **{
            f"{name}_share": statistics.mean([one.get(name, np.nan) for one in shares])
            for name in names
        },
    }


def scaling_table(kind: str, timed: Sequence[Group]) -> Table:
    """kind: 'strong' or 'weak'."""
    names = {"seconds": "seconds_per_cycle", "base_seconds": "base_seconds_per_cycle"}
    names |= {end: f"seconds_per_cycle_{end}" for end in _ENDS}
    frame = pd.DataFrame([asdict(point) for point in scaling(timed, kind)]).rename(columns=names)
    what = (
        "the same nodes on more ranks" if kind == "strong" else "the same number of nodes per rank"
    )
    gain = "base time / time" if kind == "strong" else "(base time / time) * (ranks / base ranks)"
    note = (
        f"{kind.capitalize()} scaling: {what}. Median seconds per cycle over n runs, without "
        f"evaluation and recording, {_OF_MEDIANS}. Base: the fewest ranks. Speed-up: {gain}. "
        "Efficiency: speed-up / (ranks / base ranks)."
    )

    def base(row: dict) -> str:
        return f"{number(row['base_seconds_per_cycle'], 4)} ({row['base_ranks']} ranks)"

    columns = (
        _text("series", "series"),
        _count("ranks", "ranks"),
        _count("nodes", "nodes"),
        _N,
        _time("s/cycle", "seconds_per_cycle", 4),
        Column("base s/cycle", base),
        _number("speed-up", "speed_up", 2),
        _number("efficiency", "efficiency", 2),
    )
    return Table(f"{kind}_scaling", f"{kind.capitalize()} scaling", note, frame, columns)


# What was run.


_OF_RUNS = (
    "file", "group", "seed", "nodes", "ranks", "cycles", "complete", "verdict", "reasons", "wall_s", "config_hash", "path",
)  # fmt: skip
"""Columns of the table of runs besides the scores."""


def run_table(records: Sequence[Record], labels: dict) -> Table:
    """Return one row per run: verdict, seed, size, cycles. labels: name of the group by path."""
    rows = [
        {
            "file": record.path.name,
            "group": labels.get(record.path, "-"),
            "seed": record.seed,
            "nodes": record.facts.nodes,
            "ranks": record.facts.ranks,
            "cycles": len(record.series),
            "complete": int(record.facts.complete),
            "verdict": record.facts.verdict,
            "reasons": "; ".join(record.facts.reasons),
            column_of(record.score, _OF_RUNS): metrics.final_score(record),
            "wall_s": metrics.wall_seconds(record),
            "config_hash": record.facts.config_hash,
            "path": str(record.path),
        }
        for record in records
    ]
    scores = {column_of(record.score, _OF_RUNS): record.score for record in records}

    def final(name: str, score: StoredScore) -> Column:
        return Column(with_unit(score), lambda row: score_number(score, row[name], 4))

    columns = (
        _text("file", "file"),
        _text("group", "group"),
        _count("seed", "seed"),
        _count("nodes", "nodes"),
        _count("ranks", "ranks"),
        _count("cycles", "cycles"),
        Column("complete", lambda row: "yes" if row["complete"] else "no", numeric=False),
        _text("verdict", "verdict"),
        *(final(name, score) for name, score in scores.items()),
        _number("wall s", "wall_s", 2),
    )
    note = "VALID means that a run is complete and consistent, not that it learnt well."
    return Table("runs", "Runs", note, pd.DataFrame(rows), columns, tuple(scores))
