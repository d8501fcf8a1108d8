"""Files in formats that healmpi does not read are refused, and tables are not taken for them."""

import bz2
import gzip
import pickle
import sqlite3
from contextlib import closing

import h5py
import numpy as np
import pytest
import torch
from support.datasets.csv_variants import rows_of
from support.datasets.image_files import configured, loaded

from healmpi.runs.preparation import preview
from healmpi.settings import UsageError

pytestmark = pytest.mark.usefixtures("here")

Y = np.arange(40) % 2
X = np.random.default_rng(0).integers(0, 200, (40, 3)).astype(float)
LIBSVM = b"# two classes\n" + b"+1 1:0.5 3:2\n-1 2:1 3:4\n" * 20


def refusal(option: str) -> str:
    with pytest.raises(UsageError) as caught:
        preview(configured(option))
    return str(caught.value)


def hdf5(path):
    with h5py.File(path, "w") as file:
        file.update({"x": X, "y": Y})


def sqlite(path):
    with closing(sqlite3.connect(path)) as base:
        base.execute("create table samples (a, label)")


WRITTEN = {
    "a.pt": lambda path: torch.save({"x": torch.tensor(X), "y": torch.tensor(Y)}, path),
    "a.mat": lambda path: pytest.importorskip("scipy.io").savemat(path, {"X": X, "y": Y}),
    "a.h5": hdf5,
    "a.db": sqlite,
}

CONTENTS = {
    "a.pkl.gz": gzip.compress(pickle.dumps((X, Y))),
    "a.svm": LIBSVM,
    "a.bz2": bz2.compress(LIBSVM),
    "a.sav": b"$FL2@(#) SPSS DATA FILE\0",
    "a.RData": gzip.compress(b"RDX3\nX\n\0\0\0\3"),
    "a.rds": gzip.compress(b"X\n\0\0\0\3\0\4"),
    "a.tfrecord-00000-of-00002": b"\x10" + bytes(40),
    "a.avro": b"Obj\x01\x04\x16avro.schema",
    "a.wav": b"RIFF\x24\0\0\0WAVEfmt ",
    "a.jpg": b"\xff\xd8\xff\xe0\0\x10JFIF\0",
}


@pytest.mark.parametrize("name", [*WRITTEN, *CONTENTS])
def test_the_refusal_of_another_format_leads_to_the_manual(here, name):
    if name in WRITTEN:
        WRITTEN[name](here / name)
    else:
        (here / name).write_bytes(CONTENTS[name])
    assert 'docs/data.md under "Other formats"' in refusal(f"data.file={name}")


@pytest.mark.parametrize(
    ("content", "what"),
    [
        (b"\n\n<!DOCTYPE html>\n<p>1,2", "a web page"),
        (b"version https://git-lfs.github.com/spec/v1\n", "a Git LFS pointer"),
    ],
)
@pytest.mark.parametrize("name", ["a.csv", "a.parquet"])
def test_a_download_that_is_not_the_data_is_named(here, name, content, what):
    (here / name).write_bytes(content)
    assert f"it is {what}" in refusal(f"data.file={name}")


@pytest.mark.parametrize("first", ["ORCID", "BMI", "CDF", "ID3", "PAR1", "GIF89a", "BZh"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_a_table_is_not_taken_for_the_format_that_it_begins_like(here, first, encoding):
    (here / "table.mat").write_text(f"{first},label\n1,a\n2,b\n", encoding)
    assert rows_of(loaded("data.file=table.mat")) == [(1, 0), (2, 1)]


def test_a_pickle_is_not_loaded(here):
    (here / "a.pkl").write_bytes(b"\x80\x02cos\nmkdir\n(Vloaded\ntR.")
    assert "Other formats" in refusal("data.file=a.pkl")
    assert not (here / "loaded").exists()
