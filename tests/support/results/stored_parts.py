"""Reads and changes stored parts with h5py alone, and gives them the form of earlier releases."""

from __future__ import annotations

import itertools
import json
import math
import zlib
from pathlib import Path
from typing import Any

import h5py
import numpy as np

from healmpi.results.integrity import digest
from healmpi.results.part_integrity import END_DIGEST, chain_again, end_digest
from healmpi.results.schema import COMMITTED


def texts(file: h5py.File, name: str) -> dict[str, Any]:
    """Return the JSON of the dataset `start` or `end`."""
    own, _, common = file[name][:].tobytes().partition(b"\n")
    return json.loads(own) | (json.loads(zlib.decompress(common)) if common else {})


def set_text(part: Path, name: str, group: str, **values: Any) -> None:
    """Change members of the dataset `start` or `end`."""
    with h5py.File(part, "r+") as file:
        found = texts(file, name)
        found[group] |= values
        common = {key: found.pop(key) for key in ("config", "provenance") if key in found}
        stored = json.dumps(found).encode()
        stored += b"\n" + zlib.compress(json.dumps(common).encode()) if common else b""
        del file[name]
        file[name] = np.frombuffer(stored, np.uint8)


def _unpacked(file: h5py.File) -> dict[str, np.ndarray]:
    """Return each packed table as an array of records, whose fields have the paths as names."""
    found = {}
    for kind, text in texts(file, "start")["columns"].items():
        fields = [
            (path, dtype, () if shape == "scalar" else tuple(map(int, shape.split("x"))))
            for path, dtype, shape in map(str.split, text.splitlines())
        ]
        name = f"rows_of_{kind}" if kind in COMMITTED else kind
        found[name] = np.frombuffer(bytearray(file[name][:].tobytes()), fields)
    return found


def columns(file: h5py.File) -> dict[str, np.ndarray]:
    """Return all columns by path, with the rows that are not valid."""
    found = {
        path: records[path][0] if name == "partition" else records[path]
        for name, records in _unpacked(file).items()
        for path in records.dtype.names
    }
    if "end" in file:
        found["models/sha256"] = np.array(texts(file, "end")["models"]["sha256"], "S64")
    if "models" in file:
        found["models/parameters"] = file["models/parameters"][:]
    return found


def add_to(part: Path, path: str, where: Any, change: Any = 1) -> None:
    """Add to values of a packed column. The digests stay as they are."""
    with h5py.File(part, "r+") as file:
        for name, records in _unpacked(file).items():
            if path in records.dtype.names:
                (records[path][0] if name == "partition" else records[path])[where] += change
                file[name][...] = records.view(np.uint8).reshape(file[name].shape)
                return
    raise KeyError(path)


def spread(part: Path) -> Path:
    """Store a part as all releases up to 0.7 did, with a dataset for each column."""
    with h5py.File(part) as file:
        tables = columns(file) | {name: file[name][:] for name in ("flushes", "committed")}
        start, root = texts(file, "start"), dict(file.attrs)
        end = texts(file, "end") if "end" in file else {"root": {}}
    _write_out_members(tables)
    groups = {"/": start["root"] | end["root"] | root}
    groups |= {name: start[name] for name in ("config", "provenance")}
    groups |= {"facts": end["facts"]} if "facts" in end else {}
    with h5py.File(part, "w") as file:
        for name, attributes in groups.items():
            for key, value in attributes.items():
                stored = np.array(value, h5py.string_dtype()) if isinstance(value, list) else value
                file.require_group(name).attrs[key] = stored
        for path, values in tables.items():
            grows = not path.startswith(("partition/", "models/", "committed"))
            row = values.shape[1:]
            chunks = (max(1, 32 // math.prod(row)), *row)
            how = {"chunks": chunks, "maxshape": (None, *row)} if grows else {}
            file.create_dataset(path, data=values, **how)
    seal(part)
    return part


def _write_out_members(tables: dict[str, np.ndarray]) -> None:
    """Replace each reference to an earlier list of members by that list."""
    groups, members = COMMITTED.index("groups"), COMMITTED.index("members")
    sizes = tables["groups/size"][: tables["committed"][groups]]
    stored, lists = iter(tables["groups/members"].tolist()), []
    for size in sizes:
        first = next(stored)
        lists.append(lists[first] if first < 0 else [first, *itertools.islice(stored, size - 1)])
    tables["groups/members"] = np.array([*itertools.chain(*lists)], np.int32)
    tables["flushes"][:, members] = np.cumsum([0, *sizes])[tables["flushes"][:, groups]]


def seal(part: Path) -> None:
    """Compute valid digests for the changed content."""
    with h5py.File(part, "r+") as file:
        chain_again(file, int(file["flushes"][:].any(axis=1).sum()) - 1)
        if END_DIGEST in file.attrs:
            at_end = ("end", "models/sha256", "models/parameters")
            digests = {path: digest(file[path]) for path in at_end if path in file}
            file.attrs[END_DIGEST] = np.bytes_(end_digest(file, file["committed"][:], digests))
