"""Checks a merged file or a part against what the schema declares.

    check_attributes    the attributes and their types, and the hash of the configuration
    check_tables        the tables, their types and their shapes
    check_numbers       the range and order of all numbers

The last one reads everything, and is for data that no digest or checksum covers, as before schema
1.5. The checks look for damage. They do not stop somebody who crafts a file.

All raise Wrong for the first problem. Their argument `found` has the objects of a file by path, as
`integrity.plain_objects` returns them.
"""

import math
from collections.abc import Iterator, Mapping
from typing import Any, Protocol

import h5py
import numpy as np

from ..files.stored_options import hash_of
from . import integrity
from .integrity import PlainGroup, Wrong
from .packing import PackedColumn
from .schema import COMMITTED, GROUP_OUTCOMES, RANK_STATES, SIMULATED, STEPS, Attributes, Column


class Found(Protocol):
    def get(self, path: str, /) -> Any:
        """The object at a path such as 'cycles/loss'; None if there is none."""


def check_attributes(
    found: Found, root: dict[str, Any], declared: Attributes
) -> dict[str, dict[str, Any]]:
    """Returns the `plain_attributes` of the declared groups. root: those of the root."""
    groups = {"": root}
    for group, kinds in declared.items():
        if group not in groups:
            if not isinstance(found.get(group), h5py.Group | PlainGroup):
                raise Wrong(f"/{group}", "is missing or not a group")
            groups[group] = integrity.plain_attributes(found.get(group))
        for name, kind in kinds.items():
            value = groups[group].get(name)
            if not _is_of_kind(value, kind):
                raise Wrong(f"/{group}", f"attribute {name!r} cannot be {value!r:.60}")
    config = groups["config"]
    hashed = hash_of(config["json"])
    expected = config.get("hash", root.get("config_hash"))
    if hashed != expected:
        raise Wrong("/config", f"attribute 'json' has the hash {hashed}; expected {expected}")
    return groups


def _is_of_kind(value: Any, kind: type | range) -> bool:
    if isinstance(kind, range):
        return type(value) is int and value in kind
    if kind is str:
        return isinstance(value, str)
    are_texts = isinstance(value, tuple) and all(isinstance(one, str) for one in value)
    return are_texts and len(kind(value)) == len(value)


def check_tables(
    found: Found, columns: Mapping[str, Column], lengths: Mapping[str, int], growing: bool = False
) -> None:
    """Check the tables of `columns`, by path.

    - lengths: of the dimensions that follow from the attributes; any other must have the same
      length throughout its group
    - growing: whether this is a part, whose growing tables can have any number of rows
    """
    seen: dict[tuple[str, str], int] = {}
    for path, column in columns.items():
        table, place = found.get(path), f"/{path}"
        if not isinstance(table, (PackedColumn, h5py.Dataset, np.ndarray)):
            raise Wrong(place, "is missing")
        if not _has_type(table.dtype, np.dtype(column.dtype)):
            raise Wrong(place, f"contains {table.dtype}, not {np.dtype(column.dtype)}")
        if table.ndim != len(column.dims):
            raise Wrong(place, f"has {table.ndim} dimensions, not {len(column.dims)}")
        if not column.dims and not h5py.h5a.exists(found.get(path).id, b"unit"):
            raise Wrong(place, "has no unit")
        fixed = slice(1 if growing and column.in_parts in COMMITTED else 0, None)
        for dim, length in zip(column.dims[fixed], table.shape[fixed], strict=True):
            expected = lengths.get(dim, seen.setdefault((path.partition("/")[0], dim), length))
            if length != expected:
                raise Wrong(place, f"has a length of {length} along {dim}, not {expected}")


def _has_type(dtype: np.dtype, declared: np.dtype) -> bool:
    """Whether both are whole numbers, other numbers, or texts. Their sizes may differ."""
    return dtype.kind == declared.kind or {dtype.kind, declared.kind} in ({"i", "u"}, {"S", "O"})


_ROUNDING = 1e-3
"""Rounding can make a weighted mean of accuracies slightly larger than 1."""

_LONGEST_S = 1e12

_LIMITS = {
    "bool": (0, 1),
    "message": (0, math.inf),
    "B": (0, math.inf),
    "sample": (0, math.inf),
    "s": (-_LONGEST_S, _LONGEST_S),
}
"""Smallest and largest allowed value, by unit."""

