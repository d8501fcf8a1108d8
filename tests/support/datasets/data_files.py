"""Writes small csv and npz files and returns the data sets that read them."""

from __future__ import annotations

import gzip
from collections.abc import Sequence

import numpy as np

from healmpi.datasets.data import Data, Dataset
from healmpi.datasets.formats.arrays import Npz
from healmpi.datasets.formats.tables import Csv


def load(kind: type[Data], seed: int, **options: object) -> Dataset:
    return kind(kind.Settings(**options)).load(seed)


# npz files.


def npz(folder, **arrays) -> Npz:
    np.savez(folder / "set.npz", **arrays)
    return Npz(Npz.Settings(file=str(folder / "set.npz"), test_fraction=0.25))


LABELS = np.arange(20) % 3


def ones(*shape: int) -> np.ndarray:
    return np.ones(shape, np.float32)


def csv(folder, text: str | bytes, name: str = "set.csv", **options: object) -> Csv:
    content = text.encode() if isinstance(text, str) else text
    (folder / name).write_bytes(gzip.compress(content) if name.endswith(".gz") else content)
    return Csv(Csv.Settings(file=str(folder / name), **options))


def table(names: str, *columns: Sequence[object], rows: int = 60, separator: str = ",") -> str:
    """A table whose columns repeat these cells."""
    lines = (separator.join(str(cells[n % len(cells)]) for cells in columns) for n in range(rows))
    return "\n".join([names, *lines])


AGES, ILL, SEXES = [63, 55, 71, 38, 63, 49, 80], ["flu", "cold"], ["M", "F", "F"]
