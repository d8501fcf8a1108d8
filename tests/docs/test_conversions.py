"""The lines under "Other formats" in docs/data.md are run as they stand, and the result is read."""

import re
import sqlite3
import struct
import warnings
from contextlib import closing
from pathlib import Path

import h5py
import numpy as np
import pandas as pd
import pytest
import scipy.io
import torch
import xarray
from support.datasets.image_files import loaded
from support.docs.documents import ROOT

Y = np.arange(40) % 2
X = np.random.default_rng(0).integers(0, 200, (40, 3)) * (np.arange(120).reshape(40, 3) % 5 > 0.0)
X = X.astype(np.float64)
FRAME = pd.DataFrame(X, columns=[*"abc"]).assign(label=Y)
CLIENTS = {"f0": slice(0, 10), "f1": slice(10, 25), "f2": slice(25, 40)}

SECTION = (ROOT / "docs/data.md").read_text().partition("## Other formats")[2]
LINES = dict(re.findall(r"^\| (.+?) \| `(.+)` \|$", SECTION, re.MULTILINE))
MODULES = {"numpy": np, "pandas": pd} | {
    module.__name__: module for module in (h5py, scipy, sqlite3, torch, xarray)
}


def hdf5(path, arrays, **options):
    with h5py.File(path, "w", **options) as file:
        file.update(arrays)


def matlab_7_3(path):
    hdf5(path, {"X": X.T, "y": Y[None]}, userblock_size=512)
    with path.open("r+b") as file:
        file.write(b"MATLAB 7.3 MAT-file")


def federated(path):
    arrays = {
        f"examples/{client}/{name}": array[part]
        for client, part in CLIENTS.items()
        for name, array in (("pixels", X), ("label", Y))
    }
    hdf5(path, arrays)


def libsvm(path):
    lines = (
        f"{2 * y - 1:+} " + " ".join(f"{n}:{one:g}" for n, one in enumerate(x, 1) if one)
        for x, y in zip(X, Y, strict=True)
    )
    path.write_text("\n".join(lines))


def sqlite(path):
    with closing(sqlite3.connect(path)) as base:
        FRAME.to_sql("samples", base, index=False)


def xport(path):
    """A transport file of SAS, version 5: records of 80 bytes, and IBM's floats."""

    def records(content: bytes) -> bytes:
        return content + b" " * (-len(content) % 80)

    def header(name: str, numbers: str = "0" * 30) -> bytes:
        return records(f"HEADER RECORD*******{name:8}HEADER RECORD!!!!!!!{numbers}".encode())

    def stamp(name: str, kind: str) -> bytes:
        day = "01JAN20:00:00:00"
        return records(f"SAS     {name:8}{kind:8}{'9.4':40}{day}{day}".encode())

    names = (
        struct.pack(">hhhh8s68xl52x", 1, 0, 8, n + 1, name.ljust(8).encode(), 8 * n)
        for n, name in enumerate(["a", "b", "c", "label"])
    )
    values = np.column_stack([X, Y]).astype(int).ravel().tolist()
    floats = (bytes([0x42, v] if v > 15 else [0x41 * (v > 0), 16 * v]) + bytes(6) for v in values)
    path.write_bytes(
        header("LIBRARY")
        + stamp("SAS", "SASLIB")
        + header("MEMBER", "000000000000000001600000000140")
        + header("DSCRPTR")
        + stamp("SET", "SASDATA")
        + header("NAMESTR", "000000000400000000000000000000")
        + records(b"".join(names))
        + header("OBS")
        + records(b"".join(floats))
    )


WRITERS = {
    "PyTorch": lambda path: torch.save({"x": torch.tensor(X), "y": torch.tensor(Y)}, path),
    "a pickle that you trust, a dict": lambda path: pd.to_pickle({"x": X, "y": Y}, path),
    "a pickle that you trust, a DataFrame": FRAME.to_pickle,
    "MATLAB": lambda path: scipy.io.savemat(path, {"X": X, "y": Y}),
    "MATLAB 7.3": matlab_7_3,
    "HDF5": lambda path: hdf5(path, {"train/data": X, "train/labels": Y}),
    "TensorFlow": federated,
    "libsvm": libsvm,
    "SQLite": sqlite,
    "Stata": lambda path: FRAME.to_stata(path, write_index=False),
    "SAS": xport,
    "ORC": FRAME.to_orc,
    "NetCDF": lambda path: FRAME.to_xarray().to_netcdf(path, engine="h5netcdf"),
}


def rows(x, y):
    return np.column_stack([x, y]).tolist()


@pytest.mark.parametrize("kind", WRITERS)
def test_a_line_converts_its_format(kind, tmp_path, monkeypatch):
    assert len(LINES) == len(WRITERS)
    monkeypatch.chdir(tmp_path)
    WRITERS[kind](Path("a.file"))
    line = next(code for title, code in LINES.items() if title.startswith(kind))
    with warnings.catch_warnings(action="ignore", category=ResourceWarning):
        exec(line, {**MODULES, "a": "a.file"})
    (written,) = tmp_path.glob("b.*")
    owner = ["data.owner=owner"] if kind == "TensorFlow" else []
    data = loaded(f"data.file={written}", *owner)
    read = rows(data.train_x, data.train_y) + rows(data.test_x, data.test_y)
    assert sorted(read) == sorted(rows(X, Y))
    assert data.owner_names == ((*CLIENTS,) if owner else ())
