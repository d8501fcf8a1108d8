"""The audit: recomputes all averages of a run serially and compares the bits.

In lockstep this happens at the end of each cycle. The records of the nodes (algorithms/records.py)
say which models an average was made of, and the averaging rule says how to recompute it. With the
other clocks a model may be averaged some cycles after it was sent, and with many ranks one cannot
check for all. Then each average is recomputed where it is made (`Recomputed`). That checks the
arithmetic, but not that the models are those that were sent.
"""

import copy
from collections.abc import Mapping, Sequence

import numpy as np

from healmpi.algorithms.averaging import Average, Counts, Gather
from healmpi.algorithms.records import CentralRecord, GroupRecord, Records, found_by, same
from healmpi.node import Action


def recompute(
    cycle: int,
    records: Records,
    average: Average,
    byzantine_actions: Mapping[int, Sequence[Action]] | None = None,
    packed_actions: Mapping[int, Sequence[Action]] | None = None,
) -> list[str]:
    """Recompute the averages of a cycle. Returns a sentence for each one that differs.

    - records: what the nodes did in this cycle, by node
    - byzantine_actions, packed_actions: see FaultBoundary. What Byzantine nodes compute themselves
      is not checked.
    """
    byzantine_actions, found = byzantine_actions or {}, []
    altered = {**(packed_actions or {}), **byzantine_actions}
    records = dict(records)
    for node in byzantine_actions:
        if type(records.get(node)) is CentralRecord:
            records[node] = records[node].as_byzantine()
    # The members of an all-reduce share their list and their average. To check each would take
    # time with the square of their number.
    right_groups = set()
    for node in sorted(records.keys() - byzantine_actions.keys()):
        record = records[node]
        is_group = type(record) is GroupRecord
        group = (id(record.members), id(record.weights), id(record.result)) if is_group else None
        if group in right_groups:
            continue
        objections = record.objections(node, found_by(node, records, altered), average)
        found += [f"cycle {cycle}, node {node}: {text}" for text in objections]
        if is_group and not objections:
            right_groups.add(group)
    return found


class Recomputed(Average):
    """An averaging rule that computes everything twice and compares the results.

    complaints: a sentence for each difference found since the list was last cleared. All nodes of
        the rank share the list.
    """

    def __init__(self, rule: Average, complaints: list[str] | None = None):
        super().__init__(rule.settings)
        self._rule = self._again = rule
        # Each instance has the values of the rule that it wraps.
        self.elementwise, self.centred = rule.elementwise, rule.centred  # type: ignore[misc]
        self.measures = rule.measures  # type: ignore[misc]
        self.complaints: list[str] = [] if complaints is None else complaints
        if rule.among_hubs is not rule:
            self._hubs = Recomputed(rule.among_hubs, self.complaints)
        if rule.at_clients is not rule:
            self._clients = Recomputed(rule.at_clients, self.complaints)

    @staticmethod
    def inside(average: Average) -> Average:
        """The rule that computes this average, whether it is audited or not."""
        return average._rule if isinstance(average, Recomputed) else average

    def at(self, node: int, counts: Counts) -> Average:
        found = super().at(node, counts)
        assert isinstance(found, Recomputed)
        found._rule = self._rule.at(node, counts)
        return found

    def in_slices(self, gather: Gather) -> Average:
        found = copy.copy(self)
        # Both computations take part in the collective operations of the group.
        found._rule, found._again = self._rule.in_slices(gather), self._again.in_slices(gather)
        return found

    def sift(
        self,
        vectors: Sequence[np.ndarray],
        weights: Sequence[int] | None = None,
        own: np.ndarray | None = None,
    ) -> tuple[np.ndarray | None, Sequence[int]]:
        found, places = self._rule.sift(vectors, weights, own)
        # The second computation must not count rejected models again.
        again = self._again.recomputed(
            vectors, [1] * len(vectors) if weights is None else weights, own
        )
        if found is not None and not same(again, found):
            self.complaints.append(
                f"an average of {len(vectors)} models differs from its serial recomputation"
            )
        return found, places

    def expected_byzantine(self, count: int) -> int:
        return self._rule.expected_byzantine(count)

    def max_byzantine(self, count: int) -> int:
        return self._rule.max_byzantine(count)

    def combine(self, vectors: Sequence[np.ndarray], shares: Sequence[float]) -> np.ndarray:
        found = self._rule.combine(vectors, shares)
        # Independent of the implementation of `combine`: a plain loop that starts with zeros.
        expected: np.ndarray = np.zeros(len(found), np.float32)
        for vector, share in zip(vectors, shares, strict=True):
            expected = expected + np.float32(share) * vector
        if not same(expected, found):
            self.complaints.append(
                f"a combination of {len(vectors)} models differs from its serial recomputation"
            )
        return found

    def serial(self, vectors: Sequence[np.ndarray], weights: Sequence[int]) -> np.ndarray | None:
        return self._rule.serial(vectors, weights)
