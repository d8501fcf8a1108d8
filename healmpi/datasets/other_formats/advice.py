"""Names the format of a file that a reader cannot take, and says how to convert it.

A command is given only if the packages of healmpi and its extras can do the work. It gets the
files as arguments, so no name becomes code. It writes a new file into the current folder.
"""

from __future__ import annotations

import contextlib
import importlib.util
import itertools
import os
import re
import shlex
import sqlite3
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from healmpi.datasets.images.layout import is_image_folder
from healmpi.files.text_tables.recognition import IN_WORDS, format_of
from healmpi.settings import installing

_IN_WORDS = {
    **IN_WORDS,
    "avro": "an Avro file; export its records as JSON Lines or Parquet",
    "tfrecord": "a TFRecord file; read it with TensorFlow, and save its samples with numpy.savez",
    "safetensors": "a safetensors file; if it has the weights of a model, name it in model.start",
    "image": "a single image; put the images into a folder for each class, and name the folder "
    "above these in data.folder",
    "scan": "a DICOM or NIfTI scan; save the scans as PNG files, in a folder for each class",
    "audio": "an audio file; save features of all recordings, such as spectrograms, and their "
    "labels with numpy.savez(FILE, x=..., y=...)",
    "video": "a video; save its frames as images, in a folder for each class",
}
"""Formats for which there is no command."""

_BY_ENDING = {
    "parquet": ("a Parquet file", ".parquet"),
    "arrow": ("an Arrow file", ".arrow"),
    "xlsx": ("an Excel workbook", ".xlsx"),
    "xls": ("an Excel workbook", ".xls"),
    "ods": ("an OpenDocument workbook", ".ods"),
    "npz": ("an npz file", ".npz"),
    "npy": ("a numpy array", ".npy"),
    "json": ("a JSON file", ".json"),
}
"""Formats that are read if the file has the right ending."""


class _Conversion(NamedTuple):
    """A Python program that reads the file `a` and writes `b`, whose name has this ending."""

    what: str
    ending: str
    modules: str
    code: str
    condition: str = ""


def _table(what: str, frame: str, modules: str = "pandas", condition: str = "") -> _Conversion:
    return _Conversion(what, ".csv", modules, f"{frame}.to_csv(b, index=False)", condition)


_SAVE = "numpy.savez(b, **d) if isinstance(d, dict) else numpy.savez(b, *d)"
_UNTRUSTED = "loading a pickle can run code, so only if you trust it, "

