"""Wrong answers about views. Lift (overlay/elevator/lift.py) defends against colluding nodes.

Source: M. A. Legheraba's PhD thesis, chapter 4. Its text about nodes that recommend each other can
be read in two ways: each answer names random accomplices (`collude`), or always the same ones, so
that their votes add up (`bloc`).

`adaptive` is healmpi's own. It attacks Lift, which computes the new hubs from the ids of the old
ones: if attackers hold all hub positions, they can choose who holds them, and so influence which
nodes come next.
"""

import functools
import zlib
from typing import Any, ClassVar

from healmpi.faults.behaviours.behaviour import AttackGroup, Behaviour
from healmpi.messages import VIEW
from healmpi.streams import Picker


class Silent(Behaviour):
    """Answer with an empty view."""

    name: ClassVar[str] = "silent"

    def alter_ids(self, what: str, ids: tuple[int, ...]) -> tuple[int, ...]:
        return ()


class Promote(Behaviour):
    """Put the node itself into its view, in place of a random entry.

    It also names itself as the only node that has contacted it.
    """

    name: ClassVar[str] = "promote"

    def alter_ids(self, what: str, ids: tuple[int, ...]) -> tuple[int, ...]:
        if what != VIEW:
            return (self.node,)
        if not ids or self.node in ids:
            return ids
        place = self.rng.choice(range(len(ids)))
        return (*ids[:place], self.node, *ids[place + 1 :])


class Collude(Behaviour):
    """Answer with the node itself and random accomplices, new ones each time."""

    name: ClassVar[str] = "collude"

    def __init__(self, node: int, group: AttackGroup, rng: Picker):
        super().__init__(node, group, rng)
        self.others = [other for other in group.nodes if other != node]

    def alter_ids(self, what: str, ids: tuple[int, ...]) -> tuple[int, ...]:
        if what != VIEW:
            return (self.rng.choice(self.group.nodes),)
        count = min(self.group.size - 1, len(self.others))
        return (self.node, *self.rng.sample(self.others, count))


class Bloc(Collude):
    """Answer with the first accomplices, always the same ones."""

    name: ClassVar[str] = "bloc"

    def alter_ids(self, what: str, ids: tuple[int, ...]) -> tuple[int, ...]:
        if what != VIEW:
            return super().alter_ids(what, ids)
        first = self.group.nodes[: self.group.size]
        return first if self.node in first else (*first[:-1], self.node)


class Adaptive(Collude):
    """Recommend the accomplices that make Lift choose the most attackers as hubs."""

    name: ClassVar[str] = "adaptive"
    needs: ClassVar[tuple[tuple[str, str], ...]] = (("", "lift_cycle"),)

    def alter_ids(self, what: str, ids: tuple[int, ...]) -> tuple[int, ...]:
        if what != VIEW:
            return super().alter_ids(what, ids)
        chosen = best_hubs(self.group.nodes, self.topology)
        return chosen if self.node in chosen else (*chosen, self.node)[: self.group.size]


TRIES = 300
"""Number of sets of hubs that `best_hubs` compares."""


@functools.lru_cache(maxsize=8)
def best_hubs(nodes: tuple[int, ...], topology: Any) -> tuple[int, ...]:
    """Return the `hubs_wanted` attackers that should be hubs for Lift to favour their group.

    It draws TRIES sets of `nodes`, and returns the one from which Lift selects the most
    attackers as new hubs. All attackers find the same set. The draws repeat often, since CRC32 is
    linear, so a full search can find a better set.
    """

    def choice(number: int) -> tuple[int, ...]:
        mixed = sorted(nodes, key=lambda node: zlib.crc32(b"%d %d" % (number, node)))
        return tuple(sorted(mixed[: topology.hubs_wanted]))

    return max(
        map(choice, range(TRIES)),
        key=lambda hubs: len(set(topology.hubs_after_lift(hubs)).intersection(nodes)),
    )
