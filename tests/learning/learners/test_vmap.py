"""The vmap learner computes the steps of the serial one, whichever nodes train together.

Tests with the parameter `device` run on the CPU, and again on a GPU if there is one.
"""

from __future__ import annotations

import os
import re
from dataclasses import replace

import h5py
import numpy as np
import pytest
import torch
from costs.device import compared, table
from support.launch import healmpi_mpi, sets
from support.results.compare import assert_same, tables
from support.runs.simulate import bits, execute, simulate
from torch import nn

from healmpi.datasets.data import dataset
from healmpi.finished_runs.model_export import export
from healmpi.learning.learners.device import Resident
from healmpi.learning.learners.kinds import Serial, Vmap
from healmpi.learning.learners.learner import TrainJob, run_to_end
from healmpi.learning.learners.vmapped import slots
from healmpi.learning.model import CustomModel
from healmpi.learning.models.gpt import Gpt
from healmpi.learning.models.lenet5 import Lenet5
from healmpi.learning.models.mlp import Mlp
from healmpi.learning.tasks.classification import Classification
from healmpi.learning.tasks.multi_label import MultiLabel
from healmpi.learning.tasks.next_token import NextToken
from healmpi.learning.tasks.regression import Regression
from healmpi.settings import UsageError

SIZES = (14, 11, 16, 14, 5, 14, 20)
"""With batches of 8: five nodes with two steps, one with one, and one with three."""

NODES = range(len(SIZES))
SGD = {"optimizer": "sgd", "learning_rate": 0.05}


@pytest.fixture(params=["cpu", pytest.param("cuda", marks=pytest.mark.gpu)])
def device(request):
    return request.param


def data_of(x, y, classes=0):
    return dataset("generated", x[:100], y[:100], x[100:], y[100:], classes)


RNG = np.random.default_rng(0)
X, Y = RNG.standard_normal((110, 6), np.float32), RNG.integers(3, size=110)
TEXT = RNG.integers(11, size=(110, 7))
NUMBERS, TOKENS = data_of(X, Y, 3), data_of(TEXT[:, :-1], TEXT[:, 1:], 11)
IMAGES = data_of(RNG.standard_normal((110, 1, 28, 28), np.float32), Y, 3)
MLP = Mlp(Mlp.Settings(hidden=[9]))


def custom(function):
    return CustomModel("nets:Net", function)


def convolutional(*middle):
    """A custom network with these layers after its convolution."""

    def build(shape, classes):
        first = nn.Conv2d(1, 2, 7, stride=7, bias=False)
        layers = first, *(make() for make in middle), nn.Tanh(), nn.Flatten()
        return nn.Sequential(*layers, nn.Linear(32, classes))

    return custom(build)


class Unusual(nn.Module):
    """A network with a tied, a frozen and an unused layer."""

    def __init__(self, shape, classes):
        super().__init__()
        self.unused, self.frozen = nn.Linear(2, 2), nn.Linear(6, 6).requires_grad_(False)
        self.one, self.other, self.last = nn.Linear(6, 6), nn.Linear(6, 6), nn.Linear(6, classes)
        self.other.weight = self.one.weight

    def forward(self, x):
        return self.last(self.other(self.one(self.frozen(x)).tanh()))


class WorstSample(Regression):
    """A custom task whose loss is not a mean over samples."""

    factory = "tasks:WorstSample"

    def loss(self, outputs, targets):
        return (outputs - targets).square().max()


def gpt(dropout=0.0):
    return Gpt(Gpt.Settings(layers=1, heads=2, width=8, dropout=dropout))


def task_of(kind):
    return kind(kind.Settings())


NETWORKS = {
    "mlp": (MLP, NUMBERS, None),
    "lenet5": (Lenet5(Lenet5.Settings()), IMAGES, None),
    "lenet5, average": (Lenet5(Lenet5.Settings(pooling="average")), IMAGES, None),
    "gpt": (gpt(), TOKENS, task_of(NextToken)),
    "regression": (MLP, data_of(X, 3 * X[:, :2]), task_of(Regression)),
    "multi-label": (MLP, data_of(X, (X[:, :2] > 0).astype(np.float32)), task_of(MultiLabel)),
    "custom task": (MLP, data_of(X, X[:, :2].copy()), task_of(WorstSample)),
    "group norm": (convolutional(lambda: nn.GroupNorm(1, 2)), IMAGES, None),
    "batch norm": (convolutional(lambda: nn.BatchNorm2d(2, momentum=None)), IMAGES, None),
    "unusual": (custom(Unusual), NUMBERS, None),
}
RANDOM = {
    "gpt, dropout": (gpt(0.3), TOKENS, task_of(NextToken)),
    "dropout": (convolutional(nn.Dropout), IMAGES, None),
}


