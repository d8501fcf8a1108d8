"""What a node did in a round, for the audit: which models it averaged, and the result.

A rule stores one of these in `record`. The audit (`results.audit`) collects the records of all
nodes and lets each check itself. Averages are recomputed from the models that the nodes have sent,
so errors of the transport are found, too. If a Byzantine behaviour altered a message, the altered
one counts (`as_sent`), separately for each receiver.
"""

import copy
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np

from healmpi.algorithms.averaging import Average
from healmpi.algorithms.outer_optimizers import Outer
from healmpi.algorithms.real_weights import codes_as_integers
from healmpi.messages import CLIENTS, HUBS, Message, numbered, values_in
from healmpi.node import Action, EnterGroup

Records = Mapping[int, Any]
"""The records by node id, for the nodes that have one."""


UNKNOWN = -1
"""The code of a Byzantine hub's weight. Only its coordinator has seen what it reported."""


def found_by(
    node: int, records: Records, altered_actions: Mapping[int, Sequence[Action]]
) -> Records:
    """Return the records with sent models replaced by what this node has received.

    altered_actions: by sender, this cycle's actions that were altered or packed, as they were
    received.
    """
    altered = {}
    for source, actions in altered_actions.items():
        mine = [
            one
            for one in actions
            if (
                node in one.members
                if type(one) is EnterGroup
                else type(one) is Message and one.target == node
            )
        ]
        if mine and source in records:
            altered[source] = records[source].as_sent(source, mine)
    return {**records, **altered} if altered else records


class PeerRecord(NamedTuple):
    """A round between peers. Vectors are float32 [size] or None.

    - sent: the model that the node sent to others
    - sources, weights: the nodes whose models it averaged, ascending, including itself; and their
      weights
    - result: the average
    """

    sent: np.ndarray | None = None
    sources: tuple[int, ...] = ()
    weights: tuple[int, ...] = ()
    result: np.ndarray | None = None

    def objections(self, node: int, records: Records, average: Average) -> list[str]:
        """Return a sentence for each error."""
        if missing := _missing(self.sources, records, "sent"):
            return [f"averaged models from nodes {missing}, but those nodes sent no model"]
        if self.result is None:
            return []
        expected = self.sent
        if self.sources != (node,):
            expected = average.recomputed(_sent(self.sources, records), self.weights, self.sent)
        return _compared(expected, self.result, "the models of", self.sources)

    def as_sent(self, node: int, actions: Sequence[Action]) -> PeerRecord:
        """Return the record with the model that really left the node."""
        models = [
            one.payload
            for one in actions
            if type(one) is Message and numbered(one.kind).carries_model
        ]
        return self._replace(sent=models[-1]) if models else self


