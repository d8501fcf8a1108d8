"""Check that runs that must be identical really are.

Runs with equal configuration, seed and versions must give the same bits, on any number of ranks and
with any MPI. All tables are compared except names, times and facts about ranks.
"""

from pathlib import Path
from typing import NamedTuple

import h5py
import numpy as np

from healmpi_analysis.records import Record
from healmpi_analysis.results.integrity import damage_of
from healmpi_analysis.source import open_merged, text

GROUPS = ("cycles", "overlay", "groups", "faults", "partition", "models")
NAMES_AND_TIMES = ("kind", "carries_model", "phase", "seconds")
BY_KIND = ("messages_out", "messages_in", "messages_dropped", "bytes_out", "bytes_in")
"""Tables whose last axis is the kind of message. The order of the kinds can differ between files."""

VERSIONS = ("healmpi", "torch", "numpy")
"""Versions on which the bits depend, if they are known."""

BLOCK_ROWS = 256

TEXT = np.dtype("S256")
"""Longer than any text in a table. Older files have texts of a fixed length, others do not."""


class Bits(NamedTuple):
    """The comparison of two files.

    - difference: the table with the earliest difference, and its cycle; '' if there is none
    - only_tables: tables that only one has, since versions may differ in their tables
    """

    difference: str
    only_tables: list[str]


def must_be_identical(a: Record, b: Record) -> bool:
    """Whether two merged runs agree in all that determines the bits, as far as it was recorded."""
    if any(run.path.is_dir() or not run.facts.complete for run in (a, b)):
        return False
    files = digests(a).keys() & digests(b).keys()
    return (
        a.facts.config == b.facts.config
        and all(a.facts.provenance.get(name) == b.facts.provenance.get(name) for name in VERSIONS)
        and all(digests(a)[name] == digests(b)[name] for name in files)
        and len(capabilities(a) | capabilities(b)) <= 1
    )


def digests(record: Record) -> dict[str, str]:
    """Return the SHA-256 of the user's files by their purpose: 'samples', 'rule' and others."""
    return {
        str(name).removesuffix("_sha256"): str(value)
        for name, value in record.facts.provenance.items()
        if str(name).endswith("_sha256") and value
    }


def capabilities(record: Record) -> set[str]:
    """Return the instruction sets of torch on all ranks, which may change the last bits."""
    return {str(name) for name in record.rank_table.get("cpu_capability", ()) if name}


def compare_bits(a: Record, b: Record) -> Bits:
    """Compare the tables that both runs have. Raises Damage."""
    with open_merged(a.path) as left, open_merged(b.path) as right:
        in_a = _tables(left)
        in_b = _tables(right)
        cycles = {name: _first_cycle(left, right, name) for name in in_a if name in in_b}
    only_tables = [f"A: table {name}" for name in in_a if name not in in_b]
    only_tables += [f"B: table {name}" for name in in_b if name not in in_a]
    differing = {name: cycle for name, cycle in cycles.items() if cycle is not None}
    name = min(differing, key=differing.__getitem__, default="")
    if name and differing[name] < np.inf:
        return Bits(f"{name} from cycle {differing[name]} on", only_tables)
    return Bits(name, only_tables)


def _tables(file: h5py.File) -> list[str]:
    names = [(group, name) for group in GROUPS for name in file.get(group, ())]
    places = [f"{group}/{name}" for group, name in names if name not in NAMES_AND_TIMES]
    return [place for place in places if isinstance(file[place], h5py.Dataset)]


def _first_cycle(left: h5py.File, right: h5py.File, name: str) -> float | None:
    """Return the first cycle in which a table differs between the files, or None if it is equal.

    Returns infinity if the type or shape differs, or if the differing table has no cycle axis.
    """
    group, _, table = name.partition("/")
    kinds = [kind for kind in _kinds(left) if kind in _kinds(right)] if table in BY_KIND else []
    if left[name].shape[:1] != right[name].shape[:1]:
        return np.inf
    rows = len(left[name]) if left[name].ndim else 1
    for start in range(0, rows, BLOCK_ROWS):
        ours, theirs = (_block(file[name], start, kinds) for file in (left, right))
        if ours.dtype != theirs.dtype or ours.shape != theirs.shape:
            return np.inf
        if ours.tobytes() != theirs.tobytes():
            row = next(at for at in range(len(ours)) if ours[at].tobytes() != theirs[at].tobytes())
            cycles = left.get(f"{group}/cycle", ())
            return int(cycles[start + row]) if len(cycles) == rows else np.inf
    return None


def _block(table: h5py.Dataset, start: int, kinds: list[str]) -> np.ndarray:
    """Read rows from `start` on. kinds: those to keep of the last axis, if any. Raises Damage."""
    with damage_of(Path(table.file.filename), table.name.strip("/")):
        block = np.atleast_1d(table[start : start + BLOCK_ROWS] if table.ndim else table[()])
        if table.dtype.hasobject or table.dtype.kind == "S":
            return block.astype(TEXT)
    return block[..., list(map(_kinds(table.file).index, kinds))] if kinds else block


def _kinds(file: h5py.File) -> list[str]:
    return [text(kind) for kind in file["cycles/kind"][:]]
