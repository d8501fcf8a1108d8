"""Restarts: which crashed nodes come back, in which cycle, and from what.

Like all faults, a restart takes effect at the beginning of a cycle. It comes before the crashes of
that cycle, so a node can be hit again at once.

A node that restarts from its state loses the round under way and what its codec remembers. A
Byzantine node remains Byzantine. A node that an entry names while it is down stays down until both
crashes are over.

A node keeps its id. A hub must be elected again, and a server that a standby has replaced becomes a
client. Times of recovery count from the crash, not from the restart.
"""

from collections.abc import Iterable, Sequence
from typing import Any

from healmpi.faults import entries_in_seconds
from healmpi.faults.kinds import ASK, Crash


def are_planned(events: Iterable[Any]) -> bool:
    """Whether a node can restart under these entries of a plan."""
    return any(map(Crash.restarts, events))


def may_ask(events: Iterable[Any]) -> bool:
    """Whether a node can ask for a model under these entries of a plan."""
    return any(event.restart_from == ASK for event in events)


class Restarts:
    """The restarts that are still to come; the same on all ranks.

    - cycle_s: seconds from the beginning of a cycle to the beginning of the next; 0 in lockstep
    - pending: for each node, the cycle of its restart and what it restarts from
    """

    def __init__(self, cycle_s: float):
        self._cycle_s = cycle_s
        self.pending: dict[int, tuple[int, str]] = {}

    def take_due(self, cycle: int) -> dict[int, str]:
        """Remove and return the restarts of a cycle: what each node restarts from, by id."""
        due = sorted(node for node, (when, _) in self.pending.items() if when <= cycle)
        return {node: self.pending.pop(node)[1] for node in due}

    def add(self, cycle: int, due: Sequence[tuple[Any, list[int]]]) -> None:
        """Plan the restarts after the crashes of a cycle. due: the result of `Plan.due`.

        If an entry names a node that is down already, the node stays down until both crashes are
        over. It has lost its state if one of them says so.
        """
        for event, victims in due:
            if event.kind != Crash.name:
                continue
            for node in {*victims, *(self.pending.keys() & event.nodes)}:
                when, source = self.pending.pop(node, (0, event.restart_from))
                if Crash.restarts(event):
                    source = ASK if event.restart_from == ASK else source
                    self.pending[node] = max(when, cycle + self._cycles_down(event)), source

    def lose_states(self, nodes: Iterable[int]) -> None:
        """Let these nodes restart as new ones if they are down, because their states are gone."""
        for node in self.pending.keys() & nodes:
            self.pending[node] = self.pending[node][0], ASK

    def _cycles_down(self, event: Any) -> int:
        return int(
            event.restart_after
            or max(1, entries_in_seconds.cycle_of(event.restart_after_s, self._cycle_s) - 1)
        )
