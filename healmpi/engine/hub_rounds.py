"""Notes who has sent models to whom in the timed cycles of `results.headline`.

After the run, bare MPI calls move and add the same bytes (transport/mpi/baseline.py).
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

from healmpi.algorithms.codecs.codec import NONE
from healmpi.algorithms.heal.rule import Heal
from healmpi.algorithms.heal.settings import P2P
from healmpi.engine.driver import Context
from healmpi.results.headline import FIRST_TIMED_CYCLE
from healmpi.transport.interface import HubRound

MOST_CYCLES = 100
"""Only the first of the timed cycles are noted."""


class _Role(NamedTuple):
    """What a node did in a round, as in its CentralRecord.

    group: a hash of the hubs that it has averaged with; None unless it was a hub. All ranks gather
    all roles, which would grow with the square of the hubs if they listed the members.
    """

    contributors: tuple[int, ...]
    group: int | None
    answered: tuple[int, ...]


class HubRounds:
    """The notes of one rank."""

    def __init__(self, context: Context):
        self._context = context
        # Cycle -> the roles of this rank's nodes; None if one of them had a fault.
        self._roles: dict[int, dict[int, _Role] | None] = {}
        self._has_begun = False

    @staticmethod
    def are_needed(context: Context) -> bool:
        """Whether the run has a headline, and its hubs average whole models in a group, over MPI."""
        config = context.config
        return (
            config.results.headline
            and context.transport.size > 1
            and config.chosen.rule is Heal
            and config.rule.codec == NONE
            and config.chosen.rule_settings.hub_exchange != P2P
        )

    def note(self, cycle: int) -> None:
        """Note the round of a cycle that has ended."""
        self._has_begun |= cycle <= 1  # a resumed run does not know its earlier faults
        if not self._has_begun or not 1 <= cycle < FIRST_TIMED_CYCLE + MOST_CYCLES:
            return
        if any(fault.kind != "none" for fault in self._context.recorder.faults):
            self._roles[cycle] = None
            return
        roles = self._roles[cycle] = {}
        for node in self._context.population.standing():
            assert node.rule is not None
            record = node.rule.record
            group = None if record.result is None else _hash_of(record.members or (node.id,))
            roles[node.id] = _Role(record.contributors, group, record.answered)

    def timed(self, allgather: Callable[[Any], list[Any]]) -> list[HubRound]:
        """The whole rounds before the first fault, as in results/headline.py, on all ranks."""
        of_ranks, found = allgather(self._roles), []
        before: dict[int, _Role] = {}
        whole = None
        for cycle in self._roles:
            if any(roles[cycle] is None for roles in of_ranks):
                break
            roles = {node: role for roles in of_ranks for node, role in roles[cycle].items()}
            if roles != before:  # clients that keep their hubs repeat the round
                before, whole = roles, self._whole(roles)
            if cycle >= FIRST_TIMED_CYCLE and whole:
                found.append(whole)
        return found

    def _whole(self, roles: Mapping[int, _Role]) -> HubRound | None:
        hubs = tuple(sorted(node for node, role in roles.items() if role.group is not None))
        are_together = {roles[hub].group for hub in hubs} == {_hash_of(hubs)}
        all_have_average = all(role.group is not None or role.answered for role in roles.values())
        if len(hubs) < self._context.config.hubs_wanted or not (are_together and all_have_average):
            return None
        return HubRound(
            hubs,
            sent=[(client, hub) for hub in hubs for client in roles[hub].contributors],
            answered=[(hub, client) for client in sorted(roles) for hub in roles[client].answered],
        )


def _hash_of(hubs: Iterable[int]) -> int:
    """The same in all processes, since Python does not salt the hashes of numbers."""
    return hash(frozenset(hubs))
