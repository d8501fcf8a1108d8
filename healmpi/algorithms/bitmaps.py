"""Sets of node ids with a bit for each node, so that thousands of them fit into a packet."""

from collections.abc import Iterable, Sequence

import numpy as np


def words_for(nodes: int) -> int:
    """The length of a bitmap."""
    return -(-nodes // 32)


def bitmap_of(ids: Iterable[int], nodes: int) -> tuple[int, ...]:
    """The payload for a set of ids below `nodes`."""
    bits = np.zeros(32 * words_for(nodes), bool)
    bits[list(ids)] = True
    return tuple(np.packbits(bits, bitorder="little").view("<i4").tolist())


def ids_in(bitmap: Sequence[int]) -> tuple[int, ...]:
    """The ids of a bitmap, ascending."""
    bits = np.unpackbits(np.array(bitmap, "<i4").view(np.uint8), bitorder="little")
    return tuple(np.flatnonzero(bits).tolist())
