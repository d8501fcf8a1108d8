"""Check that runs that must be identical really are.

Runs with equal configuration, seed and versions must give the same bits, on any number of ranks and
with any MPI. All tables are compared except names, times and facts about ranks.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import h5py
import numpy as np

from healmpi_analysis.errors import Damage
from healmpi_analysis.records import Record
from healmpi_analysis.results.integrity import damage_of
from healmpi_analysis.source import open_merged, text

GROUPS = ("cycles", "overlay", "groups", "faults", "partition", "models")
NAMES_AND_TIMES = ("kind", "carries_model", "phase", "seconds")
BY_KIND = ("messages_out", "messages_in", "messages_dropped", "bytes_out", "bytes_in")
"""Tables whose last axis is the kind of message. The order of the kinds can differ between files."""

VERSIONS = ("healmpi", "torch", "numpy")
"""Versions on which the bits depend, if they are known."""

DIGEST = "_sha256"
"""Suffix of the names in /provenance that contain a SHA-256 digest."""

CAPABILITY = "cpu_capability"
"""Column of /ranks with the instruction set that torch uses. A different instruction set may change
the last bits of the results."""

BLOCK_ROWS = 256

TEXT = np.dtype("S256")
"""Longer than any text in a table."""


@dataclass(slots=True)
class Result:
    """The comparison of pairs of runs that must be identical.

    - identical: number of identical pairs
    - differing: a sentence about each other pair
    - only_a, only_b: tables that only one side has, in order
    - damaged: a sentence about each damaged file of B
    """

    identical: int = 0
    differing: list[str] = field(default_factory=list)
    only_a: dict[str, None] = field(default_factory=dict)
    only_b: dict[str, None] = field(default_factory=dict)
    damaged: list[str] = field(default_factory=list)


def compare_pairs(pairs: Iterable[tuple[Record, Record]]) -> Result:
    """Compare the merged files of each pair, table by table.

    Only the tables that both files have are compared, since versions may differ in their tables.
    Raises AnalysisError if a file of A is damaged.

    pairs: (run of A, run of B). Pairs that need not be identical are ignored.
    """
    result = Result()
    for a, b in pairs:
        if a.path.is_dir() or b.path.is_dir() or not must_be_identical(a, b):
            continue
        try:
            with open_merged(a.path) as left, open_merged(b.path) as right:
                tables, others = _tables(left), _tables(right)
                common = [name for name in tables if name in others]
                where = _first_difference(left, right, common)
        except Damage as error:
            if error.path != b.path:
                raise
            result.damaged.append(str(error))
            continue
        result.only_a |= dict.fromkeys(name for name in tables if name not in others)
        result.only_b |= dict.fromkeys(name for name in others if name not in tables)
        if where:
            result.differing.append(
                f"{a.path} and {b.path}: the same configuration, seed and versions, but different "
                f"results; the first difference is in {where}"
            )
        else:
            result.identical += 1
    return result


def must_be_identical(a: Record, b: Record) -> bool:
    """Whether the runs agree in everything that determines the bits, as far as it was recorded."""
    if a.facts.config != b.facts.config or not (a.facts.complete and b.facts.complete):
        return False
    versions = [[record.facts.provenance.get(name) for name in VERSIONS] for record in (a, b)]
    left, right = digests(a), digests(b)
    same_files = all(left[name] == right[name] for name in left.keys() & right.keys())
    return versions[0] == versions[1] and same_files and len(capabilities(a) | capabilities(b)) <= 1


def digests(record: Record) -> dict[str, str]:
    """Return the SHA-256 of the user's files by their purpose: 'samples', 'rule' and others."""
    return {
        str(name).removesuffix(DIGEST): str(value)
        for name, value in record.facts.provenance.items()
        if str(name).endswith(DIGEST) and value
    }


def capabilities(record: Record) -> set[str]:
    """Return the CPU capabilities of all ranks; empty if unknown."""
    return {str(one) for one in record.rank_table.get(CAPABILITY, ()) if one}


def _tables(file: h5py.File) -> list[str]:
    names = [(group, name) for group in GROUPS for name in file.get(group, ())]
    places = [f"{group}/{name}" for group, name in names if name not in NAMES_AND_TIMES]
    return [place for place in places if isinstance(file[place], h5py.Dataset)]


def _first_difference(left: h5py.File, right: h5py.File, names: Sequence[str]) -> str:
    """Return the table with the earliest difference and its cycle; '' if there is none."""
    found = [
        (_where(left, right, name), GROUPS.index(name.partition("/")[0]), name) for name in names
    ]
    first, _, name = min((one for one in found if one[0] is not None), default=(None, 0, ""))
    return name if first in (None, np.inf) else f"{name} from cycle {first} on"


def _where(left: h5py.File, right: h5py.File, name: str) -> float | None:
    """Return the first cycle in which a table differs between the files, or None if it is equal.

    Returns infinity if the type or shape differs, or if the differing table has no cycle axis.
    """
    one, other = left[name], right[name]
    by_kind = name.partition("/")[2] in BY_KIND
    if (
        _type(one) != _type(other)
        or one.shape[:2] != other.shape[:2]
        or (not by_kind and one.shape != other.shape)
    ):
        return np.inf
    if not one.ndim:
        pieces = [_piece(table, (), []) for table in (one, other)]
        return np.inf if pieces[0].tobytes() != pieces[1].tobytes() else None
    columns = _columns(left, right) if by_kind else ([], [])
    for start in range(0, len(one), BLOCK_ROWS):
        rows = slice(start, start + BLOCK_ROWS)
        pieces = [
            _piece(table, rows, places) for table, places in zip((one, other), columns, strict=True)
        ]
        if pieces[0].tobytes() != pieces[1].tobytes():
            return _cycle(left, name, start + _first_row(*pieces))
    return None


def _type(table: h5py.Dataset) -> np.dtype:
    """Return the dtype for comparison.

    Texts have a fixed length up to schema 1.3 and a variable one later.
    """
    return TEXT if table.dtype.hasobject or table.dtype.kind == "S" else table.dtype


def _piece(table: h5py.Dataset, rows: slice | tuple[()], columns: list[int]) -> np.ndarray:
    """Read some or all rows, with texts padded to one length.

    columns: indices along the last axis; empty: all. Raises Damage.
    """
    with damage_of(Path(table.file.filename), table.name.strip("/")):
        block = np.asarray(table[rows]).astype(_type(table), copy=False)
    return np.ascontiguousarray(block[..., columns] if columns else block)


def _first_row(one: np.ndarray, other: np.ndarray) -> int:
    rows = enumerate(zip(one, other, strict=True))
    return next((row for row, (a, b) in rows if a.tobytes() != b.tobytes()), 0)


def _cycle(file: h5py.File, name: str, row: int) -> float:
    """Return the cycle of a row, or infinity if its group has no cycles."""
    scale = file.get(f"{name.partition('/')[0]}/cycle")
    return int(scale[row]) if scale is not None and len(scale) == len(file[name]) else np.inf


def _columns(left: h5py.File, right: h5py.File) -> tuple[list[int], list[int]]:
    """Return the indices of the common message kinds. Their order can differ between files."""
    kinds = [[text(kind) for kind in file["cycles/kind"][:]] for file in (left, right)]
    common = [kind for kind in kinds[0] if kind in kinds[1]]
    return [kinds[0].index(kind) for kind in common], [kinds[1].index(kind) for kind in common]
