"""What the manual promises of whole runs, from the options to the results file.

Each node makes one step on all its samples in a cycle, so plain gradient descent gives the models.
"""

import math
import tomllib

import h5py
import numpy as np
import pytest
import torch
from support.datasets import hospitals
from support.launch import sets
from support.runs.simulate import execute, simulate, until
from torch import nn
from torch.nn.functional import cross_entropy

import healmpi
from healmpi.cli.dispatch import main

pytestmark = pytest.mark.usefixtures("here")

NODES, CYCLES, RATE = 4, 3, 0.5

X = torch.randn(NODES, 10, 3, generator=torch.Generator().manual_seed(0))
Y = (X[..., 0] > X[..., 1]).long()
ALL_SAMPLES = X.flatten(0, 1), Y.flatten()
TESTED = 0.9 * X.flatten(0, 1), Y.flatten()
DATA = {"train": [*zip(X, Y, strict=True)], "test": TESTED}

DESCENT = {
    "run.algorithm": "allreduce",
    "run.cycles": CYCLES,
    "learner.optimizer": "sgd",
    "learner.learning_rate": RATE,
    "learner.weight_decay": 0,
    "learner.batch_size": 10,
}

SYNTHETIC = "data.dataset=synthetic", "data.samples=120", "data.features=3", "model.name=logistic"
RING = *SYNTHETIC, "run.algorithm=ring", f"run.nodes={NODES}", f"run.cycles={CYCLES}"


def zeros():
    model = nn.Linear(3, 2)
    nn.init.zeros_(model.weight)
    nn.init.zeros_(model.bias)
    return model


def descend(model, x, y, rate=RATE):
    model.zero_grad()
    cross_entropy(model(x), y).backward()
    for weight in model.parameters():
        weight.data -= rate * weight.grad


def by_torch(steps, rate=RATE):
    model = zeros()
    for _ in range(steps):
        descend(model, *ALL_SAMPLES, rate)
    return model


def loss_of(model):
    x, y = TESTED
    return cross_entropy(model(x), y).item()


def run(options=None, **arguments):
    experiment = healmpi.Experiment(DESCENT, options, model=zeros, **DATA)
    return experiment.run(progress=False, **arguments)


def assert_close(model, expected):
    torch.testing.assert_close(model.state_dict(), expected.state_dict())


def read(path, name):
    with h5py.File(path) as file:
        return file[name][()]


def test_an_experiment_has_the_model_and_the_scores_of_torch_and_leaves_no_file(here):
    result = run()
    expected = by_torch(CYCLES)
    assert result.valid
    assert_close(result.model(), expected)
    assert result.figures["loss_mean"] == pytest.approx(loss_of(expected), rel=1e-5)
    assert not [*here.glob("*.h5*")]
    result.save("a.h5")
    hits = expected(X).argmax(-1) == Y
    assert read("a.h5", "summary/accuracy_mean") == pytest.approx(hits.float().mean().item())


def test_a_finished_run_can_be_extended():
    run(out="a.h5", keep_state=True)
    assert_close(run({"run.cycles": 5}, out="a.h5", resume=True).model(), by_torch(5))


def test_a_suite_has_a_row_for_each_value_of_an_axis():
    rates = [0.1, 0.9]
    description = {"base": DESCENT, "axes": {"learner.learning_rate": rates}}
    table = healmpi.Suite(description, model=zeros, **DATA).run(progress=False)
    expected = [loss_of(by_torch(CYCLES, rate)) for rate in rates]
    assert table["loss_mean"].tolist() == pytest.approx(expected, rel=1e-5)


def test_a_local_layer_is_trained_but_not_averaged():
    models = [zeros() for _ in range(NODES)]
    for _ in range(CYCLES):
        for model, x, y in zip(models, X, Y, strict=True):
            descend(model, x, y)
        mean = torch.stack([model.weight.data for model in models]).mean(0)
        for model in models:
            model.weight.data.copy_(mean)
    assert_close(run({"model.local": ["bias"]}).model(node=2), models[2])


