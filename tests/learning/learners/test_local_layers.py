"""`model.local`: layers that are trained on their node and never leave it (FedPer, FedBN)."""

from __future__ import annotations

import copy
import json
import runpy

import h5py
import numpy as np
import pytest
import torch
from support.launch import run_many
from support.results.compare import assert_same, bits_on_ranks, tables
from support.runs.simulate import bits, check_valid, execute, simulate, simulate_config, until

import healmpi
from healmpi.config.configuration import Config
from healmpi.faults.node_ids import KnownIds
from healmpi.finished_runs import model_export, replay_run
from healmpi.job.ranks import Refused
from healmpi.learning.learners.learner import TrainJob
from healmpi.learning.local_names import local_names
from healmpi.results import info
from healmpi.runs import preparation
from healmpi.settings import UsageError

DATA = ["data.dataset=synthetic", "data.samples=400", "data.features=6", "data.classes=4"]
DATA += ["data.test_fraction=0.2", "data.partition=shards", "run.nodes=8", "run.cycles=6"]
SHARING = [*DATA, "model.name=mlp", "model.hidden=[5]", "learner.learning_rate=0.05"]
BASE = [*SHARING, 'model.local=["2.*"]']
BODY, HEAD = 6 * 5 + 5, 5 * 4 + 4

SIMULATED = ["clock.kind=virtual", "network.profile=lan"]
SIMULATED += ["compute.profile=stragglers", "compute.sample_ms=1", "compute.straggler_share=0.3"]
FAULTS = [
    'faults.plan=[{kind="crash", cycle=2, nodes=[1, 6], restart_after=2},'
    '{kind="churn", cycle=4, last_cycle=4, fraction=0.25}]'
]
RUNS = [
    [*BASE, *FAULTS, "run.algorithm=heal+", "learner.kind=batched"],
    [*BASE, *FAULTS, *SIMULATED, "run.algorithm=heal+", "learner.kind=serial"],
    [*BASE, *FAULTS, *SIMULATED, "run.algorithm=gossip", "learner.kind=batched"],
    # Trainings last for several cycles, so they are under way at evaluations and checkpoints.
    [
        *BASE,
        *FAULTS,
        *SIMULATED,
        "run.algorithm=adpsgd",
        "learner.kind=serial",
        "clock.period_s=0.03",
    ],
]

NETWORK = """
from collections import OrderedDict
from torch import nn

def network():
    body, head = nn.Linear(6, 5, bias=False), nn.Linear(5, 4)
    return nn.Sequential(OrderedDict(body=body, norm=nn.BatchNorm1d(5), act=nn.Tanh(), head=head))
"""


def test_patterns_select_names_in_their_order():
    names = ["body.weight", "bn1.bias", "head.weight", "head.bias"]
    assert local_names(["head.*", "bn?.*", "*.bias"], names) == names[1:]
    assert local_names([], names) == []


@pytest.mark.parametrize(
    ("patterns", "words"),
    [
        (["2.*", "head.*"], r"'head.\*' matches nothing.*0.weight, 0.bias, 2.weight, 2.bias"),
        (["0.*", "2.*"], "nothing is left to share"),
    ],
)
def test_patterns_that_do_not_fit_the_network_are_refused(patterns, words):
    with pytest.raises((UsageError, Refused), match=words):
        simulate(*SHARING, f"model.local={json.dumps(patterns)}")


@pytest.mark.parametrize(
    ("local", "algorithm"), [("head", "allreduce"), ("norm", "allreduce"), ("head", "fedavg")]
)
def test_a_run_computes_what_a_plain_loop_does(tmp_path, local, algorithm):
    """FedPer: Arivazhagan et al. 2019, algorithms 1 and 2. FedBN: Li et al. 2021, section 4."""
    (tmp_path / "net.py").write_text(NETWORK)
    run = simulate(
        *(*DATA, f"model.factory={tmp_path / 'net.py'}:network", f'model.local=["{local}.*"]'),
        *(f"run.algorithm={algorithm}", "learner.optimizer=sgd", "learner.learning_rate=0.3"),
        *("learner.weight_decay=0", "learner.batch_size=40", "learner.local_steps=2"),
    )
    plain = preparation.without_clock(
        Config.load(None, [*DATA, f"model.factory={tmp_path / 'net.py'}:network"]).resolve()
    )
    data, places = plain.learner.dataset, plain.learner.places

    def values(vector):
        return {
            name: torch.tensor(vector[start:stop]).view(shape)
            for name, (start, stop, shape) in places.items()
        }

    first = runpy.run_path(str(tmp_path / "net.py"))["network"]()
    first.load_state_dict(values(plain.learner.initial(0)), strict=False)
    networks = [copy.deepcopy(first) for _ in plain.parts]
    for _ in range(6):
        for network, rows in zip(networks, plain.parts, strict=True):
            x, y = torch.tensor(data.scaled(data.train_x[rows])), torch.tensor(data.train_y[rows])
            optimizer = torch.optim.SGD(network.parameters(), 0.3)
            for _ in range(2):
                optimizer.zero_grad()
                torch.nn.functional.cross_entropy(network(x), y).backward()
                optimizer.step()
        states = [network.state_dict() for network in networks]
        for name in (name for name in places if not name.startswith(local)):
            mean = torch.stack([state[name] for state in states]).mean(dim=0)
            for state in states:
                state[name].copy_(mean)

    assert run.learner.buffers == (10 if local == "head" else 0)
    x, models = torch.tensor(data.scaled(data.test_x)), run.host.population.models()
    for node, (network, rows) in enumerate(zip(networks, plain.parts, strict=True)):
        for name, found in values(models[node]).items():
            torch.testing.assert_close(found, network.state_dict()[name], atol=1e-4, rtol=1e-4)
        right = network.eval()(x).argmax(dim=1).numpy() == data.test_y
        own = np.mean([right[data.test_y == label].mean() for label in data.train_y[rows]])
        assert run.rows[-1].accuracy[node] == pytest.approx(right.mean())
        assert run.rows[-1].own_accuracy[node] == pytest.approx(own)
    assert len({model.tobytes() for model in models}) == 8


