"""`rule.trains_ahead`: whole races in which clients send an update before they have their answer."""

import random

import numpy as np
import pytest
from support.results.compare import assert_same
from support.runs.simulate import bits, simulate

from healmpi.algorithms.heal.global_models import GlobalModels
from healmpi.learning.learners.serial import SerialLearner

RACE = [
    "data.dataset=synthetic", "data.samples=400", "data.features=300", "data.classes=10",
    "model.name=logistic", "learner.kind=serial", "learner.optimizer=sgd", "learner.local_steps=2",
    "run.nodes=8", "clock.kind=simulated", "network.profile=uniform", "network.rate_mbit=30",
    "network.latency_ms=25", "network.model_mb=16", "evaluation.every_s=1000",
]  # fmt: skip
"""The model has 3010 weights, and links limit the rounds with any codec."""

SERVER = [*RACE, "run.algorithm=federated-standby"]
HUBS = [*RACE, "run.algorithm=heal+", "elevator.hub_count=2"]


@pytest.fixture
def global_models(monkeypatch) -> dict[GlobalModels, list[np.ndarray]]:
    """The global models that each node has had, in order."""
    of_nodes: dict[GlobalModels, list[np.ndarray]] = {}
    add = GlobalModels.add

    def add_and_note(self, name, model):
        of_nodes.setdefault(self, []).append(model)
        add(self, name, model)

    monkeypatch.setattr(GlobalModels, "add", add_and_note)
    return of_nodes


def train_by(monkeypatch, update_of) -> None:
    """Let each training add `update_of(job)` to its model."""
    train = SerialLearner.train

    def train_as_given(self, jobs):
        results = []
        for job, result in zip(jobs, train(self, jobs), strict=True):
            model = job.model + update_of(job)
            model.flags.writeable = False
            results.append(result._replace(model=model))
        return results

    monkeypatch.setattr(SerialLearner, "train", train_as_given)


@pytest.mark.parametrize("algorithm", [SERVER, HUBS], ids=["server", "hubs"])
def test_a_round_adds_the_mean_of_one_new_update_of_each_node(
    algorithm, monkeypatch, global_models
):
    trainers = []  # the k-th training adds 1 to the k-th weight

    def update_of(job):
        update = np.zeros_like(job.model)
        update[len(trainers)] = 1
        trainers.append(job.node)
        return update

    train_by(monkeypatch, update_of)
    run = simulate(*algorithm, "network.model_mb=2", "run.seconds=60")
    hub = next(node for node in run.nodes.values() if node.is_hub)
    steps = np.diff(global_models[hub.rule.global_models], axis=0)
    assert len(steps) >= 12
    counted = np.abs(steps) > 1e-5
    assert counted.sum(axis=0).max() == 1, "no update enters two rounds"
    for step, entered in zip(steps[4:], counted[4:], strict=True):
        assert sorted(trainers[place] for place in np.flatnonzero(entered)) == list(range(8))
        assert step[entered] == pytest.approx(1 / 8, abs=1e-5)


@pytest.mark.parametrize("codec", ["int2", "topk"])
def test_a_server_does_not_take_its_own_rounding_errors_for_updates(
    codec, monkeypatch, global_models
):
    # Clients train without an effect, so each round adds an eighth of the server's update.
    update = np.random.default_rng(1).normal(0, 0.01, 3010).astype(np.float32)
    train_by(monkeypatch, lambda job: update if job.node == 0 else 0 * update)
    run = simulate(*SERVER, f"rule.codec={codec}", "run.seconds=60")
    steps = np.diff(global_models[run.nodes[0].rule.global_models], axis=0)
    assert len(steps) >= 20
    errors = np.linalg.norm(steps[-10:] - update / 8, axis=1)
    assert errors.max() < 0.01 * np.linalg.norm(update / 8)


def test_a_server_with_topk_and_an_outer_optimizer_learns_faster_than_one_that_waits():
    outer = [
        *SERVER, "data.samples=1200", "data.noise=8", "learner.learning_rate=0.003",
        "rule.outer=nesterov", "rule.outer_rate=0.7", "rule.outer_momentum=0.8", "run.seconds=100",
    ]  # fmt: skip
    overlapping = simulate(*outer, "rule.codec=topk")
    waiting = simulate(*outer, "rule.codec=topk", "rule.trains_ahead=false")
    assert np.nanmean(overlapping.rows[-1].loss) < np.nanmean(waiting.rows[-1].loss) < np.log(10)


@pytest.mark.parametrize("codec", ["none", "int2"])
@pytest.mark.parametrize("algorithm", [SERVER, HUBS], ids=["server", "hubs"])
def test_a_race_that_is_stopped_resumes_to_the_same_bits(algorithm, codec):
    megabytes = 2 if codec == "none" else 16
    race = [*algorithm, f"rule.codec={codec}", f"network.model_mb={megabytes}", "run.seconds=25"]
    whole = bits(race)
    stops = sorted(random.Random(1).sample(range(1, len(whole["cycle"])), 6))
    assert_same(bits(race, stops=stops), whole, f"stops after {stops}")
