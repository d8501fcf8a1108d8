"""Reads what is small in a results file: verdict, figures of merit, scores by cycle."""

from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from healmpi.files import stored_options
from healmpi.results import curves, info, printable
from healmpi.results.class_claim import Claim
from healmpi.results.integrity import damage_of
from healmpi.results.scores import (
    AVERAGED,
    HONEST,
    MEAN_MODEL,
    OWN,
    StoredScore,
    leading_name,
    leading_score_of,
    numbers_of,
    scores_of,
)
from healmpi.results.upgrade import Upgraded

Columns = dict[str, np.ndarray]


class Overview(NamedTuple):
    """A run in brief.

    - config: section -> field -> value
    - reasons: why the run is INVALID
    - score: the leading score
    - curve: columns by name, with a row for each evaluated cycle, or for each cycle if none is
    - notes: remarks that do not affect the verdict
    - further_columns: those of `curve` for each other form of the main score, see `judged_by`
    - claim: the class as which the run was started, if any
    """

    run_id: str
    title: str
    config: dict[str, Any]
    reasons: list[str]
    figures: dict[str, float]
    score: StoredScore
    curve: dict[str, np.ndarray]
    last_cycle: int
    notes: tuple[str, ...]
    further_columns: dict[StoredScore, Columns]
    claim: Claim | None = None

    def judged_by(self, score: StoredScore) -> Overview:
        """The same run with a form of its main score as the leading one. Figures stay as they are."""
        return self._replace(score=score, curve=self.curve | self.further_columns.get(score, {}))

    @property
    def final_score(self) -> float:
        """The score of the run at its end, see `scores.leading_name`."""
        return self.final(leading_name(self.score.name, self.curve))

    def column(self, name: str) -> np.ndarray | None:
        """A column of the curve, if the run has it. Without Byzantine nodes all nodes are honest."""
        if not any(known.startswith(HONEST) for known in self.curve):
            name = name.removeprefix(HONEST)
        return self.curve.get(name)

    def final(self, name: str) -> float:
        """The last value that was measured in a column; NaN if there is none, or no live node."""
        values = self.column(name)
        if values is None or np.isnan(values).all() or not self.curve["live"][-1]:
            return np.nan
        return float(values[~np.isnan(values)][-1])

    def reaching(self, goal: float) -> dict[str, float]:
        """The first row of the curve in which the score reaches a goal; empty if there is none."""
        scores = self.curve.get(leading_name(self.score.name, self.curve), np.zeros(0))
        rows = np.flatnonzero(self.score.reached(scores, goal))
        return {name: float(values[row]) for row in rows[:1] for name, values in self.curve.items()}


def read(path: Path, new: bool = False, verify: bool = True) -> Overview:
    """Read a results file. Raises ResultsError.

    - new: whether the file has just been written or checked
    - verify: whether to check the SHA-256 of all data
    """

    def course_and_claim(file: Upgraded) -> Overview:
        return _course(file)._replace(claim=info.claim_of(file))

    run, (reasons, figures) = info.with_conclusion(path, course_and_claim, verify=verify, new=new)
    return run._replace(reasons=reasons, figures={figure.name: figure.value for figure in figures})


def run_id(path: Path) -> str:
    """The id of the run in a file. Raises ResultsError."""
    with info.open_run(path, False) as stored:
        return printable(Upgraded(stored).attrs["run_id"])


def rule_numbers(path: Path) -> Columns:
    """The `cycle` and `node` in which the rule has recorded numbers, and these by their names.

    The names have the prefix `curves.RULE`. Raises ResultsError.
    """
    with info.open_run(path, False) as stored, damage_of(path):
        cycles = Upgraded(stored)["cycles"]
        table = cycles["rule_numbers"][:]
        rows, nodes = np.nonzero(~np.isnan(table).all(axis=2))
        names = [curves.RULE + name for name in numbers_of(cycles)]
        numbers = dict(zip(names, table[rows, nodes].T, strict=True))
        return {"cycle": cycles["cycle"][:][rows], "node": nodes} | numbers


