"""Partitions of the network and absences of nodes take effect and end."""

import numpy as np
import pytest
from support.launch import healmpi, sets
from support.runs import drawn
from support.runs.simulate import simulate

from healmpi.network.machines import Absences, drawn_absences

# Partitions.


@pytest.mark.parametrize("name", drawn.ALGORITHM_NAMES)
def test_no_message_crosses_a_partition_until_it_ends(name):
    run = simulate(
        *drawn.TINY, "run.nodes=12", "run.cycles=9", f"run.algorithm={name}", "model.initial=independent", "faults.partition_cut=halves",
        "faults.partition_first_cycle=4", "faults.partition_last_cycle=6",
    )  # fmt: skip
    dropped = run.column("messages_dropped").sum(axis=(1, 2))
    first = 4 if name == "base-k" else 3  # its links of cycle 4 stay within the halves
    assert not dropped[:first].any() and dropped[first] > 0
    assert not dropped[7:].any() and not run.complaints


def test_two_halves_learn_separately_unless_a_bridge_connects_them():
    """Nothing is learnt here, so each group of connected nodes soon has a single model."""

    def models(*more: str) -> list[int]:
        run = simulate(
            *drawn.TINY, "run.nodes=8", "run.cycles=6", "run.algorithm=custom", "topology.name=complete", "rule.name=epidemic",
            "learner.learning_rate=1e-9", "learner.weight_decay=0", "model.initial=independent", *more,
        )  # fmt: skip
        return [len(np.unique(row.loss.round(4))) for row in run.rows]

    cut = ["faults.partition_first_cycle=1", "faults.partition_last_cycle=4"]
    assert models() == [1] * 6
    assert models("faults.partition_cut=halves", *cut) == [2, 2, 2, 2, 1, 1]
    bridged = models("faults.partition_cut=bridge", *cut)
    assert bridged[0] == 3 and bridged[4:] == [1, 1], (
        "two halves and the bridge differ, and later all agree"
    )


def test_a_region_is_disconnected_and_reconnected():
    plan = 'faults.plan=[{kind = "partition", cycle = 3, last_cycle = 4, cut = "region", region = "sa-east-1"}]'
    run = simulate(
        *drawn.TINY,
        "run.nodes=20",
        "run.cycles=6",
        "run.algorithm=epidemic",
        "clock.kind=virtual",
        "network.profile=aws",
        plan,
    )
    links = run.host._transport.clock.links
    inside = np.array([name == "sa-east-1" for name in links.region_names()])
    dropped = run.column("messages_dropped").sum(axis=2)
    assert (
        inside.sum() == 2
        and not dropped[:2].any()
        and dropped[2:4][:, inside].any()
        and not dropped[4].any()
    )
    assert [fault.detail for fault in run.faults] == ["partition 3-4 (sa-east-1 cut off)"]


def test_an_unknown_region_is_rejected(tmp_path):
    plan = 'faults.plan=[{kind = "partition", cut = "region", region = "mars"}]'
    for more, allowed in (
        (["clock.kind=virtual", "network.profile=aws"], "one of af-south-1"),
        ([], "the network has no regions"),
    ):
        done = healmpi("run", "--dry-run", *sets(plan, *more), "-o", "x.h5", cwd=tmp_path)
        assert (
            done.code == 2
            and "region = 'mars' is not allowed" in " ".join(done.err.split())
            and allowed in " ".join(done.err.split())
        )


# Absences.


def test_nodes_are_present_and_absent_for_the_configured_times():
    away = drawn_absences(300.0, 100.0, 100_000, 50, 1)
    share = np.mean([len(away(tick)) / 50 for tick in range(0, 100_000, 50)])
    assert share == pytest.approx(0.25, abs=0.02)
    assert (
        Absences([[5, 9], [0, 2, 7, 8]])(1) == [1]
        and Absences([[5, 9]])(5) == [0]
        and Absences([[5, 9]])(9) == []
    )


@pytest.mark.parametrize("name", ["heal", "gossip", "federated"])
def test_a_node_returns_with_the_state_that_it_had(name, tmp_path):
    (tmp_path / "away.csv").write_text("node,from,to\n5,2.5,5.5\n3,4,5\n")
    run = simulate(
        *drawn.TINY, "run.nodes=10", "run.cycles=9", f"run.algorithm={name}", "clock.kind=virtual", "clock.period_s=1",
        f"compute.availability={tmp_path / 'away.csv'}", "evaluation.every=1", "model.initial=independent",
    )  # fmt: skip
    alive, crc = run.column("alive"), run.column("model_crc32")
    assert (
        alive[:, 5].tolist() == [True] * 3 + [False] * 3 + [True] * 3
        and alive[:, 3].tolist() == [True] * 4 + [False] + [True] * 4
    )
    assert (
        run.column("trained")[3:6, 5].sum() == 0
        and crc[8, 5] != crc[2, 5]
        and not run.column("incarnation").any()
    )


def test_an_invalid_table_of_absences_is_rejected(tmp_path):
    (tmp_path / "away.csv").write_text("node,from,to\n7,1,2\n")
    options = sets(
        "run.nodes=5", "clock.kind=virtual", "compute.availability=away.csv", *drawn.TINY
    )
    done = healmpi("run", *options, "-o", "x.h5", cwd=tmp_path)
    assert done.code == 2 and "it names the node '7'; expected ids from 0 to 4" in " ".join(
        done.err.split()
    ), done.err
