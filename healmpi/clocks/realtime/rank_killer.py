"""Crashes that are real: with `faults.real`, the rank of a crashed node is killed."""

import os
import signal
from collections.abc import Callable, Sequence

from healmpi.clocks.realtime.clock import WallClock
from healmpi.clocks.realtime.journal import Code, Journal
from healmpi.transport.placement import Placement


class RankKiller:
    """Kills this rank when called: if the fault plan crashes a node, all nodes of its rank die.

    - journal: records the time of death
    - flush: waits until the others have what this rank has sent, which they need to choose victims
    """

    def __init__(
        self,
        rank: int,
        placement: Placement,
        watch: WallClock,
        journal: Journal | None,
        flush: Callable[[], None],
    ):
        self._rank, self._hosted, self._watch = rank, placement.hosted, watch
        self._journal, self._flush = journal, flush

    def with_node(self, node: int) -> Sequence[int]:
        """All nodes on the same rank as this node."""
        return next(nodes for nodes in self._hosted if node in nodes)

    def is_first_survivor(self, live: Sequence[int]) -> bool:
        """Whether this is the first surviving rank, which records faults for the others.

        live: live nodes, ascending
        """
        return bool(live) and live[0] in self._hosted[self._rank]

    def __call__(self) -> None:
        """Kill this rank now."""
        self._flush()
        if self._journal is not None:
            self._journal.put(Code.DIED, self._hosted[self._rank][0], self._watch.now())
        os.kill(os.getpid(), signal.SIGKILL)
