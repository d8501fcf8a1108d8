"""The state that a `MixingRule` keeps for each of its neighbours."""

import copy
from collections.abc import Iterator
from typing import Any

from healmpi.state import Stateful


class PerNeighbour(Stateful):
    """A value for each neighbour, by id. A rule creates it in `__init__`, as an attribute.

    A neighbour's value begins as a copy of `initial`, which must be plain data. It begins again
    with the first message of a newcomer that has taken over the neighbour's id.
    """

    def __init__(self, initial: Any = None):
        self._initial = initial
        self._values: dict[int, Any] = {}

    def __getitem__(self, neighbour: int) -> Any:
        if neighbour not in self._values:
            self._values[neighbour] = copy.deepcopy(self._initial)
        return self._values[neighbour]

    def __setitem__(self, neighbour: int, value: Any) -> None:
        self._values[neighbour] = value

    def __contains__(self, neighbour: int) -> bool:
        return neighbour in self._values

    def __len__(self) -> int:
        return len(self._values)

    def __iter__(self) -> Iterator[int]:
        """Yield the neighbours that have a value, ascending."""
        return iter(sorted(self._values))

    def values(self) -> list[Any]:
        """Return the values, by ascending id."""
        return [self._values[neighbour] for neighbour in self]

    def items(self) -> list[tuple[int, Any]]:
        """Return the neighbours with their values, by ascending id."""
        return [(neighbour, self._values[neighbour]) for neighbour in self]

    def forget(self, neighbour: int) -> None:
        """Drop the value of a neighbour, if it has one."""
        self._values.pop(neighbour, None)
