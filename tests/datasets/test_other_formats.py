"""A refusal names the format of a file. Its advice is run as it stands, and the result is read."""

from __future__ import annotations

import bz2
import gzip
import pickle
import re
import shlex
import shutil
import sqlite3
import struct
import subprocess
from contextlib import closing

import h5py
import numpy as np
import pytest
import torch
from support.datasets.image_files import cifar, configured, loaded, plain_images, stripes

from healmpi.datasets.other_formats.advice import what_is
from healmpi.runs.preparation import preview
from healmpi.settings import UsageError

Y = np.arange(40) % 2
X = np.random.default_rng(0).integers(0, 200, (40, 3)) * (np.arange(120).reshape(40, 3) % 5 > 0.0)
X = X.astype(np.float64)
IMAGES = stripes(40, 28)[0][:, 0]

ODD = """-it's "$(touch x)" ä"""
"""A name that a shell or Python would misread without quotes."""


def refusal(option: str) -> str:
    with pytest.raises(UsageError) as caught:
        preview(configured(option))
    return str(caught.value)


def follow(message: str, folder):
    """Run the command of a message in a folder, and load the data with the options that it names."""
    *commands, options = re.findall(r"`([^`]+)`", message)
    for command in commands:
        subprocess.run(command, shell=True, cwd=folder, check=True, timeout=280)
    assert not (folder / "x").exists()
    return loaded(*shlex.split(options)[1::2])


def rows(x, y) -> list:
    return sorted(np.column_stack([x.reshape(len(x), -1), y]).tolist())


def all_rows(data) -> list:
    return sorted(rows(data.train_x, data.train_y) + rows(data.test_x, data.test_y))


@pytest.fixture
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tmp_path


def frame():
    return pytest.importorskip("pandas").DataFrame(X, columns=[*"abc"]).assign(label=Y)


def hdf5(path, arrays, **options):
    with h5py.File(path, "w", **options) as file:
        file.update(arrays)


def matlab_7_3(path):
    hdf5(path, {"X": X.T, "y": Y[None]}, userblock_size=512)
    with path.open("r+b") as file:
        file.write(b"MATLAB 7.3 MAT-file")


def libsvm() -> bytes:
    lines = (
        f"{2 * y - 1:+} " + " ".join(f"{n}:{one:g}" for n, one in enumerate(x, 1) if one)
        for x, y in zip(X, Y, strict=True)
    )
    return "\n".join(["# two classes", *lines, ""]).encode()


def sqlite(path):
    with closing(sqlite3.connect(path)) as base:
        frame().to_sql("the 'samples'", base, index=False)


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


def netcdf(path, engine):
    pytest.importorskip("xarray")
    frame().to_xarray().to_netcdf(path, engine=engine)


def orc(path):
    pytest.importorskip("pyarrow")
    frame().to_orc(path)


def npz(path):
    with path.open("wb") as file:
        np.savez(file, x=X, y=Y)


TENSORS = {"x": torch.tensor(X), "y": torch.tensor(Y)}

CONVERTED = {
    "dict.pt": ("a PyTorch file", lambda path: torch.save(TENSORS, path)),
    "old.pth": (
        "a PyTorch file",
        lambda path: torch.save((*TENSORS.values(),), path, _use_new_zipfile_serialization=False),
    ),
    "pair.pkl.gz": ("a pickle", lambda path: path.write_bytes(gzip.compress(pickle.dumps((X, Y))))),
    "frame.pkl": ("a pickle of pandas", lambda path: frame().to_pickle(path)),
    "5.mat": (
        "a MATLAB file",
        lambda path: pytest.importorskip("scipy.io").savemat(path, {"X": X, "y": Y}),
    ),
    "7.mat": ("a MATLAB file", matlab_7_3),
    "h5": ("an HDF5 file", lambda path: hdf5(path, {"train/data": X, "train/labels": Y})),
    "svm": ("in libsvm format", lambda path: path.write_bytes(libsvm())),
    "bz2": ("in libsvm format", lambda path: path.write_bytes(bz2.compress(libsvm()))),
    "db": ("an SQLite database", sqlite),
    "114.dta": ("a Stata file", lambda path: frame().to_stata(path, write_index=False)),
    "118.dta": (
        "a Stata file",
        lambda path: frame().to_stata(path, write_index=False, version=118),
    ),
    "xpt": ("a SAS transport file", xport),
    "orc": ("an ORC file", orc),
    "3.nc": ("a NetCDF file", lambda path: netcdf(path, "scipy")),
    "4.nc": ("a NetCDF file", lambda path: netcdf(path, "h5netcdf")),
    "download": ("an npz file", npz),
}


@pytest.mark.parametrize("ending", CONVERTED)
def test_the_command_of_a_refusal_converts_the_file(here, ending):
    pytest.importorskip("pandas")
    what, write = CONVERTED[ending]
    write(path := here / f"{ODD}.{ending}")
    message = refusal(f"data.file={path}")
    assert re.search(f"it is {what}[;,]", message)
    assert all_rows(follow(message, here)) == rows(X, Y)


