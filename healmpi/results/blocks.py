"""Reads the same rows of all parts, one block of cycles after another.

A part has all cycles of few nodes, and a block of the merged file few cycles of all nodes. More
parts make more blocks. If each block opened each part again, the time would grow with the square of
the parts. So their rows are first copied, part by part, into a nameless file beside the results.
"""

from __future__ import annotations

import math
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import h5py
import numpy as np

from healmpi.results import parts
from healmpi.results.integrity import member_of
from healmpi.results.parts import Run

SPARE = 2
"""The rows are copied only if the disk has this many times their size left."""


def of_all_nodes(
    run: Run,
    tables: Sequence[h5py.Dataset],
    missing: Sequence[object],
    ranges: Sequence[tuple[int, int]],
) -> Iterator[list[np.ndarray]]:
    """For each range of rows, the block of each table: [rows, nodes, ...]. Raises OSError.

    - tables: of the merged file; the parts have them under the same names
    - missing: for each table, the value of nodes whose part is lost

    A list is emptied before the next one is made, so that only one is in memory.
    """
    names = [table.name for table in tables]
    folder, size = Path(tables[0].file.filename).parent, sum(table.nbytes for table in tables)
    inner = [table.shape[2:] for table in tables]
    used = [number for number, shape in enumerate(inner) if math.prod(shape)]

    def empty(rows: int) -> list[np.ndarray]:
        return [
            np.full((rows, *table.shape[1:]), value, table.dtype)
            for table, value in zip(tables, missing, strict=True)
        ]

    sources = run.with_nodes
    are_many = len(ranges) > 1 and len(sources) > parts.MOST_OPEN
    if not are_many or shutil.disk_usage(folder).free < SPARE * size:
        for start, stop in ranges:
            blocks = empty(stop - start)
            for part in sources:
                file = run.file(part)
                for at in used:
                    blocks[at][:, part.nodes] = member_of(file, names[at])[start:stop]
            yield blocks
            blocks.clear()
        return

    # The copy has a piece for each range and part, in this order, so it is read from start to end.
    kinds = [table.dtype for table in tables]
    cell_bytes = sum(math.prod(inner[at]) * kinds[at].itemsize for at in used)
    hosted, before = sum(part.count for part in sources), 0
    with tempfile.TemporaryFile(dir=folder) as copy:
        for part in sources:
            file = run.file(part)
            opened = [member_of(file, names[at]) for at in used]
            for start, stop in ranges:
                copy.seek(cell_bytes * (start * hosted + (stop - start) * before))
                for table in opened:
                    copy.write(table[start:stop].data)
            before += part.count
        copy.seek(0)
        for start, stop in ranges:
            blocks = empty(stop - start)
            for part in sources:
                for at in used:
                    shape = stop - start, part.count, *inner[at]
                    piece = copy.read(math.prod(shape) * kinds[at].itemsize)
                    blocks[at][:, part.nodes] = np.frombuffer(piece, kinds[at]).reshape(shape)
            yield blocks
            blocks.clear()
