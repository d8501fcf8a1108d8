"""The runs that are compared with published numbers: their options and a few measures.

Each is a row of runs.csv, which is stored next to the pages, so that the pages can be rewritten and
extended without the results files.
"""

import csv
import io
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from healmpi_analysis import escaping
from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.records import by
from healmpi_analysis.scenario import FAULT_FREE

_NAMES = ("task", "algorithm", "scenario")

Value = str | int | float


@dataclass(frozen=True, slots=True)
class Run:
    """One run, as a row of runs.csv.

    fields: task, algorithm, scenario, and 'section.option' -> value.
    version: the version of healmpi that made the run.
    numbers: measure -> value; nan: not measured; infinity: cycles until something that did not
        happen.
    curve: accuracy by evaluated cycle, for runs that are drawn.
    """

    fields: dict[str, Value]
    seed: int
    numbers: dict[str, float]
    version: str = ""
    curve: dict[int, float] | None = None

    def __getitem__(self, measure: str) -> float:
        return self.numbers.get(measure, np.nan)

    @property
    def algorithm(self) -> str:
        return str(self.fields["algorithm"])

    @property
    def scenario(self) -> str:
        return str(self.fields["scenario"])

    @property
    def cycles(self) -> int:
        """The configured number of cycles."""
        return int(self.fields.get("run.cycles", 0))

    @property
    def key(self) -> tuple:
        """Identifies a run. A repetition of the run has the same key."""
        others = sorted((one, str(self.fields[one])) for one in self.fields if one not in _NAMES)
        return (*(str(self.fields[name]) for name in _NAMES), tuple(others), self.seed)


def merged(older: Sequence[Run], newer: Sequence[Run]) -> list[Run]:
    """Merge two lists, sorted. If both contain a run, the newer one is used."""
    found = {run.key: run for run in (*older, *newer)}
    return [found[key] for key in sorted(found)]


def agrees(fields: dict, wanted: dict) -> bool:
    """Whether the fields have these values. Missing fields are ignored."""
    return all(fields.get(name, value) == value for name, value in wanted.items())


def longest(runs: Sequence[Run]) -> list[Run]:
    """Return those runs that have the most cycles."""
    most = max((run.cycles for run in runs), default=0)
    return [run for run in runs if run.cycles == most]


class Library:
    """All runs of the pages. data: published.toml."""

    def __init__(self, runs: Sequence[Run], data: dict):
        self.runs = runs
        self.data = data
        self.algorithms: list[str] = data["algorithms"]
        self._by_task = by(runs, lambda run: run.fields["task"])

    def of_part(self, part: str) -> list[Run]:
        """Return all runs of one of the pages."""
        return [run for run in self.runs if run.fields["task"] in self.data["parts"][part]["tasks"]]

    def where(
        self, task: str, fields: dict | None = None, *, free: Collection[str] = (), **names: str
    ) -> list[Run]:
        """Return runs of a task that have these fields, and else the published setting and no faults.

        free: options that may have any value. names: the algorithm or the scenario.
        """
        usual = (
            {"scenario": FAULT_FREE} | self.data["setting"] | self.data["tasks"][task]["setting"]
        )
        found = []
        for algorithm, runs in by(self._by_task.get(task, []), lambda run: run.algorithm).items():
            wanted = usual | self.data["setting_of"].get(algorithm, {}) | (fields or {}) | names
            wanted = {name: value for name, value in wanted.items() if name not in free}
            found += [run for run in runs if agrees(run.fields, wanted)]
        return found


# As a file.


def to_csv(runs: Sequence[Run]) -> str:
    """Return one row per run, with empty cells for missing values. Equal runs give equal text."""
    fields = sorted({name for run in runs for name in run.fields} - set(_NAMES))
    measures = sorted({one for run in runs for one in run.numbers if not np.isnan(run[one])})
    buffer = io.StringIO()
    writer = csv.writer(buffer, lineterminator="\n")
    writer.writerow([*_NAMES, "seed", *fields, *measures, "healmpi", "curve"])
    for run in runs:
        numbers = ["" if np.isnan(run[name]) else f"{run[name]:.6g}" for name in measures]
        curve = " ".join(f"{cycle}:{accuracy:.4f}" for cycle, accuracy in (run.curve or {}).items())
        names, options = ([run.fields.get(name, "") for name in some] for some in (_NAMES, fields))
        cells = [*names, run.seed, *options, *numbers, run.version, curve]
        writer.writerow(map(escaping.csv_cell, cells))
    return buffer.getvalue()


def from_csv(text: str) -> list[Run]:
    """Parse the text of to_csv. Numbers are rounded as they are there."""
    return [_run(row) for row in csv.DictReader(text.splitlines())]


def read_csv(path: Path) -> list[Run]:
    """Read the rows of a file; none if it does not exist.

    Raises AnalysisError if the file is not in the format of to_csv.
    """
    if not path.exists():
        return []
    try:
        return from_csv(path.read_text(encoding="utf-8"))
    except (OSError, ValueError, KeyError, AttributeError, TypeError) as error:
        raise AnalysisError(
            f"{path} was not written by `healmpi-report published` ({error}); remove or rename it"
        ) from None


def _run(row: dict[str, str]) -> Run:
    row = {name: escaping.from_csv_cell(text) for name, text in row.items()}
    seed = int(row.pop("seed"))
    version = row.pop("healmpi")
    pairs = (pair.split(":") for pair in row.pop("curve").split())
    curve = {int(cycle): float(accuracy) for cycle, accuracy in pairs}
    # Options have a dot in their names, and measures do not.
    fields = {
        name: _value(row[name]) for name in row if row[name] and (name in _NAMES or "." in name)
    }
    numbers = {name: float(row[name]) for name in row if row[name] and name not in fields}
    return Run(fields, seed, numbers, version, curve or None)


def _value(text: str) -> Value:
    for kind in (int, float):
        try:
            return kind(text)
        except ValueError:
            pass
    return text
