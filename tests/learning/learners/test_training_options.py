"""Options of the training give the bits of a plain loop of torch, on any number of ranks."""

from __future__ import annotations

import itertools
import math
from dataclasses import replace

import h5py
import numpy as np
import pytest
import torch
from support.launch import healmpi, sets
from support.results.compare import bits_on_ranks
from support.runs.simulate import execute
from torch import nn

from healmpi import streams
from healmpi.config.configuration import Config
from healmpi.datasets.data import dataset
from healmpi.learning.learners.kinds import LEARNERS
from healmpi.learning.learners.learner import TrainJob
from healmpi.learning.learners.optimizers import factors
from healmpi.learning.learners.options import LearnerSettings
from healmpi.learning.models.mlp import Mlp
from healmpi.learning.tasks.classification import Classification
from healmpi.state import decode, encode

RNG = np.random.default_rng(0)
X, Y = RNG.standard_normal((60, 4)).astype(np.float32), RNG.integers(16, size=60)
DATA = dataset("drawn", X[:50], Y[:50], X[50:], Y[50:], 16)
# With 16 neurons, no parameter has a rest that Adam's vector instructions leave to other ones.
WIDTH = 16
CYCLES, SIZE = 3, 16
STEPS = math.ceil(50 / SIZE)


def learner_of(kind="serial", task=None, data=DATA, shards=None, **options):
    settings = LearnerSettings(batch_size=SIZE, **options)
    model = Mlp(Mlp.Settings(hidden=[WIDTH]))
    shards = {0: np.arange(50)} if shards is None else shards
    return LEARNERS[kind](settings).make(1, "common", model, data, shards, [50, 20], task, CYCLES)


def trained(learner, cycles=range(1, CYCLES + 1)) -> np.ndarray:
    model = learner.initial(0)
    for cycle in cycles:
        (result,) = learner.train([TrainJob(0, 0, cycle, model)])
        model = result.model
    return model


def plain_loop(learner, optimizer_of, before_step=lambda net, step: None, forward=None):
    """Train the first model of the learner as a script does. Returns its parameters."""
    net = nn.Sequential(nn.Linear(4, WIDTH), nn.ReLU(), nn.Linear(WIDTH, 16))
    nn.utils.vector_to_parameters(torch.tensor(learner.initial(0)), net.parameters())
    optimizer = optimizer_of(net)
    x, y = torch.tensor(DATA.scaled(DATA.train_x)), torch.tensor(DATA.train_y)
    forward, steps = forward or (lambda net, x: net(x)), itertools.count()
    for cycle in range(1, CYCLES + 1):
        # Only the order of the samples is that of healmpi.
        key = streams.keys(1, "batches", [(0, 0, cycle)])
        order = torch.tensor(streams.orders(key, 0, np.array([50]), 50)[0])
        for rows in order.split(SIZE):
            optimizer.zero_grad()
            nn.functional.cross_entropy(forward(net, x[rows]), y[rows]).backward()
            before_step(net, next(steps))
            optimizer.step()
    return nn.utils.parameters_to_vector(net.parameters()).detach().numpy()


# Schedules of the learning rate.


def cosine_after_warmup(optimizer):
    """Torch's own schedulers for 2 steps of warm-up and a cosine down to a tenth."""
    rising = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: (step + 1) / 3)
    falling = torch.optim.lr_scheduler.LambdaLR(
        optimizer,
        lambda step: 0.1 + 0.9 * (1 + math.cos(math.pi * step / (CYCLES * STEPS - 2))) / 2,
    )
    return torch.optim.lr_scheduler.SequentialLR(optimizer, [rising, falling], [2])


@pytest.mark.parametrize("optimizer", ["sgd", "adam"])
def test_a_schedule_has_the_bits_of_torch(optimizer):
    options = {"schedule": "cosine", "warmup": 2, "final_share": 0.1, "learning_rate": 0.01}
    learner = learner_of(optimizer=optimizer, weight_decay=0.01, **options)
    schedulers = []

    def optimizer_of(net):
        kind = torch.optim.SGD if optimizer == "sgd" else torch.optim.Adam
        found = kind(net.parameters(), lr=0.01, weight_decay=0.01, fused=True)
        schedulers.append(cosine_after_warmup(found))
        return found

    def advance(net, step):
        if step:
            schedulers[0].step()

    model = trained(learner)
    assert np.array_equal(model, plain_loop(learner, optimizer_of, advance))
    together = trained(learner_of("batched", optimizer=optimizer, weight_decay=0.01, **options))
    assert np.allclose(together, model, atol=1e-6)


