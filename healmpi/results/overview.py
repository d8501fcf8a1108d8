"""Reads what is small in a results file: verdict, figures of merit, scores by cycle, crashes."""

from __future__ import annotations

import json
from collections import Counter
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from healmpi.results import info
from healmpi.results.integrity import printable
from healmpi.results.scores import main_values, scores_of

BLOCK_VALUES = 2**20
"""Values of a table that are read at once."""


class Overview(NamedTuple):
    """A run in brief.

    - config: section -> field -> value
    - reasons: why the run is INVALID
    - score: name of the main score
    - curve: columns by name, with a row for each evaluated cycle, or for each cycle if none is
    - crashes: cycle -> number of nodes that crashed in it
    """

    run_id: str
    title: str
    config: dict[str, Any]
    reasons: list[str]
    figures: dict[str, float]
    score: str
    curve: dict[str, np.ndarray]
    last_cycle: int
    crashes: dict[int, int]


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
        scores_of(cycles)[0].name,
        _curve(cycles),
        int(cycles["cycle"][:].max(initial=0)),
        Counter(int(cycle) for cycle, node, kind in faults if kind == b"crash" and node >= 0),
    )


def _curve(cycles: Any) -> dict[str, np.ndarray]:
    count, nodes = cycles["alive"].shape
    step = max(1, BLOCK_VALUES // nodes)
    blocks = [_rows(cycles, slice(start, start + step)) for start in range(0, count or 1, step)]
    curve = {name: np.concatenate([block[name] for block in blocks]) for name in blocks[0]}
    rows = ~np.isnan(curve[f"{scores_of(cycles)[0].name}_mean"])
    rows = rows | (curve["live"] == 0) if rows.any() else ~rows
    return {
        name: values[rows]
        for name, values in curve.items()
        if not count or not np.isnan(values).all()
    }


def _rows(cycles: Any, rows: slice) -> dict[str, np.ndarray]:
    """All columns of the curve for a block of cycles."""
    main, *others = (score.name for score in scores_of(cycles))
    alive, values = cycles["alive"][rows] != 0, main_values(cycles, rows)
    scored = alive & ~np.isnan(values)
    found = {"cycle": cycles["cycle"][rows].astype(np.int64), f"{main}_mean": _mean(values, scored)}
    of_live = np.where(scored, values.astype(np.float64), np.nan)
    found[f"{main}_min"] = np.fmin.reduce(of_live, axis=1)
    found[f"{main}_max"] = np.fmax.reduce(of_live, axis=1)
    for place, name in enumerate(others, 1):
        values = cycles["scores"][rows][..., place]
        found[f"{name}_mean"] = _mean(values, scored & ~np.isnan(values))
    found["loss_mean"] = _mean(cycles["loss"][rows], scored)
    found["live"] = alive.sum(axis=1)
    found["hubs"] = (alive & (cycles["is_hub"][rows] != 0)).sum(axis=1)
    if "time_s" in cycles:
        found["seconds"] = cycles["time_s"][rows]
    return found


def _mean(values: np.ndarray, chosen: np.ndarray) -> np.ndarray:
    """The mean of the chosen values in each row, with the bits of a figure of merit; NaN: none."""
    with np.errstate(invalid="ignore"):  # infinite scores of models that have diverged
        rows = (row[mine].astype(np.float64) for row, mine in zip(values, chosen, strict=True))
        return np.array([row.mean() if row.size else np.nan for row in rows])
