"""What the links of a run can carry, for rules whose real counterparts are told so by their users."""

from dataclasses import dataclass

from healmpi.state import Configured


@dataclass(frozen=True, eq=False)
class Capacities(Configured):
    """All nodes of a rank share one.

    - up, down: for each node, the ticks that one float of a model takes; empty if there is no limit
    - unreachable: the nodes that accept no connections
    """

    up: tuple[float, ...] = ()
    down: tuple[float, ...] = ()
    unreachable: frozenset[int] = frozenset()


UNLIMITED = Capacities()
