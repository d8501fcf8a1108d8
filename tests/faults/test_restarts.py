"""Crashed nodes restart, from their state or by asking for a model, with every algorithm and clock."""

import pickle
import random

import h5py
import numpy as np
import pytest
from support.clocks import realtime_runs
from support.launch import run_many
from support.results.compare import assert_same, tables
from support.runs import drawn
from support.runs.simulate import bits, check_valid, execute, simulate, simulate_config, until

from healmpi.algorithms import ask_for_model
from healmpi.algorithms.push_sum import ONE
from healmpi.config.configuration import Config
from healmpi.faults import plan as plans
from healmpi.results import info
from healmpi.settings import UsageError

SMALL = [*drawn.TINY, "run.nodes=6", "learner.optimizer=sgd", "learner.learning_rate=0.1"]
# Steps of this size change no float32 weight, so nodes only average.
STILL = [*SMALL, "model.initial=independent", "learner.learning_rate=1e-30", "evaluation.every=0"]
NETWORK = ["clock.kind=virtual", "network.profile=lan", "compute.profile=uniform"]
SOURCES = ("state", "ask")


def plan(*events: dict) -> str:
    return f"faults.plan={drawn.toml_list(list(events))}"


def down(nodes: list[int], cycle: int, cycles: int, source: str = "state", **more) -> dict:
    return {"nodes": nodes, "cycle": cycle, "restart_after": cycles, "restart_from": source} | more


def recorded(run, kind: str) -> list[tuple[int, int]]:
    return [(one.cycle, one.node) for one in run.faults if one.kind == kind]


# When nodes restart.


def test_a_node_is_down_for_the_given_cycles_and_its_restart_is_recorded(tmp_path):
    short = "faults.crash_nodes=[2]", "faults.crash_cycle=2", "faults.crash_restart_after=3"
    path = execute([*SMALL, "run.cycles=6", *short], tmp_path / "x.h5")
    assert info.conclusion(path)[0] == []
    with h5py.File(path) as file:
        assert file["cycles/alive"][-6:, 2].tolist() == [1, 0, 0, 0, 1, 1]
        assert info._fault_lines(file)[1:] == [
            "faults: 1 node hit (node 2 crash at 2 (restart after 3 cycles))",
            "  cycle 2: crash of 1 node (start)",
            "  cycle 5: restart of 1 node (from its state)",
        ]


@pytest.mark.parametrize(("seconds", "cycles"), [(0.1, 1), (4.9, 2), (5.1, 3)])
def test_seconds_are_rounded_to_the_nearest_cycle(seconds, cycles):
    event = {"nodes": [2], "cycle": 2, "restart_after_s": seconds, "restart_from": "ask"}
    run = simulate(*SMALL, "run.cycles=5", "clock.kind=virtual", "clock.period_s=2", plan(event))
    assert recorded(run, "restart") == [(2 + cycles, 2)]
    assert plans.scenario(run.config.fault_events()).endswith(f"after {seconds} s by asking)")


def test_crashes_of_a_node_that_is_down_keep_it_down():
    events = down([1, 2, 3], 2, 2), down([1], 3, 3), {"nodes": [2], "cycle": 3}, down([3], 4, 1)
    run = simulate(*SMALL, "run.algorithm=ring", "run.cycles=7", plan(*events))
    assert recorded(run, "restart") == [(4, 3), (5, 3), (6, 1)]
    assert run.column("alive")[:, 1:4].sum(axis=0).tolist() == [3, 1, 4]


@pytest.mark.parametrize("name", ["federated", "federated-standby"])
def test_the_server_of_the_moment_is_hit_again_and_again(name):
    events = [{"hubs": "one", "cycle": cycle, "restart_after": 2} for cycle in range(2, 11, 2)]
    run = simulate(*SMALL, f"run.algorithm={name}", "run.cycles=13", plan(*events))
    servers = [0] * 5 if name == "federated" else [0, 1, 2, 3, 4]
    assert [node for _, node in recorded(run, "crash")] == servers
    assert run.column("is_hub")[-1].sum() == 1 and not run.column("staleness")[-1].any()


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (["faults.crash_restart_from=ask"], "faults.crash_restart_from.*needs"),
        (["faults.crash_restart_after_s=3"], "crash_restart_after_s.*lockstep"),
        ([plan({"nodes": [1], "restart_after_s": 3})], "plan.restart_after_s.*lockstep"),
        ([plan(down([1], 1, 1, restart_after_s=3))], "either cycles or seconds"),
        ([plan(down([1], 1, 1, kind="churn"))], "restart_after.*'churn'"),
        ([plan(down([1], 1, 1)), "ledger.kind=log"], "ledger.kind.*restart"),
        ([plan(down([1], 1, 1)), "clock.kind=realtime", "faults.real=true"], "real.*restart"),
    ],
)
def test_what_cannot_work_is_refused(options, words):
    with pytest.raises(UsageError, match=words):
        Config.load(None, [*SMALL, *options]).resolve()


# What they restart with.