class CentralRecord(NamedTuple):
    """A round with hubs. Vectors are float32 [size] or None."""

    # Client: the model that it sent, and its weight.
    sent: np.ndarray | None = None
    counts: int = 1
    # Hub: whose models it averaged, what it contributes to the average of hubs, and its weight
    # there. The contribution is the average, or with an outer optimizer the step that follows.
    contributors: tuple[int, ...] = ()
    average: np.ndarray | None = None
    weight: int = 0
    # Hub: members and weights of its group, and the global model that it sent out.
    members: tuple[int, ...] = ()
    weights: tuple[int, ...] = ()
    result: np.ndarray | None = None
    # Client: the hubs whose answers it averaged, and its model after the round.
    answered: tuple[int, ...] = ()
    kept: np.ndarray | None = None
    # Hub: the largest weight of any hub's average.
    most: int = 2**31 - 1
    # Hub: its outer optimizer before this step.
    outer: Outer | None = None
    # Hub: the average of its group, if a codec has rounded that to `result`.
    unrounded: np.ndarray | None = None
    # Hub of a custom rule: the weights that it gave its contributors. None: those that they sent.
    chosen_weights: tuple[int, ...] | None = None
    # Hub: whether `weight` is a code (real_weights.py), from which a group's `weights` are computed.
    has_codes: bool = False

    def objections(self, node: int, records: Records, average: Average) -> list[str]:
        """Return a sentence for each error."""
        return [
            *self._of_hub(records, average),
            *self._of_group(records, average),
            *self._of_client(records, average),
        ]

    def as_sent(self, node: int, actions: Sequence[Action]) -> CentralRecord:
        """Return the record with the models and weights that really left the node."""
        found = self
        for one in actions:
            if type(one) is EnterGroup:
                place = one.members.index(node)
                found = found._replace(average=one.vector if one.weights[place] else None)
                if not self.has_codes:
                    found = found._replace(weight=one.weights[place])
            elif type(one) is Message and numbered(one.kind).carries_model:
                serves = numbered(one.kind).serves
                if serves == CLIENTS:
                    found = found._replace(result=one.payload)
                elif serves == HUBS:
                    found = found._replace(average=one.payload, weight=min(one.number, self.most))
                else:
                    sent = None if one.payload is None else values_in(one)
                    found = found._replace(sent=sent, counts=one.number or 1)
        return found

    def as_byzantine(self) -> CentralRecord:
        """Return the record of a node that may have reported another weight than it has recorded."""
        return self._replace(weight=UNKNOWN) if self.has_codes else self

    def _of_hub(self, records: Records, average: Average) -> list[str]:
        """Compare a hub's average with the models that its clients sent."""
        if missing := _missing(self.contributors, records, "sent"):
            return [f"averaged models from nodes {missing}, but those nodes sent no model"]
        expected = None
        if sent := _sent(self.contributors, records):
            weights = self.chosen_weights or [records[one].counts for one in self.contributors]
            expected = average.serial(sent, weights)
        if self.outer and expected is not None:
            expected = copy.copy(self.outer).step(expected)
        return _compared(expected, self.average, "the models of", self.contributors)

    def _of_group(self, records: Records, average: Average) -> list[str]:
        """Compare a group's average with those of its members."""
        if not self.members:
            if self.result is None or same(self.result, self.average):
                return []
            return ["sent a model that is not its average, although it was in no group"]
        averages = [records[member].average for member in self.members]
        reported = tuple(records[member].weight for member in self.members)
        if self.has_codes:
            reported = self.weights if UNKNOWN in reported else codes_as_integers(reported)
        for member, one, weight, its_weight in zip(
            self.members, averages, self.weights, reported, strict=True
        ):
            if (one is None) != (weight == 0):
                return [
                    f"group member {member} has weight {weight} and "
                    f"{'no' if one is None else 'an'} average"
                ]
            if weight != its_weight:
                return [
                    f"group member {member} has weight {weight} here, but reported {its_weight}"
                ]
        size = next((len(one) for one in averages if one is not None), 0)
        vectors = [np.zeros(size, np.float32) if one is None else one for one in averages]
        expected = average.among_hubs.serial(vectors, self.weights)
        result = self.result if self.unrounded is None else self.unrounded
        return _compared(expected, result, "group", self.members)

    def _of_client(self, records: Records, average: Average) -> list[str]:
        """Compare a client's model with what its hubs sent, or what it sent if none answered."""
        if self.kept is None:
            return []
        if _missing(self.answered, records, "result"):
            return [
                f"uses models from hubs {list(self.answered)}, but not all of them sent a model"
            ]
        results = [records[hub].result for hub in self.answered]
        expected = results[0] if results else self.sent
        if len(results) > 1:  # a single answer is not averaged
            expected = average.at_clients.serial(results, [1] * len(results))
        if same(expected, self.kept):
            return []
        return [f"has a model that is not the average of hubs {list(self.answered)}"]


class GroupRecord(NamedTuple):
    """A round of an all-reduce. Vectors are float32 [size] or None.

    - sent: the vector with which the node entered a group
    - members, weights, result: the group that has averaged, and its average
    """

    sent: np.ndarray | None = None
    members: tuple[int, ...] = ()
    weights: tuple[int, ...] = ()
    result: np.ndarray | None = None

    def objections(self, node: int, records: Records, average: Average) -> list[str]:
        """Return a sentence for each error."""
        if not self.members:
            return []
        missing = _missing(self.members, records, "sent")
        if missing:
            return [f"averaged models from nodes {missing}, but those nodes sent no model"]
        # The average is recomputed only once: the others compare with the first member that has it.
        first = next(one for one in self.members if records[one].members == self.members)
        if first != node and same(records[first].result, self.result):
            return []
        expected = average.among_hubs.serial(_sent(self.members, records), self.weights)
        return _compared(expected, self.result, "group", self.members)

    def as_sent(self, node: int, actions: Sequence[Action]) -> GroupRecord:
        """Return the record with the model that really left the node."""
        entries = [one for one in actions if type(one) is EnterGroup]
        return self._replace(sent=entries[-1].vector) if entries else self


def _compared(
    expected: np.ndarray | None, result: np.ndarray | None, title: str, nodes: Sequence[int]
) -> list[str]:
    if same(expected, result):
        return []
    return [f"average of {title} {list(nodes)} differs from its serial recomputation"]


def _missing(nodes: Sequence[int], records: Records, what: str) -> list[int]:
    return [
        node for node in nodes if node not in records or getattr(records[node], what, None) is None
    ]


def _sent(nodes: Sequence[int], records: Records) -> list[np.ndarray]:
    return [records[node].sent for node in nodes]


def same(one: np.ndarray | None, other: np.ndarray | None) -> bool:
    """Whether two vectors are equal.

    The signs of zeros may differ: the first addition to 0 loses them.
    """
    if one is None or other is None:
        return one is other
    return np.array_equal(one, other, equal_nan=True)