_LIMITS_OF = {
    **dict.fromkeys(("accuracy", "averaged_accuracy", "own_accuracy", "class_accuracy", "backdoor_success"), (0.0, 1.0 + _ROUNDING)),
    **dict.fromkeys(SIMULATED, (-_LONGEST_S, _LONGEST_S)), "incarnation": (0, math.inf), "staleness": (-1, math.inf),
    **dict.fromkeys(STEPS, (-1, math.inf)), "consensus_distance": (0, math.inf),
    "private_steps": (-1, math.inf), "sampling_rate": (0.0, 1.0), "models_averaged": (-1, math.inf), "global_share": (0, math.inf),
    "outcome": (0, len(GROUP_OUTCOMES) - 1), "state": (0, len(RANK_STATES) - 1), "sample_indices": (0, math.inf),
}  # fmt: skip
"""Smallest and largest allowed value, by column. These take precedence over _LIMITS."""


def check_numbers(
    found: Found,
    columns: Mapping[str, Column],
    nodes: int,
    committed: Mapping[str, int] | None = None,
) -> None:
    """Check the tables of `columns`, which have passed `check_tables`.

    - nodes: number of nodes of the run
    - committed: for a part, the number of valid rows for each entry of COMMITTED
    """
    rows = {path: (committed or {}).get(one.in_parts) for path, one in columns.items()}
    for path, column in columns.items():
        table, count = found.get(path), rows[path]
        if count is not None and not 0 <= count <= len(table):
            why = f"records {count} rows for {path}, but that table has {len(table)}"
            raise Wrong("/committed", why)
        try:
            for block in _blocks(table, count):
                _check_block(path, column, block, nodes)
        except OSError as error:
            raise Wrong(f"/{path}", f"cannot be read ({integrity.first_line(error)})") from None

    def valid(path: str) -> np.ndarray:
        return np.asarray(found.get(path)[: rows[path]], np.int64)

    cycles = valid("cycles/cycle")
    if (np.diff(cycles) != 1).any():
        raise Wrong("/cycles/cycle", "does not increase in steps of 1")
    if (np.diff(valid("overlay/cycle")) <= 0).any():
        raise Wrong("/overlay/cycle", "does not ascend")
    for path in ("overlay/cycle", "faults/cycle") if len(cycles) else ():
        _within(path, valid(path), cycles[0], cycles[-1])
    _within("faults/node", valid("faults/node"), -1, nodes - 1)
    offsets, samples = valid("partition/node_offsets"), len(found.get("partition/sample_indices"))
    if offsets[0] != 0 or offsets[-1] != samples or (np.diff(offsets) < 0).any():
        raise Wrong("/partition/node_offsets", f"does not ascend from 0 to {samples}")
    sizes = valid("groups/size")
    if committed is None:
        _within("groups/size", sizes, 0, found.get("groups/members").shape[1])
        _check_blocks_of_nodes(valid("ranks/first_node"), valid("ranks/node_count"), nodes)
    elif "groups/members" in columns and sizes.sum() != committed["members"]:
        why = f"adds up to {sizes.sum()}, but groups/members has {committed['members']} entries"
        raise Wrong("/groups/size", why)


def _blocks(table: Any, count: int | None) -> Iterator[np.ndarray]:
    """The first `count` rows of a table, or all, a few at a time."""
    if not table.ndim:
        yield np.asarray(table[()])
        return
    stop = len(table) if count is None else count
    step = max(1, integrity.BLOCK_BYTES // integrity.row_bytes(table))
    for start in range(0, stop, step):
        yield table[start : min(stop, start + step)]


def _check_block(path: str, column: Column, block: np.ndarray, nodes: int) -> None:
    if column.unit == "text":
        texts = set(block.tolist())
        if column.is_scale and len(texts) < len(block):
            raise Wrong(f"/{path}", "contains a name twice")
        if path.startswith("faults/") and not all(map(integrity.is_utf8, texts)):
            raise Wrong(f"/{path}", "contains a string that is not UTF-8")
    elif limits := _LIMITS_OF.get(column.name, _LIMITS.get(column.unit)):
        may_be_nan = isinstance(column.missing, float) and math.isnan(column.missing)
        _within(path, block[~np.isnan(block)] if may_be_nan else block, *limits)
    elif column.unit == "node" and column.dims:
        _within(path, block, -1, nodes)


def _within(path: str, values: np.ndarray, low: float, high: float) -> None:
    if values.size and not low <= values.min() <= values.max() <= high:
        limits = f"at least {low}" if high == math.inf else f"{low} to {high}"
        why = f"contains numbers from {values.min()} to {values.max()}; expected {limits}"
        raise Wrong(f"/{path}", why)


def _check_blocks_of_nodes(first: np.ndarray, count: np.ndarray, nodes: int) -> None:
    starts = first[count > 0]
    ends = starts + count[count > 0]
    if (starts < 0).any() or (ends > nodes).any() or (starts[1:] < ends[:-1]).any():
        why = "and node_count do not assign a block of nodes to each rank"
        raise Wrong("/ranks/first_node", why)
