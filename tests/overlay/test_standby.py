"""A server with standbys: a successor continues its work, and all nodes return to one server."""

import random

import numpy as np
import pytest
import torch
from support.results.compare import assert_same, bits_on_ranks
from support.runs import drawn
from support.runs.simulate import Simulated, bits, simulate

from healmpi.messages import MODEL
from healmpi.overlay.standby import KINDS

SMALL = [*drawn.TINY, "data.samples=300", "run.algorithm=federated-standby"]
ALGORITHMS = ["federated-standby", "diloco-standby"]
NETWORKS = ["lan", "aws", "phones"]


def plan(*events: dict) -> str:
    return f"faults.plan={drawn.toml_list(list(events))}"


def crash(cycle: int, **victims) -> dict:
    return {"kind": "crash", "cycle": cycle, **victims}


def partition(first: int, last: int, **more) -> dict:
    return {"kind": "partition", "cycle": first, "last_cycle": last, **more}


def servers(run: Simulated) -> list[list[int]]:
    """The live servers at the end of each cycle."""
    return [np.flatnonzero(row).tolist() for row in run.column("is_hub")]


def live(run: Simulated) -> list:
    return run.host.population.standing()


def is_united(run: Simulated) -> bool:
    """Whether there is one server in the end, and all live nodes follow it."""
    last = tuple(servers(run)[-1])
    return len(last) == 1 and {node.overlay.hubs() for node in live(run)} == {last}


def simulated(network: str) -> list[str]:
    return [
        "clock.kind=virtual", f"network.profile={network}", "network.model_mb=1.0", "compute.profile=uniform",
        "compute.sample_ms=50.0",
    ]  # fmt: skip


@pytest.mark.parametrize("more", ["rule.participation=1.0", "rule.participation=0.5"])
@pytest.mark.parametrize("name", ALGORITHMS)
def test_without_faults_the_models_are_those_of_a_fixed_server(name, more):
    common = [*SMALL, "run.nodes=9", "run.cycles=5", "data.partition=dirichlet", more]
    fixed = simulate(
        *common, f"run.algorithm={name.removesuffix('-standby')}", "rule.hubs_train=true", "rule.weighting=models",
    )  # fmt: skip
    run = simulate(*common, f"run.algorithm={name}")
    assert run.host.population.digests() == fixed.host.population.digests()
    assert run.of_kinds("messages_out", *KINDS).sum(axis=(1, 2)).tolist() == [2 * 8] * 5