def test_the_clients_of_tensorflow_federated_become_owners(here):
    clients = {"f0": slice(0, 10), "f1": slice(10, 25), "f2": slice(25, 40)}
    arrays = {
        f"examples/{client}/{name}": array[part]
        for client, part in clients.items()
        for name, array in (("pixels", IMAGES), ("label", Y))
    }
    hdf5(here / "fed.h5", arrays)
    data = follow(refusal("data.file=fed.h5"), here)
    assert all_rows(data) == rows(IMAGES, Y) and data.owner_names == (*clients,)
    for x, owner in zip(data.train_x, data.owners, strict=True):
        assert (IMAGES[clients[data.owner_names[owner]]] == x).all(axis=(1, 2)).any()


@pytest.mark.parametrize("kind", ["zip", "tar", "gztar"])
def test_an_archive_of_images_is_unpacked_into_a_new_folder(here, kind):
    plain_images(here / "pets", "cat", "dog")
    path = shutil.make_archive(str(here / "pets"), kind, here, "pets")
    data = follow(refusal(f"data.file={path}"), here)
    assert data.labels == ("cat", "dog") and (here / "pets-2/pets/cat/0.png").exists()


def test_the_archive_of_cifar_is_unpacked(here):
    for name in ("data_batch_1.bin", "test_batch.bin"):
        cifar(here / "cifar-10-batches-bin" / name, *stripes(4))
    path = shutil.make_archive("cifar-10-binary", "gztar", here, "cifar-10-batches-bin")
    assert follow(refusal(f"data.file={path}"), here).name == "cifar"


def test_a_single_image_leads_to_its_folder(here):
    plain_images(here / ODD, "cat", "dog")
    assert follow(refusal(f"data.file={here / ODD}/cat/0.png"), here).labels == ("cat", "dog")


@pytest.mark.parametrize("parts", [("train", "t10k"), ("emnist-digits-train",)])
def test_idx_files_lead_to_their_reader_or_are_converted(here, parts):
    (here / "raw").mkdir()
    for part in parts:
        for name, array in (("images-idx3", IMAGES), ("labels-idx1", Y.astype(np.uint8))):
            head = struct.pack(f">{1 + array.ndim}I", 0x800 + array.ndim, *array.shape)
            (here / f"raw/{part}-{name}-ubyte.gz").write_bytes(
                gzip.compress(head + array.tobytes())
            )
    data = follow(refusal("data.folder=raw"), here)
    assert all_rows(data) == sorted(rows(IMAGES, Y) * len(parts))


NAMED = {
    "a.sav": (b"$FL2@(#) SPSS DATA FILE\0", "an SPSS file"),
    "a.xpt": (b"HEADER RECORD*******LIBV8   HEADER", "a SAS transport file of version 8"),
    "a.RData": (gzip.compress(b"RDX3\nX\n\0\0\0\3"), "a file of R"),
    "a.rds": (gzip.compress(b"X\n\0\0\0\3\0\4"), "a file of R"),
    "a.tfrecord-00000-of-00002": (b"\x10" + bytes(40), "a TFRecord file"),
    "a.avro": (b"Obj\x01\x04\x16avro.schema", "an Avro file"),
    "a.wav": (b"RIFF\x24\0\0\0WAVEfmt ", "an audio file"),
    "a.mp3": (b"\xff\xfb\x90\0", "an audio file"),
    "a.jpg": (b"\xff\xd8\xff\xe0\0\x10JFIF\0", "a single image"),
    "a.zip": (b"PK\x03\x04" + bytes(99), "an incomplete zip archive"),
    "a.h5": (b"\x89HDF\r\n\x1a\n\0", "an incomplete HDF5 file"),
    "a.csv": (b"\n\n<!DOCTYPE html>\n<p>1,2", "a web page"),
    **{
        f"lfs.{ending}": (b"version https://git-lfs.github.com/spec/v1\n", "a Git LFS pointer")
        for ending in ("csv", "npz", "parquet", "json")
    },
}


@pytest.mark.parametrize("name", NAMED)
def test_formats_that_no_installed_package_reads_are_named_without_a_command(here, name):
    content, what = NAMED[name]
    if name.endswith(".parquet"):
        pytest.importorskip("pyarrow")
    (here / name).write_bytes(content)
    message = refusal(f"data.file={name}")
    assert f" is {what}" in message and "`" not in message


@pytest.mark.parametrize("first", ["ORCID", "BMI", "CDF", "ID3", "PAR1", "GIF89a", "BZh"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_a_table_is_not_taken_for_the_format_that_it_begins_like(here, first, encoding):
    (here / "table.mat").write_text(f"{first},label\n1,a\n2,b\n", encoding)
    assert what_is(here / "table.mat") == ""


def test_a_pickle_is_not_loaded(here):
    (here / "a.pkl").write_bytes(b"\x80\x02cos\nmkdir\n(Vloaded\ntR.")
    assert "only if you trust it" in refusal("data.file=a.pkl")
    assert not (here / "loaded").exists()
