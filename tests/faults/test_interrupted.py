"""A node that fails finishes neither the messages in its queue nor the reduction that it is in."""

import numpy as np
import pytest
from support.algorithms.allreduce_runs import SMALL, STEADY, groups, plan, simulated
from support.results.compare import assert_same, bits_on_ranks
from support.runs.simulate import bits, simulate

from healmpi.clocks.simulated.hub_groups import SimulatedGroups
from healmpi.messages import MODEL
from healmpi.node import EnterGroup, GroupAbandoned
from healmpi.transport.realtime_groups import RealTimeGroups

SLOW = [*SMALL, *simulated("uniform", *STEADY, "network.rate_mbit=8")]
"""A training takes a second, and so does a model on a link."""

FLOOD = [
    *SLOW, "run.algorithm=epidemic", "run.nodes=6", "rule.fanout=5", "network.latency_ms=0.001", "clock.period_s=2.5", "run.cycles=2",
]  # fmt: skip
"""At 1 s each node queues five models. When the second cycle begins, one and a half have left."""


def test_a_crashed_node_loses_what_its_uplink_has_not_sent():
    """Only node 0 sends in the first cycle. Its second model would arrive at 4 s."""
    others = {"cycle": 1, "nodes": [1, 2, 3, 4, 5], "point": "before_send", "restart_after": 1}
    job = [*FLOOD, plan(others, {"cycle": 2, "nodes": [0]})]
    run, lenient = simulate(*job), simulate(*job, "rule.failures_abort=false")
    assert [one.of_kinds("messages_in", MODEL).sum() for one in (run, lenient)] == [1, 2]
    assert run.column("link_bytes")[:, 0] == pytest.approx([1.5e6, 0], rel=2e-3)


def test_a_newcomer_does_not_inherit_the_queue_of_its_place():
    run = simulate(*FLOOD, plan({"kind": "churn", "cycle": 2, "last_cycle": 2, "nodes": [0]}))
    # Its uplink is idle while it trains.
    assert run.column("link_bytes")[1, :2] == pytest.approx([1.5e6, 2.5e6], rel=2e-3)


GROUPS = [*SLOW, "run.nodes=12", "clock.period_s=1", "run.cycles=16"]
HUBS = ["run.algorithm=heal", "topology.view_size=6", "run.warmup_cycles=6"]


def failing(job: list[str], event: dict) -> tuple[list[str], tuple[int, ...]]:
    """A run in which a member fails just before the first group has averaged, and the members."""
    cycle, members = groups(simulate(*job))[0]
    return [*job, plan(event | {"cycle": cycle, "nodes": [members[-1]]})], members


@pytest.mark.parametrize("algorithm", [[], HUBS], ids=["allreduce", "hubs"])
def test_a_reduction_is_abandoned_if_a_member_fails_in_it(algorithm):
    job, members = failing([*GROUPS, *algorithm], {"kind": "crash"})
    run = simulate(*job)
    assert [one for _, one in groups(run, "abandoned")][:1] == [members]
    assert all(members[-1] not in one for _, one in groups(run))


@pytest.mark.parametrize("clock", ["simulated", "realtime"])
def test_a_group_is_abandoned_if_a_member_fails_before_the_last_one_enters(clock):
    if clock == "simulated":
        open_groups = SimulatedGroups(0, 2, lambda node: 0, None, lambda *group: 10, patience=100)
    else:
        average = lambda vectors, weights: vectors[0]  # noqa: E731
        open_groups = RealTimeGroups(0, lambda node: 0, average, lambda group: 10, 100, None)
    entry = EnterGroup(7, (0, 1), (1, 1), np.ones(2, np.float32), False)
    open_groups.enter(0, entry, 5)
    open_groups.interrupt(6, lambda members: 0 in members)
    open_groups.enter(1, entry, 8)
    assert open_groups.outcomes(104) == []
    assert dict(open_groups.outcomes(108))[1] == GroupAbandoned(108, 7)


def test_failures_have_the_same_effect_on_three_ranks_and_after_a_stop(tmp_path):
    often = plan({"mtbf_s": 1.5, "restart_after_s": 2.0}, {"kind": "partition", "cycle": 12})
    jobs = [
        failing([*GROUPS, *HUBS], {"kind": "crash"})[0],
        [*GROUPS, often, "clock.phases=random", "network.jitter_ms=20"],
        [*FLOOD, often, "clock.period_s=1", "run.cycles=16", "network.jitter_ms=20"],
    ]
    for job, found in zip(jobs, bits_on_ranks("openmpi", 3, jobs, tmp_path), strict=True):
        assert_same(bits(job, stops=[4, 8]), found, str(job))
