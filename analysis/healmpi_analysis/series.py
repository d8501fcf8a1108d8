"""Reduce a run to values per cycle and per rank, in one pass. records.Record describes them."""

import zlib
from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

import numpy as np
import pandas as pd

from healmpi_analysis.results import curves
from healmpi_analysis.results.hosting import as_index, of_ranks
from healmpi_analysis.results.schema import STEPS
from healmpi_analysis.results.scores import AVERAGED, MEAN_MODEL, OWN, StoredScore
from healmpi_analysis.source import Facts, Source

# fmt: off
TABLES = (
    "accuracy", "scores", "alive", "is_hub", "incarnation", "staleness", "model_crc32", "own_accuracy", "seconds",
    "messages_out", "messages_in", "bytes_out", "bytes_in",
    "averaged_accuracy", "averaged_scores", "averaged_loss", "averaged_s", "consensus_distance", "link_bytes", *STEPS,
    "averaged_own_score", "mean_model_score", "rule_numbers",
)
"""Tables of /cycles that are read."""

UNITS = {
    "own_accuracy": "1", "evaluated": "node", "live": "node", "hubs": "node", "stale": "node", "messages": "message",
    "model_messages": "message", "hub_messages": "message", "other_messages": "message", "bytes": "B", "hub_bytes": "B",
    "other_bytes": "B", "seconds": "s", "wall_seconds": "s", "elapsed": "s", "wall_elapsed": "s", "distinct_models": "1",
    "models_seen": "node", "hub_set": "1", "link_bytes": "B", "ready_s": "s", "consensus_distance": "1", **dict.fromkeys(STEPS, "step"),
}
# fmt: on
"""Units of the task-independent columns of Record.series that `loading.load` returns."""

NOT_THE_ALGORITHM = ("harness", "evaluation")
"""Phases that belong to the benchmark, not to the algorithm."""

_OF_SIMULATED_TIME = ("work_s", "uplink_s", "age_s", "age_cycles")


class Form(NamedTuple):
    """One form of the main score of a run, see results.scores.PREFIXES.

    - columns: those of `names_of_main`, by name: float64 [cycles]
    - is_averaged: whether there are columns for the last averaged models
    """

    columns: dict[str, np.ndarray]
    is_averaged: bool


def column_of(score: StoredScore, others: Collection[str] = UNITS) -> str:
    """Return the name of the column with the mean of a score.

    It is the name of the score or, if one of the `others` has that name, `score_NAME`.
    """
    return f"score_{score.name}" if score.name in others else score.name


