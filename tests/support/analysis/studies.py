"""Writes studies whose final scores are given, and evaluates them as a report does."""

from __future__ import annotations

import json
from pathlib import Path

import h5py
import numpy as np
from healmpi_analysis.figures.curves import Curves
from healmpi_analysis.figures.picture import Picture
from healmpi_analysis.groups import split_tasks
from healmpi_analysis.records import read_all
from healmpi_analysis.sections import Result
from healmpi_analysis.study.settings import settings_of, subject_of
from support.analysis.analysis_sample import CYCLES, NODES, config, write

CRASH = "all hubs crash at 3"


def write_runs(folder, algorithm, finals, first_seed=1, crash=False, name="", **options):
    """Write a run for each final accuracy. name: that of the algorithm in a suite."""
    for seed, final in enumerate(finals, first_seed):
        hubs = "all" if crash else "none"
        settings = config(
            run__algorithm=algorithm, run__seed=seed, faults__crash_hubs=hubs, **options
        )
        accuracy = np.full((CYCLES, NODES), final, np.float32)
        path = folder / f"{len(list(folder.iterdir()))}.h5"
        write(path, settings, accuracy=accuracy, scenario=CRASH if crash else "no faults")
        if name:
            with h5py.File(path, "r+") as file:
                suite = {"title": "Our <study>", "algorithm": name}
                file["provenance"].attrs["suite"] = json.dumps(suite)


def result_of(folder: Path, subject: str = "") -> Result:
    records = read_all([folder]).records
    (task,) = split_tasks(records)
    return Result.of(task, "", subject_of(records, subject))


def main_figure(records, columns: int = 2) -> Picture:
    (task,) = split_tasks(records)
    return Curves.of_scores(settings_of(task, subject_of(records))).picture(columns)