def test_schedules_are_those_of_torch():
    def optimizer():
        return torch.optim.SGD([nn.Parameter(torch.zeros(1))], lr=1.0)

    cosine = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer(), 12, eta_min=0.1)
    linear = torch.optim.lr_scheduler.LinearLR(optimizer(), 1.0, 0.1, 12)
    for schedule, scheduler in (("cosine", cosine), ("linear", linear)):
        settings = LearnerSettings(schedule=schedule, final_share=0.1)
        found = [*itertools.islice(factors(settings, 1, 3, 4), 13)]
        expected = []
        for _ in range(13):
            expected += scheduler.get_last_lr()
            scheduler.optimizer.step()
            scheduler.step()
        assert found == pytest.approx(expected)
        # A node that joins in cycle 3 starts where the others are.
        assert next(factors(settings, 3, 3, 4)) == found[8]


def test_a_warm_up_is_a_number_or_a_share_of_the_steps():
    for warmup in (3, 0.25):
        settings = LearnerSettings(warmup=warmup)
        found = [*itertools.islice(factors(settings, 1, 3, 4), 5)]
        assert found == [0.25, 0.5, 0.75, 1.0, 1.0]


# The gradient and the step.


def sgd(net):
    return torch.optim.SGD(net.parameters(), lr=0.1, momentum=0.9, fused=True)


SGD = {"optimizer": "sgd", "learning_rate": 0.1, "momentum": 0.9, "weight_decay": 0.0}


def test_clipping_has_the_bits_of_torch():
    learner = learner_of(**SGD, clip_norm=0.1)
    expected = plain_loop(
        learner, sgd, lambda net, step: nn.utils.clip_grad_norm_(net.parameters(), 0.1)
    )
    model = trained(learner)
    assert np.array_equal(model, expected)
    assert not np.allclose(model, trained(learner_of(**SGD)), atol=0.01)


def test_mixed_precision_has_the_bits_of_torch():
    def forward(net, x):
        with torch.autocast("cpu", torch.bfloat16):
            return net(x).float()

    learner = learner_of(**SGD, precision="bfloat16")
    model = trained(learner)
    assert model.dtype == np.float32
    assert np.array_equal(model, plain_loop(learner, sgd, forward=forward))
    exact = trained(learner_of(**SGD))
    assert not np.array_equal(model, exact) and np.allclose(model, exact, atol=0.05)


def test_weight_decay_on_matrices_has_the_bits_of_torch():
    def adamw(net):
        decays = [{"params": [one for one in net.parameters() if one.dim() > 1]}]
        rest = {"params": [one for one in net.parameters() if one.dim() < 2], "weight_decay": 0}
        return torch.optim.AdamW([*decays, rest], lr=0.1, weight_decay=0.5, fused=True)

    options = {"optimizer": "adamw", "learning_rate": 0.1, "weight_decay": 0.5}
    learner = learner_of(**options, weight_decay_on="matrices")
    model = trained(learner)
    assert np.array_equal(model, plain_loop(learner, adamw))
    assert not np.allclose(model, trained(learner_of(**options)), atol=0.01)


@pytest.mark.parametrize("task", ["classification", "regression"])
@pytest.mark.parametrize("name", ["SGD", "Adam", "AdamW"])
def test_rate_and_weight_decay_are_by_default_those_of_torch(name, task):
    options = [f"learner.optimizer={name.lower()}", f"task.name={task}"]
    found = Config.load(None, options).resolve()
    usual = getattr(torch.optim, name)([torch.zeros(1)]).defaults
    assert found.learner.learning_rate == usual["lr"]
    assert found.learner.weight_decay == usual["weight_decay"]
    spelt = Config.load(None, [*options, f"learner.weight_decay={usual['weight_decay']}"])
    assert spelt.resolve().hash() == found.hash()
    other = Config.load(None, [*options, "learner.weight_decay=0.5"]).resolve()
    assert other.learner.weight_decay == 0.5


# A custom task's own optimizer.


class Sign(torch.optim.Optimizer):
    """Follows the sign of the momentum, and counts its steps in an option, as some optimizers do."""

    def __init__(self, parameters):
        super().__init__(parameters, {"lr": 0.01, "count": 0})

    @torch.no_grad()
    def step(self):
        for group in self.param_groups:
            group["count"] += 1
            for one in group["params"]:
                mean = self.state[one].setdefault("mean", torch.zeros_like(one))
                mean.lerp_(one.grad, 1 / group["count"])
                one.sub_(mean.sign(), alpha=group["lr"])


class WithSign(Classification):
    def optimizer(self, parameters):
        return Sign(parameters)


def two_nodes(learner, cycles=range(1, CYCLES + 1), models=None, life=0):
    """Train two nodes in turns, on other samples."""
    models = models or [learner.initial(0)] * 2
    for cycle in cycles:
        jobs = [TrainJob(node, life, cycle, model) for node, model in enumerate(models)]
        models = [result.model for result in learner.train(jobs)]
    return models


