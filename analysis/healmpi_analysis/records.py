"""Reduce a run to values per cycle and per rank, in one pass over the file; read many runs.

There are two measures of time. *Seconds* count the phases train, messaging, wait and group, on the
rank with the largest total so far. *Wall seconds* also include evaluation and recording. Both start
with the first recorded cycle and include warm-up cycles.
"""

from __future__ import annotations

import functools
import zlib
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, TypeVar

import numpy as np
import pandas as pd

from healmpi_analysis import settings, terminal
from healmpi_analysis.errors import AnalysisError, Damage, TooManyOpen, Unreachable
from healmpi_analysis.results.hosting import as_index, of_ranks
from healmpi_analysis.results.peer_log import is_peer_log
from healmpi_analysis.results.reader import only_a_log
from healmpi_analysis.results.schema import STEPS
from healmpi_analysis.results.scores import OWN, StoredScore, sent_bytes
from healmpi_analysis.scenario import flatten, scenario_of
from healmpi_analysis.source import Facts, Source, find, open_source

# fmt: off
TABLES = (
    "accuracy", "scores", "alive", "is_hub", "incarnation", "staleness", "model_crc32", "own_accuracy", "seconds",
    "messages_out", "messages_in", "bytes_out", "bytes_in",
    "averaged_accuracy", "averaged_scores", "averaged_loss", "averaged_s", "consensus_distance", "link_bytes", *STEPS,
)
"""Tables of /cycles that are read. Columns that need a missing table are nan."""

UNITS = {
    "own_accuracy": "1", "evaluated": "node", "live": "node", "hubs": "node", "stale": "node", "messages": "message",
    "model_messages": "message", "hub_messages": "message", "other_messages": "message", "bytes": "B", "hub_bytes": "B",
    "other_bytes": "B", "seconds": "s", "wall_seconds": "s", "elapsed": "s", "wall_elapsed": "s", "distinct_models": "1",
    "models_seen": "node", "hub_set": "1", "link_bytes": "B", "ready_s": "s", "consensus_distance": "1", **dict.fromkeys(STEPS, "step"),
}
# fmt: on
"""Units of the task-independent columns of Record.series that `loading.load` returns."""

AVERAGED = "averaged_"
"""Name prefix of the columns about the last averaged model of each node."""

NOT_THE_ALGORITHM = ("harness", "evaluation")
"""Phases that belong to the benchmark, not to the algorithm."""

_OF_SIMULATED_TIME = ("work_s", "uplink_s", "age_s", "age_cycles")

Item = TypeVar("Item")

BYZANTINE, NOT_BYZANTINE, CHURN = "byzantine", "honest again", "churn"
"""BYZANTINE and CHURN are kinds of faults. NOT_BYZANTINE is the `detail` of the fault row that
records the recovery of a Byzantine node. A node that is replaced by churn stops being Byzantine."""


