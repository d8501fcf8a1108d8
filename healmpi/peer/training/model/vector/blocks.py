"""Cuts a stretch of a tensor's values into views of bounded size.

Values count in the order of `flatten`, whatever the layout in memory. A stretch of a matrix is the
end of one row, some whole rows, and the beginning of another.
"""

import math
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import torch

MOST_VALUES = 2**20
"""No block has more values."""

Index = tuple[int | slice, ...]


class Block(NamedTuple):
    """The values from `start` to `stop` of any tensor of one shape, which `where` selects."""

    start: int
    stop: int
    where: Index

    def of(self, tensor: torch.Tensor) -> torch.Tensor:
        """A view of this block in a tensor."""
        return tensor.detach()[self.where] if self.where else tensor.detach()


def blocks(shape: Sequence[int], start: int, stop: int) -> Iterator[Block]:
    """The blocks that have the values from `start` to `stop`, in order."""
    size = math.prod(shape)
    while start < stop:
        most = min(stop - start, MOST_VALUES)
        block = Block(0, size, ()) if most == size else _largest_block(shape, start, most)
        yield block
        start = block.stop


def _largest_block(shape: Sequence[int], start: int, most: int) -> Block:
    """The largest block from `start` with at most `most` values: whole rows of some axis."""
    outer: list[int] = []
    within = start
    for axis, length in enumerate(shape):
        row_size = math.prod(shape[axis + 1 :])
        row, within = divmod(within, row_size)
        if within == 0 and row_size <= most:
            rows = min(most // row_size, length - row)
            return Block(start, start + rows * row_size, (*outer, slice(row, row + rows)))
        outer.append(row)
    raise AssertionError("a row of the last axis is a single value")
