"""A server sends its model only to the clients of a round (McMahan et al. 2017, algorithm 1)."""

import h5py
import numpy as np
import pytest
from support.clocks import realtime_runs
from support.ledger import ledger_runs
from support.results.compare import assert_same, assert_same_on_ranks
from support.runs.drawn import toml_list
from support.runs.simulate import Simulated, bits, execute, simulate

from healmpi.algorithms.heal.roles import GLOBAL_MODEL, STANDBY_MODEL
from healmpi.learning.learners.learner import TrainJob
from healmpi.messages import HEADER_BYTES, MODEL
from healmpi.results import final_models

SMALL = [
    *("data.dataset=synthetic", "data.samples=420", "data.features=6", "data.partition=dirichlet"),
    *("model.name=logistic", "learner.optimizer=sgd", "learner.learning_rate=0.02"),
    *("run.nodes=21", "run.cycles=6", "rule.participation=0.2", "results.audit=on"),
]
"""Four of twenty clients are drawn."""

TO_ALL = "rule.server_draws=false"
LINKS = [
    "clock.kind=simulated",
    "network.profile=uniform",
    "network.model_mb=1",
    "network.rate_mbit=100",
]
MLP = ["model.name=mlp", "data.features=20"]


def plan(*events: dict) -> str:
    return f"faults.plan={toml_list(list(events))}"


def clients_of(run: Simulated, cycle: int) -> list[int]:
    """Return the nodes that have sent a trained model in a cycle."""
    return np.flatnonzero(run.of_kinds("messages_out", MODEL)[cycle - 1, :, 0]).tolist()


def mean_of_round(run: Simulated, cycle: int, nodes: list[int], model: np.ndarray) -> np.ndarray:
    """Return the mean of the models that these nodes train from `model`."""
    jobs = [TrainJob(node, 0, cycle, np.ascontiguousarray(model, np.float32)) for node in nodes]
    return np.mean([run.learner.train([job])[0].model for job in jobs], axis=0, dtype=float)


def server(run: Simulated):
    (found,) = (node for node in run.host.population.standing() if node.is_hub)
    return found


# Rounds without faults.


@pytest.mark.parametrize("algorithm", ["federated", "fedavg", "diloco", "fedasync", "fedbuff"])
def test_only_the_clients_of_a_round_get_the_global_model(algorithm):
    run = simulate(*SMALL, f"run.algorithm={algorithm}")
    message_bytes = HEADER_BYTES * run.column("messages_in").sum(axis=2)
    models_in = (run.column("bytes_in").sum(axis=2) - message_bytes) / (4 * run.learner.size)
    for cycle in range(2, 7):
        drawn = clients_of(run, cycle)
        assert len(drawn) == 4
        assert models_in[cycle - 1].tolist() == [4, *(node in drawn for node in range(1, 21))]
        sitting_out = sorted(set(range(1, 21)) - set(drawn))
        assert not run.column("messages_out")[cycle - 1, sitting_out].any()


def test_one_standby_gets_each_global_model():
    run = simulate(*SMALL, "run.algorithm=federated-standby")
    copies = run.of_kinds("messages_in", STANDBY_MODEL)[..., 0]
    assert copies.tolist() == [[0, 1] + [0] * 19] * 6
    assert run.of_kinds("messages_out", GLOBAL_MODEL).sum(axis=(1, 2)).tolist() == [4] * 6


@pytest.mark.parametrize(
    "more",
    [
        ["run.algorithm=fedavg"],
        ["run.algorithm=gaia"],
        ["run.algorithm=gaia", "rule.hub_exchange=p2p", "rule.outer=adam"],
        ["run.algorithm=diloco-standby", "model.initial=independent"],
        ["run.algorithm=federated", "rule.control_variates=true"],
        ["run.algorithm=federated", *MLP, "model.local=['*bias']"],
    ],
    ids=" ".join,
)
def test_models_and_scores_are_those_of_a_server_that_sends_to_all(more):
    run = simulate(*SMALL, *more)
    to_all = simulate(*SMALL, *more, TO_ALL)
    assert run.host.population.digests() == to_all.host.population.digests()
    for name in ("accuracy", "own_accuracy", "averaged_loss", "consensus_distance"):
        np.testing.assert_array_equal(run.column(name), to_all.column(name))
    assert run.host.end_of_cycle.audited and run.complaints == []