def measure(source: Source) -> dict[str, Any]:
    """Return the fields of Record that come from tables. One block is in memory at a time.

    Raises AnalysisError.
    """
    facts, faults, ranks = source.facts, source.faults(), source.rank_table()
    clock, times = _Clock(facts, ranks), source.times()
    tables = [*TABLES, *(_OF_SIMULATED_TIME if times is not None else ())]
    attacks = curves.Attacks(faults, facts.nodes)
    fault_cycles, victims = faults["cycle"].to_numpy(), faults["node"].to_numpy()
    was_hub = np.zeros(len(faults), bool)
    incarnation = np.zeros((1, facts.nodes), np.int64)
    has_averaged_scores = False
    own, mean_model = _Form(facts.scores, OWN), _Form(facts.scores, MEAN_MODEL)
    rounds = _Rounds(facts.nodes)
    averages = curves.Averages(facts.nodes, facts.config["rule"]["server_draws"])
    uplinks = _Uplinks(facts.nodes)
    pieces: list[dict[str, np.ndarray]] = []
    # A run without cycles has one empty block.
    for start, stop in list(source.blocks(tables)) or [(0, 0)]:
        block = {name: source.read(name, start, stop) for name in tables}
        cycles = source.cycles[start:stop]
        alive, hub = curves.live_and_hubs(block)
        follows = np.isin(fault_cycles - 1, cycles) & (victims >= 0) & (victims < facts.nodes)
        was_hub[follows] = hub[np.searchsorted(cycles, fault_cycles[follows] - 1), victims[follows]]
        counted = attacks.honest(alive, cycles)
        stayed = np.diff(block["incarnation"], axis=0, prepend=incarnation) == 0
        duration = None if times is None else np.diff(times, prepend=0.0)[start:stop]
        pieces.append(
            {
                "live": alive.sum(axis=1),
                "hubs": hub.sum(axis=1),
                "hub_set": np.array([zlib.crc32(one) for one in np.packbits(hub, axis=1)], int),
            }
            | _scores(facts.scores, block, counted, stayed)
            | _rule_numbers(facts.numbers, block, counted)
            | {"consensus_distance": curves.measured(block["consensus_distance"], alive).mean}
            | curves.steps_in(block)
            | {"ready_s": _ready_s(block, counted)}
            | _models(block, alive)
            | _traffic(block, alive, hub, facts)
            | clock.add(block["seconds"])
            | _simulated(block, alive, hub, duration)
        )
        own.add(block, counted, stayed)
        mean_model.add(block, counted, stayed)
        rounds.add(block, alive)
        averages.add(block)
        if times is not None:
            uplinks.add(block)
        for name in ("averaged_accuracy", "averaged_scores"):
            has_averaged_scores |= not np.isnan(block[name]).all()
        incarnation = block["incarnation"][-1:]
    columns = {name: np.concatenate([piece[name] for piece in pieces]) for name in pieces[0]}
    arrays = {name: columns.pop(name) for name in ("kind_messages", "kind_bytes", "phase_seconds")}
    if times is not None:
        columns["elapsed"] = times
    columns["seconds"] = np.diff(columns["elapsed"], prepend=0.0)
    columns["wall_seconds"] = np.diff(columns["wall_elapsed"], prepend=0.0)
    is_averaged = has_averaged_scores or not columns["evaluated"].any()
    if not is_averaged:  # these columns would only repeat those of the held models
        for name in names_of_main(facts.scores[0], AVERAGED):
            del columns[name]
    values = np.array(list(columns.values()), np.float64)
    series = pd.DataFrame(
        values.T, pd.Index(source.cycles, name="cycle"), list(columns), copy=False
    )
    classes = source.class_accuracy()
    faults["was_hub"] = was_hub
    return arrays | {
        "series": series,
        "rank_seconds": clock.rank_seconds,
        "class_accuracy": np.empty((len(series), 0)) if classes is None else classes.astype(float),
        "faults": faults,
        "rank_table": ranks,
        "is_averaged": is_averaged,
        "forms": {"": Form({}, is_averaged)} | own.by_prefix() | mean_model.by_prefix(),
        "rounds": rounds.shares(),
        "averages": averages.count,
        "period_s": np.nan if times is None else curves.period_of(times),
        "link_spread": uplinks.spread() if is_averaged else np.nan,
    }


# The columns of Record.series. alive, counted, stayed and hub are bool [cycles, nodes].


def _scores(
    scores: Sequence[StoredScore], block: curves.Block, counted: np.ndarray, stayed: np.ndarray
) -> dict[str, np.ndarray]:
    """Return the score columns.

    - scores: the scores of the task, the main one first
    - counted: the live nodes that are not Byzantine
    - stayed: the nodes that were not replaced in the cycle
    """
    main, *others = curves.scores_in(block, counted)
    found = _of_main(scores[0], "", main, stayed)
    found["own_accuracy"] = curves.measured(block["own_accuracy"], counted).mean
    found["evaluated"] = main.count
    for score, values in zip(scores[1:], others, strict=True):
        found.setdefault(column_of(score), values.mean)
    return found | _of_main(scores[0], AVERAGED, curves.fair_score(block, counted), stayed)


def _of_main(
    score: StoredScore, models: str, values: curves.OverNodes, stayed: np.ndarray
) -> dict[str, np.ndarray]:
    settled = curves.OverNodes(values.values, values.nodes & stayed)
    columns = values.mean, values.std, values.worst(score), settled.mean
    return dict(zip(names_of_main(score, models), columns, strict=True))


def names_of_main(score: StoredScore, models: str) -> list[str]:
    """Return the columns of the main score. models: AVERAGED, or '' for the held models."""
    parts = "", "_std", f"_{score.worst_name}", "_settled"
    # `own_accuracy` is among the UNITS, but as this very score.
    column = score.name if score.is_accuracy else column_of(score)
    return [models + column + part for part in parts]


class _Form:
    """Makes, block by block, the columns of the main score with a prefix."""

    def __init__(self, scores: Sequence[StoredScore], prefix: str):
        self._scores, self._prefix = scores, prefix
        self._score = scores[0].with_prefix(prefix)
        self._pieces: list[dict[str, np.ndarray]] = []
        self._is_measured = self._is_averaged = False

    def add(self, block: curves.Block, counted: np.ndarray, stayed: np.ndarray) -> None:
        block = curves.scored_with(block, self._scores, self._prefix)
        (held,) = curves.scores_in(block, counted)
        of_averaged = _of_main(self._score, AVERAGED, curves.fair_score(block, counted), stayed)
        self._pieces.append(_of_main(self._score, "", held, stayed) | of_averaged)
        self._is_measured |= bool(held.count.any())
        self._is_averaged |= not np.isnan(block["averaged_scores"]).all()

    def by_prefix(self) -> dict[str, Form]:
        """Return the entry of Record.forms; none if the run has not measured this form."""
        if not self._is_measured:
            return {}
        names = self._pieces[0] if self._is_averaged else names_of_main(self._score, "")
        columns = {name: np.concatenate([piece[name] for piece in self._pieces]) for name in names}
        return {self._prefix: Form(columns, self._is_averaged)}


