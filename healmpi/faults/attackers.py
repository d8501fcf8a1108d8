"""The Byzantine nodes of one rank, and the exchange of what they know.

Some attacks use the models that other nodes have sent in the previous cycle. When a cycle begins,
ranks exchange them outside the protocol, and only if a behaviour needs them.

`/ranks/adversary_bytes` counts that exchange. In its first cycle an attacker uses its own model.
The attackers are chosen when the attack begins, and a newcomer that replaces one is honest.
"""

import functools
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from typing import Any

import numpy as np

from healmpi import streams
from healmpi.faults.behaviours import alters_views, kinds_of
from healmpi.faults.behaviours.behaviour import AND, KNOWLEDGE, OMNISCIENT, AttackGroup, Behaviour
from healmpi.faults.behaviours.models import Knowledge, ModelAttack, SentModel, Trace, split
from healmpi.node import Action
from healmpi.overlay.topology import AlterIds


class Attackers:
    """The Byzantine nodes of one rank.

    A node can have several behaviours, which share its random stream. Each alters what the previous
    one returns.

    - id_at: returns the id by which other nodes and behaviours know a node, see node_ids.py
    - hubs_of: returns the ids that a node of this rank considers hubs
    - base_of: returns the `Rule.base_of_updates` of a node of this rank
    - topology: the topology of the run
    """

    def __init__(self, seed: int, id_at: Callable[[int], int] = int):
        self._seed = seed
        self._id_at = id_at
        self.hubs_of: Callable[[int], Sequence[int]] = lambda node: ()
        self.base_of: Callable[[int], np.ndarray | None] = lambda node: None
        self.topology: Any = None
        self._behaviours: dict[int, list[Behaviour]] = {}
        # Groups of the run that use the models of others; the same on all ranks.
        self._informed: list[AttackGroup] = []
        # What honest nodes of this rank have sent. Recorded only if a group is omniscient.
        self._traces: dict[int, Trace] = {}
        self._traces_honest = False

    def begin_cycle(self, cycle: int) -> list[int]:
        """End the attacks that are over. Returns the nodes of this rank that have recovered."""
        self._set_informed([group for group in self._informed if group.until >= cycle])
        honest = [node for node, (one, *_) in self._behaviours.items() if one.group.until < cycle]
        for node in honest:
            self.remove(node)
        return honest

    def add(self, nodes: Iterable[int], behaviour: str, group: AttackGroup) -> None:
        """Begin an attack. Called on all ranks. nodes: the group's members on this rank."""
        if any(KNOWLEDGE in kind.options for kind in kinds_of(behaviour)):
            self._set_informed([*self._informed, group])
        for node in nodes:
            self._add(node, behaviour, group)

    def _add(self, node: int, behaviour: str, group: AttackGroup) -> None:
        self.remove(node)
        rng = streams.picker(self._seed, "byzantine", node)
        self._behaviours[node] = [
            kind(self._id_at(node), group, rng) for kind in kinds_of(behaviour)
        ]
        for one in self._behaviours[node]:
            one.hubs, one.topology = functools.partial(self.hubs_of, node), self.topology

    def remove(self, node: int) -> None:
        """End the attack of a node, or forget a node because a newcomer replaces it."""
        self._behaviours.pop(node, None)
        self._traces.pop(node, None)

    @property
    def nodes(self) -> list[int]:
        """The nodes of this rank that are Byzantine now."""
        return [*self._behaviours]

    def decide(self) -> None:
        """Let each node decide whether it attacks in this cycle."""
        for one in chain.from_iterable(self._behaviours.values()):
            one.begin_cycle()

    def __bool__(self) -> bool:
        """Whether `alter` has anything to do."""
        return bool(self._behaviours) or self._traces_honest

    def alter(self, node: int, actions: list[Action]) -> list[Action]:
        """Return the actions that take effect instead of the node's own."""
        if node in self._behaviours:
            for one in self._behaviours[node]:
                if isinstance(one, ModelAttack):
                    one.trace.set_origin(self.base_of(node))
                if one.attacking:
                    actions = one(actions)
                else:
                    one.watch(actions)
        elif self._traces_honest:
            trace = self._traces.get(node) or self._traces.setdefault(node, Trace())
            trace.set_origin(self.base_of(node))
            for action in actions:
                trace.record(action)
        return actions

    def alters_models(self, node: int) -> bool:
        """Whether the node is Byzantine and can send models that its rule does not prescribe."""
        return not all(one.alters_only_views for one in self._behaviours.get(node, ()))

    def alters_views(self, node: int) -> bool:
        """Whether the node is Byzantine and lies about its view."""
        return any(alters_views(one.name) for one in self._behaviours.get(node, ()))

    @property
    def answers(self) -> dict[int, AlterIds]:
        """For each node that attacks in this cycle: the function that alters its answers."""
        return {
            node: functools.partial(_alter_ids, parts)
            for node, parts in self._behaviours.items()
            if parts[0].attacking
        }

    # The models of others.

    @property
    def need_models(self) -> bool:
        """Whether any attack of the run uses what was sent in the last cycle."""
        return bool(self._informed)

    def _set_informed(self, groups: list[AttackGroup]) -> None:
        self._informed = groups
        self._traces_honest = any(one.knowledge == OMNISCIENT for one in groups)
        if not self._traces_honest:
            self._traces = {}

    def _model_attacks(self) -> Iterator[ModelAttack]:
        every = chain.from_iterable(self._behaviours.values())
        return (one for one in every if isinstance(one, ModelAttack))

    def sent_models(self) -> list[dict[int, SentModel]]:
        """Return the models sent from this rank since the last call, as each group sees them."""
        own: dict[int, Trace] = {}
        for one in self._model_attacks():
            # If a node has several attacks, the first one sees its honest models.
            own.setdefault(one.node, one.trace)
        honest = {self._id_at(node): trace for node, trace in self._traces.items()}
        found = []
        for group in self._informed:
            traces = {node: trace for node, trace in own.items() if node in group.nodes}
            traces |= honest if group.knowledge == OMNISCIENT else {}
            sent = {node: trace.sent for node, trace in traces.items() if trace.sent is not None}
            found.append(
                {
                    node: SentModel(
                        split(vector, origin, group)[1].astype(np.float32), targets, node in own
                    )
                    for node, (vector, origin, targets) in sent.items()
                }
            )
        for trace in (*own.values(), *self._traces.values()):
            trace.sent = None
        return found

    def learn(self, sent: Sequence[Sequence[dict[int, SentModel]]]) -> None:
        """Give each group what it knows. sent: the result of `sent_models` on each rank."""
        for group, parts in zip(self._informed, zip(*sent, strict=True), strict=True):
            known = Knowledge({node: one for part in parts for node, one in part.items()}, group)
            for one in self._model_attacks():
                if one.group == group:
                    one.known = known

    # Checkpoints.

    def state(self) -> Any:
        """Return the state that lasts from one cycle to the next, as plain data."""
        attacks = {
            node: (
                AND.join(one.name for one in parts),
                tuple(parts[0].group),
                [one.state() for one in parts],
            )
            for node, parts in self._behaviours.items()
        }
        traces = {node: trace.state() for node, trace in self._traces.items()}
        return attacks, [tuple(one) for one in self._informed], traces

    def restore(self, state: Any) -> None:
        attacks, informed, traces = state
        self._behaviours = {}
        for node, (name, group, own) in attacks.items():
            self._add(node, name, AttackGroup(*group))
            for one, state in zip(self._behaviours[node], own, strict=True):
                one.restore(state)
        self._set_informed([AttackGroup(*one) for one in informed])
        self._traces = {node: Trace() for node in traces}
        for node, own in traces.items():
            self._traces[node].restore(own)


def _alter_ids(parts: Sequence[Behaviour], what: str, ids: tuple[int, ...]) -> tuple[int, ...]:
    for one in parts:
        ids = one.alter_ids(what, ids)
    return ids
