"""Tries in a run's first round whether a checkpoint could restore the state of custom classes.

Otherwise a run would fail only when it is stopped, and all its work would be lost.
"""

from collections.abc import Hashable
from typing import Any

from healmpi import state
from healmpi.engine.checkpoints import other_types, state_file
from healmpi.engine.population import Population
from healmpi.node import Node
from healmpi.settings import Misuse


class FirstRoundCheck:
    """Checks the nodes of one rank after their first cycle, and when their first round has ended.

    Converting a state copies no array, so that is done for all nodes. Restoring is tried only once
    for all nodes with the same attributes.

    rounds_outlast_cycles: False in lockstep
    """

    def __init__(self, population: Population, rounds_outlast_cycles: bool):
        self._population = population
        self._rounds_outlast_cycles = rounds_outlast_cycles
        self._waiting = list(population.hosted)  # their first round may not have ended
        self._has_begun = False
        self._restored: set[Hashable] = set()

    def end_cycle(self, cycle: int) -> None:
        """Check the nodes that are due. Raises Misuse."""
        # Not every rule tells when a round has ended. Such nodes are checked ever more rarely.
        are_all_due = not self._has_begun or (cycle >= 1 and cycle.bit_count() == 1)
        self._has_begun = True
        waiting = []
        for number in self._waiting:
            node = self._population.nodes[number]
            has_ended = cycle >= 1 and self._has_ended_a_round(node)
            if has_ended or are_all_due:
                self._check(node)
            if not has_ended:
                waiting.append(number)
        self._waiting = waiting

    def _has_ended_a_round(self, node: Node) -> bool:
        return not self._rounds_outlast_cycles or node.rule is None or node.updated_in is not None

    def _check(self, node: Node) -> None:
        with state.in_motion(self._rounds_outlast_cycles, other_types.taken_apart):
            saved = node.state()
            with state_file.explaining():
                tree, arrays = state_file.encode(saved)
            if (attributes := _attributes_in(saved)) not in self._restored:
                self._restored.add(attributes)
                self._restore(node, state_file.decode_copy(tree, arrays))

    def _restore(self, node: Node, saved: dict[str, Any]) -> None:
        twin = self._population.twin_of(node, saved)
        try:
            twin.restore(saved)
            state.check_enums(node, twin)
        except Exception as error:  # a custom restore() can raise any
            why = error if isinstance(error, Misuse) else f"restore() raises {error!r}"
            raise Misuse(f"the state of nodes cannot be restored: {why}") from error


def _attributes_in(saved: Any) -> Hashable:
    """The names and types of the attributes in a state of `Stateful`, and in its parts."""
    if not (type(saved) is dict and {"own", "parts"} <= saved.keys()):  # from a custom state()
        return None
    own = frozenset((name, type(value)) for name, value in saved["own"].items())
    return own, frozenset((name, _attributes_in(part)) for name, part in saved["parts"].items())
