"""Reduces what the nodes have recorded in each cycle to one number for the cycle.

The figures of merit, `healmpi info`, `Result.curve` and the report all get their scores here.

A *block* holds some cycles of tables of /cycles, by name. Sets of nodes are bool [cycles, nodes].
"""

import functools
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import numpy as np

from . import printable
from .schema import STEPS
from .scores import AVERAGED, MEAN_MODEL, OWN, StoredScore

Block = Mapping[str, np.ndarray]

SCORE_TABLES = ("accuracy", "scores", "averaged_accuracy", "averaged_scores")
"""What `scores_in` needs in a block."""

ALL_SCORE_TABLES = (*SCORE_TABLES, "own_accuracy", "averaged_own_score", "mean_model_score")
"""What `scored_with` needs in a block."""

RULE = "rule_"
"""Name prefix of the numbers that a rule has recorded, among the other columns of a curve."""


def block_of(cycles: Mapping[str, Any], names: Iterable[str], rows: Any) -> Block:
    """Read rows of the group /cycles."""
    return {name: cycles[name][rows] for name in names}


class OverNodes:
    """Statistics of values [cycles, nodes] over a set of nodes.

    Each is float64 [cycles], and NaN in a cycle without such nodes. A score is infinite if a model
    has diverged, and then so is the mean.
    """

    def __init__(self, values: np.ndarray, nodes: np.ndarray):
        self.values, self.nodes = values, nodes
        self.count: np.ndarray = nodes.sum(axis=1)

    @functools.cached_property
    def mean(self) -> np.ndarray:
        return self._mean_of(self.values)

    @property
    def std(self) -> np.ndarray:
        with np.errstate(invalid="ignore"):
            return np.sqrt(self._mean_of((self.values - self.mean[:, None]) ** 2))

    @property
    def min(self) -> np.ndarray:
        return self._extreme(np.fmin)

    @property
    def max(self) -> np.ndarray:
        return self._extreme(np.fmax)

    def worst(self, score: StoredScore) -> np.ndarray:
        return self.min if score.higher_is_better else self.max

    def _mean_of(self, values: np.ndarray) -> np.ndarray:
        with np.errstate(invalid="ignore"):
            return np.where(self.nodes, values, 0).sum(axis=1, dtype=np.float64) / self.count

    def _extreme(self, which: np.ufunc) -> np.ndarray:
        values = np.where(self.nodes, self.values, np.nan)
        return which.reduce(values, axis=1).astype(np.float64)


def measured(values: np.ndarray, nodes: np.ndarray) -> OverNodes:
    """Statistics over those of the nodes whose value is not NaN."""
    return OverNodes(values, nodes & ~np.isnan(values))


def scores_in(block: Block, nodes: np.ndarray, models: str = "") -> list[OverNodes]:
    """Each score of the task over those of the nodes that were evaluated, the main one first.

    - models: AVERAGED, or '' for the models that nodes held
    """
    main, *others = _tables_of_scores(block, models)
    evaluated = measured(main, nodes)
    return [evaluated, *(measured(values, evaluated.nodes) for values in others)]


def _tables_of_scores(block: Block, models: str) -> list[np.ndarray]:
    scores = block[f"{models}scores"]
    return list(np.moveaxis(scores, 2, 0)) if scores.shape[2] else [block[f"{models}accuracy"]]


def scored_with(block: Block, scores: Sequence[StoredScore], prefix: str) -> Block:
    """The block as if the main score in the form of `prefix` were the only score of the task.

    - scores: those of the run, see `scores.scores_of`
    - prefix: one of `scores.PREFIXES`; without one, the block stays as it is
    """
    if not prefix:
        return block
    if prefix == MEAN_MODEL:
        held = averaged = block["mean_model_score"]
    else:
        own, averaged = scores[0].with_prefix(OWN), block["averaged_own_score"]
        held = block["scores"][:, :, scores.index(own)] if own in scores else block["own_accuracy"]
    return {**block, "scores": held[:, :, None], "averaged_scores": averaged[:, :, None]}


def fair_score(block: Block, nodes: np.ndarray) -> OverNodes:
    """The main score of the last averaged models, or of the held ones where only they have one.

    Over the nodes of `Attacks.honest`, it is the score of the run: see `scores.leading_name`.
    """
    held, averaged = (_tables_of_scores(block, models)[0] for models in ("", AVERAGED))
    return measured(np.where(np.isnan(averaged), held, averaged), nodes)


def rule_numbers(block: Block, names: Sequence[str], nodes: np.ndarray) -> dict[str, OverNodes]:
    """Each number of the rule, by its name after RULE, over those of the nodes that recorded it."""
    return {
        RULE + name: measured(block["rule_numbers"][:, :, place], nodes)
        for place, name in enumerate(names)
    }


