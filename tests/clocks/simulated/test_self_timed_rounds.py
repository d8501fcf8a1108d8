"""In a run of a given duration, a node begins a round as soon as its rule and its link allow."""

import numpy as np
import pytest
from support.clocks import drawn_races
from support.clocks.drawn_races import column
from support.runs.simulate import simulate

from healmpi.node.synchronizers import ROUND_NOTICE

RULES = "tests/support/extensions/timed_rules.py"
SECONDS = 20
BASE = (
    "data.dataset=synthetic",
    "data.samples=400",
    "data.features=10",
    "model.name=logistic",
    "learner.local_steps=1",
    "learner.batch_size=10",
    "evaluation.every=100000",
    "clock.kind=simulated",
    "network.model_mb=1",
    "compute.profile=uniform",
    "run.nodes=8",
    f"run.seconds={SECONDS}",
)
EQUAL = ("network.profile=uniform", "network.rate_mbit=20", "network.latency_ms=10")
DSGD = ("run.algorithm=custom", "rule.name=dsgd", "topology.name=ring")
TRANSFER_S = 0.4
"""Of a model of 1 MB at 20 Mbit/s."""


def rule(name, topology):
    return (
        f"rule.factory={RULES}:{name}",
        f"topology.name={topology}",
    )


def rounds_of(run):
    return run.column("trained").sum(axis=0)


def mixed(run):
    """For each node, the round numbers and the contents that its `Witness` has mixed."""
    return [node.rule.mixed for node in run.nodes.values()]


@pytest.fixture
def one_slow_uplink(tmp_path):
    """Node 0 sends at 2 Mbit/s, and the others at 20."""
    file = tmp_path / "network.toml"
    file.write_text(
        'regions = ["slow", "fast"]\nshares = [0.125, 0.875]\nlatency_ms = [[10, 10], [10, 10]]\n'
        "up_mbit = [2.0, 20.0]\ndown_mbit = [100.0, 100.0]\n"
    )
    return f"network.profile={file}"


@pytest.mark.parametrize("phases", ["common", "random"])
@pytest.mark.parametrize(("algorithm", "models"), [("gossip", 1), ("ring", 2), ("chord", 3)])
def test_each_node_makes_the_rounds_that_its_own_uplink_allows(
    algorithm, models, phases, one_slow_uplink
):
    run = simulate(*BASE, one_slow_uplink, f"run.algorithm={algorithm}", f"clock.phases={phases}")
    allowed = SECONDS / (models * TRANSFER_S)
    assert rounds_of(run)[0] == pytest.approx(allowed / 10, abs=1)
    assert rounds_of(run)[1:] == pytest.approx(allowed, abs=1)


@pytest.mark.parametrize("training_s", [0.1, 0.7, 1.5])
def test_a_node_trains_while_it_uploads(training_s):
    run = simulate(*BASE, *EQUAL, "run.algorithm=ring", f"compute.sample_ms={100 * training_s}")
    assert rounds_of(run) == pytest.approx(SECONDS / max(training_s, 2 * TRANSFER_S), abs=1)


def test_the_passive_nodes_of_adpsgd_train_without_a_pause():
    options = "run.algorithm=adpsgd", "compute.sample_ms=5", "run.seconds=3"
    run = simulate(*BASE, *EQUAL, *options)
    assert rounds_of(run)[1::2].max() > 0.5 * 3 / 0.05


def test_a_period_set_by_hand_floods_no_link():
    run = simulate(*BASE, *EQUAL, "run.algorithm=ring", "clock.period_s=0.1")
    assert rounds_of(run) == pytest.approx(SECONDS / (2 * TRANSFER_S), abs=1)


def test_the_leaves_of_a_star_share_the_downlink_of_its_centre():
    run = simulate(
        *BASE,
        *EQUAL,
        "run.algorithm=custom",
        "rule.name=epidemic",
        f"topology.factory={RULES}:Spokes",
    )
    assert rounds_of(run) == pytest.approx(SECONDS / (7 * TRANSFER_S), abs=1)


@pytest.mark.parametrize("seed", range(1, 24, 2))
def test_no_queue_outgrows_two_rounds(seed):
    assert drawn_races.longest_backlog(seed) <= 2


@pytest.mark.parametrize(
    ("custom", "shipped"),
    [
        (rule("ToOne", "newscast"), ("run.algorithm=epidemic", "rule.fanout=1")),
        (rule("ToTen", "newscast"), ("run.algorithm=epidemic", "rule.fanout=10")),
        (rule("Hasty", "ring"), ("run.algorithm=ring",)),
        (rule("Mean", "ring"), DSGD),
    ],
)
@pytest.mark.parametrize("network", [EQUAL, ("network.profile=phones",)], ids=["equal", "phones"])
def test_a_custom_rule_is_as_fast_as_the_shipped_one_that_it_copies(custom, shipped, network):
    runs = [simulate(*BASE, *network, "run.nodes=12", *options) for options in (custom, shipped)]
    made = [rounds_of(run).mean() for run in runs]
    assert made[0] == pytest.approx(made[1], rel=0.1)
    averages = [len(np.unique(column(run, "averaged_s"))) for run in runs]
    assert averages[0] == pytest.approx(averages[1], rel=0.1)


