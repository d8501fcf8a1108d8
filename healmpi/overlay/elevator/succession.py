"""How the nodes with the best scores become Elevator's hubs (`Elevator.hub_score`).

Elevator elects hubs without regard to their merits. Afterwards, a hub gives its seat away:

1. A node's score travels with its requests for views, and with its answers. Hubs are in all views,
   so in each cycle a hub hears the scores of its followers and of the other hubs.
2. The hub pairs the worst hub with the best follower, the second worst with the second best, and so
   on. If its own partner is better by more than `elevator.hub_margin`, that is its *successor*.
3. It names the successor in its answers to BACKWARD_REQUEST. Each follower then puts the successor
   in the hub's place.

Hubs hear the same scores, so they choose different successors without any agreement. If two name the
same one after a lost message, the hub with the higher id stays. A follower that misses the answer
learns the new hub from the views of others.

A hub can give away only its own seat. Nobody checks a score, so a node that lies about its own gets
one seat.
"""

import heapq
import struct
from collections.abc import Callable, Collection, Sequence
from numbers import Real
from typing import ClassVar

import numpy as np

from healmpi.node.hubs import Candidate
from healmpi.settings import Misuse
from healmpi.state import Stateful

NOBODY = -1

_FLOAT = struct.Struct("<d")
_INTEGER = struct.Struct("<q")


def number_of(score: float) -> int:
    """Return the bits of a score, as the `number` of a message. Higher scores give higher numbers."""
    number: int = _INTEGER.unpack(_FLOAT.pack(score))[0]
    return number


def score_of(number: int) -> float:
    """Return the score in the `number` of a message."""
    score: float = _FLOAT.unpack(_INTEGER.pack(number))[0]
    return score


class Succession(Stateful):
    """The part of an Elevator node that passes the seat of a hub on to a better node.

    - itself: what the node knows of itself
    - hub_score: see `Elevator.hub_score`
    - margin: a successor's score must be higher than the hub's by this share

    - number: the node's score in this cycle, as `number_of` returns it
    - heard: the same for the nodes that have written since the last choice of hubs
    - successor: the node to which this hub gives its seat, or NOBODY
    - handovers: the successors that other hubs have named in this cycle, by hub
    """

    unsaved: ClassVar[frozenset[str]] = frozenset(("_itself", "_hub_score"))
    not_owned: ClassVar[frozenset[str]] = unsaved

    def __init__(self, itself: Candidate, hub_score: Callable[[Candidate], float], margin: float):
        self._itself = itself
        self._hub_score = hub_score
        self._margin = margin
        self._last_cycle: int | None = None
        self._uptime = 0
        self.number = 0
        self.heard: dict[int, int] = {}
        self.successor = NOBODY
        self.handovers: dict[int, int] = {}

    def restart(self) -> None:
        """Count the uptime anew, even if the node has missed no cycle."""
        self._last_cycle = None

    def begin_cycle(self, cycle: int) -> None:
        """Compute the node's score. Raises Misuse unless it is a number of at least 0."""
        self._uptime = self._uptime + 1 if self._last_cycle == cycle - 1 else 0
        self._last_cycle = cycle
        self.handovers = {}
        score = self._hub_score(self._itself._replace(cycle=cycle, uptime=self._uptime))
        if not (isinstance(score, Real | np.bool_) and score >= 0):
            node = self._itself.id
            raise Misuse(
                f"hub_score returned {score!r} for node {node}; expected a number of at least 0"
            )
        self.number = number_of(abs(float(score)))  # -0.0 would have a negative number

    def choose_successor(self, hubs: Sequence[int]) -> None:
        """Decide whether the node gives its seat away. hubs: those that it has just selected."""
        node = self._itself.id
        numbers = self.heard | {node: self.number}
        self.heard = {}
        self.successor = NOBODY
        if node not in hubs:
            return
        worse_hubs = sum((numbers[hub], hub) < (self.number, node) for hub in numbers.keys() & hubs)
        needed = number_of(score_of(self.number) * (1 + self._margin))
        better = [
            (-number, peer)
            for peer, number in numbers.items()
            if number > needed and peer not in hubs
        ]
        if worse_hubs < len(better):
            _, self.successor = heapq.nsmallest(worse_hubs + 1, better)[-1]
            self.handovers[node] = self.successor

    def after_handovers(self, hubs: Sequence[int], silent: Collection[int]) -> list[int]:
        """Return the hubs with successors in the places of those that have named one.

        silent: ids that cannot become hubs
        """
        new_hubs = list(hubs)
        for hub in sorted(self.handovers.keys() & hubs):
            successor = self.handovers[hub]
            if successor not in new_hubs and successor not in silent:
                new_hubs[new_hubs.index(hub)] = successor
        return new_hubs
