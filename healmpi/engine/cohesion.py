"""Records how the overlay holds together, from which results/healing.py tells whether it healed.

Each node's hubs are recorded as a hash, which needs no communication. Nodes with the same live hubs
are connected through them. Without such hubs the ranks must gather all views, so they do that only
in runs that can have faults.
"""

import functools
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from healmpi.config.sections import REALTIME
from healmpi.engine.driver import Context
from healmpi.node import SLICES
from healmpi.overlay.pieces import links_of, pieces_of
from healmpi.overlay.topology import Topology
from healmpi.results.healing import LINKS, LINKS_IN_TURN, SAME_HUBS, hash_of_hubs


def healed_by(topology: Topology) -> str:
    """Return what it takes for this topology to count as healed, see results/healing.py."""
    if topology.static:
        return LINKS
    if topology.hubs_wanted or SLICES in topology.serves:
        return SAME_HUBS
    return LINKS if topology.abundant else LINKS_IN_TURN


class _Noted(NamedTuple):
    """The views of this rank's live nodes in a cycle, and the column `piece` that they complete."""

    views: dict[int, tuple[int, ...]]
    piece: np.ndarray


class Cohesion:
    """Makes the columns `hubs_hash` and `piece` of one rank."""

    def __init__(self, context: Context):
        self._context = context
        config, transport = context.config, context.transport
        can_lose_ranks = config.clock.kind == REALTIME and transport.size > 1
        has_faults = bool(config.fault_events()) or transport.clock.away is not None
        needs_links = healed_by(config.chosen.topology) != SAME_HUBS
        self._finds_pieces = needs_links and (has_faults or can_lose_ranks)
        self._noted: list[_Noted] = []

    def note(self) -> None:
        """Add both columns to the rows of the cycle that has ended. `find_pieces` fills one in."""
        population, recorder = self._context.population, self._context.recorder
        ids = population.ids
        standing = population.standing()
        hashes = np.zeros(len(population.hosted), np.uint32)
        for node in standing:
            if hubs := tuple(node.overlay.hubs()):
                present = ids.present(hubs)
                hashes[recorder.index(node.id)] = _hash_of(present, len(present) < len(hubs))
        recorder.measures["hubs_hash"] = hashes
        if self._finds_pieces:
            piece = recorder.measures["piece"] = np.full(len(hashes), -1, np.int32)
            self._noted.append(
                _Noted({node.id: ids.present(node.view) for node in standing}, piece)
            )

    def find_pieces(self) -> bool:
        """Complete `piece` in the cycles noted so far. Called on all live ranks together.

        Returns whether there were any.
        """
        if not self._finds_pieces:
            return False
        context = self._context
        noted, self._noted = self._noted, []
        nothing: list[tuple[np.ndarray, np.ndarray]] = []
        mine = context.guard.value(lambda: [_graph_of(cycle) for cycle in noted], nothing)
        # A rank that has failed may have fewer cycles.
        of_cycles = zip(noted, *context.transport.allgather(mine), strict=False)
        for cycle, *graphs in of_cycles:
            context.guard(functools.partial(self._fill, cycle, graphs))
        return bool(noted)

    def _fill(self, cycle: _Noted, graphs: Sequence[tuple[np.ndarray, np.ndarray]]) -> None:
        """Write the pieces of this rank's nodes. graphs: `_graph_of` the cycle on each rank."""
        live = np.concatenate([nodes for nodes, _ in graphs])
        links = np.concatenate([links for _, links in graphs], axis=1)
        piece = pieces_of(self._context.config.run.nodes, links[:, np.isin(links[1], live)])
        cycle.piece[[*map(self._context.recorder.index, cycle.views)]] = piece[[*cycle.views]]


def _graph_of(cycle: _Noted) -> tuple[np.ndarray, np.ndarray]:
    """The live nodes of this rank, and their links."""
    return np.fromiter(cycle.views, np.int32), links_of(cycle.views)


@functools.lru_cache(maxsize=256)  # most nodes have the same hubs
def _hash_of(hubs: tuple[int, ...], has_left: bool) -> int:
    ids = np.array([*hubs, -1] if has_left else hubs)
    return int(hash_of_hubs(ids, np.ones(len(ids), bool)))