@dataclass(frozen=True)
class Record:
    """One run, small enough to keep a thousand of them in memory.

    series: one row per cycle (index `cycle`), float64. The columns are:

    - accuracy, accuracy_std, accuracy_min: over live evaluated nodes that are not Byzantine; nan if
      there are none
    - accuracy_settled: the same mean without nodes that were replaced in this cycle
    - if the task has other scores, the main one takes the place of accuracy in these names, for
      example `perplexity` and `perplexity_max`. `column` returns the names. The mean of each other
      score is in a column named after that score
    - averaged_accuracy and so on: the four columns of the main score for the nodes' last averaged
      models; absent before schema 1.15
    - own_accuracy: mean accuracy of the same nodes on their own data, see `own`; nan if not
      recorded
    - evaluated, live, hubs: number of nodes; hubs are live nodes that consider themselves hubs
    - stale: number of live nodes that used no other node's model in this cycle
    - messages, model_messages, bytes: sent by all nodes in this cycle
    - ready_s: when the last of the evaluated nodes got its averaged model; nan if that is unknown
    - link_bytes: like bytes, with models counted as in `network.model_mb` since schema 1.15
    - consensus_distance: mean squared distance of the live nodes' models from their mean
    - steps_trained, steps_kept, steps_open: sums over nodes, the last one over live nodes. These
      and the consensus distance are nan if they were not measured
    - hub_messages, other_messages, hub_bytes, other_bytes: sent and accepted by all hubs, and by
      all other live nodes
    - seconds, wall_seconds: duration of the cycle. elapsed, wall_elapsed: since the start, at the
      end of the cycle. In simulated time, seconds and elapsed are simulated
    - working, hub_uplink, other_uplink: fraction of simulated time in which live nodes train, and
      in which the uplinks of hubs and of other nodes send models
    - age_s, age_cycles: mean age of the models that live nodes received. These and the previous
      three are nan if time was not simulated
    - hub_set: identifies the set of hubs; equal sets have equal numbers
    - distinct_models: number of different model checksums among live nodes; nan if there are none
    - models_seen: number of live nodes with a checksum

    class_accuracy: float64 [cycles, classes], accuracy on the test samples of each class, mean over
        evaluated nodes. nan in cycles without evaluation; no classes if not recorded.
    kind_messages, kind_bytes: float64 [cycles, kinds], sent.
    phase_seconds: float64 [cycles, phases], mean over ranks.
    rank_seconds: float64 [ranks, phases], all cycles; nan for ranks without data.
    faults: columns cycle, tick, node, kind, detail, and was_hub (whether the node was a live hub in
        the previous cycle).
    rank_table: one row per rank.
    config: 'section.option' -> value.
    is_averaged: whether `main` and `column` refer to the nodes' last averaged models. Otherwise
        they refer to the models that the nodes held.
    rounds: float64 [cycles], share of the live nodes that ended a round in each cycle. None if
        the times of averages were not recorded.
    link_spread: how unequal the uplinks are: the 90th percentile of the nodes' busy time per byte,
        divided by the 10th; nan if that is unknown.
    """

    facts: Facts
    config: dict
    series: pd.DataFrame
    kind_messages: np.ndarray
    kind_bytes: np.ndarray
    phase_seconds: np.ndarray
    rank_seconds: np.ndarray
    class_accuracy: np.ndarray
    faults: pd.DataFrame
    rank_table: pd.DataFrame
    is_averaged: bool = False
    rounds: np.ndarray | None = None
    link_spread: float = np.nan

    @property
    def ends_at_goal(self) -> bool:
        """Whether the run stops once it is good enough, so that its final score ranks nothing."""
        return bool(self.config.get("run.until_goal"))

    @property
    def held(self) -> Record:
        """The same run, scored on the models that the nodes held."""
        return replace(self, is_averaged=False)

    @property
    def path(self) -> Path:
        return self.facts.path

    @property
    def cycles(self) -> np.ndarray:
        return self.series.index.to_numpy()

    @property
    def seed(self) -> int:
        return int(self.config.get("run.seed", 0))

    @property
    def algorithm(self) -> str:
        """Title of the run in the file, or the name of its algorithm."""
        return self.facts.title or str(self.config.get("run.algorithm", "?"))

    @functools.cached_property
    def scenario(self) -> str:
        """The faults in a few words, from the file or, for older files, derived by scenario.py."""
        return self.facts.scenario or scenario_of(self.facts.config.get("faults", {}))

    @property
    def incidents(self) -> list[str]:
        """A sentence for each rank that has died or was silent."""
        return [
            text for text in self.rank_table.get("incident", ()) if isinstance(text, str) and text
        ]

    @property
    def valid(self) -> bool:
        return self.facts.verdict == "VALID"

    @property
    def simulated(self) -> bool:
        """Whether seconds are simulated."""
        return bool(self.series["working"].notna().any())

    @property
    def score(self) -> StoredScore:
        """The main score of the task. All comparisons use it."""
        return self.facts.scores[0]

    def column(self, part: str = "") -> str:
        """Return the name of the column of `series` with the main score.

        part: '' for the mean, 'std', 'min' or 'max' (the worst node), or 'settled'.
        """
        return AVERAGED * self.is_averaged + column_of(self.score) + f"_{part}" * bool(part)

    @property
    def main(self) -> pd.Series:
        """Mean of the main score in the evaluated cycles, index `cycle`; see `is_averaged`."""
        return self.series[self.column()].dropna()

    @property
    def own(self) -> pd.Series:
        """The main score on each node's own data, in the cycles in which it was recorded.

        A node's own data are the test set weighted by the labels of its training shard or, with the
        partition 'natural', the test samples of its owners.
        """
        unknown = pd.Series(dtype=np.float64)
        return self.series.get(f"{OWN}{self.score.name}", unknown).dropna()

    @property
    def has_owners(self) -> bool:
        """Whether the data are partitioned by owner (the partition 'natural')."""
        return self.config.get("data.partition") == "natural"

    @property
    def accuracy(self) -> pd.Series:
        """Mean accuracy in the evaluated cycles, index `cycle`. Empty if the task has none."""
        return self.series.get("accuracy", pd.Series(dtype=np.float64)).dropna()

    judged = accuracy
    """Alias, kept for compatibility."""


