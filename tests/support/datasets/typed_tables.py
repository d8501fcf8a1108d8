"""Writes one table in many formats, and reads data as a run does."""

from __future__ import annotations

import contextlib
import csv
import datetime
import gzip
import json
import sqlite3
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from healmpi.config.configuration import Config
from healmpi.datasets.data import Dataset
from healmpi.runs import preparation
from healmpi.settings import UsageError, toml_value

Columns = dict[str, list[Any]]

SQLITE = f"{Path(__file__).parents[3] / 'docs' / 'examples' / 'sqlite_files.py'}:Sqlite"
"""The `data.factory` of the manual's own format."""


def patients(count: int = 60, seed: int = 0) -> Columns:
    """Two numbers, a text and a label that depends on them."""
    rng = np.random.default_rng(seed)
    x = rng.normal(size=(2, count)).round(6)
    return {
        "dose": x[0].tolist(),
        "pulse": x[1].tolist(),
        "blood": rng.choice(["A", "B", "AB"], count).tolist(),
        "label": np.where(x.sum(axis=0) > 0, "ill", "well").tolist(),
    }


def write(path: Path | str, columns: Columns) -> str:
    """Write the columns in the format that the file's name says. Returns the path."""
    pa, path = pytest.importorskip("pyarrow"), Path(path)
    path.parent.mkdir(parents=True, exist_ok=True)
    rows = [*zip(*columns.values(), strict=True)]
    ending = "".join(path.suffixes[-2:]) if path.suffix == ".gz" else path.suffix
    if ending == ".csv":
        with path.open("w", newline="", encoding="utf-8") as file:
            csv.writer(file).writerows([columns, *rows])
    elif ending == ".sqlite":
        with contextlib.closing(sqlite3.connect(path)) as database, database:
            database.execute(f"create table samples ({', '.join(map(json.dumps, columns))})")
            database.executemany(
                f"insert into samples values ({','.join('?' * len(columns))})", rows
            )
    elif ending == ".xlsx":
        workbook(path, Sheet1=[[*columns], *rows])
    elif ending.startswith(".json"):
        records = [dict(zip(columns, row, strict=True)) for row in rows]
        lines = [json.dumps(one, default=_iso) for one in records]
        text = f"[{','.join(lines)}]" if ending == ".json" else "\n".join(lines)
        path.write_bytes(gzip.compress(text.encode()) if ".gz" in ending else text.encode())
    elif ending == ".parquet":
        pytest.importorskip("pyarrow.parquet").write_table(pa.table(columns), path, 25)
    else:
        table, new = (
            pa.table(columns),
            pa.ipc.new_stream if ending == ".arrows" else pa.ipc.new_file,
        )
        with new(str(path), table.schema) as file:
            file.write_table(table, 25)
    return str(path)


def workbook(path: Path | str, **sheets: Any) -> str:
    """Write sheets, each a list of rows. Those whose names begin with _ are hidden."""
    pytest.importorskip("python_calamine")
    book = pytest.importorskip("openpyxl").Workbook()
    book.remove(book.active)
    for name, rows in sheets.items():
        sheet = book.create_sheet(name)
        sheet.sheet_state = "hidden" if name.startswith("_") else "visible"
        for row in rows:
            sheet.append(row)
    book.save(path)
    return str(path)


def options_of(task: str = "", **data: Any) -> list[str]:
    """The overrides of a small run with these options of `data`."""
    given = [f"data.{name}={toml_value(value)}" for name, value in data.items()]
    return ["run.algorithm=gossip", "run.cycles=2", *given, *[f"task.name={task}"] * bool(task)]


def read(task: str = "", **data: Any) -> Dataset:
    """The data set that a run with these options of `data` gets."""
    config = Config.load(None, options_of(task, **data)).resolve()
    return preparation.load(config.chosen, config.run.seed)


def refusal(task: str = "", **data: Any) -> str:
    """The message with which these options are refused."""
    with pytest.raises(UsageError) as caught:
        read(task, **data)
    return str(caught.value)


def assert_same(one: Dataset, other: Dataset, what: str = "") -> None:
    """Assert that two data sets have the same bits and names."""
    for name in ("train_x", "train_y", "test_x", "test_y", "mean", "std", "origin", "owners"):
        np.testing.assert_array_equal(getattr(one, name), getattr(other, name), f"{name} {what}")
    for name in ("labels", "features", "owner_names"):
        assert getattr(one, name) == getattr(other, name), f"{name} {what}"


def _iso(value: datetime.date) -> str:
    return value.isoformat()
