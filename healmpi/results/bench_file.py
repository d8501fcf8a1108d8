"""Reads and writes the files of `healmpi bench`: a table of cases, and all samples.

They are small, so they are created in memory. docs/formats.md describes the format. `read` is
the one reader of all its versions, for `healmpi bench compare` and for the report.
"""

import io
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import h5py
import numpy as np

from ..files.atomic import write_whole
from . import ResultsError
from .integrity import damage_of, plain_objects, root_text, storable
from .reader import open_unchecked

FORMAT, SCHEMA = "healmpi-bench", "1.1"

CASES, SAMPLES = "cases", "samples"

NEEDED = ("benchmark", "variant", "bytes", "ranks", "degree", "valid")
"""Columns of the cases that `read` requires."""


@dataclass(frozen=True, slots=True)
class BenchFile:
    """The contents of a file of `healmpi bench`.

    - facts: attributes of the root
    - cases: column -> array [cases]; texts are str
    - samples: column -> array [samples]: `seconds` (float64), `case` and `round` (int32),
      `core_lost` (bool)
    """

    facts: dict[str, Any]
    cases: dict[str, np.ndarray]
    samples: dict[str, np.ndarray]


def write(path: Path, found: BenchFile) -> None:
    """Write the complete file. An existing one is replaced. Raises OSError."""
    memory = io.BytesIO()
    with h5py.File(memory, "w") as file:
        file.attrs.update(
            {"format": FORMAT, "schema": SCHEMA}
            | {name: storable(value) for name, value in found.facts.items()}
        )
        for name, column in found.cases.items():
            texts = column.dtype.kind == "U"
            file[f"{CASES}/{name}"] = (
                np.char.encode(column, "utf-8").astype(f"S{_longest(column)}") if texts else column
            )
        for name, column in found.samples.items():
            # Samples of a case are similar, so `shuffle` improves the compression.
            file.create_dataset(
                f"{SAMPLES}/{name}",
                data=column,
                compression="gzip",
                shuffle=True,
                chunks=True if len(column) else None,
            )
    write_whole(path, memory.getvalue())


def _longest(column: np.ndarray) -> int:
    """Length of the longest text in bytes, at least 1, as HDF5 requires."""
    return max([1, *(len(text.encode()) for text in column.tolist())])


def read(path: Path) -> BenchFile:
    """Read a file of `healmpi bench`. Raises ResultsError if the file is anything else."""
    if not path.exists():
        raise ResultsError(f"{path} does not exist")
    with open_unchecked(path) as file, damage_of(path):
        return _read(path, file)


def _read(path: Path, file: h5py.File) -> BenchFile:
    if root_text(file, "format") != FORMAT:
        raise ResultsError(
            f"{path} was not written by `healmpi bench` (its 'format' attribute is not {FORMAT!r})"
        )
    schema = root_text(file, "schema")
    if schema.partition(".")[0] != SCHEMA.partition(".")[0]:
        raise ResultsError(
            f"{path} has schema {schema:.20}, but this version of "
            f"healmpi reads only {SCHEMA.partition('.')[0]}.x"
        )
    plain_objects(file, path)
    cases = {name: _texts(file[CASES][name][()]) for name in {*file[CASES], *NEEDED}}
    samples = {name: file[SAMPLES][name][()] for name in ("seconds", "case", "round", "core_lost")}
    rows = {len(column) for column in cases.values()}
    inside = (samples["case"] >= 0) & (samples["case"] < max(rows))
    if len(rows) != 1 or len({len(column) for column in samples.values()}) != 1 or not inside.all():
        raise ResultsError(f"{path} is damaged: its columns are inconsistent with each other")
    return BenchFile(dict(file.attrs), cases, samples)


def _texts(column: np.ndarray) -> np.ndarray:
    return np.char.decode(column, "utf-8", "replace") if column.dtype.kind == "S" else column