def column_of(score: StoredScore, others: Collection[str] = UNITS) -> str:
    """Return the name of the column with the mean of a score.

    It is the name of the score or, if one of the `others` has that name, `score_NAME`.
    """
    return f"score_{score.name}" if score.name in others else score.name


def by(items: Iterable[Item], key: Callable[[Item], Any]) -> dict[Any, list[Item]]:
    """Group items by a key, keeping their order."""
    found: dict[Any, list[Item]] = {}
    for item in items:
        found.setdefault(key(item), []).append(item)
    return found


def options_of(record: Record, without: str | tuple[str, ...] = ()) -> tuple:
    """Return the options of a run in a form that can be compared.

    without: prefixes of the option names to omit.
    """
    options = record.config.items()
    return tuple(sorted((name, repr(one)) for name, one in options if not name.startswith(without)))


def read_record(path: Path | str) -> Record:
    """Read and reduce the run at this path. Raises AnalysisError."""
    with open_source(path, TABLES) as source:
        record = reduce_source(source)
        source.check_passed()
        return record


def reduce_source(source: Source) -> Record:
    """Reduce an open run in one pass, with one block of cycles in memory at a time.

    Raises AnalysisError.
    """
    facts, faults, ranks = source.facts, source.faults(), source.rank_table()
    clock, times = _Clock(facts, ranks), source.times()
    tables = [*TABLES, *(_OF_SIMULATED_TIME if times is not None else ())]
    tables = [name for name in tables if source.has(name)]
    before_faults = set(faults["cycle"] - 1)
    hubs_before: dict[int, np.ndarray] = {}
    incarnation = np.zeros(facts.nodes, np.int64)
    has_averaged_scores = False
    rounds = _Rounds(facts.nodes)
    uplinks = _Uplinks(facts.nodes)
    pieces: list[dict[str, np.ndarray]] = []
    # A run without cycles has one empty block.
    for start, stop in list(source.blocks(tables)) or [(0, 0)]:
        block = {name: source.read(name, start, stop) for name in tables}
        cycles = source.cycles[start:stop]
        alive = block["alive"] != 0
        hub = alive & (block["is_hub"] != 0)
        known = zip(cycles.tolist(), hub, strict=True)
        hubs_before |= {cycle: row for cycle, row in known if cycle in before_faults}
        counted = alive & ~byzantine(faults, cycles, facts.nodes)
        duration = None if times is None else np.diff(times, prepend=0.0)[start:stop]
        pieces.append(
            {
                "live": alive.sum(axis=1),
                "hubs": hub.sum(axis=1),
                "hub_set": np.array([zlib.crc32(one) for one in np.packbits(hub, axis=1)], int),
            }
            | _scores(facts.scores, block, counted, incarnation)
            | _averaged(facts.scores[0], block, counted, incarnation)
            | _common_model(block, alive)
            | {"ready_s": _ready_s(block, counted)}
            | _models(block, alive)
            | _traffic(block, alive, hub, facts)
            | clock.add(block["seconds"])
            | _simulated(block, alive, hub, duration)
        )
        rounds.add(block, alive)
        uplinks.add(block)
        for name in block.keys() & {"averaged_accuracy", "averaged_scores"}:
            has_averaged_scores |= not np.isnan(block[name]).all()
        if "incarnation" in block and stop > start:
            incarnation = block["incarnation"][-1]
    columns = {name: np.concatenate([piece[name] for piece in pieces]) for name in pieces[0]}
    arrays = {name: columns.pop(name) for name in ("kind_messages", "kind_bytes", "phase_seconds")}
    series = pd.DataFrame(
        {name: values.astype(np.float64) for name, values in columns.items()},
        index=pd.Index(source.cycles, name="cycle"),
    )
    if times is not None:
        series["elapsed"] = times
    for total, of_cycle in (("elapsed", "seconds"), ("wall_elapsed", "wall_seconds")):
        series[of_cycle] = np.diff(series[total].to_numpy(), prepend=0.0)
    classes = source.class_accuracy()
    if classes is None:
        classes = np.empty((len(series), 0))
    # Parts from before schema 1.15 that were merged later have these tables, but empty.
    has_only_held_scores = series["evaluated"].any() and not has_averaged_scores
    was_hub = [
        cycle - 1 in hubs_before and 0 <= node < facts.nodes and bool(hubs_before[cycle - 1][node])
        for cycle, node in zip(faults["cycle"], faults["node"], strict=True)
    ]
    return Record(
        facts=facts,
        config=flatten(facts.config),
        series=series,
        rank_seconds=clock.rank_seconds,
        class_accuracy=classes.astype(np.float64),
        faults=faults.assign(was_hub=np.array(was_hub, bool)),
        rank_table=ranks,
        is_averaged="averaged_accuracy" in tables and not has_only_held_scores,
        rounds=rounds.shares(),
        link_spread=uplinks.spread(),
        **arrays,
    )