def make(kind, network=NETWORKS["mlp"], nodes=NODES, **options):
    model, data, task = network
    if kind is Vmap:
        options = {"chunk_size": 3, **options}
    shards = np.split(np.arange(sum(SIZES)), np.cumsum(SIZES)[:-1])
    hosted = {node: shards[node] for node in nodes}
    settings = kind.Settings(batch_size=8, **options)
    return kind(settings).make(1, "independent", model, data, hosted, SIZES, task, 3)


def trained(learner, nodes=NODES, cycles=2, change=lambda job: job):
    """Return the last result of each node. change: replaces a job, or drops it by returning None."""
    models, found = {node: learner.initial(node) for node in nodes}, {}
    for cycle in range(1, cycles + 1):
        jobs = filter(None, (change(TrainJob(node, 0, cycle, models[node])) for node in nodes))
        for result in learner.train(list(jobs)):
            models[result.node], found[result.node] = result.model, result._replace(seconds=0)
    return found


def assert_close(found, expected, learner, tolerance=1e-3):
    """The error of each model must be small compared with what the training has changed."""
    assert found.keys() == expected.keys()
    for node, one in expected.items():
        moved = np.linalg.norm(one.model - learner.initial(node))
        assert np.linalg.norm(found[node].model - one.model) < tolerance * moved, node
        assert found[node].loss == pytest.approx(one.loss, rel=tolerance)
        assert (found[node].samples, found[node].steps) == (one.samples, one.steps)


def exactly(results):
    return {node: (one.model.tobytes(), one.loss) for node, one in results.items()}


# The same steps as the serial learner.


@pytest.mark.parametrize("network", NETWORKS.values(), ids=NETWORKS)
def test_each_network_trains_and_is_evaluated_as_with_the_serial_learner(network, device):
    learner, serial = (make(kind, network, device=device, **SGD) for kind in (Vmap, Serial))
    assert learner.kind == "vmap"
    found = trained(learner)
    assert_close(found, trained(serial), serial)
    models = [one.model for one in found.values()]
    np.testing.assert_equal(learner.evaluate(models), serial.evaluate(models))


OPTIONS = [
    SGD | {"momentum": 0.9, "schedule": "linear", "final_share": 0.1},
    SGD | {"proximal": 2.0, "local_steps": 5},
    SGD | {"clip_norm": 0.5, "local_epochs": 2, "weight_decay": 0.0},
    SGD | {"weight_decay": 0.5, "weight_decay_on": "matrices", "momentum": 0.5},
    {"optimizer": "adam"},
    {"optimizer": "adam", "optimizer_state": "fresh", "local_steps": 1},
    {"optimizer": "adamw", "weight_decay": 1.0, "weight_decay_on": "matrices"},
    {"optimizer": "adamw", "schedule": "cosine", "warmup": 2.0},
]