def test_a_tasks_own_optimizer_has_its_state_for_each_node():
    shards = {0: np.arange(50), 1: np.arange(20)}

    def new(**options):
        return learner_of("auto", WithSign(None), shards=shards, **options)

    learner = new()
    expected = two_nodes(learner)
    assert np.array_equal(expected[0], plain_loop(learner, lambda net: Sign(net.parameters())))

    # After a checkpoint.
    learner, resumed = new(), new()
    models = two_nodes(learner, range(1, 3))
    tree, arrays = encode(learner.state())
    arrays = iter([one.copy() for one in arrays])
    resumed.restore(decode(tree, lambda *_: next(arrays)))
    assert np.array_equal(two_nodes(resumed, [3], models), expected)

    # If another rank does a job.
    other = learner_of("auto", WithSign(None), shards={})
    packed = learner.pack_job(TrainJob(0, 0, 3, models[0]))
    result = learner.unpack_result(other.train_packed(packed))
    assert np.array_equal(result.model, expected[0])
    np.testing.assert_equal(learner.state()[0], resumed.state()[0])

    # A newcomer starts without a state, and so does each cycle if it is not kept.
    last = two_nodes(new(), [3], models)
    assert np.array_equal(
        two_nodes(learner, [3], models, life=1)[1], two_nodes(new(), [3], models, 1)[1]
    )
    assert np.array_equal(two_nodes(new(optimizer_state="fresh"), [3], models), last)
    assert not np.array_equal(last, expected)


# Changes of the training samples.