def live_and_hubs(block: Block) -> tuple[np.ndarray, np.ndarray]:
    """The live nodes, and those among them that consider themselves hubs."""
    alive = block["alive"] != 0
    return alive, alive & (block["is_hub"] != 0)


def link_bytes(block: Block, config: Mapping[str, Any]) -> np.ndarray:
    """The bytes that all nodes have sent, with models counted as in `network.model_mb`.

    Where that was not counted, it is the real size, or NaN if the run simulates another one.
    """
    counted = block["link_bytes"]
    if np.isnan(counted).any() and not config["network"]["model_mb"]:
        counted = np.where(np.isnan(counted), block["bytes_out"].sum(axis=2), counted)
    return counted.sum(axis=1)


def steps_in(block: Block) -> dict[str, np.ndarray]:
    """The sums of schema.STEPS, `steps_open` only over live nodes; NaN: not counted."""
    sums = {}
    for name in STEPS:
        steps = block[name].clip(0) * (block["alive"] != 0 if name == "steps_open" else 1)
        sums[name] = np.where((block[name] >= 0).any(axis=1), steps.sum(axis=1), np.nan)
    return sums


def kept_share(steps: Any, config: Mapping[str, Any]) -> float:
    """The share of the training steps that have entered a common model; NaN: not counted.

    - steps: `steps_in` of all cycles
    """
    trained, kept, still_open = (np.asarray(steps[name]) for name in STEPS)
    due = np.nansum(trained) - np.nansum(still_open[-1:])
    # A custom rule need not record what it averages.
    is_unknown = config["rule"]["factory"] and not np.nansum(kept)
    return float(np.nansum(kept) / due) if due > 0 and not is_unknown else np.nan


class Averages:
    """Counts, block by block, the cycles in which a node has averaged.

    - server_draws: whether only servers count, since their clients get a model only to train it

    count: the mean over the live nodes
    """

    def __init__(self, nodes: int, server_draws: bool = False):
        self._server_draws = server_draws
        self.count = 0.0
        self._staleness = np.full((1, nodes), -1)

    def add(self, block: Block) -> None:
        # Staleness rises by one in a cycle without an average. It need not be 0 after one, since a
        # round can outlast its cycle.
        staleness = np.concatenate([self._staleness, block["staleness"]])
        before, now, self._staleness = staleness[:-1], staleness[1:], staleness[-1:]
        has_averaged = (now >= 0) & ((before < 0) | (now <= before))
        counted = block["alive"] != 0
        if self._server_draws:
            counted &= block["is_hub"] != 0
        self.count += float(np.nansum(OverNodes(has_averaged, counted).mean))


def period_of(times: np.ndarray) -> float:
    """The usual length of a cycle; NaN in lockstep. times: the end of each cycle in seconds."""
    return float(np.median(np.diff(times, prepend=0.0))) if len(times) else np.nan


class Attacks:
    """Which nodes of a run are Byzantine when. A node that replaces another one is not.

    - faults: the columns of /faults, by name
    - first_cycle: when the first attack began; infinity if there is none
    """

    def __init__(self, faults: Any, nodes: int):
        cycle, node = (np.asarray(faults[name][:]) for name in ("cycle", "node"))
        kinds = np.array([printable(kind) for kind in faults["kind"][:]], str)
        is_attack = kinds == "byzantine"
        self.first_cycle: float = min(cycle[is_attack].tolist(), default=np.inf)
        self._nodes = nodes
        self._changes: list[tuple[int, int, bool]] = []
        is_attacker = np.isin(node, node[is_attack]) & (node >= 0) & (node < nodes)
        details = list(faults["detail"][:]) if self else []
        for row in np.flatnonzero(is_attacker & (is_attack | (kinds == "churn"))):
            begins = is_attack[row] and printable(details[row]) != "honest again"
            self._changes.append((cycle[row], node[row], begins))

    def __bool__(self) -> bool:
        return self.first_cycle < np.inf

    def honest(self, alive: np.ndarray, cycles: Any) -> np.ndarray:
        """The live nodes that are not Byzantine in these cycles."""
        return (alive != 0) & ~self.byzantine(cycles)

    def byzantine(self, cycles: Any) -> np.ndarray:
        """The nodes that are Byzantine at the end of each of these cycles."""
        found = np.zeros((len(cycles), self._nodes), bool)
        for cycle, node, begins in self._changes:
            found[np.asarray(cycles) >= cycle, node] = begins
        return found
