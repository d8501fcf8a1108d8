"""All live nodes share the averaging: its result, its cost, and regrouping after failures."""

from collections import Counter

import numpy as np
import pytest
from scipy.optimize import linprog
from support.algorithms.allreduce_runs import (
    CLOCKS,
    HARD_RUNS,
    MB,
    NESTEROV,
    OUTERS,
    SMALL,
    STEADY,
    groups,
    live_models,
    plain_loop,
    plan,
    simulated,
)
from support.results.compare import assert_same, bits_on_ranks
from support.runs.simulate import bits, reference_bits, simulate

from healmpi.algorithms.records import GroupRecord
from healmpi.config.configuration import Config
from healmpi.faults.boundary import POINTS
from healmpi.messages import GROUP_REDUCTION
from healmpi.network.links import Links
from healmpi.network.profiles import Network
from healmpi.settings import UsageError

# The result.


@CLOCKS
@pytest.mark.parametrize("outer", OUTERS)
def test_the_models_are_those_of_a_plain_loop(outer, clock):
    run = simulate(
        *SMALL, "run.nodes=7", "run.cycles=5", "data.partition=dirichlet", f"rule.outer={outer}", *clock,
    )  # fmt: skip
    expected = plain_loop(run, [dict.fromkeys(range(7), 0)] * 5, **OUTERS[outer])
    assert np.allclose(live_models(run), expected, atol=1e-5)
    assert len(set(run.host.population.digests())) == 1
    assert run.complaints == [] and run.host.end_of_cycle.audited


def test_the_audit_objects_to_a_wrong_average_of_any_member():
    average = Config.load(None, SMALL).resolve(1).chosen.average
    sent = np.float32([[1, 2], [3, 6], [9, 9]])
    right = {
        node: GroupRecord(one, (0, 1, 2), (1, 1, 0), np.float32([2, 4]))
        for node, one in enumerate(sent)
    }
    for wrong in range(3):
        records = right | {wrong: right[wrong]._replace(result=sent[2])}
        found = [node for node, one in records.items() if one.objections(node, records, average)]
        assert found == [wrong]


# The cost.


def test_a_round_takes_the_time_and_the_bytes_of_an_optimal_all_reduce():
    """Training, two small messages, two latencies, and 2 (n - 1) / n models at 1 MB/s."""
    network = simulated("uniform", *STEADY, "network.rate_mbit=8")
    run = simulate(*SMALL, *network, "run.nodes=20", "run.cycles=101", "clock.period_s=0.31")
    one_round = 1.0 + 4 * 0.05 + 2 * 19 / 20
    ends = 0.05 + one_round * np.arange(1, 11)  # the first round begins after a heartbeat
    assert [cycle for cycle, _ in groups(run)] == np.ceil(ends / 0.31).tolist()
    for way in ("bytes_out", "bytes_in"):
        moved = run.of_kinds(way, GROUP_REDUCTION).sum(axis=(0, 2))
        assert np.allclose(moved, 10 * 2 * 19 / 20 * 4 * run.learner.size, atol=10)