def test_the_exported_model_is_that_of_the_server(tmp_path):
    job = [*SMALL, "run.algorithm=federated", "evaluation.every=0", "results.save_models=true"]
    run = simulate(*job)
    model = run.learner.initial(0)
    for cycle in range(1, 7):
        model = mean_of_round(run, cycle, clients_of(run, cycle), model)
    exported = final_models.read(execute(job, tmp_path / "a.h5"), None)
    assert exported.origin == "the common model of 21 live nodes"
    np.testing.assert_allclose(exported.vector, model, atol=1e-6)


@pytest.mark.parametrize("codec, upload", [("int4", 1 / 8), ("int2", 1 / 15), ("topk", 1 / 90)])
def test_a_codec_sends_whole_models_with_8_bits_and_gets_changes_back(codec, upload):
    job = [*SMALL, *MLP, "run.algorithm=federated", "run.cycles=10"]
    run = simulate(*job, f"rule.codec={codec}")
    sent = run.of_kinds("bytes_out", GLOBAL_MODEL, MODEL)[1:].sum(axis=(0, 1))
    assert sent / (9 * 4 * 4 * run.learner.size) == pytest.approx([1 / 4, upload], rel=0.25)
    assert run.complaints == []
    first, *_, last = np.nanmean(run.column("loss"), axis=1)
    of_changes = np.nanmean(simulate(*job, f"rule.codec={codec}", TO_ALL).column("loss")[-1])
    assert first - last > 0.9 * (first - of_changes) > 0


def test_the_global_model_hides_a_node_among_the_drawn_clients(tmp_path):
    pytest.importorskip("opacus")
    job = [*SMALL, "run.algorithm=federated", "privacy.unit=node", "privacy.noise=3"]
    with h5py.File(execute(job, tmp_path / "a.h5")) as file:
        trained = file["cycles/trained"][:]
        assert file["cycles/global_share"][:] == pytest.approx(trained / 4)
        assert file["summary/models_averaged_min"][()] == 4
        assert file["summary/epsilon_global"][()] < 0.55 * file["summary/epsilon"][()]


# New servers.

SERVER_DIES = {"kind": "crash", "cycle": 4, "nodes": [0]}


@pytest.mark.parametrize("outer", ["none", "momentum", "nesterov"])
@pytest.mark.parametrize("standby_is_back", [False, True])
def test_a_successor_continues_with_the_global_model_and_its_momentum(outer, standby_is_back):
    """A standby that has restarted is last among the successors, so node 2 must fetch from it."""
    restart = {"kind": "crash", "cycle": 2, "nodes": [1], "restart_after": 1}
    events = [restart | {"restart_from": "state"}] if standby_is_back else []
    job = [
        *SMALL,
        "run.algorithm=federated-standby",
        f"rule.outer={outer}",
        "rule.hubs_train=false",
    ]
    job += [] if outer == "none" else ["rule.outer_rate=1", "rule.outer_momentum=0.5"]
    run = simulate(*job, "run.cycles=16", plan(*events, SERVER_DIES | {"cycle": 15}))
    model = run.learner.initial(0)
    velocity = np.zeros(len(model))
    for cycle in range(1, 17):
        change = model - mean_of_round(run, cycle, clients_of(run, cycle), model)
        velocity = 0.5 * velocity + change
        steps = {"none": change, "momentum": velocity, "nesterov": change + 0.5 * velocity}
        model = model - steps[outer]
    assert server(run).id == (2 if standby_is_back else 1) and run.complaints == []
    np.testing.assert_allclose(server(run).model, model, atol=1e-5)