@pytest.mark.filterwarnings("ignore:Optimal order is the")
def test_a_private_run_has_the_noise_of_its_nodes_and_the_epsilon_of_opacus():
    """Three clients add noise with the deviation 2 * 0.5 in each cycle, and a server averages."""
    accountants = pytest.importorskip("opacus.accountants")

    def by_opacus(noise):
        accountant = accountants.RDPAccountant()
        accountant.history = [(noise, 1.0, CYCLES)]
        return pytest.approx(accountant.get_epsilon(1e-5), rel=1e-4)

    private = "privacy.unit=node", "privacy.noise=2", "privacy.clip_norm=0.5"
    wide = "data.features=2000", "results.save_models=true"
    assert (
        main(["run", *sets(*RING, "run.algorithm=federated", *private, *wide), "-o", "a.h5"]) == 0
    )
    deviation = read("a.h5", "models/parameters")[0].std()
    assert deviation == pytest.approx(2 * 0.5 * math.sqrt(CYCLES / 3), rel=0.05)
    assert read("a.h5", "summary/epsilon") == by_opacus(2)
    assert read("a.h5", "summary/epsilon_global") == by_opacus(2 * math.sqrt(3))


def test_local_files_are_nodes_and_give_the_bits_of_one_folder(here):
    hospitals.write(here / "all", "Bonn", "Aachen", "Mainz")
    options = ["data.folder=all", "data.test_fraction=0.2", "results.save_models=true"]
    options += ["run.algorithm=allreduce", "run.cycles=2"]
    local = execute([*options, "data.local=true"], here / "local.h5")
    shared = execute([*options, "data.partition=natural"], here / "shared.h5")
    assert read(local, "partition/label_counts").sum(axis=1).tolist() == [40, 72, 56]
    assert np.array_equal(read(local, "models/parameters"), read(shared, "models/parameters"))


def test_a_stopped_run_exits_with_75_and_resumes_with_the_same_bits(here, capsys):
    command = ["run", *sets(*RING), "-o", "a.h5", "--resume"]
    (here / "a.h5.stop").touch()
    assert main(command) == 75
    (here / "a.h5.stop").unlink()
    assert main([*command, *sets("run.seed=2")]) == 2
    assert main(command) == 0
    assert "\nVALID\nFOM averaged_accuracy_mean " in capsys.readouterr().out
    uninterrupted = simulate(*RING).column("model_crc32")
    assert np.array_equal(read("a.h5", "cycles/model_crc32"), uninterrupted)


def test_merge_saves_the_cycles_of_an_unfinished_run(here):
    until(RING, here / "a.h5", last=2)
    main(["merge", "a.h5"])
    with h5py.File("a.h5") as file:
        assert file["cycles/cycle"][:].tolist() == [1, 2]
        assert file["summary"].attrs["verdict"] == "INVALID"


def test_a_run_in_real_time_is_replayed(here, capsys):
    patient = "clock.kind=realtime", "clock.period_s=0.05", "clock.slack_ms=600000"
    execute([*RING, *patient], here / "a.h5")
    assert main(["replay", "a.h5"]) == 0
    assert "RIGHT" in capsys.readouterr().out


def test_tuning_chooses_the_rate_that_learns(here):
    (here / "suite.toml").write_text(
        """
        [base]
        run = {nodes = 3, cycles = 2}
        data = {dataset = "synthetic", samples = 300}
        model = {name = "logistic"}
        [axes]
        algorithm = ["ring"]
        [tuning]
        for_each = ["algorithm"]
        base = {data.validation_fraction = 0.2}
        steps = [{"learner.learning_rate" = [1e-9, 0.1]}]
        """
    )
    assert main(["suite", "suite.toml", "--tune", "-o", "out"]) == 0
    tuned = tomllib.loads((here / "out/tuned.toml").read_text())["tuned"]
    assert tuned == {"ring": {"learner.learning_rate": 0.1}}


def test_the_ledger_proves_a_poisoning_server_false(here, capsys):
    attack = (
        "faults.plan=[{kind='byzantine', behaviour='poison', nodes=[0], cycle=1, last_cycle=3}]"
    )
    execute([*RING, "run.algorithm=federated", "ledger.kind=log", attack], here / "a.h5")
    assert main(["ledger", "verify", "a.h5.ledger"]) == 3
    assert "FALSE" in capsys.readouterr().out
