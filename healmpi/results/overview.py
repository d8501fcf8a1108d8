"""Reads what is small in a results file: verdict, figures of merit, scores by cycle."""

from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from healmpi.files import stored_options
from healmpi.results import curves, info, printable
from healmpi.results.scores import AVERAGED, HONEST, StoredScore, leading_name, scores_of
from healmpi.results.upgrade import Upgraded


class Overview(NamedTuple):
    """A run in brief.

    - config: section -> field -> value
    - reasons: why the run is INVALID
    - score: the main score
    - curve: columns by name, with a row for each evaluated cycle, or for each cycle if none is
    - notes: remarks that do not affect the verdict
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
    run, (reasons, figures) = info.with_conclusion(path, _course, verify=verify, new=new)
    return run._replace(reasons=reasons, figures={figure.name: figure.value for figure in figures})


def run_id(path: Path) -> str:
    """The id of the run in a file. Raises ResultsError."""
    with info.open_run(path, False) as stored:
        return printable(Upgraded(stored).attrs["run_id"])


def _course(file: Upgraded) -> Overview:
    """The overview without its verdict and figures."""
    cycles = file["cycles"]
    return Overview(
        printable(file.attrs["run_id"]),
        printable(file.attrs["title"]),
        stored_options.of_file(file),
        [],
        {},
        scores_of(cycles)[0],
        _curve(file),
        int(cycles["cycle"][:].max(initial=0)),
        tuple(printable(text, None) for text in file["summary"].attrs.get("notes", ())),
    )


def _curve(file: Upgraded) -> dict[str, np.ndarray]:
    cycles = file["cycles"]
    count, nodes = cycles["alive"].shape
    attacks = curves.Attacks(file["faults"], nodes)
    blocks = [_rows(cycles, rows, attacks) for rows in info.row_blocks(cycles)]
    curve = {name: np.concatenate([block[name] for block in blocks]) for name in blocks[0]}
    rows = ~np.isnan(curve[f"{scores_of(cycles)[0].name}_mean"])
    rows = rows | (curve["live"] == 0) if rows.any() else ~rows
    return {
        name: values[rows]
        for name, values in curve.items()
        if not count or not np.isnan(values).all()
    }


def _rows(cycles: Any, rows: slice, attacks: curves.Attacks) -> dict[str, np.ndarray]:
    """All columns of the curve for a block of cycles."""
    tables = (*curves.SCORE_TABLES, "loss", "averaged_loss", "alive", "is_hub", "cycle", "time_s")
    block, scores = curves.block_of(cycles, tables, rows), scores_of(cycles)
    alive, hubs = curves.live_and_hubs(block)
    columns = {"cycle": block["cycle"].astype(np.int64)} | _scores(block, scores, alive)
    columns |= {"live": alive.sum(axis=1), "hubs": hubs.sum(axis=1), "seconds": block["time_s"]}
    columns |= _scores(block, scores, alive, AVERAGED)
    if attacks:
        honest = attacks.honest(alive, block["cycle"])
        of_honest = _scores(block, scores, honest) | _scores(block, scores, honest, AVERAGED)
        columns |= {HONEST + name: values for name, values in of_honest.items()}
    return columns


def _scores(
    block: curves.Block, scores: tuple[StoredScore, ...], nodes: np.ndarray, models: str = ""
) -> dict[str, np.ndarray]:
    """The columns of the scores and the loss. The arguments are those of `curves.scores_in`."""
    name, *names = (models + score.name for score in scores)
    main, *others = curves.scores_in(block, nodes, models)
    columns = {f"{name}_mean": main.mean, f"{name}_min": main.min, f"{name}_max": main.max}
    columns |= {f"{name}_mean": other.mean for name, other in zip(names, others, strict=True)}
    columns[f"{models}loss_mean"] = curves.OverNodes(block[f"{models}loss"], main.nodes).mean
    return columns