@pytest.mark.parametrize(
    "algorithm, event",
    [
        ("federated-standby", SERVER_DIES | {"nodes": [0, 1]}),
        ("federated", SERVER_DIES | {"kind": "churn"}),
    ],
    ids=["the standby dies too", "a newcomer replaces the server"],
)
def test_without_a_copy_a_new_server_loses_one_round(algorithm, event):
    run = simulate(*SMALL, f"run.algorithm={algorithm}", "rule.hubs_train=false", plan(event))
    model = run.learner.initial(0)
    for cycle in (1, 2, 4, 5, 6):
        model = mean_of_round(run, cycle, clients_of(run, cycle), model)
    np.testing.assert_allclose(server(run).model, model, atol=1e-6)


def test_a_new_server_that_is_cut_off_does_not_begin_anew():
    cut_off = {"kind": "loss", "cycle": 4, "last_cycle": 5, "fraction": 1.0}
    events = plan(SERVER_DIES | {"kind": "churn"}, cut_off)
    run = simulate(*SMALL, "run.algorithm=federated", "rule.hubs_train=true", events)
    assert run.column("trained")[:, 0].tolist() == [1, 1, 1, 0, 0, 1]
    loss = run.column("loss")[:, 0]
    assert loss[5] < loss[1] < loss[0]


def test_the_score_stays_that_of_the_last_global_model_if_the_only_server_dies():
    loss = simulate(*SMALL, "run.algorithm=federated", plan(SERVER_DIES)).column("averaged_loss")
    assert (loss[3:, 1:] == loss[2, 0]).all()


# Attacks and the ledger.

POISON = {"kind": "byzantine", "behaviour": "poison", "cycle": 2, "last_cycle": 6, "nodes": [0]}


@pytest.mark.parametrize("algorithm", ["federated", "federated-standby"])
def test_a_server_can_poison_the_models_of_its_clients(algorithm):
    loss = simulate(*SMALL, f"run.algorithm={algorithm}", plan(POISON)).column("loss")[:, 5]
    assert loss[-1] > loss[0]


@pytest.mark.parametrize(
    "more",
    [
        ["run.algorithm=federated-standby", plan(SERVER_DIES)],
        ["run.algorithm=federated-standby", plan(SERVER_DIES), *LINKS],
        ["run.algorithm=federated", plan(SERVER_DIES | {"kind": "churn"})],
        ["run.algorithm=gaia"],
    ],
    ids=["takeover", "takeover in time", "newcomer", "gaia"],
)
def test_a_ledger_accepts_all_global_models_of_honest_servers(more, tmp_path):
    out = execute([*SMALL, *more, "ledger.kind=log", "ledger.check_rate=1"], tmp_path / "a.h5")
    assert ledger_runs.complaints(out) == [] and ledger_runs.figures(out)["checks"] >= 12
    plain = execute([*SMALL, *more], tmp_path / "b.h5")
    with h5py.File(out) as one, h5py.File(plain) as other:
        assert one["models/sha256"][:].tolist() == other["models/sha256"][:].tolist()


def test_a_ledger_proves_a_server_false_that_poisons(tmp_path):
    job = [
        *SMALL,
        "run.algorithm=federated",
        plan(POISON),
        "ledger.kind=log",
        "ledger.check_rate=1",
    ]
    found = ledger_runs.verified(execute(job, tmp_path / "a.h5"))
    assert list(found.false) == [0] and found.stored


# Time.


def test_a_round_with_a_fifth_of_the_clients_is_shorter():
    """All models pass the server's link twice, and the deadlines allow for one more."""
    job = [*SMALL, *LINKS, "run.algorithm=federated"]
    run, of_all = simulate(*job), simulate(*job, "rule.participation=1")
    assert run.rows[-1].time_s < 0.3 * of_all.rows[-1].time_s
    in_lockstep = simulate(*SMALL, "run.algorithm=federated")
    assert run.host.population.digests() == in_lockstep.host.population.digests()