@pytest.mark.parametrize("seed", range(12))
def test_the_first_live_successor_takes_over_in_the_cycle_of_any_crash(seed):
    rng = random.Random(seed)
    nodes = rng.randint(3, 30)
    left, events, expected = list(range(nodes)), [], [[0]]
    for cycle in (2, 3, 4):
        if len(left) > 1:
            first = rng.randint(1, len(left) // 2)
            dead = left[:first] + [node for node in left[first:-1] if rng.random() < 0.4]
            left = [node for node in left if node not in dead]
            events.append(crash(cycle, nodes=dead))
        expected.append(left[:1])
    run = simulate(*SMALL, f"run.nodes={nodes}", "run.cycles=4", plan(*events))
    assert servers(run) == expected and is_united(run) and not run.complaints
    assert len({node.model.tobytes() for node in live(run)}) == 1


@pytest.mark.parametrize("seed", range(24))
def test_there_is_one_server_soon_after_any_faults(seed):
    """In lockstep after one cycle; after four if messages take time and nodes begin at any time."""
    rng = random.Random(seed)
    events = [
        partition(rng.randint(1, 4), rng.randint(4, 6), cut=rng.choice(["halves", "bridge"])),
        crash(rng.randint(1, 6), hubs="all", dose=rng.randint(1, 3)),
        crash(rng.randint(1, 6), fraction=0.3),
        {"kind": "churn", "cycle": rng.randint(1, 6), "last_cycle": 6, "fraction": 0.4},
        {"kind": "loss", "cycle": rng.randint(1, 6), "last_cycle": 6, "fraction": 0.6},
    ]
    clock = ["run.cycles=7"]
    if seed % 2:
        phases = f"clock.phases={rng.choice(['common', 'random'])}"
        clock = ["run.cycles=10", *simulated(rng.choice(NETWORKS)), phases]
    run = simulate(
        *SMALL, f"run.nodes={rng.randint(8, 20)}", f"run.seed={seed}", *clock, plan(*rng.sample(events, rng.randint(2, 5))),
    )  # fmt: skip
    assert is_united(run) and not run.complaints


def test_crashes_of_hubs_hit_the_current_server():
    events = [crash(cycle, hubs="all") for cycle in (2, 3, 5)]
    run = simulate(*SMALL, "run.nodes=6", "run.cycles=5", plan(*events))
    assert [(row.cycle, row.node) for row in run.faults] == [(2, 0), (3, 1), (5, 2)]


@pytest.mark.parametrize("cut", ["halves", "bridge"])
def test_each_part_of_a_network_gets_a_server_until_the_partition_ends(cut):
    run = simulate(*SMALL, "run.nodes=10", "run.cycles=8", plan(partition(2, 7, cut=cut)))
    assert servers(run)[3:] == [[0, 5]] * 4 + [[0]]
    assert len({node.model.tobytes() for node in live(run)}) == 1


def test_after_a_partition_the_server_of_the_larger_part_stays():
    events = partition(2, 5), crash(2, nodes=[1, 2, 3])
    run = simulate(*SMALL, "run.nodes=10", "run.cycles=6", plan(*events))
    assert servers(run)[-2:] == [[0, 5], [5]] and is_united(run)


def test_five_percent_of_lost_messages_cause_no_failover():
    loss = {"kind": "loss", "cycle": 1, "last_cycle": 100, "fraction": 0.05}
    run = simulate(*SMALL, "run.nodes=20", "run.cycles=100", "evaluation.every=0", plan(loss))
    assert servers(run) == [[0]] * 100
    assert 2 * 19 < run.of_kinds("messages_out", *KINDS).sum() / 100 < 3 * 19


def test_a_false_suspicion_does_not_depose_the_server():
    loss = {"kind": "loss", "cycle": 3, "last_cycle": 40, "fraction": 0.4}
    run = simulate(*SMALL, "run.nodes=12", "run.cycles=41", "evaluation.every=0", plan(loss))
    found = servers(run)
    assert any(len(some) > 1 for some in found) and all(0 in some for some in found)
    assert found[-1] == [0]


@pytest.mark.parametrize("name", ALGORITHMS)
def test_newcomers_that_replace_the_server_and_its_successor_get_the_global_model(name):
    """Steps are too small to change a model, so the global model must stay the initial one."""
    still = [*SMALL, f"run.algorithm={name}", "run.nodes=6", "learner.learning_rate=1e-12"]
    before = simulate(*still, "run.cycles=2").nodes[0].model
    run = simulate(*still, "run.cycles=4", plan({"kind": "churn", "cycle": 3, "nodes": [0, 1]}))
    assert servers(run) == [[0], [0], [2], [2]]
    for node in live(run):
        np.testing.assert_allclose(node.model, before, atol=1e-5)


def test_successors_continue_the_outer_steps_of_torch():
    """Three servers in turn take the steps that one optimizer with Nesterov's momentum takes."""
    events = crash(3, hubs="all"), crash(5, hubs="all")
    options = [*SMALL, "run.algorithm=diloco-standby", "run.nodes=6", "learner.learning_rate=0.05"]
    runs = [
        simulate(
            *options, f"run.cycles={last}", plan(*(one for one in events if one["cycle"] <= last))
        )
        for last in range(1, 7)
    ]
    model = torch.tensor(runs[0].learner.initial(0))
    optimizer = torch.optim.SGD([model], lr=0.7, momentum=0.9, nesterov=True)
    for run in runs:
        trained = np.mean([node.rule.record.sent for node in live(run)], axis=0)
        model.grad = model - torch.tensor(trained)
        optimizer.step()
        np.testing.assert_allclose(run.nodes[5].model, model.numpy(), atol=1e-5)
    assert servers(runs[-1])[-1] == [2]


@pytest.mark.parametrize("phases", ["common", "random"])
@pytest.mark.parametrize("network", NETWORKS)
def test_in_simulated_time_only_a_crash_causes_a_failover(network, phases):
    run = simulate(
        *SMALL, "run.nodes=16", "run.cycles=30", *simulated(network), f"clock.phases={phases}", plan(crash(15, nodes=[0, 1, 2])),
    )  # fmt: skip
    found = servers(run)
    assert found[:14] == [[0]] * 14 and is_united(run)
    assert found[17:] == [found[-1]] * 13
    assert phases == "random" or found[14:] == [[3]] * 16


def test_clients_do_not_wait_for_a_server_that_was_replaced():
    """A round takes many cycles here, and the server crashes while all clients wait for it."""
    options = [*SMALL, "run.nodes=16", "run.seconds=20", *simulated("phones")]
    run = simulate(*options, plan(crash(3, hubs="all")))
    sent = run.of_kinds("messages_out", MODEL).sum(axis=(1, 2))
    assert sent[:2].sum() == 15 and sent[2:4].sum() == 14
    assert all(node.updated_in is not None for node in live(run))


def test_a_server_that_was_away_follows_its_successor():
    run = simulate(
        *SMALL, "run.nodes=8", "run.cycles=40", "clock.kind=virtual", "clock.period_s=1.0", "network.profile=lan",
        "compute.availability=markov", "compute.on_s=8", "compute.off_s=2",
    )  # fmt: skip
    found = servers(run)
    assert all(len(some) == 1 for some in found) and len({some[0] for some in found}) > 2


@pytest.mark.parametrize("clock", [[], simulated("aws")], ids=["lockstep", "simulated"])
def test_a_run_that_is_resumed_during_a_failover_has_the_same_bits(clock):
    events = crash(2, hubs="all"), partition(3, 4), {"kind": "churn", "cycle": 5, "fraction": 0.4}
    options = [*SMALL, "run.algorithm=diloco-standby", "run.nodes=8", "run.cycles=7", *clock]
    whole, pieces = (bits([*options, plan(*events)], stops=at) for at in ((), (2, 4, 5)))
    for name, values in whole.items():
        np.testing.assert_array_equal(pieces[name], values, name)


@pytest.mark.mpi
def test_failovers_give_the_same_bits_on_three_ranks(tmp_path):
    events = crash(2, hubs="all"), partition(3, 4), {"kind": "churn", "cycle": 5, "fraction": 0.4}
    options = [*SMALL, "run.nodes=9", "run.cycles=7", plan(*events)]
    runs = [options, [*options, "run.algorithm=diloco-standby", *simulated("aws")]]
    for run, found in zip(runs, bits_on_ranks("openmpi", 3, runs, tmp_path), strict=True):
        assert_same(bits(run), found, str(run))


FAR = [*SMALL, "run.nodes=12", "run.cycles=9", "clock.kind=virtual", "network.profile=aws"]


def renewed(run: Simulated) -> list[int]:
    """How many nodes have got a global model, in each cycle after the first."""
    return (np.diff(run.column("averaged_s"), axis=0) > 0).sum(axis=1).tolist()


@pytest.mark.parametrize("trains_on", ["true", "false"])
def test_the_server_waits_for_clients_that_begin_only_with_its_heartbeat(trains_on):
    more = "compute.profile=uniform", f"rule.trains_on={trains_on}", "rule.keeps_answers=false"
    run = simulate(*FAR, *more)
    assert renewed(run) == [12] * 8
    assert (run.column("steps_kept") == run.column("steps_trained")).all()


def test_a_client_that_was_late_once_still_gets_global_models():
    # Their late models count towards the quorum, so the server no longer waits for the farthest.
    split = plan(partition(2, 3))
    kept, dropped = (
        renewed(simulate(*FAR, "compute.profile=uniform", split, f"rule.keeps_answers={one}"))
        for one in ("true", "false")
    )
    assert kept[-3:] == [12] * 3 and max(dropped[-3:]) < 12


@pytest.mark.parametrize("algorithm", ["heal+", "heal-diloco"])
def test_clients_that_train_on_use_late_answers_like_those_of_a_standby(algorithm):
    late = "compute.profile=uniform", plan(partition(2, 3)), "run.seconds=20"
    late += ("rule.trains_ahead=false",)  # which would take the place of these options
    by_default, kept, dropped = (
        renewed(simulate(*FAR, *late, f"run.algorithm={algorithm}", *more))
        for more in ([], ["rule.keeps_answers=true"], ["rule.keeps_answers=false"])
    )
    assert by_default == kept and sum(kept) > sum(dropped)
