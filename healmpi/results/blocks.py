"""Reads the same rows of all parts, one block of cycles after another.

A part has all cycles of few nodes, and a block of the merged file few cycles of all nodes. More
parts make more blocks. If each block opened each part again, the time would grow with the square of
the parts. So their rows are first copied, part by part, into a nameless file beside the results.
"""

import math
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import numpy as np

from healmpi.results import parts
from healmpi.results.joining import OfNodes, read_together

SPARE = 2
"""The rows are copied only if the disk has this many times their size left."""


def of_all_nodes(
    tables: Sequence[OfNodes], ranges: Sequence[tuple[int, int]], folder: Path
) -> Iterator[list[np.ndarray]]:
    """For each range of rows, the block of each table: [rows, nodes, ...]. Raises OSError.

    - folder: that of the results

    A list is emptied before the next one is made, so that only one is in memory.
    """
    run = tables[0].run
    cell_bytes = sum(table.empty(1)[0, 0].nbytes for table in tables)
    size = tables[0].shape[0] * run.nodes * cell_bytes
    are_many = len(ranges) > 1 and len(run.parts) > parts.MOST_OPEN
    if not are_many or shutil.disk_usage(folder).free < SPARE * size:
        for start, stop in ranges:
            blocks = read_together(tables, start, stop)
            yield blocks
            blocks.clear()
        return

    # The copy has a piece for each range and part, in this order, so it is read from start to end.
    hosted, before = sum(part.count for part in run.parts), 0
    with tempfile.TemporaryFile(dir=folder) as copy:
        for part in run.parts:
            opened = [(run.file(part)[table.path], table.column.dtype) for table in tables]
            for start, stop in ranges:
                copy.seek(cell_bytes * (start * hosted + (stop - start) * before))
                for table, dtype in opened:
                    copy.write(np.asarray(table[start:stop], dtype).tobytes())
            before += part.count
        copy.seek(0)
        for start, stop in ranges:
            blocks = [table.empty(stop - start) for table in tables]
            for part in run.parts:
                for block in blocks:
                    shape = stop - start, part.count, *block.shape[2:]
                    piece = copy.read(math.prod(shape) * block.itemsize)
                    block[:, part.nodes] = np.frombuffer(piece, block.dtype).reshape(shape)
            yield blocks
            blocks.clear()