def test_samples_are_augmented_each_time_they_are_used():
    def augment(x, targets):
        return x + torch.randn(x.shape), targets

    learner = learner_of("auto", data=replace(DATA, augment=augment), **SGD)

    numbers = itertools.count()

    def forward(net, x):
        step = next(numbers)
        if step % STEPS == 0:
            key = streams.keys(1, "batches", [(0, 0, 1 + step // STEPS)])
            torch.manual_seed(int(key[0]) >> 1)
        return net(x + torch.randn(x.shape))

    assert np.array_equal(trained(learner), plain_loop(learner, sgd, forward=forward))


# A validation part.


def test_a_validation_part_is_taken_from_the_training_samples():
    """Each sample has one feature, its number."""
    x = np.arange(100, dtype=np.float32)[:, None]
    y, owners = np.arange(100) % 2, np.arange(80) // 20
    whole = dataset("numbered", x[:80], y[:80], x[80:], y[80:], 2)
    for data in (whole, whole.owned_by("abcd", owners, None)):
        found = data.with_validation(0.25, 1)
        train, validation = found.train_x[:, 0], found.test_x[:, 0]
        assert len(validation) == 20 and sorted([*train, *validation]) == [*range(80)]
        assert np.array_equal(found.train_y, train % 2)
        assert np.array_equal(found.test_y, validation % 2)
        assert (found.mean, found.std) == (whole.mean, whole.std)
        assert "the test part with 20 samples is not used" in found.summary()
    assert np.array_equal(found.owners, train // 20)
    assert np.bincount(found.test_owners).tolist() == [5, 5, 5, 5]


def test_a_custom_data_set_can_name_its_classes_with_numbers():
    x, y = np.arange(4, dtype=np.float32)[:, None], np.arange(4) % 2
    found = dataset("numbered", x, y, x, y, 2, (0, 5))
    assert found.summary().endswith("2 classes: 0 (4), 1 = 5 (4)")


def overrides_of(*options: str) -> list[str]:
    """A small run with these options."""
    own_data = any(one.startswith("data.factory") for one in options)
    data = "data.options.samples=300" if own_data else "data.dataset=synthetic"
    return ["run.nodes=5", "run.cycles=3", "model.name=mlp", data, *options]


def run_of(*options: str) -> list[str]:
    return ["run", *sets(*overrides_of(*options))]


OWN = """
import numpy as np
import torch
from healmpi.datasets.formats.synthetic import Synthetic
from healmpi.learning.tasks.classification import Classification

class Own(Classification):
    def optimizer(self, parameters):
        return torch.optim.RMSprop(parameters, lr=0.01, momentum=0.5)

class Smooth(Classification):
    def loss(self, outputs, targets):
        return torch.nn.functional.cross_entropy(outputs, targets, label_smoothing=0.1)

class Lbfgs(Classification):
    def optimizer(self, parameters):
        return torch.optim.LBFGS(parameters)

class Forgetful(torch.optim.SGD):
    steps = 0
    def step(self):
        self.steps += 1
        self.param_groups[0]["lr"] = 1 / self.steps
        super().step()

class Counting(Classification):
    def optimizer(self, parameters):
        return Forgetful(parameters)

class Nothing(Classification):
    def optimizer(self, parameters):
        return "sgd"

class Noisy(Synthetic):
    def augment(self, x, targets):
        return x + 0.3 * torch.randn_like(x) + np.random.normal(), targets

class Random(Synthetic):
    def augment(self, x, targets):
        return x + np.random.default_rng().normal(), targets

class Single(Synthetic):
    def augment(self, x, targets):
        return x
"""


@pytest.fixture
def own(here, monkeypatch):
    """A file with custom tasks and data sets in the current folder."""
    (here / "own.py").write_text(OWN)
    monkeypatch.setenv("FORK_SERVER_IMPORTS", "torch._dynamo")  # torch's optimizers import it


def test_a_task_derived_from_classification_has_its_accuracy(tmp_path, own):
    for task in ("Own", "Smooth"):
        run = run_of(f"task.factory=own:{task}", "model.initial=independent")
        done = healmpi(*run, "-o", f"{task}.h5", cwd=tmp_path)
        assert done.code == 0 and "FOM accuracy_mean" in done.out, done
    with h5py.File(tmp_path / "Own.h5") as one, h5py.File(tmp_path / "Smooth.h5") as other:
        assert (
            one["cycles/accuracy"][-1].min() > 0.9 and one["cycles/class_accuracy"].shape[-1] == 2
        )
        assert other["cycles/scores"][-1].min() > 0.9


@pytest.mark.mpi
def test_runs_have_the_same_bits_on_any_number_of_ranks(tmp_path, own):
    cases = [
        ["learner.schedule=linear", "learner.warmup=0.2", "faults.crash_cycle=2"],
        ["learner.clip_norm=0.1", "learner.precision=bfloat16", "learner.weight_decay_on=matrices"],
        ["task.factory=own:Own", "learner.schedule=cosine"],
        ["data.factory=own:Noisy", "data.validation_fraction=0.2"],
    ]
    runs = [overrides_of(*options) for options in cases]
    on_three = bits_on_ranks("mpich", 3, runs, tmp_path, tmp_path)
    for number, run in enumerate(runs):
        with h5py.File(execute(run, tmp_path / f"{number}.h5")) as alone:
            assert alone["summary"].attrs["verdict"] == "VALID", run
            for name in ("model_crc32", "loss"):
                assert np.array_equal(alone["cycles"][name][:], on_three[number][name]), (name, run)


def test_a_run_whose_schedule_depends_on_its_length_is_not_continued(tmp_path):
    run = run_of("learner.schedule=cosine")
    assert healmpi(*run, "-o", "a.h5", "--keep-state", cwd=tmp_path).code == 0
    done = healmpi(*run, *sets("run.cycles=5"), "-o", "a.h5", "--resume", cwd=tmp_path)
    why = "run.cycles was 3 but is now 5, and learner.schedule = 'cosine' depends on it"
    assert done.code == 2 and why in " ".join(done.err.split())


@pytest.mark.parametrize(
    ("options", "allowed"),
    [
        (
            ["learner.final_share=0.1"],
            "learner.final_share = 0.1 is not allowed: expected 0 unless",
        ),
        (["task.factory=own:Lbfgs"], "its optimizer must support step() without arguments"),
        (["task.factory=own:Counting"], "must keep everything in `state` and `param_groups`"),
        (["task.factory=own:Nothing"], "must return a torch.optim.Optimizer, not str"),
        (
            ["task.factory=own:Own", "learner.learning_rate=0.1"],
            "own optimizer, so leave this option at its default, 0.001",
        ),
        (
            ["task.factory=own:Own", "learner.optimizer=sgd", "rule.control_variates=true"],
            "false unless learner.optimizer = 'sgd'",
        ),
        (
            ["data.factory=own:Random"],
            "must take random numbers from the global generators of torch, numpy or Python",
        ),
        (["data.factory=own:Single"], "must return two tensors"),
        (["learner.weight_decay=-0.5"], "at least 0, or -1 for torch's default"),
        (["learner.warmup=1.5"], "a whole number of steps, or a share below 1"),
        (
            ["learner.schedule=cosine", "learner.optimizer=sgd", "rule.control_variates=true"],
            "the learning rate is constant",
        ),
        (
            ["learner.clip_norm=1", "learner.kind=batched"],
            "requires that learner.clip_norm is 0; use 'serial' or 'auto'",
        ),
    ],
)
def test_options_that_contradict_each_other_are_refused(tmp_path, own, options, allowed):
    algorithm = "run.algorithm=federated"
    done = healmpi(*run_of(algorithm, *options), "-o", "a.h5", cwd=tmp_path)
    assert done.code == 2 and allowed in " ".join(done.err.split()), done