def byzantine(faults: pd.DataFrame, cycles: np.ndarray, nodes: int) -> np.ndarray:
    """Return whether each node is Byzantine at the end of each cycle: bool [cycles, nodes].

    faults: all faults of the run, in order.
    """
    found = np.zeros((len(cycles), nodes), bool)
    if (faults["kind"] == BYZANTINE).any():
        known = faults["kind"].isin((BYZANTINE, CHURN)) & faults["node"].between(0, nodes - 1)
        for one in faults[known].itertuples():
            begins = one.kind == BYZANTINE and one.detail != NOT_BYZANTINE
            found[cycles >= one.cycle, one.node] = begins
    return found


# The columns of Record.series. alive, counted and hub are bool [cycles, nodes].


def _scores(
    scores: Sequence[StoredScore],
    block: dict[str, np.ndarray],
    counted: np.ndarray,
    incarnation: np.ndarray,
) -> dict[str, np.ndarray]:
    """Return the score columns for a block of cycles.

    - scores: the scores of the task, the main one first
    - counted: the live nodes that are not Byzantine
    - incarnation: incarnation of each node before the first cycle of the block
    """
    score, own = (
        block[name].astype(np.float64) if name in block else np.full(counted.shape, np.nan)
        for name in ("accuracy", "own_accuracy")
    )
    others = {}
    if "scores" in block and block["scores"].shape[2]:
        score, *rest = np.moveaxis(block["scores"].astype(np.float64), 2, 0)
        for one, values in zip(scores[1:], rest, strict=True):
            others[column_of(one)] = _mean_and_std(values, counted & ~np.isnan(values))[0]
    main = scores[0]
    evaluated = settled = counted & ~np.isnan(score)
    mean, spread = _mean_and_std(score, evaluated)
    sign = 1.0 if main.higher_is_better else -1.0
    worst = sign * np.where(evaluated, sign * score, np.inf).min(axis=1, initial=np.inf)
    if "incarnation" in block:
        replaced = np.diff(block["incarnation"], axis=0, prepend=incarnation[None]) != 0
        settled = evaluated & ~replaced
    name = column_of(main)
    found = {
        name: mean,
        f"{name}_std": spread,
        f"{name}_{main.worst_name}": np.where(evaluated.any(axis=1), worst, np.nan),
        f"{name}_settled": _mean_and_std(score, settled)[0],
        "own_accuracy": _mean_and_std(own, counted & ~np.isnan(own))[0],
        "evaluated": evaluated.sum(axis=1) if "accuracy" in block else np.full(len(mean), np.nan),
    }
    return found | {other: values for other, values in others.items() if other not in found}


def _averaged(
    main: StoredScore, block: dict[str, np.ndarray], counted: np.ndarray, incarnation: np.ndarray
) -> dict[str, np.ndarray]:
    """Return the columns of the main score for averaged models; the arguments are those above."""
    if "averaged_accuracy" not in block:
        return {}
    # A run that began before schema 1.15 lacks them in its first cycles.
    tables = {
        name: np.where(np.isnan(block[AVERAGED + name]), block[name], block[AVERAGED + name])
        for name in ("accuracy", "scores")
        if name in block
    }
    if "scores" in tables:  # parts of a classification do not have them
        tables["scores"] = tables["scores"][..., :1]
    found, name = _scores([main], block | tables, counted, incarnation), column_of(main)
    parts = "", "_std", f"_{main.worst_name}", "_settled"
    return {AVERAGED + name + part: found[name + part] for part in parts}


