"""How long a run needed to recover from each fault.

An *episode* consists of the faults of one kind in neighbouring cycles. It is observed until the
next episode begins.

Accuracy, or the main score of another task, is compared with the fault-free run: the same seed and
configuration, without faults. It has recovered when the gap to the fault-free run in the same cycle
has exceeded 0.005 and is then within 0.005 again. If the gap never exceeds 0.005, the recovery
takes 0 cycles. Without a fault-free run, the reference is the last value before the fault, and
figures and tables say so. This reference is less informative: on IID data, nodes keep improving
even when their server is dead.

Hubs have recovered when the intended number exists and the same nodes are hubs in the next cycle.
Directly after a crash, the local views change in every cycle, and the number of hubs may be right
by chance.
"""

import itertools
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pandas as pd

from healmpi_analysis.groups import Group, known_algorithms
from healmpi_analysis.metrics import final_score, score_before
from healmpi_analysis.records import CHURN, Record, by, options_of
from healmpi_analysis.scenario import FAULT_FREE

TOLERANCE = 0.005
"""Largest gap in accuracy that counts as recovered. For other scores, it is multiplied by their
scale."""

HIT_NOBODY = "none"
"""The `kind` that the file records for a fault that matched no node."""

RESTART = "restart"
"""The `kind` of the end of a crash, which is no fault of its own."""

NEVER = np.inf
"""Time until an event that did not happen during the observation. A time that was not measured is
nan instead."""

FAULT_FREE_RUN, BEFORE = "the fault-free run", "the last value before"
"""What the score is compared with."""

_AT_START = "start"
"""Detail of a crash at the start of a cycle."""

_JUST_AFTER, _INSIDE = 0.08, 0.5
"""Positions within a cycle at which figures mark a fault: just after its start, clear of the values
of the previous cycle, or in its middle."""


class _Fault(NamedTuple):
    """A row of Record.faults. `itertuples` would define such a class at each call."""

    cycle: int
    tick: int
    node: int
    kind: str
    detail: str
    was_hub: bool


@dataclass(frozen=True, slots=True)
class Episode:
    """Faults of one kind in neighbouring cycles.

    - kind: the kind of fault
    - first, last: its first and last cycle
    - nodes: number of different nodes hit
    - hubs: number of faults that hit a hub
    - begins, ends: positions on an axis where the value c marks the end of cycle c; a fault at the
      start of cycle 12 is just after 11
    """

    kind: str
    first: int
    last: int
    nodes: int
    hubs: int
    begins: float
    ends: float

    @property
    def title(self) -> str:
        several = f"s {self.first}-{self.last}"
        return f"{self.kind}, cycle{several if self.last > self.first else f' {self.first}'}"

    @property
    def lasts(self) -> bool:
        """Whether the episode is a period, not a moment."""
        return self.ends - self.begins > _INSIDE


@dataclass(frozen=True, slots=True)
class Recovery:
    """How one run recovered from one episode.

    Times count from the last cycle of the episode. They are NEVER (infinity) if there was no
    recovery before the next episode or the end of the run, and nan if that was not measured.

    hub_cycles, hub_seconds: until as many live nodes as intended consider themselves hubs (all live
        nodes, if there are fewer), and the same ones do so a cycle later. 0: already at the end of
        the episode.
    against: FAULT_FREE_RUN or BEFORE, the reference for the gaps below.
    score_gap: by how much the score was worse than the reference until recovery; 0: never.
    score_cycles, score_seconds: until recovery.
    final_gap: gap in the last evaluated cycle before the next episode or the end; negative: better.
    score_drop: by how much the worst score until recovery is worse than the last one before the
        episode; means over live nodes.
    settled_drop: score_drop without nodes that were just replaced and have not learnt yet.
    """

    episode: Episode
    hub_cycles: float
    hub_seconds: float
    against: str
    score_gap: float
    final_gap: float
    score_drop: float
    settled_drop: float
    score_cycles: float
    score_seconds: float


# The fault-free run.


def fault_free_runs(records: Sequence[Record]) -> dict[Path, Record]:
    """Return the fault-free run for each run with faults, by path.

    It has the same seed and configuration except faults, results and limits. If there are several,
    the one with the most evaluated cycles is used.
    """
    ignored = ("faults.", "results.", "limits.", "task.goals")
    keys = {one.path: (one.algorithm, one.score, *options_of(one, ignored)) for one in records}
    found: dict[tuple, Record] = {}
    for one in sorted(records, key=lambda one: -len(one.main)):
        if one.scenario == FAULT_FREE:
            found.setdefault(keys[one.path], one)
    return {
        one.path: found[keys[one.path]]
        for one in records
        if one.scenario != FAULT_FREE and keys[one.path] in found
    }


