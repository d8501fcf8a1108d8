"""Who sends models to whom in a round: the options `participation` and `fanout` of several rules.

**Participation.** In each round only a random share C of the clients trains. Source: McMahan et al.
2017, algorithm 1: m <- max(C K, 1), S_t <- a random set of m clients. C K is rounded down. Other
clients neither train nor send a model. A fixed server or its standby sends them none either
(heal/drawn_rounds.py); from elected hubs and from neighbours they receive models as usual. Without
hubs, all nodes count as clients.

**Fanout** is the number s of hubs or peers that a node sends its model to.

A custom rule supports this with the option `participation: float = participation_option()`, and
asks `self.takes_part(cycle)`.
"""

import math
from collections.abc import Collection, Iterable, Sequence
from typing import Any

import numpy as np

from healmpi import streams
from healmpi.messages import kind
from healmpi.settings import option
from healmpi.state import Configured

MODEL_REQUEST = kind("model_request")
"""Request for the global model, from a client that sends no model with it."""

OPTION = "participation"


def participation_option() -> Any:
    """Return the option `rule.participation`."""
    return option(
        1.0,
        "C: share of the clients that train and send their models in a cycle (at least one "
        "client). Without hubs: share of all nodes. Participants are sampled again in each cycle.",
        above=0.0,
        high=1.0,
        draws=True,
    )


def participation_of(settings: Any) -> float:
    """Return C, or 1.0 if a rule does not have the option.

    An option of a custom rule with the same name may mean something else, and is ignored.
    """
    item = getattr(type(settings), "__dataclass_fields__", {}).get(OPTION)
    return (
        float(getattr(settings, OPTION)) if item is not None and item.metadata.get("draws") else 1.0
    )


def number_drawn(share: float, clients: int) -> int:
    """Return m, the number of clients that take part in a round."""
    # The small number corrects rounding errors: 0.29 * 100 is a little less than 29.
    return max(1, math.floor(share * clients + 1e-9))


class Draw(Configured):
    """Selects at random the nodes that take part in each round of a run.

    Each cycle has a random order of all nodes, computed from the seed and the cycle. The first
    eligible nodes in this order take part.

    - nodes: number of nodes
    - share: C
    - servers: nodes that are never clients
    """

    def __init__(self, seed: int, nodes: int, share: float, servers: Iterable[int] = ()):
        self._seed, self._nodes, self._share, self._servers = seed, nodes, share, list(servers)
        self.among(range(nodes))

    def among(self, nodes: Collection[int]) -> None:
        """Limit the selection to these nodes, without servers, from now on."""
        able = np.zeros(self._nodes, bool)
        able[list(nodes)] = True
        able[self._servers] = False
        self._able = np.flatnonzero(able)
        self._places: dict[int, list[int]] = {}

    def takes_part(self, node: int, cycle: int, hubs: Collection[int] = ()) -> bool:
        """Whether this node takes part. hubs: nodes that it knows not to be clients."""
        places = self._places_in(cycle)
        mine = places[node % self._nodes]
        passed = self._eligible(hubs, places)
        hubs_before = sum(place < mine for place in passed)
        return 0 <= mine < self._count(len(self._able) - len(passed)) + hubs_before

    def participants(self, cycle: int, hubs: Collection[int] = ()) -> list[int]:
        """Return all nodes that take part, ascending. hubs: nodes that are no clients."""
        places = self._places_in(cycle)
        clients = [node for node in self._able.tolist() if node not in hubs]
        return sorted(sorted(clients, key=places.__getitem__)[: self._count(len(clients))])

    def share(self, cycle: int, hubs: Collection[int] = ()) -> float:
        """Return |S| / N, the share of clients that take part after C K is rounded down."""
        places = self._places_in(cycle)
        clients = len(self._able) - len(self._eligible(hubs, places))
        return self._count(clients) / max(1, clients)

    def _eligible(self, hubs: Collection[int], places: list[int]) -> set[int]:
        """Return the positions of the eligible hubs. A newcomer has that of its predecessor."""
        return {places[hub % self._nodes] for hub in hubs} - {-1}

    def _count(self, clients: int) -> int:
        return number_drawn(self._share, clients)

    def _places_in(self, cycle: int) -> list[int]:
        """Return each node's position in the order of eligible nodes; -1: not eligible."""
        if cycle not in self._places:
            numbers = streams.words(
                np.uint64(streams.whole(self._seed, "participation", cycle)), self._able
            )
            places = np.full(self._nodes, -1)
            places[self._able[np.argsort(numbers, kind="stable")]] = np.arange(len(self._able))
            self._places[cycle] = places.tolist()
        return self._places[cycle]


PEERS_ENOUGH = 10
"""Default number of peers if the topology offers more than a node can use."""


def fanout_option() -> Any:
    """Return the option `rule.fanout`."""
    return option(
        0,
        "s: number of hubs or neighbours to which a node sends its model. 0: the algorithm's "
        "default, which is either 1 or all neighbours (10 if there are many).",
        low=0,
        high=1_000_000,
    )


def check_fanout(settings: Any, topology: Any, needs: str) -> None:
    """Raise UsageError if no node can know `fanout` hubs or peers. needs: node.HUBS or PEERS."""
    most = topology.most_targets(needs)
    if most is not None and settings.fanout > most[0]:
        raise settings.refusal("fanout", most[1])


def choose_peers(peers: Sequence[int], fanout: int, rng: Any) -> Sequence[int]:
    """Return `fanout` random peers, or all if `fanout` is 0 or at least their number."""
    return peers if not 0 < fanout < len(peers) else sorted(rng.sample(peers, fanout))