def _course(file: Upgraded) -> Overview:
    """The overview without its verdict and figures."""
    cycles = file["cycles"]
    main = scores_of(cycles)[0]
    curve, *further = _curves(file)
    forms = main.with_prefix(OWN), main.with_prefix(MEAN_MODEL)
    run = Overview(
        printable(file.attrs["run_id"]),
        printable(file.attrs["title"]),
        stored_options.of_file(file),
        [],
        {},
        main,
        curve,
        int(cycles["cycle"][:].max(initial=0)),
        tuple(printable(text, None) for text in file["summary"].attrs.get("notes", ())),
        dict(zip(forms, further, strict=True)),
    )
    return run.judged_by(leading_score_of(file))


def _curves(file: Upgraded) -> list[Columns]:
    """The usual columns of the curve, those of the own score, and that of the mean model."""
    cycles = file["cycles"]
    count, nodes = cycles["alive"].shape
    attacks = curves.Attacks(file["faults"], nodes)
    of_blocks = [_rows(cycles, rows, attacks) for rows in info.row_blocks(cycles)]
    tables = [
        {name: np.concatenate([block[name] for block in blocks]) for name in blocks[0]}
        for blocks in zip(*of_blocks, strict=True)
    ]
    usual = tables[0]
    rows = ~np.isnan(usual[f"{scores_of(cycles)[0].name}_mean"])
    rows = rows | (usual["live"] == 0) if rows.any() else ~rows
    return [
        {
            name: values[rows]
            for name, values in table.items()
            if not count or not np.isnan(values).all()
        }
        for table in tables
    ]


def _rows(cycles: Any, rows: slice, attacks: curves.Attacks) -> list[Columns]:
    """The columns of `_curves` for a block of cycles."""
    tables = ("loss", "averaged_loss", "alive", "is_hub", "cycle", "time_s", "rule_numbers")
    block = curves.block_of(cycles, (*curves.ALL_SCORE_TABLES, *tables), rows)
    scores = scores_of(cycles)
    alive, hubs = curves.live_and_hubs(block)
    honest = attacks.honest(alive, block["cycle"])

    usual = {"cycle": block["cycle"].astype(np.int64)} | _scores(block, scores, alive)
    usual |= {"live": alive.sum(axis=1), "hubs": hubs.sum(axis=1), "seconds": block["time_s"]}
    usual |= _scores(block, scores, alive, AVERAGED)
    usual |= _of_honest(block, scores, honest) if attacks else {}
    for name, values in curves.rule_numbers(block, numbers_of(cycles), alive).items():
        usual |= _statistics(name, values)

    own_block, own_scores = curves.scored_with(block, scores, OWN), (scores[0].with_prefix(OWN),)
    own = _scores(own_block, own_scores, alive) | _scores(own_block, own_scores, alive, AVERAGED)
    own |= _of_honest(own_block, own_scores, honest) if attacks else {}
    own = {name: values for name, values in own.items() if not name.endswith("loss_mean")}

    of_mean_model = curves.measured(block["mean_model_score"], honest).mean
    return [usual, own, {f"{scores[0].with_prefix(MEAN_MODEL).name}_mean": of_mean_model}]


def _of_honest(block: curves.Block, scores: tuple[StoredScore, ...], honest: np.ndarray) -> Columns:
    columns = _scores(block, scores, honest) | _scores(block, scores, honest, AVERAGED)
    return {HONEST + name: values for name, values in columns.items()}


def _statistics(name: str, values: curves.OverNodes) -> Columns:
    return {f"{name}_mean": values.mean, f"{name}_min": values.min, f"{name}_max": values.max}


def _scores(
    block: curves.Block, scores: tuple[StoredScore, ...], nodes: np.ndarray, models: str = ""
) -> dict[str, np.ndarray]:
    """The columns of the scores and the loss. The arguments are those of `curves.scores_in`."""
    name, *names = (models + score.name for score in scores)
    main, *others = curves.scores_in(block, nodes, models)
    columns = _statistics(name, main)
    columns |= {f"{name}_mean": other.mean for name, other in zip(names, others, strict=True)}
    columns[f"{models}loss_mean"] = curves.OverNodes(block[f"{models}loss"], main.nodes).mean
    return columns