# Episodes.


def is_spared(record: Record) -> bool:
    """Whether the faults hit nobody, as the death of hubs does in a run without hubs."""
    return set(record.faults["kind"]) == {HIT_NOBODY}


def episodes(record: Record) -> list[Episode]:
    """Return the episodes of a run in order of time. Faults that matched no node do not count."""
    rows = map(_Fault, *(record.faults[name].tolist() for name in _Fault._fields), strict=True)
    hits = [row for row in rows if row.kind not in (HIT_NOBODY, RESTART)]
    found = []
    for kind, faults in by(hits, lambda fault: fault.kind).items():
        faults.sort(key=lambda fault: fault.cycle)
        # Lasting churn skips cycles if its share is small, or its turns are longer than a period.
        is_one = kind == CHURN and record.facts.config["faults"]["churn_fraction"]
        stretches = [[faults[0]]]
        for earlier, fault in itertools.pairwise(faults):
            if fault.cycle > earlier.cycle + 1 and not is_one:
                stretches.append([])
            stretches[-1].append(fault)
        found += [_episode(record, kind, stretch) for stretch in stretches]
    return sorted(found, key=lambda episode: (episode.first, episode.kind))


def _episode(record: Record, kind: str, faults: Sequence[_Fault]) -> Episode:
    """faults: in order of time."""
    first, last = faults[0].cycle, faults[-1].cycle
    moments = [_moment(fault) for fault in faults]
    begins, ends = min(moments), max(moments)
    # A fault without nodes, such as message loss, is recorded when it begins, and lasts to the end
    # of its window.
    if windows := [_end_of_window(record, kind, fault.cycle) for fault in faults if fault.node < 0]:
        last = max(last, *windows)
        begins, ends = first - 1.0, float(last)
    elif last > first:
        ends = float(last)
    nodes = {fault.node for fault in faults if fault.node >= 0}
    hubs = sum(fault.was_hub for fault in faults)
    return Episode(kind, first, last, len(nodes), hubs, begins, ends)


def _moment(fault: _Fault) -> float:
    """Return the position of a fault on the axis of Episode."""
    if fault.tick < 0:
        return float(fault.cycle)
    # Churn and loss happen at the start of a cycle. The detail of a crash is its point in the
    # cycle.
    inside = fault.kind == "crash" and fault.detail != _AT_START
    return fault.cycle - 1 + (_INSIDE if inside else _JUST_AFTER)


def _end_of_window(record: Record, kind: str, first: int) -> int:
    """Return the last cycle of the fault that begins in cycle `first`, capped at the run's end."""
    faults = record.facts.config["faults"]
    events = [event for event in faults["plan"] if event["kind"] == kind]
    if faults.get(f"{kind}_fraction") or faults.get(f"{kind}_cut"):
        events.append(_of_short_options(faults, kind))
    lasts = [_last_cycle(record, event, first) for event in events]
    end = int(record.cycles[-1]) if len(record.cycles) else first
    return int(max(first, min(end, max(lasts, default=first))))


def _of_short_options(faults: dict, kind: str) -> dict:
    """Return when the short options of a lasting fault act, as fields of an entry of the plan."""
    first, last = faults.get(f"{kind}_first_cycle", 1), faults.get(f"{kind}_last_cycle", 0)
    cycle_s = faults.get("cycle_s", 0)
    seconds = {"at_s": (first - 1) * cycle_s, "until_s": last * cycle_s}
    return {"cycle": first, "last_cycle": last or np.inf, **seconds}


