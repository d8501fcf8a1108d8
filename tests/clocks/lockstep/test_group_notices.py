"""The ranks of a hub group send notices only to check the group, or if something is wrong."""

import numpy as np
import pytest

from healmpi.algorithms.averages.mean import Mean
from healmpi.clocks.lockstep.hub_groups import LockstepGroups
from healmpi.node import EnterGroup, GroupAbandoned, GroupAveraged
from healmpi.transport.hub_groups import GuardedAverage
from healmpi.transport.interface import Facts
from healmpi.transport.local import LocalGroupBackend

RANKS = 6
MEMBERS = tuple(range(RANKS))


class WithoutVectors(LocalGroupBackend):
    def result(self, reduction):
        return None


def reduced(checked=False, crashes_in=None, value=1.0):
    """Node 0 has this value, and may crash. Returns the notices of each tick, and the outcomes."""
    backend = WithoutVectors(Facts(), GuardedAverage(Mean()))
    ranks = [LockstepGroups(rank, 1, lambda node: node, backend) for rank in MEMBERS]
    for node, groups in enumerate(ranks):
        vector = np.array([1.0 if node else value], np.float32)
        groups.enter(node, EnterGroup(7, MEMBERS, (1,) * RANKS, vector, False, checked))
    counts, outcomes = [], []
    while not outcomes:
        if len(counts) == crashes_in:
            ranks[0].fail(0)
        sent = [(rank, one) for rank, groups in enumerate(ranks) for one in groups.begin_close()]
        counts.append(len(sent))
        for rank, groups in enumerate(ranks):
            arrived = [one._replace(rank=source) for source, one in sent if one.rank == rank]
            outcomes += [event for _, event in groups.end_close(len(counts), arrived)]
    return counts, outcomes


@pytest.mark.parametrize(("checked", "notices"), [(False, [0, 0]), (True, [30, 0, 0])])
def test_a_group_that_averages_needs_no_notices(checked, notices):
    outcome = GroupAveraged(len(notices), 7, None, RANKS, 0)
    assert reduced(checked) == (notices, [outcome] * RANKS)


@pytest.mark.parametrize(("tick", "notices"), [(0, [5]), (1, [0, 5])])
def test_only_the_rank_of_a_crashed_member_tells_the_others(tick, notices):
    assert reduced(crashes_in=tick) == (notices, [GroupAbandoned(tick + 1, 7)] * RANKS)


def test_all_ranks_learn_of_a_refused_vector():
    assert reduced(value=np.nan) == ([5, 5], [GroupAveraged(2, 7, None, RANKS, 1)] * RANKS)