def test_from_its_state_a_node_keeps_its_model_and_its_optimizer():
    """On whole batches, three steps of Adam give the same model in whichever cycles they are."""
    alone = [*SMALL, "run.algorithm=custom", "topology.name=ring", "rule.name=isolated"]
    alone += ["learner.optimizer=adam", "learner.batch_size=100"]
    paused = simulate(*alone, "run.cycles=5", plan(down([1], 3, 2)))
    expected = simulate(*alone, "run.cycles=3").nodes[1].model
    np.testing.assert_allclose(paused.nodes[1].model, expected, atol=1e-6)


@pytest.mark.parametrize("name", ["federated", "fedavg", "diloco", "fedasync", "fedbuff"])
def test_a_server_that_asks_gets_a_global_model_and_not_one_that_a_client_has_trained(name):
    options = [*SMALL, f"run.algorithm={name}", "rule.buffer_size=5"]
    before = simulate(*options, "run.cycles=3")
    run = simulate(*options, "run.cycles=6", plan(down([0], 4, 2, "ask")))
    given = [before.nodes[client].model.tobytes() for client in range(1, 6)]
    assert run.nodes[0].model.tobytes() in given
    assert run.of_kinds("messages_out", ask_for_model.HANDOVER).sum() == 1


def test_the_most_recent_model_is_fetched_and_dead_neighbours_do_no_harm():
    """Only node 5 has received the global model of cycle 3."""
    events = down([1, 2, 3], 3, 1), {"nodes": [4], "cycle": 3}, down([0], 4, 1, "ask")
    run = simulate(*SMALL, "run.algorithm=federated", "run.cycles=5", plan(*events))
    assert run.of_kinds("messages_out", ask_for_model.HANDOVER).sum(axis=0)[:, 0].tolist() == [
        0
    ] * 5 + [1]


def test_if_nobody_has_a_model_all_begin_again_with_the_initial_one():
    options = [*SMALL, "run.algorithm=federated", "learner.batch_size=100"]
    lost = plan(down(list(range(6)), 2, 1, "ask"))
    run = simulate(*options, f"run.cycles={2 + ask_for_model.MOST_ROUNDS + 2}", lost)
    expected = simulate(*options, "run.cycles=2").nodes[0].model
    np.testing.assert_allclose(run.nodes[0].model, expected, atol=1e-6)


@pytest.mark.parametrize("source", SOURCES)
def test_clients_repeat_the_models_that_their_server_has_lost(source):
    """Otherwise they would wait for many cycles, since a round can take that long."""
    slow = [*NETWORK, "network.profile=uniform", "network.latency_ms=10", "clock.period_s=0.1"]
    slow += ["rule.delta_ticks=500", "run.algorithm=federated", "run.cycles=8"]
    run = simulate(*SMALL, *slow, plan(down([0], 3, 2, source)))
    assert run.column("staleness")[3].min() >= 2 and run.column("staleness")[-1].max() <= 1


def test_an_attacker_remains_one():
    attack = {"kind": "byzantine", "nodes": [1], "last_cycle": 5, "behaviour": "promote"}
    for source in SOURCES:
        run = simulate(*SMALL, "run.cycles=5", plan(attack, down([1], 2, 1, source)))
        assert [node.overlay.lifts for node in run.nodes.values()] == [1, 0, 1, 1, 1, 1]


# Algorithms.


@pytest.mark.parametrize("name", drawn.ALGORITHM_NAMES)
def test_after_the_hubs_and_others_have_restarted_all_nodes_average_again(name):
    def restart(cycle: int, source: str) -> dict:
        return {
            "hubs": "all",
            "dose": 2,
            "cycle": cycle,
            "restart_after": 2,
            "restart_from": source,
        }

    events = plan(restart(2, "state"), restart(5, "ask"))
    run = simulate(*SMALL, f"run.algorithm={name}", "run.cycles=14", events)
    check_valid(run)
    staleness = run.column("staleness")[-1]
    assert run.column("alive")[-1].all() and staleness.min() >= 0 and staleness.max() < 6
    wanted = 2 if name == "heal-fast" else run.config.chosen.topology.hubs_wanted
    assert run.column("is_hub")[-1].sum() == wanted
    check_valid(simulate(*drawn.restarting(0, name)))


@pytest.mark.parametrize("point", ["start", "before_send", "after_send"])
def test_push_sum_finds_the_exact_mean_although_parcels_were_given_up(point):
    """Receipts are lost, and then their senders are down for longer than others wait."""
    loss = {"kind": "loss", "cycle": 1, "last_cycle": 6, "fraction": 0.4}
    events = plan(loss, down([0, 2, 3], 6, 12, point=point))
    run = simulate(*STILL, "run.algorithm=sgp", "run.cycles=70", events)
    mean = np.mean([run.learner.initial(node) for node in range(6)], axis=0, dtype=np.float64)
    assert sum(node.rule.weight for node in run.nodes.values()) == 6 * ONE
    assert max(np.abs(node.model - mean).max() for node in run.nodes.values()) < 2e-6