@pytest.mark.parametrize("algorithm", ["heal+", "fedavg", "gossip", "sgp", "gradient-tracking"])
def test_bytes_are_those_of_a_model_with_only_the_shared_values(algorithm):
    common = [f"run.algorithm={algorithm}", "run.cycles=2", "learner.optimizer=sgd"]
    # Logistic regression of 6 features and 5 classes has as many values as the body.
    small = simulate(*DATA, *common, "model.name=logistic", "data.classes=5")
    run = simulate(*BASE, *common)
    check_valid(run)
    assert {len(node.model) for node in run.nodes.values()} == {BODY} == {small.learner.size}
    assert (run.column("bytes_out") == small.column("bytes_out")).all()


def test_the_simulated_size_of_a_model_includes_its_local_values():
    common = [*BASE, "run.algorithm=gossip", "run.cycles=2", *SIMULATED]
    real, same = bits(common), bits([*common, f"network.model_mb={4e-6 * (BODY + HEAD)}"])
    np.testing.assert_allclose(same["link_bytes"], real["link_bytes"])
    assert (same["time_s"] == real["time_s"]).all()


def test_rounds_without_messages_train_the_local_values_as_well():
    config = Config.load(None, [*BASE, "run.algorithm=gossip"]).resolve(1)
    fast, usual = (simulate_config(config, one).host.population.models() for one in (True, False))
    assert (fast == usual).all()


def test_a_training_counts_when_its_result_arrives_wherever_it_was_computed():
    learner = simulate(*BASE, "run.algorithm=gossip", "run.cycles=1", "learner.kind=serial").learner
    job = TrainJob(3, 0, 2, learner.initial(3))
    before, kept, found = learner.whole(3, job.model), learner.node_state(3), []
    helper = simulate(*BASE, "run.algorithm=gossip", "run.cycles=2", "learner.kind=serial").learner
    for train in (
        lambda: learner.train([job])[0],
        lambda: learner.unpack_result(helper.train_packed(learner.pack_job(job))),
    ):
        result = train()
        assert (learner.whole(3, job.model) == before).all()
        learner.received(3)
        found.append(learner.whole(3, result.model))
        learner.restore_node(3, copy.deepcopy(kept))
    assert (found[0] == found[1]).all() and (found[0][BODY:] != before[BODY:]).any()


def test_a_restarted_node_keeps_its_values_and_a_newcomer_gets_new_ones():
    def heads(cycles, *more):
        run = simulate(*BASE, "run.algorithm=gossip", f"run.cycles={cycles}", *more)
        return run, run.host.population.models()[:, BODY:]

    _, before = heads(2)
    run, _ = heads(4, 'faults.plan=[{kind="crash", cycle=3, nodes=[1]}]')
    population, learner = run.host.population, run.learner
    known = KnownIds(range(8), ())
    population.restart(1, "state", known, 5)
    assert (population.models()[1, BODY:] == before[1]).all()
    population.replace(2, known, 5)
    population.restart(1, "ask", known, 5)
    plain = simulate(*SHARING, "run.algorithm=gossip", "run.cycles=1").learner
    assert (population.models()[2] == plain.newcomer(2, 1)).all()
    assert (learner.whole(1, learner.initial(1)) == plain.initial(1)).all()


@pytest.mark.parametrize("overrides", RUNS, ids=range(len(RUNS)))
def test_a_run_that_is_stopped_and_resumed_gives_the_same_bits(overrides):
    assert_same(bits(overrides), bits(overrides, stops=(1, 3, 4)), "resumed")


@pytest.mark.mpi
def test_three_ranks_give_the_same_bits(tmp_path):
    for overrides, found in zip(RUNS, bits_on_ranks("openmpi", 3, RUNS, tmp_path), strict=True):
        alone = bits(overrides)
        del alone["communicators"], found["communicators"]
        assert_same(alone, found, str(overrides))


