"""A value for each place of a model, which is the same in long stretches."""

import bisect
from typing import Any

from healmpi.state import Stateful

Span = tuple[int, int]
"""Start and stop of a stretch of a model."""

Piece = tuple[int, int, Any]
"""Start and stop of a stretch, and the value in it."""


class Piecewise(Stateful):
    """Begins with one value for all `size` places."""

    def __init__(self, size: int, value: Any):
        self._stops = [size]
        self._values = [value]

    def pieces(self, span: Span) -> tuple[Piece, ...]:
        """The pieces that cover a span. Neighbours have different values."""
        start, stop = span
        index = bisect.bisect_right(self._stops, start)
        pieces: list[Piece] = []
        while start < stop:
            end = min(stop, self._stops[index])
            value = self._values[index]
            if pieces and self._values[index - 1] == value:  # the last piece goes on
                start, _, _ = pieces.pop()
            pieces.append((start, end, value))
            start = end
            index += 1
        return tuple(pieces)

    def least(self, span: Span) -> Any:
        return min(value for _, _, value in self.pieces(span))

    def put(self, start: int, stop: int, value: Any) -> None:
        stops = self._stops
        first = bisect.bisect_right(stops, start)
        after = bisect.bisect_right(stops, stop)
        if start > (stops[first - 1] if first else 0):  # the first piece keeps its beginning
            self._values[first:after] = self._values[first], value
            stops[first:after] = start, stop
        else:
            self._values[first:after] = (value,)
            stops[first:after] = (stop,)