def test_a_rule_that_uses_fewer_links_makes_more_rounds():
    runs = [
        simulate(*BASE, *EQUAL, *rule("Matchings", "ring"), f"rule.options.budget={budget}")
        for budget in (1.0, 0.5)
    ]
    full, half = (rounds_of(run).mean() for run in runs)
    assert half > 1.3 * full


@pytest.mark.parametrize("phases", ["common", "random"])
@pytest.mark.parametrize("network", [EQUAL, ("network.profile=phones",)], ids=["equal", "phones"])
def test_a_node_gets_just_what_its_neighbours_send_in_each_round(network, phases):
    """Each node sends the round's number, to its neighbour in the matching of that round."""
    run = simulate(*BASE, *network, *rule("Witness", "ring"), f"clock.phases={phases}")
    for node, rounds in enumerate(mixed(run)):
        assert len(rounds) >= 5
        partners = [(node + (-1) ** (node + number)) % 8 for number in range(1, len(rounds) + 1)]
        assert rounds == [(number, {one: number}) for number, one in enumerate(partners, 1)]
    assert run.of_kinds("messages_out", ROUND_NOTICE).any()


def test_with_random_senders_only_models_are_mixed_in_another_round():
    run = simulate(*BASE, "network.profile=phones", *rule("WitnessToAll", "newscast"))
    rounds = [one for of_node in mixed(run) for one in of_node]
    assert all(set(received.values()) <= {number} for number, received in rounds)
    sent = sum(run.config.chosen.topology.view_size for _ in rounds)
    assert sum(len(received) for _, received in rounds) >= 0.95 * sent


@pytest.mark.parametrize("topology", ["ring", "one-peer"])
@pytest.mark.parametrize(
    "fault",
    ["nodes=[3], at_s=5, restart_after_s=5", "kind='churn', fraction=0.2, at_s=5"],
)
def test_nodes_that_return_or_join_find_the_round_of_the_others(topology, fault):
    options = *rule("WitnessToAll", topology), f"faults.plan=[{{{fault}}}]", "run.seconds=40"
    run = simulate(*BASE, *EQUAL, *options)
    peers = run.config.chosen.topology.view_size
    assert len({rounds[-1][0] for rounds in mixed(run)}) <= 2
    assert all(len(received) == peers for rounds in mixed(run) for _, received in rounds[-3:])


@pytest.mark.parametrize("name", ["Mean", "dsgd"])
def test_nobody_keeps_waiting_for_a_dead_neighbour(name):
    options = rule(name, "ring") if name == "Mean" else DSGD
    whole = simulate(*BASE, *EQUAL, *options)
    broken = simulate(*BASE, *EQUAL, *options, "faults.plan=[{nodes=[3], at_s=2}]")
    assert np.delete(rounds_of(broken), 3).min() >= rounds_of(whole).min() - 3


@pytest.mark.parametrize("algorithm", ["one-peer", "sgp"])
def test_a_changing_graph_moves_on_with_the_rounds(algorithm):
    """A round takes several cycles, yet each node sends over the distances 1, 2 and 4 in turn."""
    run = simulate(*BASE, *EQUAL, f"run.algorithm={algorithm}", "clock.period_s=0.14")
    views = run.column("views")[:, 0, 0].tolist()
    changes = [view for view, before in zip(views, [None, *views], strict=False) if view != before]
    assert changes[:6] == [1, 2, 4, 1, 2, 4]
    assert len(changes) == pytest.approx(rounds_of(run)[0], abs=1)


@pytest.mark.parametrize("algorithm", ["one-peer", "base-k", "noloco", "relaysum", "sparta"])
def test_with_random_phases_nodes_train_in_every_cycle(algorithm):
    options = "run.seconds=0", "run.cycles=20", "clock.phases=random", "network.profile=lan"
    run = simulate(*BASE, *options, f"run.algorithm={algorithm}")
    assert rounds_of(run).min() >= 18


def test_a_server_waits_for_all_clients_and_for_no_clock():
    """Seven answers leave one after another. Then the last client's model takes two links."""
    run = simulate(*BASE, *EQUAL, "run.algorithm=fedavg", "run.seconds=40")
    server = np.unique(column(run, "averaged_s")[:, 0])
    rounds = np.diff(server[np.isfinite(server)])
    assert rounds == pytest.approx(10 * TRANSFER_S, abs=0.1)
    assert np.ptp(rounds_of(run)) <= 1