@pytest.mark.mpi
def test_a_run_resumes_on_another_number_of_ranks(tmp_path):
    for number, overrides in enumerate(RUNS):
        until(overrides, tmp_path / f"{number}.h5", 2)
    run_many("openmpi", 3, RUNS, tmp_path, tmp_path, "until", "4")
    for number, overrides in enumerate(RUNS):
        whole = execute(overrides, tmp_path / f"whole-{number}.h5")
        resumed = until(overrides, tmp_path / f"{number}.h5", None)
        assert_same(tables(whole), tables(resumed), str(overrides))


@pytest.mark.parametrize("clock", ["lockstep", "realtime"])
def test_results_hold_the_whole_model_of_each_node(tmp_path, clock):
    more = ["run.algorithm=ring", "results.save_models=true", f"clock.kind={clock}"]
    more += ["clock.period_s=0.05", "clock.slack_ms=600000"] * (clock == "realtime")
    out = execute([*BASE, *more], tmp_path / "a.h5")
    assert "own_accuracy_mean" in [figure.name for figure in info.conclusion(out)[1]]
    with h5py.File(out) as file:
        stored, accuracy = file["models/parameters"][:], file["cycles/accuracy"][-1]
    assert stored.shape == (8, BODY + HEAD) and len(np.unique(stored[:, BODY:], axis=0)) == 8
    network = model_export.network_of(out, 3)
    assert (
        torch.nn.utils.parameters_to_vector(network.parameters()).detach().numpy() == stored[3]
    ).all()
    said = model_export.export(out, tmp_path / "3.pt", 3, False)
    assert f"the model of node 3, accuracy {accuracy[3]:.4g}" in said
    with pytest.raises(UsageError, match=r"select a node with --node.*0 to 7"):
        model_export.export(out, tmp_path / "all.pt", None, False)
    if clock == "realtime":
        report = replay_run.replay(out)
        assert report[0], report


@pytest.mark.parametrize("algorithm", ["federated", "fedasync", "heal"])
def test_a_hub_that_has_never_trained_is_neither_scored_nor_exported(algorithm, tmp_path):
    options = [*BASE, f"run.algorithm={algorithm}", "results.save_models=true"]
    out = execute(options, tmp_path / "a.h5")
    with h5py.File(out) as file:
        assert file["summary"].attrs["verdict"] == "VALID"
        own, mean = file["cycles/own_accuracy"][-1], file["summary/own_accuracy_mean"][()]
        has_trained = file["cycles/trained"][:].any(axis=0)
    assert np.isnan(own).tolist() == (~has_trained).tolist()
    assert mean == pytest.approx(own[has_trained].mean())
    hub = int(np.flatnonzero(~has_trained)[0])
    trained = "0 to 4, 7" if algorithm == "heal" else "1 to 7"
    with pytest.raises(UsageError, match=f"expected a node that has trained.*{trained}"):
        model_export.network_of(out, hub)


def test_a_private_run_with_batch_norm_at_home_can_be_exported(tmp_path):
    pytest.importorskip("opacus")
    (tmp_path / "net.py").write_text(NETWORK)
    more = [f"model.factory={tmp_path / 'net.py'}:network", 'model.local=["norm.*"]']
    more += ["privacy.unit=node", "privacy.noise=0.1", "results.save_models=true"]
    out = execute([*DATA, *more, "run.algorithm=ring", "run.cycles=1"], tmp_path / "a.h5")
    one, other = (model_export.network_of(out, node).norm.running_mean for node in (0, 1))
    assert (one != other).all()


def test_owners_with_opposite_labels_are_scored_on_their_own_test_samples():
    """No common model is right for more than half of these samples."""
    x = torch.randn(4, 100, 2, generator=torch.Generator().manual_seed(0))
    parts = [(one, ((one[:, 0] > 0) == bool(node % 2)).long()) for node, one in enumerate(x)]
    train, test = (
        [torch.utils.data.TensorDataset(x[rows], y[rows]) for x, y in parts]
        for rows in (slice(80), slice(80, None))
    )
    options = {"run.algorithm": "allreduce", "run.cycles": 10, "learner.learning_rate": 0.1}
    options |= {"model.local": ["1.*"], "results.save_models": True, "learner.local_steps": 5}
    result = healmpi.Experiment(
        None,
        options,
        model=lambda: torch.nn.Sequential(torch.nn.Linear(2, 2), torch.nn.Linear(2, 2)),
        train=train,
        test=test,
    ).run()
    right = [
        (result.model(node)(x).argmax(dim=1) == y).double().mean().item()
        for node, (x, y) in enumerate(one.tensors for one in test)
    ]
    assert result.figures["own_accuracy_mean"] == pytest.approx(np.mean(right))
    assert result.figures["own_accuracy_min"] >= 0.85 > 0.6 > result.figures["accuracy_mean"]
    with pytest.raises(UsageError, match="select a node"):
        result.model()
