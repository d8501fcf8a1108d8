"""Reads the same rows of all parts, one block of cycles after another.

Parts with equally many nodes have rows of the same layout. They are unpacked together, since a job
can have so many parts that a call for each of their columns would take minutes.
"""

import itertools
from collections.abc import Iterator, Sequence

import numpy as np

from healmpi.results.joining import OfNodes
from healmpi.results.packing import pieces
from healmpi.results.parts import Part


def of_all_nodes(
    tables: Sequence[OfNodes], ranges: Sequence[tuple[int, int]]
) -> Iterator[list[np.ndarray]]:
    """For each range of rows, the block of each table: [rows, nodes, ...]. Raises OSError.

    - tables: they have the same kind of rows

    A list is emptied before the next one is made, so that only one is in memory.
    """
    hosting = sorted((part for part in tables[0].run.parts if part.count), key=_count)
    sets_of_alike = [list(alike) for _, alike in itertools.groupby(hosting, _count)]
    for start, stop in ranges:
        blocks = [table.empty(stop - start) for table in tables]
        for alike in sets_of_alike if any(block.size for block in blocks) else ():
            _fill(blocks, tables, alike, start)
        yield blocks
        blocks.clear()


def _count(part: Part) -> int:
    return part.count


def _fill(
    blocks: Sequence[np.ndarray], tables: Sequence[OfNodes], alike: Sequence[Part], start: int
) -> None:
    """Fill in the nodes of parts with equally many nodes. start: the first row of the blocks."""
    run, kind, count = tables[0].run, tables[0].column.in_parts, len(blocks[0])
    layout = run.file(alike[0]).layout(kind)
    for some in pieces(0, len(alike), count * layout.width):
        nodes = _index(alike[some])
        for rows in pieces(0, count, layout.width):
            stored = slice(start + rows.start, start + rows.stop)
            packed = np.stack([run.file(part).packed(kind, stored) for part in alike[some]], axis=1)
            for table, block in zip(tables, blocks, strict=True):
                if block.size:
                    values = layout.unpack(packed, table.path)
                    block[rows, nodes] = values.reshape(len(values), -1, *block.shape[2:])


def _index(parts: Sequence[Part]) -> slice | np.ndarray:
    """The nodes of parts, in their order: a slice, if they are consecutive."""
    nodes = np.fromiter(itertools.chain.from_iterable(part.hosted for part in parts), np.int64)
    return slice(nodes[0], nodes[-1] + 1) if (np.diff(nodes) == 1).all() else nodes