_CONVERSIONS = {
    "torch": _Conversion(
        "a PyTorch file",
        ".npz",
        "numpy, torch",
        f'd = torch.load(a, "cpu", weights_only=True); {_SAVE}',
        "if it has a dict or a pair of tensors, ",
    ),
    "pickled tensors": _Conversion(
        "a PyTorch file",
        ".npz",
        "numpy, torch",
        f'd = torch.load(a, "cpu", weights_only=False); {_SAVE}',
        f"{_UNTRUSTED}and if it has a dict or a pair of tensors, ",
    ),
    "pickle": _Conversion(
        "a pickle",
        ".npz",
        "numpy, pickle",
        f'd = pickle.load(open(a, "rb"), encoding="latin1"); {_SAVE}',
        f"{_UNTRUSTED}and if it has a dict or a pair of arrays, ",
    ),
    "pickled table": _table("a pickle of pandas", "pandas.read_pickle(a)", condition=_UNTRUSTED),
    "matlab": _Conversion(
        "a MATLAB file",
        ".npz",
        "numpy, scipy.io",
        'numpy.savez(b, **{k: v for k, v in scipy.io.loadmat(a).items() if k[0] != "_"})',
    ),
    "matlab 7.3": _Conversion(
        "a MATLAB file",
        ".npz",
        "h5py, numpy",
        'numpy.savez(b, **{k: v[()].T for k, v in h5py.File(a).items() if k[0] != "#"})',
    ),
    "hdf5": _Conversion(
        "an HDF5 file",
        ".npz",
        "h5py, numpy",
        'f = h5py.File(a); n = []; f.visit(n.append); numpy.savez(b, **{k.replace("/", "_"): '
        "f[k][()] for k in n if isinstance(f[k], h5py.Dataset)})",
    ),
    "federated": _Conversion(
        "an HDF5 file of TensorFlow Federated",
        ".npz",
        "h5py, numpy",
        'g = h5py.File(a)["examples"]; x, y = (numpy.concatenate([u[k][()] for u in g.values()]) '
        'for k in (c, "label")); numpy.savez(b, x=x, y=y, '
        'owner=[n for n in g for _ in range(len(g[n]["label"]))])',
    ),
    "libsvm": _Conversion(
        "in libsvm format",
        ".npz",
        "numpy, pandas",
        'r = [w for s in open(a) if (w := s.split("#")[0].split())]; x = pandas.DataFrame('
        '{int(k): float(v) for k, v in (p.split(":") for p in w[1:]) if k != "qid"} for w in r); '
        "numpy.savez(b, x=x.sort_index(axis=1).fillna(0), y=[float(w[0]) for w in r])",
    ),
    "idx": _Conversion(
        "one of a pair of idx files",
        ".npz",
        "gzip, numpy",
        'x, y = (numpy.frombuffer((gzip.open if f.endswith(".gz") else open)(f, "rb").read(), "u1") '
        'for f in (a, c)); numpy.savez(b, x=x[16:].reshape(x[4:16].view(">u4")), y=y[8:])',
    ),
    "sqlite": _table(
        "an SQLite database", "pandas.read_sql(c, sqlite3.connect(a))", "pandas, sqlite3"
    ),
    "stata": _table("a Stata file", "pandas.read_stata(a)"),
    "sas": _table("a SAS file", 'pandas.read_sas(a, format="sas7bdat", encoding="latin1")'),
    # pandas reads the zero of this format as 2**-260.
    "xport": _table(
        "a SAS transport file",
        'pandas.read_sas(a, format="xport", encoding="latin1").replace(2**-260, 0)',
    ),
    "orc": _table("an ORC file", "pyarrow.orc.read_table(a).to_pandas()", "pandas, pyarrow.orc"),
    "netcdf": _table("a NetCDF file", "xarray.open_dataset(a).to_dataframe()", "xarray"),
}

_EXTRAS = {"pandas": "analysis", "scipy": "analysis", "xarray": "analysis", "pyarrow": "tables"}


def what_is(path: Path) -> str:
    """The format of a file, and what to do, to follow "it is"; '' for text and unknown formats."""
    kind, packer = format_of(path)
    path = path.absolute()
    if kind in ("tar", "zip") and (kind == "tar" or not packer):
        folder = _new(path, "")
        safely = ["--filter", "data"] if kind == "tar" else []
        command = shlex.join(
            [sys.executable, "-m", f"{kind}file", *safely, "-e", str(path), folder]
        )
        return f"a {kind} archive; unpack it with `{command}`, and {_then(f'folder={folder}')}"
    if kind == "image" and (folder := _folder_of_classes(path)):
        return f"a single image; to read all images, {_then(f'folder={folder}')}"
    if not kind or kind in _IN_WORDS:
        return _IN_WORDS.get(kind, "")
    if kind == "idx":
        return _idx(path)
    if kind in _BY_ENDING:
        what, ending = _BY_ENDING[kind]
        new = _new(path, ending)
        copy = shlex.join([packer, "-dc", str(path)] if packer else ["cat", str(path)])
        return (
            f"{what}, which is read if data.dataset is 'auto' and its name ends in {ending}; copy "
            f"it with `{copy} > {shlex.quote(new)}`, and {_then(f'file={new}')}"
        )
    if packer:
        plain = _new(path, ".unpacked")
        first = f"{shlex.join([packer, '-dc', str(path)])} > {shlex.quote(plain)}"
        if kind in ("zip", "hdf5", "sqlite"):  # the advice depends on their content
            return f"compressed; unpack it with `{first}`, and {_then(f'file={plain}')}"
        return _converting(_CONVERSIONS[kind], Path(plain), first=f"{first} && ")
    if kind == "sqlite":
        return _sqlite(path)
    return _hdf5(path) if kind == "hdf5" else _converting(_CONVERSIONS[kind], path)


