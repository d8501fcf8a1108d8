"""Generates csv files as spreadsheets and programs write them, and random tables."""

from __future__ import annotations

import gzip
import random
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from healmpi.datasets.data import Dataset
from healmpi.datasets.formats.tables import Csv
from healmpi.settings import UsageError

CELLS = (
    *("", " ", "?", "NA", "nan", "inf", "-inf", "1e400", "-", "+", ".", ",", "%", "$", "<"),
    *("0", "1", "2", "3", "-1", "0.5", "1,5", "1.234", "1,234", "1.234.567", "1e5", "1_0", "²"),
    *("٣", "12%", "5 %", "3 kg", "4 g", "$3", "<5", ">5", "1/2", "1.2.2024", "10:30", "x", "y"),
    *("Yes", "yes ", "é", "train", "test", "A", "B", "id", "label", "client", "true", "FALSE"),
    *('"', "'", "#", "sep=;", "a b", "a\tb", "\0", "\ufeff", "\u2028", "x" * 300),
)  # fmt: skip
"""Cells that are easily misread."""


class Written:
    """A csv file with known samples.

    - rows: three numbers and a class, "a" or "b".
    - content, name: of the file.
    - plain: without what spreadsheets add, such as titles, units, thousands separators and empty
      columns.
    """

    def __init__(self, seed: int, plain: bool = True):
        rng = random.Random(seed)
        self.rows = [
            (
                *(round(rng.uniform(-500, 500), rng.randint(1, 4)) for _ in range(3)),
                rng.choice("ab"),
            )
            for _ in range(30)
        ]
        self.rows += [(0.5, 1.25, -2.5, "a"), (0.5, 1.75, -2.5, "b")]
        mark = rng.choice(".,")
        separator = rng.choice(",;\t|" if mark == "." else ";\t|")
        names = rng.choice([[], ["u", "v", "w", "kind"], ["0", "1", "2", "label"]])
        place = rng.randrange(4) if names and names[3] == "label" else 3
        lines = [names] if names else []
        units = ["", "", ""] if plain else rng.choices(["", "%", " %", " kg", "cm", " €"], k=3)
        lines += [
            [
                *(_spelled(cell, mark, unit) for cell, unit in zip(row[:3], units, strict=True)),
                row[3],
            ]
            for row in self.rows
        ]
        for line in lines:
            line.insert(place, line.pop())
        quote, end = rng.choice(["", '"']), rng.choice(["\n", "\r\n", "\r"])
        if not plain and names:
            lines = [[*line, ""] for line in lines] if rng.random() < 0.2 else lines
            lines = [["Measured in May"], *lines] if rng.random() < 0.3 else lines
        text = end.join(
            separator.join(f"{quote}{cell}{quote}" for cell in line) for line in lines
        ) + rng.choice(["", end, end + end])
        self.content = text.encode(rng.choice(["utf-8", "utf-8-sig", "utf-16", "cp1252"]))
        self.name = rng.choice(["set.csv", "SET.CSV.gz", "set.data", "set.txt"])

    def complaint(self, folder: Path) -> str:
        """Return what is wrong with the samples that are read, or an empty string."""
        expected = sorted(
            (*map(float, np.float32(row[:3])), "ab".index(row[3])) for row in self.rows
        )
        try:
            found = read(folder, self.content, self.name)
        except UsageError as error:
            return f"refused: {error}; {self.content[:200]!r}"
        return (
            ""
            if rows_of(found) == expected and found.labels == ("a", "b")
            else f"other samples; {self.content[:200]!r}"
        )


def _spelled(value: float, mark: str, unit: str) -> str:
    return f"{value}{unit}".replace(".", mark)


def arbitrary(rng: random.Random) -> bytes:
    """Return a table with a few random cells from CELLS."""
    cells, width = rng.sample(CELLS, rng.randint(2, 8)), rng.randint(1, 5)
    separator, quote = rng.choice(",;\t| "), rng.choice(["", "", '"'])
    lines = [
        [rng.choice(cells) for _ in range(width + (rng.random() < 0.02))]
        for _ in range(rng.randint(1, 60))
    ]
    return "\n".join(
        separator.join(f"{quote}{cell}{quote}" for cell in line) for line in lines
    ).encode()


def complaint_about(folder: Path, content: bytes) -> str:
    """Return what is wrong with the result of reading this file, or an empty string.

    The file may be rejected. If it is read, its samples must be finite and have at least two
    classes.
    """
    try:
        found = read(folder, content)
    except UsageError:
        return ""
    x, y = (
        np.concatenate([found.train_x, found.test_x]),
        np.concatenate([found.train_y, found.test_y]),
    )
    if (
        len(x) != len(y)
        or not np.isfinite(x).all()
        or not np.isfinite(found.scaled(found.train_x)).all()
    ):
        return f"samples that are not finite: {found.summary()}; {content[:200]!r}"
    if found.classes < 2 or {*y.tolist()} != {*range(found.classes)}:
        return f"classes without samples: {found.summary()}; {content[:200]!r}"
    return ""


def read(folder: Path, content: bytes, name: str = "set.csv", **options: object) -> Dataset:
    """Read a file with this content, which is compressed if its name says so. Raises UsageError."""
    (folder / name).write_bytes(gzip.compress(content) if name.endswith(".gz") else content)
    return Csv(Csv.Settings(file=str(folder / name), **options)).load(1)


def rows_of(found: Dataset) -> Sequence[tuple[float, ...]]:
    """Return all samples with their labels, sorted."""
    return sorted(
        (*map(float, x), int(y))
        for x, y in zip(
            (*found.train_x, *found.test_x), (*found.train_y, *found.test_y), strict=True
        )
    )