@pytest.mark.parametrize("algorithm", ["federated", "federated-standby"])
def test_a_fifth_of_the_clients_makes_more_rounds_in_the_same_time(algorithm):
    job = [*SMALL, *LINKS, f"run.algorithm={algorithm}", "run.seconds=15", "evaluation.every=0"]
    rounds = simulate(*job).of_kinds("messages_in", MODEL).sum() / 4
    of_all = simulate(*job, "rule.participation=1").of_kinds("messages_in", MODEL).sum() / 20
    assert rounds > 2.5 * of_all > 10


@pytest.mark.parametrize("training", [[], ["compute.profile=uniform", "compute.sample_ms=0.1"]])
def test_a_client_trains_if_the_model_arrives_with_the_heartbeat(training):
    job = [*SMALL, "run.algorithm=federated-standby", "clock.kind=simulated", *training]
    run = simulate(*job, "network.profile=uniform", "clock.period_s=1")
    assert run.of_kinds("messages_in", MODEL).sum(axis=(1, 2)).tolist() == [4] * 6


def test_a_slow_client_is_not_flooded():
    """The server goes on without half of its clients, and draws each in almost every round."""
    job = [*SMALL, "clock.kind=simulated", "network.profile=phones", "network.model_mb=1"]
    job += ["network.server_mbit=10000"]
    job += ["run.algorithm=federated", "rule.participation=0.9", "rule.quorum=0.3"]
    run = simulate(*job, "clock.period_s=0.2", "run.cycles=150", "evaluation.every=0")
    sent = run.of_kinds("messages_out", GLOBAL_MODEL).sum()
    returned = run.of_kinds("messages_in", MODEL).sum()
    assert returned > 100 and sent - returned <= 2 * 20


def test_a_run_in_real_time_scores_the_server_and_can_be_replayed(tmp_path):
    job = [*SMALL, "run.algorithm=federated-standby", "run.nodes=8", "rule.participation=0.3"]
    job += ["clock.kind=realtime", "clock.period_s=0.15", "clock.slack_ms=4", plan(SERVER_DIES)]
    out = execute(job, tmp_path / "a.h5")
    assert realtime_runs.complaints(out) == []
    with h5py.File(out) as file:
        loss = file["cycles/averaged_loss"][:]
    assert (loss[:3] == loss[:3, :1]).all() and loss[2, 0] < loss[0, 0]


# Reproducibility.

FAULTS = plan(
    {"kind": "crash", "cycle": 3, "nodes": [0], "restart_after": 2, "restart_from": "ask"},
    {"kind": "churn", "cycle": 6, "fraction": 0.3},
    {"kind": "loss", "cycle": 2, "last_cycle": 8, "fraction": 0.1},
)
HARD = [*SMALL, "run.nodes=12", "run.cycles=10", "rule.participation=0.3", FAULTS]
RUNS = [
    [*HARD, "run.algorithm=diloco-standby", "rule.codec=int4", "data.features=200"],
    [*HARD, "run.algorithm=diloco-standby", *LINKS, "clock.period_s=0.2"],
    [*HARD, "run.algorithm=gaia", "rule.control_variates=true", *LINKS, "clock.phases=random"],
]


@pytest.mark.mpi
def test_the_same_bits_on_three_ranks(tmp_path):
    assert_same_on_ranks("openmpi", 3, RUNS, [*map(bits, RUNS)], tmp_path)


@pytest.mark.parametrize("number", range(len(RUNS)))
def test_a_resumed_run_gives_the_same_bits(number):
    assert_same(bits(RUNS[number]), bits(RUNS[number], stops=[2, 3, 5, 7]), str(RUNS[number]))