def _last_cycle(record: Record, event: dict, first: int) -> float:
    """Return the last cycle of an entry of the plan if it begins in cycle `first`; else `first`."""
    at, until, every = (event.get(name, 0) for name in ("at_s", "until_s", "every_s"))
    if not (at or until):
        return (event.get("cycle") == first and event.get("last_cycle", 0)) or first
    # As in healmpi/faults/entries_in_seconds.py: a moment belongs to the nearest beginning of a cycle.
    period = round(1e6 * float(np.nan_to_num(record.series["seconds"].median()))) or 1
    at, until, every = (round(1e6 * one) for one in (at, until, every))
    later = max(0, first * period - period // 2 - 1 - at) // every * every if every else 0
    if 1 + (at + later + period // 2) // period != first:
        return first
    return (until + later + period // 2) // period if until else np.inf


# Recovery.


def recoveries(record: Record, fault_free: Record | None = None) -> list[Recovery]:
    """Return how the run recovered from each episode. fault_free: its fault-free run."""
    found = episodes(record)
    return [_recovery(record, fault_free, one, found) for one in found]


def by_episode(groups: Sequence[Group]) -> dict[tuple[str, str, str], list[Recovery]]:
    """Return (label of the group, title of the episode, reference) -> recoveries of its runs."""
    fault_free = fault_free_runs([run for group in groups for run in group.runs])
    found: dict[tuple[str, str, str], list[Recovery]] = {}
    for group in groups:
        for run in group.runs:
            for one in recoveries(run, fault_free.get(run.path)):
                key = (group.label, one.episode.title, one.against)
                found.setdefault(key, []).append(one)
    return found


def _recovery(
    record: Record, fault_free: Record | None, episode: Episode, found: Sequence[Episode]
) -> Recovery:
    """found: all episodes of the run. The next one ends the observation of this one."""
    end = min((one.first for one in found if one.first > episode.last), default=np.inf)
    score, mean, settled = record.score, record.column(), record.column("settled")
    series = record.series[record.series.index < end]
    since = series[series.index >= episode.first]
    later, before = since[mean].dropna(), score_before(record, episode.first)
    if fault_free is None:
        expected, usual = pd.Series(before, later.index), before
    else:
        expected, usual = fault_free.main.reindex(later.index), final_score(fault_free)
    below = score.worsening(expected, later).dropna()
    tolerance = TOLERANCE * score.scale(usual)
    gap, back = _back(below, episode, tolerance)
    until_back = since[since.index <= (back if gap > tolerance and np.isfinite(back) else np.inf)]
    drop, settled_drop = (
        score.worsening(before, float(getattr(until_back[name], score.worst_name)()))
        for name in (mean, settled)
    )
    hub_cycles, hub_seconds = _since(record, episode, _hubs_back(record, series, episode))
    score_cycles, score_seconds = _since(record, episode, back)
    return Recovery(
        episode,
        hub_cycles=hub_cycles,
        hub_seconds=hub_seconds,
        against=BEFORE if fault_free is None else FAULT_FREE_RUN,
        score_gap=gap,
        final_gap=float(below.iloc[-1]) if len(below) else np.nan,
        score_drop=drop,
        settled_drop=settled_drop,
        score_cycles=score_cycles,
        score_seconds=score_seconds,
    )


def _since(record: Record, episode: Episode, cycle: float) -> tuple[float, float]:
    """Return cycles and seconds from the last cycle of the episode to the end of `cycle`."""
    if not np.isfinite(cycle):
        return cycle, cycle
    if cycle <= episode.last:
        return 0.0, 0.0
    elapsed = record.series["elapsed"]
    return cycle - episode.last, float(elapsed[cycle] - elapsed[episode.last])


def _hubs_back(record: Record, series: pd.DataFrame, episode: Episode) -> float:
    """Return the first cycle that has the intended number of hubs and the same hubs as the next.

    If their number varies, one hub is enough. nan if there are fewer than two cycles to compare.
    """
    after, intended = series[series.index >= episode.last], record.facts.hub_count
    varies = known_algorithms().get(record.algorithm, {}).get("hubs_vary")
    if not (intended or varies) or len(after) < 2:
        return np.nan
    enough = after["hubs"] == np.minimum(intended, after["live"]) if intended else after["hubs"] > 0
    stable = after.index[enough & (after["hub_set"] == after["hub_set"].shift(-1))]
    return float(stable[0]) if len(stable) else NEVER


def _back(below: pd.Series, episode: Episode, tolerance: float) -> tuple[float, float]:
    """Return the largest gap until recovery, and the cycle of recovery.

    - below: gap to the reference by cycle
    - tolerance: a smaller gap counts as recovered
    """
    if below.empty:
        return np.nan, np.nan
    low = below.index[below > tolerance]
    if not len(low):
        return max(0.0, float(below.max())), float(episode.last)
    # During churn, the score may fall and recover repeatedly. Only a recovery after the end of the
    # episode counts.
    since = below[below.index >= max(low[0], episode.last)]
    back = since.index[since <= tolerance]
    if len(back):
        return float(below[below.index <= back[0]].max()), float(back[0])
    # NEVER needs an evaluated cycle after the episode.
    return float(below.max()), NEVER if below.index[-1] > episode.last else np.nan
