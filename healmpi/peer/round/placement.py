"""Which hub serves which fragment. As few as possible move, and a hub's lie far apart.

Neighbouring fragments travel at the same time, so they should not share a link.
"""

from collections.abc import Mapping, Sequence

import numpy as np


def placed(loads: Mapping[int, int], before: Sequence[int | None]) -> tuple[int, ...]:
    """The hub of each fragment. loads: by hub, its part of the fragments, in any unit."""
    hubs = [*loads]
    table = _Table([*loads.values()], len(before))
    for fragment, hub in enumerate(before):
        if hub is not None and hub in loads:
            table.assign(fragment, hubs.index(hub))
    for fragment, hub in enumerate(before):
        if hub not in loads:
            table.adopt(fragment)
    while not table.is_balanced:
        table.move_one()
    return tuple(hubs[owner] for owner in table.owners)


class _Table:
    """owners: for each fragment, the index of its hub's load."""

    def __init__(self, loads: Sequence[int], count: int):
        self.owners = np.zeros(count, np.intp)
        self._unit = sum(loads)  # a fragment in `_excess`, so that it has whole numbers
        self._excess = -count * np.array(loads)
        self._crowding = np.zeros((len(loads), count), np.int64)  # by a hub's other fragments
        offsets = np.arange(1, count)
        self._nearness = np.append(0, count**3 // np.minimum(offsets, count - offsets) ** 2)

    @property
    def is_balanced(self) -> bool:
        return bool(np.ptp(self._excess) <= self._unit)

    def assign(self, fragment: int, owner: int) -> None:
        self.owners[fragment] = owner
        self._count(fragment, +1)

    def _count(self, fragment: int, sign: int) -> None:
        owner = self.owners[fragment]
        self._excess[owner] += sign * self._unit
        self._crowding[owner] += sign * np.roll(self._nearness, fragment)

    def adopt(self, fragment: int) -> None:
        emptiest = np.flatnonzero(self._excess == self._excess.min())
        self.assign(fragment, int(emptiest[self._crowding[emptiest, fragment].argmin()]))

    def move_one(self) -> None:
        taker = int(self._excess.argmin())
        offered = np.flatnonzero(self._excess[self.owners] == self._excess.max())
        relief = self._crowding[self.owners[offered], offered] - self._crowding[taker, offered]
        fragment = int(offered[relief.argmax()])
        self._count(fragment, -1)
        self.assign(fragment, taker)
