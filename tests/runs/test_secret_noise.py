"""`privacy.randomness`: noise from the system, which no rank can compute, or from the seed."""

from unittest import mock

import h5py
import numpy as np
import pytest
import torch
from support.datasets import hospitals
from support.results.compare import tables
from support.runs.simulate import execute, in_pieces, until

from healmpi.config.configuration import Config
from healmpi.finished_runs.model_export import export
from healmpi.finished_runs.replay_run import replay
from healmpi.learning.learners.learner import TrainJob
from healmpi.results import info
from healmpi.runs.preparation import without_clock
from healmpi.settings import UsageError

pytest.importorskip("opacus")

SYSTEM = "privacy.randomness=system"
SMALL = (
    *("data.dataset=synthetic", "data.features=1000", "data.classes=4", "data.samples=200"),
    *("model.name=logistic", "run.nodes=4", "run.cycles=2", "run.algorithm=heal+"),
    *("elevator.hub_count=2", "learner.optimizer=sgd", "learner.learning_rate=1"),
    *("learner.batch_size=10", "learner.local_steps=1"),
    *("privacy.noise=1000", "privacy.clip_norm=0.001"),
)


def learner_of(*overrides):
    """The learner of a rank. Each rank can make that of any other."""
    return without_clock(Config.load(None, (*SMALL, *overrides)).resolve(1)).learner


def first_job(learner):
    return TrainJob(0, 0, 1, learner.initial(0))


def first_update(learner):
    job = first_job(learner)
    return learner.train([job])[0].model - job.model


@pytest.mark.parametrize(("unit", "deviation"), [("node", 1.0), ("sample", 1 / 9)])
def test_another_rank_can_compute_seeded_noise_but_not_that_of_the_system(unit, deviation):
    """A node has 45 samples, so 9 are expected in a batch."""
    seeded = [first_update(learner_of(f"privacy.unit={unit}")) for _ in range(2)]
    secret = [first_update(learner_of(f"privacy.unit={unit}", SYSTEM)) for _ in range(2)]
    assert np.array_equal(*seeded)
    assert np.abs(np.corrcoef([seeded[0], *secret]) - np.eye(3)).max() < 0.1
    assert secret[0].std() == pytest.approx(deviation, rel=0.07)


def test_the_system_chooses_the_batches_too():
    learner = learner_of("privacy.unit=sample", SYSTEM, "learner.local_steps=50")
    first, second = (
        [len(y) for _, y in learner._batches_of(first_job(learner), None)] for _ in range(2)
    )
    assert first != second
    # Each of 45 samples is drawn with probability 1/5. The limit is six standard errors.
    assert np.mean(first + second) == pytest.approx(9, abs=1.6)


def test_seeded_noise_does_not_cancel_between_runs_on_other_samples():
    usual = learner_of("privacy.unit=sample")
    other = learner_of("privacy.unit=sample", "data.partition=shards")
    assert np.array_equal(usual.initial(0), other.initial(0))
    assert abs(np.corrcoef(first_update(usual), first_update(other))[0, 1]) < 0.1


@pytest.mark.parametrize("unit", ["sample", "node"])
@pytest.mark.parametrize("randomness", ["auto", "seed"])
def test_local_data_get_secret_noise_unless_the_seed_is_asked_for(
    randomness, unit, tmp_path, capsys
):
    hospitals.write(tmp_path / "all", *hospitals.SIZES)
    options = (
        *("data.local=true", f"data.folder={tmp_path / 'all'}", "data.test_fraction=0.2"),
        *("data.scaling=none", "data.gaps=drop", "run.cycles=2", "elevator.hub_count=2"),
        *(f"privacy.unit={unit}", "privacy.noise=1", f"privacy.randomness={randomness}"),
    )
    paths = [execute(options, tmp_path / f"{number}.h5") for number in range(2)]
    printed = capsys.readouterr().err
    first, second = (tables(path)["cycles/model_crc32"] for path in paths)
    with h5py.File(paths[0]) as file:
        stored = file["provenance"].attrs["privacy_remarks"]
    is_seeded = randomness == "seed"
    assert np.array_equal(first, second) == is_seeded
    for text in (printed, stored):
        assert ("is a simulation of privacy" in text) == is_seeded
        assert ("come from the operating system" in text) != is_seeded
    _, (reasons, _) = info.ending(paths[0])
    assert reasons == []


@pytest.fixture
def own_data(tmp_path):
    x = np.random.default_rng(0).normal(size=(120, 3)).astype(np.float32)
    np.savez(tmp_path / "mine.npz", x=x, y=(x[:, 0] > 0).astype(np.int64))
    data = f"data.file={tmp_path / 'mine.npz'}", "data.scaling=none", "results.save_models=true"
    return *data, "run.nodes=4", "run.cycles=3", "privacy.noise=1"


@pytest.mark.parametrize("unit", ["sample", "node"])
def test_a_run_on_the_users_data_cannot_be_repeated_from_its_seed(unit, own_data, tmp_path):
    paths = [execute([*own_data, f"privacy.unit={unit}"], tmp_path / f"{n}.h5") for n in range(2)]
    first, second = (tables(path)["cycles/model_crc32"][-1] for path in paths)
    assert (first != second).all()
    export(paths[0], tmp_path / "a.pt", None, False)
    assert "accuracy" not in torch.load(tmp_path / "a.pt")["metadata"]


def test_a_run_that_began_with_seeded_noise_by_default_ends_with_it(own_data, tmp_path):
    options = *own_data, "privacy.unit=node"
    whole = execute([*options, "privacy.randomness=seed"], tmp_path / "whole.h5")
    with mock.patch("healmpi.config.resolution.steps.resolve_randomness"):  # as in 0.6.0
        until(options, tmp_path / "a.h5", 1)
    resumed = until(options, tmp_path / "a.h5", None)
    assert np.array_equal(*(tables(one)["cycles/model_crc32"] for one in (whole, resumed)))


def test_a_resumed_run_says_that_repeated_cycles_are_not_covered(tmp_path):
    options = *SMALL, "privacy.unit=node", SYSTEM
    text, (reasons, _) = info.ending(in_pieces(options, tmp_path, [1]))
    assert reasons == []
    assert "epsilon does not cover the first attempt" in text


def test_a_run_with_secret_noise_cannot_be_replayed(tmp_path):
    options = *SMALL, "privacy.unit=node", SYSTEM, "clock.kind=realtime"
    with pytest.raises(UsageError, match="noise came from the operating system"):
        replay(execute(options, tmp_path / "real.h5"))