def _converting(
    conversion: _Conversion,
    path: Path,
    third: str = "",
    options: Sequence[str] = (),
    first: str = "",
) -> str:
    """The advice to run a conversion.

    - third: the value of `c` in its code
    - options: further options of the section data that the new file needs
    - first: the beginning of the command
    """
    new = _new(path, conversion.ending)
    variables = "a, b, c" if third else "a, b"
    arguments = [str(path), new, third] if third else [str(path), new]
    code = f"import sys, {conversion.modules}; {variables} = sys.argv[1:]; {conversion.code}"
    command = first + shlex.join([sys.executable, "-c", code, *arguments])
    missing = [
        f". The command needs {package}; {installing(extra)}"
        for package, extra in _EXTRAS.items()
        if package in conversion.modules and not importlib.util.find_spec(package)
    ]
    then = _then(f"file={new}", *options)
    return f"{conversion.what}; {conversion.condition}convert it with `{command}`, and {then}{''.join(missing)}"


def _then(*options: str) -> str:
    words = itertools.chain.from_iterable(("--set", f"data.{option}") for option in options)
    return f"use `{shlex.join(words)}` instead"


def _new(path: Path, ending: str) -> str:
    """A name like that of the file, which is free in the current folder and needs no quotes."""
    stem = re.sub(r"[^\w-]+", "_", path.name.split(".")[0], flags=re.ASCII).strip("_-") or "data"
    numbered = (f"./{stem}-{number}{ending}" for number in itertools.count(2))
    names = itertools.chain([f"./{stem}{ending}"], numbered)
    return next(name for name in names if not os.path.lexists(name))


def _folder_of_classes(image: Path) -> str:
    """The folder above that of an image, if several of its folders have such files; else ''."""
    above = image.parent.parent
    with contextlib.suppress(OSError):
        others = (path for path in above.glob(f"*/*{image.suffix}") if path.parent != image.parent)
        if next(others, None) and is_image_folder(above):
            return str(above.parent if above.name in ("train", "test", "val") else above)
    return ""


def _idx(path: Path) -> str:
    kind_and_axes = re.compile(r"(?:images|labels)(?P<idx>[.-]idx)\d")
    images = path.with_name(kind_and_axes.sub(r"images\g<idx>3", path.name))
    labels = path.with_name(kind_and_axes.sub(r"labels\g<idx>1", path.name))
    like_mnist = path.parent.glob("t[r1][a0][ik]*-*[.-]idx[13]-ubyte*")
    if len({file.name[: len("train-images")] for file in like_mnist}) == 4:
        both = _then("dataset=mnist", f"folder={path.parent}")
        return f"one of MNIST's four idx files; {both}, or 'fashion-mnist' if it is that"
    if images == labels or not (images.is_file() and labels.is_file()):
        return (
            "an idx file; it needs its partner: NAME-images-idx3-ubyte and NAME-labels-idx1-ubyte"
        )
    return _converting(_CONVERSIONS["idx"], images, str(labels))


def _sqlite(path: Path) -> str:
    query = "select name from sqlite_master where type = 'table' and name not like 'sqlite_%'"
    try:
        with contextlib.closing(sqlite3.connect(f"{path.as_uri()}?immutable=1", uri=True)) as base:
            first, *others = (name for (name,) in base.execute(query))
    except sqlite3.Error, ValueError:
        return "an SQLite database without a readable table"
    conversion = _CONVERSIONS["sqlite"]
    quoted = first.replace('"', '""')
    what = (
        f"{conversion.what} with the tables {', '.join([first, *others])}"
        if others
        else conversion.what
    )
    return _converting(conversion._replace(what=what), path, f'select * from "{quoted}"')


def _hdf5(path: Path) -> str:
    import h5py

    try:
        with h5py.File(path, "r") as file:
            users = file.get("examples")
            user = next(iter(users.values()), None) if isinstance(users, h5py.Group) else None
            arrays = {*user} if isinstance(user, h5py.Group) else set()
    except OSError, KeyError:
        return "an incomplete HDF5 file; download or copy it again"
    if not arrays:
        return _converting(_CONVERSIONS["hdf5"], path)
    conversion = _CONVERSIONS["federated"]
    samples = sorted(arrays & {"pixels", "image", "x"})
    if "label" not in arrays or not samples:
        return f"{conversion.what}; save the {', '.join(sorted(arrays))} of each client in a file of its own"
    return _converting(conversion, path, samples[0], ("owner=owner", "partition=natural"))