@pytest.mark.parametrize("source", SOURCES)
def test_the_corrections_of_gradient_tracking_add_up_to_zero_again(source):
    events = plan(down([1], 3, 2, source, point="after_send"), down([4], 3, 10, source))
    skewed = "run.algorithm=gradient-tracking", "data.partition=dirichlet"
    run = simulate(*SMALL, *skewed, "run.cycles=15", events)
    flows = np.array([flow for node in run.nodes.values() for flow in node.rule._flows.values()])
    assert len(flows) == 12 and np.abs(flows.sum(axis=0)).max() < 1e-5 * np.abs(flows).max()


def test_relaysum_counts_only_the_own_model_of_a_node_that_is_back():
    run = simulate(*SMALL, "run.algorithm=relaysum", "run.cycles=7", plan(down([0, 3], 5, 2)))
    counts = [
        count
        for node in run.nodes.values()
        for (_, source), (_, count) in node.rule._relayed.items()
        if source in (0, 3)
    ]
    assert len(counts) > 4 and set(counts) == {1}


def test_an_overlay_without_learning_takes_its_hubs_back():
    event = {"hubs": "all", "cycle": 8, "restart_after": 3}
    run = simulate("run.algorithm=elevator", "run.nodes=30", "run.cycles=18", plan(event))
    assert run.column("alive")[-1].all() and run.column("common_hubs")[-1] == 5


# The same bits.

NAMES = ("heal", "heal+", "gaia", "diloco", "diloco-standby", "fedbuff", "gossip", "allreduce")
NAMES += ("sgp", "relaysum", "gradient-tracking")
RUNS = [drawn.restarting(number, name) for number, name in enumerate(NAMES)]
RUNS += [drawn.restarting(1, "heal"), drawn.restarting(0, "allreduce")]


@pytest.fixture(scope="module")
def expected() -> list[dict]:
    return [bits(run) for run in RUNS]


def test_random_runs_have_the_same_bits_after_a_resume_and_without_fast_paths(expected):
    for number, (run, whole) in enumerate(zip(RUNS, expected, strict=True)):
        stops = sorted(random.Random(number).sample(range(2, 8), 2))
        assert_same(whole, bits(run, stops=stops), str(run))
        if "clock.kind=virtual" not in run:
            slow = simulate_config(Config.load(None, run).resolve(1), direct=False)
            check_valid(slow)
            assert slow.host.result(False).digests == whole["models"].tolist(), run


@pytest.mark.mpi
def test_random_runs_have_the_same_bits_on_three_ranks(expected, tmp_path):
    run_many("openmpi", 3, RUNS, tmp_path, tmp_path, "bits")
    for number, whole in enumerate(expected):
        found = pickle.loads((tmp_path / f"{number}.pickle").read_bytes())
        assert_same(whole | {"communicators": found["communicators"]}, found, str(RUNS[number]))


@pytest.mark.mpi
def test_others_get_the_messages_of_the_tick_in_which_a_hub_commits_and_crashes(tmp_path):
    commit = {"kind": "crash", "cycle": 2, "point": "after_commit"}
    back = {"restart_after": 1, "restart_from": "ask"}
    events = plan(
        {"kind": "crash", "cycle": 3, "point": "after_promise", "hubs": "all", "dose": 3},
        commit | back | {"fraction": 0.3},
        commit | back | {"cycle": 5, "nodes": [0, 1]},
        commit | {"fraction": 0.05},
    )
    run = ["data.dataset=synthetic", "data.samples=60", "model.name=logistic", "run.cycles=5"]
    run += ["run.seed=856172", "clock.kind=virtual", "clock.period_s=2.0", events]
    run += ["network.gemodel=[0.05, 0.3, 0.9, 0.01]"]
    run_many("openmpi", 3, [run], tmp_path, tmp_path, "bits")
    found = pickle.loads((tmp_path / "0.pickle").read_bytes())
    assert_same(bits(run) | {"communicators": found["communicators"]}, found, str(run))


@pytest.mark.mpi
def test_a_run_resumes_on_other_ranks_while_nodes_are_down_or_ask(tmp_path):
    events = plan(down([0, 1], 2, 2, "ask"), down([3], 3, 3, point="after_send"))
    runs = [[*SMALL, "run.cycles=8", events, *more] for more in ([], NETWORK)]
    run_many("openmpi", 2, runs, tmp_path, tmp_path, "until", "4")
    for number, run in enumerate(runs):
        whole = tables(execute(run, tmp_path / f"whole-{number}.h5"))
        assert_same(whole, tables(until(run, tmp_path / f"{number}.h5", None)), str(run))


@pytest.mark.parametrize("name", ["diloco", "heal"])
def test_a_run_in_real_time_is_replayed(name, tmp_path):
    events = plan(down([0, 3], 2, 1, "ask"), down([0, 4], 5, 1, point="before_send"))
    real = "clock.kind=realtime", "clock.slack_ms=4", "clock.period_s=0.08", "rule.codec=topk"
    path = execute(
        [*SMALL, f"run.algorithm={name}", "run.cycles=8", *real, events], tmp_path / "x.h5"
    )
    assert realtime_runs.complaints(path) == []
    with h5py.File(path) as file:
        assert file["faults/kind"][:].tolist().count(b"restart") == 4