def _rule_numbers(
    names: Sequence[str], block: curves.Block, counted: np.ndarray
) -> dict[str, np.ndarray]:
    return {name: one.mean for name, one in curves.rule_numbers(block, names, counted).items()}


def _ready_s(block: curves.Block, counted: np.ndarray) -> np.ndarray:
    evaluated = counted & ~np.isnan(block["averaged_loss"])
    last = np.where(evaluated, block["averaged_s"], -np.inf).max(axis=1, initial=-np.inf)
    return np.where(evaluated.any(axis=1), last, np.nan)


def _models(block: curves.Block, alive: np.ndarray) -> dict[str, np.ndarray]:
    seen = alive & (block["model_crc32"] != 0)
    rows = zip(block["model_crc32"], seen, strict=True)
    return {
        "stale": (alive & (block["staleness"] != 0)).sum(axis=1),
        "distinct_models": np.array([np.unique(row[one]).size or np.nan for row, one in rows]),
        "models_seen": seen.sum(axis=1),
    }


def _traffic(
    block: curves.Block, alive: np.ndarray, hub: np.ndarray, facts: Facts
) -> dict[str, np.ndarray]:
    messages, size = (block[f"{what}_out"].sum(axis=1, dtype=int) for what in ("messages", "bytes"))
    models = [index for index, kind in enumerate(facts.kinds) if kind in facts.model_kinds]
    found = {
        "messages": messages.sum(axis=1),
        "model_messages": messages[:, models].sum(axis=1),
        "bytes": size.sum(axis=1),
        "link_bytes": curves.link_bytes(block, facts.config),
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

    def add(self, block: curves.Block, alive: np.ndarray) -> None:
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
    """Adds up, block by block, the busy time and the bytes of each node's uplink."""

    def __init__(self, nodes: int):
        self._busy_s = np.zeros(nodes)
        self._bytes = np.zeros(nodes)

    def add(self, block: curves.Block) -> None:
        self._busy_s += np.nansum(block["uplink_s"], axis=0)
        self._bytes += np.nansum(block["link_bytes"], axis=0)

    def spread(self) -> float:
        """Return Record.link_spread."""
        has_sent = (self._busy_s > 0) & (self._bytes > 0)
        if not has_sent.any():
            return np.nan
        fast, slow = np.percentile(self._busy_s[has_sent] / self._bytes[has_sent], [10, 90])
        return float(slow / fast)


class _Clock:
    """Adds up the seconds of all ranks, block by block.

    rank_seconds: [ranks, phases]; nan for ranks without nodes.
    """

    def __init__(self, facts: Facts, ranks: pd.DataFrame):
        first, count = ranks["first_node"].tolist(), ranks["node_count"].tolist()
        self._ranks = [rank for rank in np.argsort(first) if count[rank] > 0]
        hosted = of_ranks(facts.provenance, facts.nodes, first, count)
        self._nodes = [as_index(hosted[rank]) for rank in self._ranks]
        phases = facts.phases
        algorithm = [one for one, name in enumerate(phases) if name not in NOT_THE_ALGORITHM]
        self._phases = {"elapsed": algorithm, "wall_elapsed": list(range(len(phases)))}
        self._so_far = dict.fromkeys(self._phases, np.zeros(len(self._ranks)))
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
    block: curves.Block, alive: np.ndarray, hub: np.ndarray, duration: np.ndarray | None
) -> dict[str, np.ndarray]:
    """duration: simulated seconds of each cycle; None without simulated time."""
    names = ("working", "hub_uplink", "other_uplink", "age_s", "age_cycles")
    if duration is None:
        return dict.fromkeys(names, np.full(len(alive), np.nan))
    work, uplink = (
        np.nan_to_num(block[name].astype(np.float64)) / duration[:, None]
        for name in ("work_s", "uplink_s")
    )
    return {
        "working": curves.OverNodes(work, alive).mean,
        "hub_uplink": curves.OverNodes(uplink, hub).mean,
        "other_uplink": curves.OverNodes(uplink, alive & ~hub).mean,
        "age_s": curves.measured(block["age_s"], alive).mean,
        "age_cycles": curves.measured(block["age_cycles"], alive).mean,
    }