@pytest.mark.parametrize("mbit", [[8, 8, 8, 8, 8], [8, 9, 10, 11, 12], [1, 8, 20, 40, 80], [2, 8]])
def test_unequal_links_take_the_time_of_the_best_slices(mbit):
    """The linear program of hivemind: minimize the largest (1 + (m - 2) f_i) / rate_i."""
    count, rates = len(mbit), np.array(mbit) / 8
    network = Network(
        regions=tuple(map(str, range(count))), latency_ms=((0.0,) * count,) * count,
        up_mbit=tuple(mbit), down_mbit=(100.0,) * count,
    )  # fmt: skip
    loads = np.column_stack([np.diag((count - 2) / rates), -np.ones(count)])
    best = linprog([0] * count + [1], loads, -1 / rates, [[1] * count + [0]], [1]).fun
    found = Links(network, count, 0, balanced=True).exchange(range(count), MB // 4)
    assert found == pytest.approx(MB * best, rel=1e-3)


def test_slices_between_regions_take_the_rate_of_their_pair():
    network = Network(
        regions=("a", "b"), latency_ms=((1.0, 30.0), (30.0, 1.0)), rate_mbit=((80.0, 8.0), (8.0, 80.0)),
    )  # fmt: skip
    # Twice: a quarter of 1 MB to one node at 10 MB/s, and to two at 1 MB/s.
    expected = 2 * (0.03 + 0.25 / 10 + 2 * 0.25)
    found = Links(network, 4, 0, balanced=True).exchange(range(4), MB // 4)
    assert found == pytest.approx(1e6 * expected, rel=1e-3)


def test_the_number_of_simulated_messages_grows_only_linearly():
    run = simulate(*SMALL, "run.nodes=100", "run.cycles=2")
    kinds = [kind for kind in run.config.chosen.kinds if kind != GROUP_REDUCTION]
    assert run.of_kinds("messages_out", *kinds).sum(axis=(1, 2)).tolist() == [8 * 99] * 2


# Failures.


@CLOCKS
@pytest.mark.parametrize("victim", [0, 4], ids=["coordinator", "member"])
@pytest.mark.parametrize("point", POINTS)
def test_a_crash_loses_at_most_its_round(point, victim, clock):
    event = {"kind": "crash", "cycle": 2, "nodes": [victim], "point": point}
    run = simulate(*SMALL, "run.nodes=6", "run.cycles=5", plan(event), *clock)
    left = tuple(node for node in range(6) if node != victim)
    assert groups(run)[-3:] == [(3, left), (4, left), (5, left)]
    assert len(np.unique(live_models(run), axis=0)) == 1 and run.complaints == []


@pytest.mark.parametrize("point", ["start", "after_promise", "after_commit", "in_reduction"])
def test_the_others_repeat_the_average_without_a_crashed_member(point):
    event = {"kind": "crash", "cycle": 2, "nodes": [4], "point": point}
    run = simulate(*SMALL, "run.nodes=5", "run.cycles=3", NESTEROV, plan(event))
    trainers = [dict.fromkeys(range(count), 0) for count in (5, 4, 4)]
    assert np.allclose(live_models(run), plain_loop(run, trainers, **OUTERS["nesterov"]), atol=1e-5)
    assert len(groups(run, "abandoned")) == (point != "start")


def test_a_failure_is_noticed_only_by_a_timeout():
    network = simulated("uniform", "network.latency_ms=100", "network.jitter_ms=0")
    common = [*SMALL, *network, "network.rate_mbit=8", "run.cycles=1"]

    def has_averaged(nodes: int, seconds: float, *points: str) -> bool:
        events = ({"kind": "crash", "cycle": 1, "nodes": [4], "point": one} for one in points)
        more = f"run.nodes={nodes}", f"clock.period_s={seconds}", plan(*events)
        return bool(groups(simulate(*common, *more)))

    # Four nodes need a heartbeat, a training, four more latencies and 1.5 transfers: 3 s.
    assert has_averaged(4, 3.05)
    # The coordinator waits for the fifth, and a group with a dead member waits much longer.
    assert not has_averaged(5, 3.25, "start") and has_averaged(5, 3.35, "start")
    assert not has_averaged(5, 5.2, "after_promise") and has_averaged(5, 8.0, "after_promise")


@pytest.mark.parametrize(
    ("event", "sizes"),
    [
        ({"kind": "crash", "nodes": [4]}, [5]),
        ({"kind": "churn", "nodes": [4], "last_cycle": 2}, [6]),
        ({"kind": "partition", "last_cycle": 9}, [3, 3]),
    ],
    ids=["crash", "churn", "partition"],
)
def test_a_failure_during_the_reduction_aborts_it(event, sizes):
    """The reduction lasts from 1.15 s to 2.92 s, and the second cycle begins at 2 s."""
    network = simulated("uniform", *STEADY, "network.rate_mbit=8", "clock.period_s=2")
    common = [*SMALL, *network, "run.nodes=6", "run.cycles=4", plan(event | {"cycle": 2})]
    assert groups(simulate(*common, "rule.failures_abort=false"))[0] == (2, tuple(range(6)))
    run = simulate(*common)
    assert groups(run, "abandoned") == [(3, tuple(range(6)))]
    assert [(cycle, len(members)) for cycle, members in groups(run)] == [(4, one) for one in sizes]


def test_a_node_that_crashes_while_it_waits_does_not_make_the_group_fail():
    """Node 3 is silent, so the others wait into the next cycle, in which node 4 is dead."""
    network = simulated("uniform", *STEADY, "clock.period_s=1.15")
    events = ({"kind": "crash", "cycle": node - 2, "nodes": [node]} for node in (3, 4))
    run = simulate(*SMALL, *network, "run.nodes=5", "run.cycles=2", plan(*events))
    assert groups(run) == [(2, (0, 1, 2))] and not groups(run, "abandoned")


def test_a_slow_node_does_not_hold_up_the_others_and_still_counts():
    slow = "compute.profile=stragglers", "compute.straggler_share=0.1", "clock.patience=0.8"
    run = simulate(
        *SMALL, *simulated("lan", *slow), "compute.straggler_factor=3.5", "run.nodes=10", "run.cycles=17",
    )  # fmt: skip
    counted = sorted(Counter(one.node for one in run.groups if one.weight).values())
    assert 3 <= counted[0] <= 4 and counted[1] >= 15


@CLOCKS
@pytest.mark.parametrize(("loss", "least"), [(0.05, 9), (0.2, 8)])
def test_lost_messages_do_not_stop_the_averages(loss, least, clock):
    run = simulate(*SMALL, "run.nodes=30", "run.cycles=10", f"faults.loss_fraction={loss}", *clock)
    assert sum(len(members) >= 25 for _, members in groups(run)) >= least
    assert run.column("messages_dropped").sum() > 50 and run.complaints == []


@CLOCKS
def test_both_parts_of_a_partition_continue_and_become_one_again(clock):
    event = {"kind": "partition", "cycle": 2, "last_cycle": 4}
    run = simulate(*SMALL, "run.nodes=8", "run.cycles=7", NESTEROV, plan(event), *clock)
    sizes = [(cycle, len(members)) for cycle, members in groups(run)]
    assert sizes[:7] == [(1, 8), *((cycle, 4) for cycle in (2, 2, 3, 3, 4, 4))]
    assert sizes[-2:] == [(6, 8), (7, 8)] and all(one.weight for one in run.groups)
    assert len(set(run.host.population.digests())) == 1


@CLOCKS
@pytest.mark.parametrize("outer", OUTERS)
def test_newcomers_get_the_model_and_the_momentum_and_do_not_change_the_mean(outer, clock):
    event = {"kind": "churn", "cycle": 3, "last_cycle": 3, "nodes": [0, 2, 5]}
    run = simulate(
        *SMALL, "run.nodes=6", "run.cycles=5", f"rule.outer={outer}", plan(event), *clock
    )
    before, during = dict.fromkeys(range(6), 0), dict.fromkeys((1, 3, 4), 0)
    after = before | dict.fromkeys((0, 2, 5), 1)
    expected = plain_loop(run, [before, before, during, after, after], **OUTERS[outer])
    assert np.allclose(live_models(run), expected, atol=1e-5)


def test_a_node_that_was_away_does_not_count_until_it_has_the_model(tmp_path):
    (tmp_path / "away.csv").write_text("node,from,to\n0,2.5,8\n")
    away = f"compute.availability={tmp_path / 'away.csv'}"
    clock = simulated("aws", "clock.period_s=3", away)
    run = simulate(*SMALL, "run.nodes=4", "run.cycles=6", NESTEROV, *clock)
    everybody, others = dict.fromkeys(range(4), 0), dict.fromkeys((1, 2, 3), 0)
    trainers = [everybody, others, others, others, everybody, everybody]
    assert np.allclose(live_models(run), plain_loop(run, trainers, **OUTERS["nesterov"]), atol=1e-5)


@CLOCKS
@pytest.mark.parametrize("source", ["state", "ask"])
@pytest.mark.parametrize("victim", [0, 3], ids=["coordinator", "member"])
def test_a_restarted_node_does_not_drag_the_mean_back(victim, source, clock):
    event = {"kind": "crash", "cycle": 2, "nodes": [victim], "restart_after": 2}
    events = plan(event | {"restart_from": source})
    run = simulate(*SMALL, "run.nodes=5", "run.cycles=7", NESTEROV, events, *clock)
    # It is down for two rounds and has no weight in the third. Asking can take one more.
    missed = 7 - sum(one.weight for one in run.groups if one.node == victim)
    assert missed in ((3, 4) if source == "ask" else (3,))
    first = dict.fromkeys(range(5), 0)
    others = {node: 0 for node in first if node != victim}
    trainers = [first, *[others] * missed, *[first | {victim: int(source == "ask")}] * (6 - missed)]
    assert np.allclose(live_models(run), plain_loop(run, trainers, **OUTERS["nesterov"]), atol=1e-5)


def test_only_steps_in_an_average_are_kept():
    event = {"kind": "crash", "cycle": 2, "nodes": [3], "point": "in_reduction"}
    run = simulate(*SMALL, "run.nodes=4", "run.cycles=3", "learner.local_steps=2", plan(event))
    assert run.column("steps_trained").sum(axis=0).tolist() == [6, 6, 6, 4]
    assert run.column("steps_kept").sum(axis=0).tolist() == [6, 6, 6, 2]


@pytest.mark.parametrize("period", [3.0, 9.0])
def test_a_late_node_does_not_split_the_group_if_the_period_is_long(period):
    slow = "compute.profile=stragglers", "compute.straggler_share=0.1", "clock.patience=0.8"
    clock = simulated("lan", *slow, "compute.straggler_factor=1.5", f"clock.period_s={period}")
    run = simulate(*SMALL, *clock, "run.nodes=10", "run.cycles=6")
    assert [(cycle, len(members)) for cycle, members in groups(run)] == [
        (cycle, 10 - cycle % 2) for cycle in range(1, 7)
    ]
    assert not groups(run, "solo")


@CLOCKS
def test_learning_begins_again_if_all_nodes_are_new(clock):
    event = {"kind": "churn", "cycle": 2, "last_cycle": 2, "fraction": 1.0}
    run = simulate(*SMALL, "run.nodes=4", "run.cycles=5", plan(event), *clock)
    assert groups(run)[-1] == (5, (0, 1, 2, 3)) and run.column("trained")[-1].all()


@pytest.mark.parametrize(
    ("option", "named"),
    [
        ("rule.outer=adam", "linear outer step"),
        ("rule.codec=topk", "their mean is dense"),
        ("run.algorithm=custom rule.name=allreduce topology.name=elevator", "one server"),
    ],
)
def test_what_a_group_cannot_do_is_refused(option, named):
    with pytest.raises(UsageError, match=named):
        Config.load(None, [*SMALL, *option.split()]).resolve(1)


# The same bits.


@pytest.mark.parametrize("options", HARD_RUNS, ids=["lockstep", "aws", "phones"])
def test_a_resumed_run_has_the_same_bits(options):
    whole = reference_bits(*options)
    pieces = bits(options, stops=(1, 3, 6, 7))
    for name, values in whole.items():
        np.testing.assert_array_equal(pieces[name], values, name)


@pytest.mark.mpi
def test_three_ranks_give_the_same_bits_and_use_communicators(tmp_path):
    found = bits_on_ranks("openmpi", 3, HARD_RUNS, tmp_path)
    for run, one in zip(HARD_RUNS, found, strict=True):
        assert_same(reference_bits(*run), one, str(run))
        assert one["communicators"][0] > 0
