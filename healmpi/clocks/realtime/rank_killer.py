"""Crashes that are real: with `faults.real`, the rank of a crashed node is killed."""

from __future__ import annotations

import os
import signal
from collections.abc import Sequence

from healmpi.clocks.realtime.clock import WallClock
from healmpi.clocks.realtime.journal import Code, Journal
from healmpi.transport.interface import blocks


class RankKiller:
    """Kills this rank when called: if the fault plan crashes a node, all nodes of its rank die.

    - nodes: number of nodes in the run
    - journal: records the time of death
    """

    def __init__(
        self, rank: int, ranks: int, nodes: int, watch: WallClock, journal: Journal | None
    ):
        self._rank, self._blocks, self._watch = rank, blocks(nodes, ranks), watch
        self._journal = journal

    def with_node(self, node: int) -> range:
        """All nodes on the same rank as this node."""
        return next(block for block in self._blocks if node in block)

    def is_first_survivor(self, live: Sequence[int]) -> bool:
        """Whether this is the first surviving rank, which records faults for the others.

        live: live nodes, ascending
        """
        return bool(live) and live[0] in self._blocks[self._rank]

    def __call__(self) -> None:
        """Kill this rank now."""
        if self._journal is not None:
            self._journal.put(Code.DIED, self._blocks[self._rank].start, self._watch.now())
        os.kill(os.getpid(), signal.SIGKILL)
