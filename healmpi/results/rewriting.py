"""Copies the rows of parts into a new part, of this schema version and for any nodes.

Resuming needs this for parts of earlier versions, and for another number of ranks. Rows that belong
to no node (hub groups, faults, hits by class) go to the part that has the first node of the old one.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np

from healmpi.results.hosting import as_index, heir
from healmpi.results.part_file import PartFile
from healmpi.results.parts import Part, open_part
from healmpi.results.rows import CycleRows, FaultRow, GroupRow
from healmpi.results.schema import CYCLE_COLUMNS, FAULT_COLUMNS, GROUP_COLUMNS, OF_ALL, SIMULATED
from healmpi.results.writer import Partition, PartWriter

BLOCK_ROWS = 64
"""Number of cycles that are in memory at a time."""


class Layout(NamedTuple):
    """What the rows of the new part are about.

    - nodes: its nodes
    - kinds: names of the message kinds; kinds that the old parts lack count 0
    - tested: number of test samples of each class, int [classes]
    - numbers: names of the numbers that the rule records; an edited rule can have others
    """

    nodes: Sequence[int]
    kinds: Sequence[str]
    tested: np.ndarray
    numbers: Sequence[str] = ()


def copy_rows(parts: Sequence[Part], writer: PartWriter, layout: Layout) -> None:
    """Append the committed rows of parts to a new part.

    - parts: by ascending rank, all that have one of the nodes; they have the same cycles

    Raises ResultsError, OSError, and the errors of integrity.FAULTS.
    """
    groups: dict[int, list[GroupRow]] = defaultdict(list)
    faults: dict[int, list[FaultRow]] = defaultdict(list)
    for part in parts:
        if heir(part.hosted) in layout.nodes:
            with open_part(part.path) as file:
                for group in _groups(file, part.committed):
                    groups[group.cycle].append(group)
                for fault in _faults(file, part.committed):
                    faults[fault.cycle].append(fault)
    count = parts[0].committed["cycles"]
    for start in range(0, count, BLOCK_ROWS):
        rows = slice(start, min(count, start + BLOCK_ROWS))
        # One file is open at a time, since a part can replace thousands.
        for row in _cycles([_block(part, rows, layout) for part in parts]):
            writer.append(row, groups[row.cycle], faults[row.cycle])


def partition_of(file: PartFile) -> Partition:
    """The partition of a part, as PartWriter needs it."""
    indices = np.split(file["partition/sample_indices"][:], file["partition/node_offsets"][1:-1])
    return indices, file["partition/label_counts"][:], file["partition/test_counts"][:]


class _Block(NamedTuple):
    """Some cycles of a part.

    - nodes: those of its nodes that the new part has
    - of_nodes: the columns of schema.CYCLE_COLUMNS, [cycles, nodes, ...]
    - of_all: columns with one value for each cycle
    - hits: int64 [cycles, classes]
    - views: cycle -> int32 [nodes, size of a view]
    """

    nodes: list[int]
    of_nodes: dict[str, np.ndarray]
    of_all: dict[str, np.ndarray]
    hits: np.ndarray
    views: dict[int, np.ndarray]


def _block(part: Part, rows: slice, layout: Layout) -> _Block:
    count, wanted = rows.stop - rows.start, set(layout.nodes)
    places = [place for place, node in enumerate(part.hosted) if node in wanted]
    nodes, mine = [part.hosted[place] for place in places], as_index(places)
    with open_part(part.path) as file:
        of_nodes = {}
        for one in CYCLE_COLUMNS if nodes else ():
            values = file[f"cycles/{one.name}"][rows, mine]
            if "kind" in one.dims:
                values = _by_kind(values, part.attrs["kinds"], layout.kinds)
            elif "number" in one.dims:
                values = _by_number(values, part.attrs["numbers"], layout.numbers)
            of_nodes[one.name] = values
        of_all = {name: file[f"cycles/{name}"][rows] for name in ("cycle", *OF_ALL)}
        hits = np.zeros((count, len(layout.tested)), np.int64)
        if heir(part.hosted) in wanted:
            # A correction can change the test set. The accuracies by class stay as they were.
            before = file["partition/test_counts"][:]
            hits = file["cycles/class_hits"][rows] * layout.tested // np.maximum(before, 1)
        recorded = file["overlay/cycle"][: part.committed["views"]]
        views = {
            int(recorded[at]): file["overlay/views"][at, mine] if nodes else np.zeros(0)
            for at in np.flatnonzero(np.isin(recorded, of_all["cycle"])).tolist()
        }
    return _Block(nodes, of_nodes, of_all, hits, views)


def _by_kind(values: np.ndarray, before: Sequence[str], kinds: Sequence[str]) -> np.ndarray:
    """Traffic [cycles, nodes, kinds] with other kinds. Raises ValueError if messages would be lost."""
    found = np.zeros((*values.shape[:2], len(kinds)), values.dtype)
    for place, name in enumerate(before):
        if name in kinds or values[:, :, place].any():
            found[:, :, kinds.index(name)] = values[:, :, place]
    return found


def _by_number(values: np.ndarray, before: Sequence[str], names: Sequence[str]) -> np.ndarray:
    """A rule's numbers [cycles, nodes, names] with other names; NaN for those that are new."""
    found = np.full((*values.shape[:2], len(names)), np.nan)
    for place, name in enumerate(names):
        if name in before:
            found[:, :, place] = values[:, :, before.index(name)]
    return found


def _cycles(blocks: Sequence[_Block]) -> Iterator[CycleRows]:
    """The rows of the same cycles of several parts, joined."""
    first, hits = blocks[0], sum(block.hits for block in blocks)
    some = [block for block in blocks if block.nodes]
    order = np.argsort([node for block in some for node in block.nodes])
    joined = {
        one.name: np.concatenate([block.of_nodes[one.name] for block in some], axis=1)[:, order]
        if some
        else np.zeros((len(first.hits), 0))
        for one in CYCLE_COLUMNS
    }
    for row, cycle in enumerate(first.of_all["cycle"].tolist()):
        columns: dict[str, Any] = {name: values[row] for name, values in joined.items()}
        simulated = {name: columns.pop(name) for name in SIMULATED}
        views = np.zeros((0, 0), np.int32) if cycle in first.views else None
        if some and views is not None:
            views = np.concatenate([block.views[cycle] for block in some])[order]
        yield CycleRows(
            **{name: values[row].item() for name, values in first.of_all.items()},
            class_hits=np.asarray(hits)[row],
            views=views,
            simulated=simulated,
            **columns,
        )


def _groups(file: PartFile, committed: Mapping[str, int]) -> Iterator[GroupRow]:
    count = committed["groups"]
    columns = {one.name: file[f"groups/{one.name}"][:count].tolist() for one in GROUP_COLUMNS}
    del columns["size"]
    lists = file.members(committed)
    distinct = {id(members): members for members in lists}
    tuples = {key: tuple(members.tolist()) for key, members in distinct.items()}
    for *values, members in zip(*columns.values(), lists, strict=True):
        yield GroupRow(**dict(zip(columns, values, strict=True)), members=tuples[id(members)])


def _faults(file: PartFile, committed: Mapping[str, int]) -> Iterator[FaultRow]:
    columns = [file[f"faults/{one.name}"][: committed["faults"]].tolist() for one in FAULT_COLUMNS]
    for cycle, tick, node, kind, detail in zip(*columns, strict=True):
        yield FaultRow(cycle, tick, node, kind.decode(), detail.decode())
