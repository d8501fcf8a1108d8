"""Evaluate times: strong and weak scaling, and signs that they are unreliable.

Weak scaling compares runs with equal numbers of nodes per rank. They may also differ in options
that depend on the number of nodes, such as the view size. Everything else must be equal.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import numpy as np

from healmpi_analysis import metrics, statistics
from healmpi_analysis.groups import Group, by_ranks, differences
from healmpi_analysis.records import Record, by
from healmpi_analysis.results.hosting import threads_and_cores

_BY_SIZE = ("run.nodes", "data.samples", "view_size", "hub_count", "degree")
"""Names or name suffixes of the options that may change with the number of nodes."""


@dataclass(frozen=True, slots=True)
class Point:
    """The result for one number of ranks in a scaling series.

    - seconds: median per cycle over n runs, with its bounds low and high
    - base_ranks, base_seconds: the fewest ranks of the series, and their time
    - efficiency: 1 is ideal
    """

    series: str
    ranks: int
    nodes: int
    n: int
    seconds: float
    low: float
    high: float
    bounds: str
    base_ranks: int
    base_seconds: float
    speed_up: float
    efficiency: float


def scaling(timed: Sequence[Group], kind: str) -> list[Point]:
    """Return the points of all strong or weak scaling series. Arguments: see `series_of`."""
    return [
        point
        for name, groups in series_of(timed, kind)
        for point in _of_series(name, groups, kind == "strong")
    ]


def series_of(timed: Sequence[Group], kind: str) -> list[tuple[str, list[Group]]]:
    """Return the name of each scaling series, and its groups sorted by ranks.

    - timed: groups split by ranks
    - kind: 'strong' or 'weak'
    """
    strong = kind == "strong"
    by_size = () if strong else _BY_SIZE
    series: dict[tuple, list[Group]] = {}
    for group in timed:
        options = [
            (name, repr(value))
            for name, value in group.config.items()
            if not name.endswith(by_size)
        ]
        share = 0.0 if strong else group.runs[0].facts.nodes / group.ranks[0]
        series.setdefault((share, *sorted(options)), []).append(group)
    found = [
        sorted(groups, key=lambda group: group.ranks[0])
        for candidates in series.values()
        for groups in _experiments(candidates)
        if len({group.ranks[0] for group in groups}) > 1
    ]
    names = [_name(groups[0], strong) for groups in found]
    return [
        (name if names.count(name) == 1 else f"{name} (from {groups[0].label})", groups)
        for name, groups in zip(names, found, strict=True)
    ]


def _experiments(groups: list[Group]) -> list[list[Group]]:
    """Split groups by the options that differ on equal ranks, and so do not follow from the size."""
    varied = [
        name
        for rivals in by(groups, lambda group: group.ranks[0]).values()
        for name in differences([group.config for group in rivals])
    ]
    return list(by(groups, lambda group: repr(list(map(group.config.get, varied)))).values())


def _name(fewest: Group, strong: bool) -> str:
    first, base = fewest.runs[0], fewest.ranks[0]
    if strong:
        # Remove the number of ranks that `by_ranks` appended to the label.
        return fewest.label.removesuffix(f", {base} ranks").removesuffix(", 1 rank")
    return f"{first.algorithm}, {fewest.scenario}, {first.facts.nodes / base:g} nodes per rank"


def _of_series(name: str, groups: list[Group], strong: bool) -> Iterator[Point]:
    base = groups[0].ranks[0]
    times = [[metrics.seconds_per_cycle(run) for run in group.runs] for group in groups]
    base_seconds = statistics.median(times[0])
    for group, mine in zip(groups, times, strict=True):
        seconds, ranks = statistics.median(mine), group.ranks[0]
        ratio, growth = base_seconds / seconds if seconds else np.nan, ranks / base
        gains = (ratio, ratio / growth) if strong else (ratio * growth, ratio)
        size = (ranks, group.runs[0].facts.nodes, len(mine))
        low, high, kind = statistics.of_median(mine)
        yield Point(name, *size, seconds, low, high, kind, base, base_seconds, *gains)


PARTS = ("training", "messages", "waiting", "the rest")

_PART_OF = {"train": "training", "messaging": "messages", "group": "messages", "wait": "waiting"}


def split_of(group: Group) -> dict[str, float]:
    """Return the seconds of a cycle for each of PARTS: mean over ranks, without evaluation.

    They are those of the run with the median time, since medians of parts would not add up.
    """
    splits = sorted(map(_split, group.runs), key=lambda parts: sum(parts.values()))
    return splits[(len(splits) - 1) // 2]


def _split(run: Record) -> dict[str, float]:
    parts = dict.fromkeys(PARTS, 0.0)
    per_cycle = np.nansum(run.phase_seconds, axis=0) / max(1, len(run.phase_seconds))
    for phase, seconds in zip(run.facts.phases, per_cycle.tolist(), strict=True):
        if phase != "evaluation":
            parts[_PART_OF.get(phase, "the rest")] += seconds
    return parts


# Signs that times are unreliable, such as a busy machine.

UNEVEN = 1.5
"""If the slowest of several runs with equal work takes more than this many times as long as the
fastest, the machine was busy."""

WAITING = 0.3
"""A warning is given if ranks wait for each other for more than this fraction of the time."""

UNEQUAL_WORK = 1.1
"""In weak scaling, the steps of a rank may differ by this factor without a warning."""


def warnings(groups: Sequence[Group]) -> list[str]:
    """Return one sentence for each sign that the measured times are unreliable."""
    runs = [run for group in groups for run in group.runs]
    found = [
        _oversubscribed(runs),
        _busy(groups),
        _waiting(runs),
        _unequal_work(groups),
        _few(groups),
    ]
    return [sentence for sentence in found if sentence]


def _oversubscribed(runs: Sequence[Record]) -> str:
    loads = [load for run in runs for load in threads_and_cores(run.rank_table)]
    crowded = [(threads, cores, host) for threads, cores, host in loads if threads > cores]
    if not crowded:
        return ""
    threads, cores, host = max(crowded, key=lambda one: one[0] / one[1])
    return (
        f"Oversubscribed: up to {threads} threads shared {cores} core{'s' * (cores > 1)} ({host}). "
        "Ranks waited for a core, so the times are not meaningful."
    )


def _busy(groups: Sequence[Group]) -> str:
    """Compare the runs of each group, which do the same work with different seeds."""
    ratios = []
    for group in by_ranks(groups):
        real = [run for run in group.runs if not run.simulated]
        times = statistics.finite([metrics.seconds_per_cycle(run) for run in real])
        if times.size > 1 and times.min() > 0:
            ratios.append((float(times.max() / times.min()), group.label))
    uneven = [one for one in ratios if one[0] > UNEVEN]
    if not uneven:
        return ""
    ratio, label = max(uneven)
    return (
        f"The machine was busy: in {len(uneven)} of {len(ratios)} groups the slowest run took more "
        f"than {UNEVEN} times as long as the fastest for the same work (up to {ratio:.1f} times: "
        f"{label}). Other programs probably ran at the same time."
    )


def _waiting(runs: Sequence[Record]) -> str:
    shares = [metrics.phase_shares(run).get("wait", np.nan) for run in runs if run.facts.ranks > 1]
    text = "Ranks waited for each other {:.0f} % of the time (mean over runs with several ranks)."
    share = statistics.mean(shares)
    return text.format(100 * share) if share > WAITING else ""


def _unequal_work(groups: Sequence[Group]) -> str:
    for name, series in series_of(by_ranks(groups), "weak"):
        runs = [group.runs[0] for group in series]
        steps = [run.series["steps_trained"].mean() / run.facts.ranks for run in runs]
        if max(steps) > UNEQUAL_WORK * min(steps):
            return (
                f"Unequal work: a rank makes {min(steps):.0f} to {max(steps):.0f} steps per cycle "
                f"({name}), so the efficiency of weak scaling is not meaningful. "
                "learner.local_steps and rule.hubs_train keep the steps equal."
            )
    return ""


def _few(groups: Sequence[Group]) -> str:
    needed = statistics.FEWEST_SEEDS
    few = sum(len(group.one_of_each_seed) < needed for group in groups)
    text = f"Few seeds: {few} of {len(groups)} groups have fewer than {needed} seeds, so their "
    return f"{text}intervals are wide or missing." if few else ""
