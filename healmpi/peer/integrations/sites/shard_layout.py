"""Where the values that one rank holds lie in the vector of the whole model.

A tensor that is cut along a dimension is seen as rows, each with all values from that dimension on.
A rank holds the same columns of each row. So its values keep their order, and those of a span of
the whole vector are a span of its own vector too.
"""

import math
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import numpy as np

Span = tuple[int, int]


class Stripe(NamedTuple):
    """The columns from `left` to before `right` of a tensor with so many rows and columns."""

    rows: int
    columns: int
    left: int
    right: int

    @staticmethod
    def whole(shape: Sequence[int]) -> Stripe:
        return Stripe(1, math.prod(shape), 0, math.prod(shape))

    @staticmethod
    def of_chunk(shape: Sequence[int], dimension: int, number: int, count: int) -> Stripe:
        """What `torch.chunk` gives this one of `count` ranks. The last ones may get nothing."""
        length = shape[dimension]
        chunk = math.ceil(length / count)
        inner = math.prod(shape[dimension + 1 :])
        return Stripe(
            rows=math.prod(shape[:dimension]),
            columns=length * inner,
            left=min(length, number * chunk) * inner,
            right=min(length, (number + 1) * chunk) * inner,
        )

    @property
    def width(self) -> int:
        return self.right - self.left

    def held_before(self, position: int) -> int:
        """How many of the tensor's first `position` values are in the stripe."""
        row, column = divmod(position, max(1, self.columns))
        return row * self.width + min(max(column - self.left, 0), self.width)

    def selection(self, start: int, stop: int) -> slice | np.ndarray:
        """An index that selects the stripe's values among the tensor's from `start` to `stop`."""
        if self.rows == 1:
            return slice(max(self.left - start, 0), max(self.right - start, 0))
        is_held = np.zeros(self.columns, bool)
        is_held[self.left : self.right] = True
        return np.resize(np.roll(is_held, -start), stop - start)


class ShardLayout:
    """The stripes of one rank, for each tensor of the vector in its order."""

    def __init__(self, stripes: Sequence[Stripe]):
        self.stripes = tuple(stripes)

    def _tensors(self) -> Iterator[tuple[Stripe, int, int]]:
        """Each stripe, with the start and the stop of its tensor in the whole vector."""
        start = 0
        for stripe in self.stripes:
            stop = start + stripe.rows * stripe.columns
            yield stripe, start, stop
            start = stop

    def _held_before(self, position: int) -> int:
        return sum(
            stripe.held_before(min(position, stop) - start)
            for stripe, start, stop in self._tensors()
            if start < position
        )

    def own_span(self, span: Span) -> Span:
        """The span of the rank's own vector that belongs to one of the whole vector."""
        start, stop = span
        return self._held_before(start), self._held_before(stop)

    def _views(
        self, vector: np.ndarray, offset: int
    ) -> Iterator[tuple[np.ndarray, slice | np.ndarray]]:
        """For each tensor in a vector that begins at `offset`: its values, and their selection."""
        for stripe, start, stop in self._tensors():
            first = max(start, offset)
            last = min(stop, offset + len(vector))
            if first < last:
                values = vector[first - offset : last - offset]
                yield values, stripe.selection(first - start, last - start)

    def take(self, vector: np.ndarray, start: int) -> np.ndarray:
        """The rank's part of the values that begin at `start` in the whole vector."""
        parts = [values[selection] for values, selection in self._views(vector, start)]
        return np.concatenate(parts) if parts else np.empty(0, np.float32)

    def put(self, part: np.ndarray, vector: np.ndarray, start: int) -> None:
        """Copy the rank's part into the values that begin at `start`: the reverse of `take`."""
        for values, selection in self._views(vector, start):
            count = len(values[selection])
            values[selection] = part[:count]
            part = part[count:]
