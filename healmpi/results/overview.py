"""Reads what is small in a results file: verdict, figures of merit, scores by cycle, crashes."""

from __future__ import annotations

import json
from collections import Counter
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from healmpi.faults.kinds import Byzantine
from healmpi.results import info
from healmpi.results.integrity import printable
from healmpi.results.scores import AVERAGED, StoredScore, all_values, scores_of
from healmpi.results.verdict import byzantine_nodes

BLOCK_VALUES = 2**20
"""Values of a table that are read at once."""

HONEST = "honest_"
"""Name prefix of the columns about nodes that are not Byzantine."""


class Overview(NamedTuple):
    """A run in brief.

    - config: section -> field -> value
    - reasons: why the run is INVALID
    - score: the main score
    - curve: columns by name, with a row for each evaluated cycle, or for each cycle if none is
    - crashes: cycle -> number of nodes that crashed in it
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
    crashes: dict[int, int]
    notes: tuple[str, ...] = ()

    @property
    def seed(self) -> int:
        return int(self.config["run"]["seed"])


def read(path: Path, new: bool = False) -> Overview:
    """Read a results file of any version. Raises ResultsError.

    - new: whether the file has just been written or checked
    """
    found, (reasons, figures) = info.with_conclusion(path, _course, new=new)
    return found._replace(reasons=reasons, figures={one.name: one.value for one in figures})


def run_id(path: Path) -> str:
    """The id of the run in a file. Raises ResultsError."""
    with info.open_run(path, False) as file:
        return printable(file.attrs.get("run_id", ""))


def _course(file: Any) -> Overview:
    """The overview without its verdict and figures."""
    config, cycles = json.loads(file["config"].attrs["json"]), file["cycles"]
    faults = zip(*(file["faults"][name][:] for name in ("cycle", "node", "kind")), strict=True)
    return Overview(
        printable(file.attrs.get("run_id", "")),
        printable(file.attrs.get("title") or config.get("run", {}).get("algorithm", "")),
        config,
        [],
        {},
        scores_of(cycles)[0],
        _curve(file),
        int(cycles["cycle"][:].max(initial=0)),
        Counter(int(cycle) for cycle, node, kind in faults if kind == b"crash" and node >= 0),
        tuple(printable(text, None) for text in file["summary"].attrs.get("notes", ())),
    )


def _curve(file: Any) -> dict[str, np.ndarray]:
    cycles = file["cycles"]
    count, nodes = cycles["alive"].shape
    step = max(1, BLOCK_VALUES // nodes)
    attackers = _attackers(file)
    starts = range(0, count or 1, step)
    blocks = [_rows(cycles, slice(start, start + step), attackers) for start in starts]
    curve = {name: np.concatenate([block[name] for block in blocks]) for name in blocks[0]}
    rows = ~np.isnan(curve[f"{scores_of(cycles)[0].name}_mean"])
    rows = rows | (curve["live"] == 0) if rows.any() else ~rows
    return {
        name: values[rows]
        for name, values in curve.items()
        if not count or not np.isnan(values).all()
    }


def _attackers(file: Any) -> dict[int, np.ndarray]:
    """Ascending cycles -> the nodes that are Byzantine from then on. Empty if none ever is."""
    faults = file["faults"]
    nodes = faults["node"][:]
    ever = nodes[(faults["kind"][:] == Byzantine.name.encode()) & (nodes >= 0)]
    changes = np.unique(faults["cycle"][:][np.isin(nodes, ever)])
    return {cycle: byzantine_nodes(file, cycle) for cycle in changes.tolist()}


def _rows(cycles: Any, rows: slice, attackers: dict[int, np.ndarray]) -> dict[str, np.ndarray]:
    """All columns of the curve for a block of cycles."""
    numbers = cycles["cycle"][rows].astype(np.int64)
    alive = cycles["alive"][rows] != 0
    columns = {"cycle": numbers} | _scores(cycles, rows, alive)
    columns["live"] = alive.sum(axis=1)
    columns["hubs"] = (alive & (cycles["is_hub"][rows] != 0)).sum(axis=1)
    if "time_s" in cycles:
        columns["seconds"] = cycles["time_s"][rows]
    columns |= _scores(cycles, rows, alive, AVERAGED)
    if attackers:
        honest = alive.copy()
        for first_cycle, nodes in attackers.items():
            later = numbers >= first_cycle
            honest[later] = alive[later] & ~np.isin(np.arange(alive.shape[1]), nodes)
        of_honest = _scores(cycles, rows, honest) | _scores(cycles, rows, honest, AVERAGED)
        columns |= {HONEST + name: values for name, values in of_honest.items()}
    return columns


def _scores(
    cycles: Any, rows: slice, counted: np.ndarray, models: str = ""
) -> dict[str, np.ndarray]:
    """The columns of the scores and the loss.

    - counted: the nodes that they are about, bool [cycles, nodes]
    - models: AVERAGED, or '' for the models that nodes held
    """
    if f"{models}loss" not in cycles:  # before version 1.15
        return {}
    main, *others = (models + score.name for score in scores_of(cycles))
    of_main, *of_others = all_values(cycles, rows, models)
    scored = counted & ~np.isnan(of_main)
    of_scored = np.where(scored, of_main.astype(np.float64), np.nan)
    columns = {
        f"{main}_mean": _mean(of_main, scored),
        f"{main}_min": np.fmin.reduce(of_scored, axis=1),
        f"{main}_max": np.fmax.reduce(of_scored, axis=1),
    }
    for name, values in zip(others, of_others, strict=True):
        columns[f"{name}_mean"] = _mean(values, scored & ~np.isnan(values))
    columns[f"{models}loss_mean"] = _mean(cycles[f"{models}loss"][rows], scored)
    return columns


def _mean(values: np.ndarray, chosen: np.ndarray) -> np.ndarray:
    """The mean of the chosen values in each row, with the bits of a figure of merit; NaN: none."""
    with np.errstate(invalid="ignore"):  # infinite scores of models that have diverged
        rows = (row[mine].astype(np.float64) for row, mine in zip(values, chosen, strict=True))
        return np.array([row.mean() if row.size else np.nan for row in rows])