def _ready_s(block: dict[str, np.ndarray], counted: np.ndarray) -> np.ndarray:
    if "averaged_s" not in block:
        return np.full(len(counted), np.nan)
    evaluated = counted & ~np.isnan(block["averaged_loss"])
    last = np.where(evaluated, block["averaged_s"], -np.inf).max(axis=1, initial=-np.inf)
    return np.where(evaluated.any(axis=1), last, np.nan)


def _common_model(block: dict[str, np.ndarray], alive: np.ndarray) -> dict[str, np.ndarray]:
    if "consensus_distance" not in block:
        return dict.fromkeys(("consensus_distance", *STEPS), np.full(len(alive), np.nan))
    distance = block["consensus_distance"].astype(np.float64)
    found = {"consensus_distance": _mean_and_std(distance, alive & ~np.isnan(distance))[0]}
    for name in STEPS:
        steps = block[name].clip(0) * (alive if name == "steps_open" else 1)
        found[name] = np.where((block[name] >= 0).any(axis=1), steps.sum(axis=1), np.nan)
    return found


def _mean_and_std(values: np.ndarray, which: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return mean and standard deviation of the selected values along the last axis.

    nan if there are none.
    """
    counts = which.sum(axis=1).astype(np.float64)
    counts[counts == 0] = np.nan
    # A score is infinite if a model has diverged. The mean is then infinite, too.
    with np.errstate(invalid="ignore"):
        mean = np.where(which, values, 0.0).sum(axis=1) / counts
        square = np.where(which, (values - mean[:, None]) ** 2, 0.0).sum(axis=1) / counts
    return mean, np.sqrt(square)


def _models(block: dict[str, np.ndarray], alive: np.ndarray) -> dict[str, np.ndarray]:
    unknown = np.full(len(alive), np.nan)
    found = dict.fromkeys(("stale", "distinct_models", "models_seen"), unknown)
    if "staleness" in block:
        found["stale"] = (alive & (block["staleness"] != 0)).sum(axis=1)
    if "model_crc32" in block:
        seen = alive & (block["model_crc32"] != 0)
        rows = zip(block["model_crc32"], seen, strict=True)
        found["distinct_models"] = np.array(
            [np.unique(row[one]).size or np.nan for row, one in rows]
        )
        found["models_seen"] = seen.sum(axis=1)
    return found


def _traffic(
    block: dict[str, np.ndarray], alive: np.ndarray, hub: np.ndarray, facts: Facts
) -> dict[str, np.ndarray]:
    messages, size = (block[f"{what}_out"].sum(axis=1, dtype=int) for what in ("messages", "bytes"))
    models = [index for index, kind in enumerate(facts.kinds) if kind in facts.model_kinds]
    found = {
        "messages": messages.sum(axis=1),
        "model_messages": messages[:, models].sum(axis=1),
        "bytes": size.sum(axis=1),
        "link_bytes": sent_bytes(block, slice(None), facts.config).sum(axis=1),
    }
    for what in ("messages", "bytes"):
        load = sum(block[f"{what}_{way}"].sum(axis=2, dtype=np.int64) for way in ("out", "in"))
        found[f"hub_{what}"] = (load * hub).sum(axis=1)
        found[f"other_{what}"] = (load * (alive & ~hub)).sum(axis=1)
    return found | {"kind_messages": messages, "kind_bytes": size}


class _Rounds:
    """Counts, block by block, the nodes that get their first average after a training.

    Further averages belong to the same round. Where a model comes in slices, counting them all
    gives 26 rounds for 14 trainings.
    """

    def __init__(self, nodes: int):
        self._latest_s = np.full(nodes, -np.inf)
        self._has_trained = np.zeros(nodes, bool)
        self._shares: list[float] = []

    def add(self, block: dict[str, np.ndarray], alive: np.ndarray) -> None:
        if "averaged_s" not in block:
            return
        for row, averaged_s in enumerate(block["averaged_s"]):
            # Steps that were not counted are -1, and then every average ends a round.
            self._has_trained |= block["steps_trained"][row] != 0
            ends_round = alive[row] & self._has_trained & (averaged_s > self._latest_s)
            self._shares.append(ends_round.sum() / max(1, alive[row].sum()))
            self._has_trained &= ~ends_round
            self._latest_s = np.fmax(self._latest_s, averaged_s)

    def shares(self) -> np.ndarray | None:
        """Return Record.rounds."""
        return np.array(self._shares) if np.isfinite(self._latest_s).any() else None


class _Uplinks:
    """Adds up, block by block, the time and bytes of the cycles in which a node sent models."""

    def __init__(self, nodes: int):
        self._busy_s = np.zeros(nodes)
        self._bytes = np.zeros(nodes)

    def add(self, block: dict[str, np.ndarray]) -> None:
        if "uplink_s" in block and "link_bytes" in block:
            sends = (block["uplink_s"] > 0) & (block["link_bytes"] > 0)
            self._busy_s += block["uplink_s"].sum(axis=0, where=sends)
            self._bytes += block["link_bytes"].sum(axis=0, where=sends)

    def spread(self) -> float:
        """Return Record.link_spread."""
        has_sent = self._bytes > 0
        if not has_sent.any():
            return np.nan
        fast, slow = np.percentile(self._busy_s[has_sent] / self._bytes[has_sent], [10, 90])
        return float(slow / fast)


class _Clock:
    """Adds up the seconds of all ranks, block by block.

    rank_seconds: [ranks, phases]; nan for ranks without nodes.
    """

    def __init__(self, facts: Facts, ranks: pd.DataFrame):
        hosting = ranks[ranks["node_count"] > 0].sort_values("first_node")
        self._ranks = hosting.index.to_numpy(np.int64)
        first, count = ranks[["first_node", "node_count"]].to_numpy(np.int64).T.tolist()
        hosted = of_ranks(facts.provenance, facts.nodes, first, count)
        self._nodes = [as_index(hosted[rank]) for rank in self._ranks]
        phases = facts.phases
        algorithm = [one for one, name in enumerate(phases) if name not in NOT_THE_ALGORITHM]
        self._phases = {"elapsed": algorithm, "wall_elapsed": list(range(len(phases)))}
        self._so_far = dict.fromkeys(self._phases, np.zeros(len(hosting)))
        self.rank_seconds = np.full((facts.ranks, len(phases)), np.nan)
        self.rank_seconds[self._ranks] = 0.0

    def add(self, seconds: np.ndarray) -> dict[str, np.ndarray]:
        """Return the columns about time. seconds: [cycles, nodes, phases]."""
        by_rank = np.stack([seconds[:, nodes].sum(axis=1) for nodes in self._nodes], axis=1)
        self.rank_seconds[self._ranks] += by_rank.sum(axis=0)
        found = {"phase_seconds": by_rank.mean(axis=1)}
        for name, phases in self._phases.items():
            running = self._so_far[name] + np.cumsum(by_rank[:, :, phases].sum(axis=2), axis=0)
            self._so_far[name] = running[-1] if len(running) else self._so_far[name]
            found[name] = running.max(axis=1)
        return found


def _simulated(
    block: dict[str, np.ndarray], alive: np.ndarray, hub: np.ndarray, duration: np.ndarray | None
) -> dict[str, np.ndarray]:
    """duration: simulated seconds of each cycle; None without simulated time."""
    names = ("working", "hub_uplink", "other_uplink", "age_s", "age_cycles")
    if duration is None or not all(name in block for name in _OF_SIMULATED_TIME):
        return dict.fromkeys(names, np.full(len(alive), np.nan))
    work, uplink = (
        np.nan_to_num(block[name].astype(np.float64)) / duration[:, None]
        for name in ("work_s", "uplink_s")
    )
    ages = [block[name].astype(np.float64) for name in ("age_s", "age_cycles")]
    selected = [(work, alive), (uplink, hub), (uplink, alive & ~hub)]
    selected += [(age, alive & ~np.isnan(age)) for age in ages]
    return {
        name: _mean_and_std(values, which)[0]
        for name, (values, which) in zip(names, selected, strict=True)
    }


# Many runs.


@dataclass(frozen=True, slots=True)
class Reading:
    """The result of reading several files.

    - records: each run once
    - refused: (path, reason) of unreadable files
    - copies: (path, path of the run that is used instead)
    - foreign: HDF5 files in the folders that are not healmpi results
    """

    records: list[Record]
    refused: list[tuple[Path, str]]
    copies: list[tuple[Path, Path]]
    foreign: list[Path]

    def error(self) -> AnalysisError:
        """Return an error about the first unreadable file, with the number of others."""
        (_, reason), *others = self.refused
        more = f" (and {len(others)} more cannot be read)" if others else ""
        return AnalysisError(reason + more)

    def left_out(self) -> list[str]:
        """Return one sentence for each file that is not among the records."""
        return [
            *(reason for _, reason in self.refused),
            *(f"{path} is a copy of {other}" for path, other in self.copies),
            *(
                only_a_log(path)
                if is_peer_log(path)
                else f"{path} is an HDF5 file, but not a healmpi results file"
                for path in self.foreign
            ),
        ]


def read_all(places: Sequence[Path], *, quiet: bool = True) -> Reading:
    """Read every run in files and folders. quiet: no progress on stderr.

    Raises AnalysisError if a place does not exist or is empty, if a file that was named cannot be
    opened, or if too many files are open.
    """
    found = find(places)
    records, refused = read_records(
        found.paths, quiet=quiet, named={Path(place) for place in places}
    )
    kept, copies = _each_once(records)
    return Reading(harmonized(kept), refused, copies, found.foreign)


def harmonized(records: Sequence[Record], corrections: bool = True) -> list[Record]:
    """Make runs comparable: see settings.py. Faults get their wording from runs that record one."""
    runs = [settings.Run(one.config, one.facts.provenance) for one in records]
    options = settings.comparable(runs, corrections)
    found = [replace(record, config=own) for record, own in zip(records, options, strict=True)]
    words = {_faults(record): record.facts.scenario for record in found if record.facts.scenario}
    scenarios = [one.facts.scenario or words.get(_faults(one), "") for one in found]
    return [
        replace(record, facts=replace(record.facts, scenario=scenario))
        for record, scenario in zip(found, scenarios, strict=True)
    ]


def _faults(record: Record) -> tuple:
    """Return the fault section in a form that can be compared."""
    return tuple(one for one in options_of(record) if one[0].startswith("faults."))


Made = TypeVar("Made")


def without_damaged(reading: Reading, work: Callable[[Reading], Made]) -> Made:
    """Call `work` with the reading, and return its result.

    `work` reads further tables from the files. If a file is damaged, it is added to `refused` and
    `work` is called again without it. Raises AnalysisError if no run is left.
    """
    while True:
        try:
            return work(reading)
        except Damage as error:
            # The error may name a part file; the path of its run is then the enclosing folder.
            gone = {error.path, error.path.parent} & {record.path for record in reading.records}
            left = [record for record in reading.records if record.path not in gone]
            if not gone or not left:
                raise
            reading = replace(
                reading,
                records=left,
                refused=[*reading.refused, *((path, str(error)) for path in gone)],
            )


def _each_once(records: list[Record]) -> tuple[list[Record], list[tuple[Path, Path]]]:
    """Keep each run once, preferring merged files to parts.

    Runs without a run_id are always kept.
    """
    best: dict[str, Record] = {}
    for record in sorted(records, key=lambda one: one.path.is_dir()):
        best.setdefault(_name(record), record)
    kept = [record for record in records if best[_name(record)] is record]
    others = [record for record in records if best[_name(record)] is not record]
    return kept, [(record.path, best[_name(record)].path) for record in others]


def _name(record: Record) -> str:
    return record.facts.run_id or str(record.path)


def read_records(
    paths: list[Path], *, quiet: bool = True, named: Collection[Path] = ()
) -> tuple[list[Record], list[tuple[Path, str]]]:
    """Read all runs at these paths. Returns the records and (path, reason) of unreadable files.

    named: paths that the user gave. Raises Unreachable if one of these cannot be opened, and
    TooManyOpen if no more files can be opened.
    """
    records, refused = [], []
    for path in terminal.progress(paths, "reading", "run", quiet=quiet):
        try:
            records.append(read_record(path))
        except AnalysisError as error:
            if isinstance(error, TooManyOpen) or (isinstance(error, Unreachable) and path in named):
                raise
            refused.append((path, str(error)))
    return records, refused