@pytest.mark.parametrize("options", OPTIONS, ids=lambda one: ",".join(map(str, one.values())))
def test_each_optimizer_takes_the_steps_of_the_serial_learner(options, device):
    """The nodes of a chunk differ in their histories, cycles, corrections and poison."""
    learner, serial = (make(kind, device=device, **options) for kind in (Vmap, Serial))
    correction = np.linspace(-0.1, 0.1, serial.size, dtype=np.float32)

    def change(job):
        return {
            0: job if job.cycle > 1 else None,
            1: job._replace(incarnation=job.cycle // 3),
            2: job._replace(correction=correction),
            3: job._replace(poison="flipped"),
            5: job._replace(cycle=job.cycle - 1),
        }.get(job.node, job)

    assert_close(trained(learner, NODES, 3, change), trained(serial, NODES, 3, change), serial)


@pytest.mark.parametrize("name", ["mlp", "gpt", "group norm"])
def test_bfloat16_is_close_to_that_of_the_serial_learner_and_is_not_float32(name, device):
    options = SGD | {"device": device, "network": NETWORKS[name]}
    learner, serial = (make(kind, precision="bfloat16", **options) for kind in (Vmap, Serial))
    found, full = trained(learner), trained(make(Vmap, **options))
    assert_close(found, trained(serial), serial, 0.1)
    with pytest.raises(AssertionError):
        assert_close(found, full, serial)


def test_dropout_differs_between_nodes_steps_and_cycles():
    def build(shape, classes):
        return nn.Sequential(nn.Dropout(), nn.Linear(shape[0], classes))

    ones = data_of(np.ones((110, 200), np.float32), np.zeros(110, np.int64), 3)
    ones = replace(ones, mean=0 * ones.mean, std=np.ones_like(ones.std))
    settings = Vmap.Settings(batch_size=1, chunk_size=2, weight_decay=0.0, optimizer="sgd")
    shards = {node: np.array([node]) for node in range(4)}

    def changed(steps):
        """For each job, the inputs whose weights have changed."""
        kind = Vmap(replace(settings, local_steps=steps))
        learner = kind.make(1, "common", custom(build), ones, shards)
        start = learner.initial(0)
        jobs = [TrainJob(node, 0, cycle, start) for cycle in (1, 2) for node in shards]
        return np.array([(one.model != start)[:200] for one in learner.train(jobs)])

    assert len(np.unique(changed(1), axis=0)) == 8
    assert changed(1).mean() == pytest.approx(0.5, abs=0.05)
    assert changed(2).mean() == pytest.approx(0.75, abs=0.05)


# Independence of the other nodes.


@pytest.mark.parametrize("name", ["mlp", "lenet5", "gpt", "batch norm", *RANDOM])
def test_the_bits_of_a_node_do_not_depend_on_the_rank_or_on_diverged_nodes(name, device):
    options = {"network": (NETWORKS | RANDOM)[name], "device": device, "clip_norm": 1.0}
    learner = make(Vmap, **options)
    expected = exactly(trained(learner))
    assert exactly(trained(make(Vmap, nodes=[5, 2], **options), [5, 2])) == {
        node: expected[node] for node in (5, 2)
    }
    learner.restore({})
    nan = np.full(learner.size, np.nan, np.float32)
    found = trained(learner, change=lambda job: job if job.node else job._replace(model=nan))
    assert np.isnan(found.pop(0).loss)
    assert exactly(found) == {node: expected[node] for node in NODES[1:]}


def test_training_pauses_after_each_step_and_leaves_the_generators_alone():
    paused, other = (make(Vmap, RANDOM["dropout"]) for _ in range(2))
    jobs = [TrainJob(node, 0, 1, paused.initial(node)) for node in (0, 1, 6)]
    steps = paused.in_steps(jobs)
    for _ in range(2 + 3):
        torch.rand(3)
        before = torch.get_rng_state()
        next(steps)
        assert torch.equal(torch.get_rng_state(), before)
    for one, expected in zip(run_to_end(steps), other.train(jobs), strict=True):
        assert np.array_equal(one.model, expected.model)


def test_chunks_are_full_and_no_wider_than_the_option():
    found = slots(dict.fromkeys(range(100), 90), Vmap.Settings(chunk_size=32), pads=True)
    assert {(one.rows, one.width) for one in found.values()} == {((32, 32, 26), 25)}

    def together(name, nodes=NODES, **options):
        learner = make(Vmap, NETWORKS[name], **options)
        chunks = learner.chunks([TrainJob(node, 0, 1, learner.initial(0)) for node in nodes])
        return [[nodes[number] for number in chunk] for chunk in chunks]

    assert together("group norm") == [[0, 1, 2], [3, 5], [4], [6]]
    assert together("mlp", [1, 2, 3]) == [[1, 2, 3]]
    assert together("mlp", local_steps=4, chunk_size=7) == [[*NODES]]
    # These allow no padding, so only equally large shards share a chunk.
    assert together("batch norm") == together("custom task") == [[0, 3, 5], [1], [2], [4], [6]]


# What stays on the device.


def test_a_model_is_uploaded_once_and_a_trained_one_never(device):
    learner = make(Vmap, device=device)
    models, counts = [learner.initial(0)] * len(NODES), learner.staging
    for cycle in (1, 2, 3):
        jobs = [TrainJob(node, 0, cycle, models[node]) for node in NODES]
        models = [result.model for result in learner.train(jobs)]
        learner.evaluate(models)
    assert (counts.uploads, counts.downloads) == (1, 3 * len(NODES))
    del jobs
    assert len(counts) == len(NODES), "only the copies of existing models are kept"


def test_samples_and_optimizer_states_stay_on_the_device(device):
    data = data_of(X.copy(), Y.copy(), 3)
    data = replace(data, train_x=data.train_x.copy(), test_x=data.test_x.copy())
    learner, other = (make(Vmap, (MLP, one, None), device=device) for one in (data, NUMBERS))
    start = [other.initial(0)]
    learner.evaluate(start)
    data.train_x[:] = data.test_x[:] = np.nan  # a second upload would show in the results
    assert exactly(trained(learner)) == exactly(trained(other))
    np.testing.assert_equal(learner.evaluate(start), other.evaluate(start))
    _, (state,) = learner.node_state(0)
    assert [one.device.type for one in state.values()] == [device] * 3


def test_arrays_that_can_change_and_those_beyond_the_limit_are_not_kept(device):
    resident = Resident(torch.zeros(4, device=device), 2 * 16)
    writable = np.zeros(4, np.float32)
    view = writable[:]
    view.flags.writeable = False
    for value in (1.0, 2.0):
        writable[:] = value
        found = resident.tensors([writable, view, view])
        assert [one.tolist() for one in found] == [[value] * 4] * 3
    assert (resident.uploads, len(resident)) == (4, 0)
    models = resident.arrays(torch.eye(4, device=device))
    assert torch.equal(torch.stack(resident.tensors(models)).cpu(), torch.eye(4))
    assert (resident.uploads, len(resident)) == (4 + 2, 2)


RUN = ["learner.kind=vmap", "learner.chunk_size=3", "data.dataset=synthetic", "model.name=mlp"]
RUN += ["model.hidden=[8]", "data.samples=400", "run.nodes=8", "run.cycles=4"]


@pytest.mark.parametrize("algorithm", ["federated", "heal+"])
def test_a_run_uploads_one_global_model_per_cycle(algorithm, device):
    run = simulate(*RUN, f"run.algorithm={algorithm}", f"learner.device={device}")
    counts = run.learner.staging
    assert counts.uploads == 1 + 4
    assert counts.downloads == run.column("trained").sum() >= 4 * 7


# Whole runs.


@pytest.mark.parametrize("more", ["clock.kind=lockstep", "clock.kind=virtual"])
def test_a_resumed_run_has_the_same_bits(more, device):
    overrides = [*RUN, more, "data.partition=dirichlet", f"learner.device={device}"]
    np.testing.assert_equal(bits(overrides, stops=[2]), bits(overrides))


@pytest.mark.mpi
def test_ranks_that_share_a_device_give_the_models_of_one_process(device, tmp_path):
    first = {"CUDA_VISIBLE_DEVICES": os.environ.get("CUDA_VISIBLE_DEVICES", "0").split(",")[0]}
    overrides = [*RUN, "data.partition=dirichlet", f"learner.device={device}"]
    overrides += ["results.save_models=true"]
    done = healmpi_mpi(
        "openmpi", 2, "run", *sets(*overrides), "-o", "two.h5", cwd=tmp_path, **first
    )
    assert done.code == 0, done
    one = execute(overrides, tmp_path / "one.h5")
    assert_same(tables(one), tables(tmp_path / "two.h5"), "two ranks")
    with h5py.File(one) as file:
        assert file["provenance"].attrs["learner"] == "vmap"
    assert export(one, tmp_path / "model.pt", None, False).startswith("wrote")


# What is rejected.


class Branching(nn.Linear):
    def forward(self, x):
        return super().forward(x if x.sum() > 0 else -x)


class Aliased(nn.Linear):
    """It also reaches its weight through a list, in which vmap does not replace it."""

    def __init__(self, *sizes):
        super().__init__(*sizes)
        self.weights = [self.weight]

    def forward(self, x):
        return super().forward(x) + x @ self.weights[0].t()


class TooLarge(nn.Linear):
    def forward(self, x):
        if not isinstance(self.weight, nn.Parameter):  # only under vmap
            raise torch.OutOfMemoryError("out of memory")
        return super().forward(x)


class OwnOptimizer(Classification):
    def optimizer(self, parameters):
        return torch.optim.RMSprop(parameters)


def layer(kind):
    return custom(lambda shape, classes: kind(shape[0], classes)), NUMBERS, None


@pytest.mark.parametrize(
    ("network", "reason"),
    [
        (layer(Branching), r"learner.kind = 'vmap' .* data-dependent control flow.*; use 'serial'"),
        (layer(Aliased), r"learner.kind = 'vmap' .* its gradients differ .*; use 'serial'"),
        (layer(TooLarge), r"learner.chunk_size = 3 is not allowed: expected a smaller number"),
        ((MLP, NUMBERS, OwnOptimizer(None)), r"'vmap' .* a task with optimizer\(parameters\); use"),
        ((MLP, replace(NUMBERS, augment=lambda x, y: (x, y)), None), r"'vmap' .* with augment"),
    ],
)
def test_what_vmap_cannot_train_is_rejected_before_the_run(network, reason):
    with pytest.raises(UsageError, match=reason):
        make(Vmap, network)


# The benchmark.


def test_the_benchmark_compares_both_learners_with_a_torch_loop(device):
    small = ["data.dataset=synthetic", "data.samples=200", "model.name=mlp", "run.nodes=5"]
    found = compared(small, device, 2)
    assert all(len(found[one]) == 2 and min(found[one]) > 0 for one in ("loop", "serial", "vmap"))
    assert found["uploads"] == 1 / 4, "four workers share the server's model"
    assert (found["bytes"] is None) == (device == "cpu")
    row = " ".join(table({"small": found}).splitlines()[-1].split())
    ratio = r"\| [\d.]+ \([\d.]+ to [\d.]+\) "
    assert re.fullmatch(rf"\| small \| \d+ {ratio}{ratio}\| 0.25 \| \S+ \|", row)
