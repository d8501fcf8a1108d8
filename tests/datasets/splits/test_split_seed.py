"""With data.split_seed, runs with different seeds are scored on the same samples."""

import numpy as np
import pytest
from support.results.compare import assert_same
from support.runs.simulate import bits, execute

from healmpi.cli import dispatch
from healmpi.config.configuration import Config
from healmpi.runs.preparation import without_clock

DIGITS = ["data.dataset=mnist10k", "model.name=logistic", "run.nodes=4", "run.algorithm=fedavg"]
ROLES = ["data.dataset=shakespeare", "data.partition=natural", "run.nodes=10"]


def learner_of(*options):
    return without_clock(Config.load(None, options).resolve()).learner


@pytest.mark.parametrize("data", [DIGITS, ROLES])
@pytest.mark.parametrize("fraction", [0, 0.2])
def test_only_the_split_seed_chooses_the_scored_samples(data, fraction):
    def scored(*seeds):
        options = [*data, "data.test_samples=50", f"data.validation_fraction={fraction}"]
        return learner_of(*options, *seeds).dataset.test_x[:]

    expected = scored("run.seed=0")
    assert np.array_equal(scored("run.seed=2", "data.split_seed=0"), expected)
    assert not np.array_equal(scored("run.seed=0", "data.split_seed=2"), expected)


def test_all_else_follows_the_seed_of_the_run(tmp_path):
    x = np.random.default_rng(0).normal(size=(200, 3))
    y = (x.sum(axis=1) > 0).astype(int)
    np.savez(tmp_path / "d.npz", x_train=x[50:], y_train=y[50:], x_test=x[:50], y_test=y[:50])
    job = [f"data.file={tmp_path / 'd.npz'}", "run.cycles=2"]
    assert_same(bits(job), bits([*job, "data.split_seed=7"]), "a file that is split already")


def test_an_exported_model_has_the_score_of_the_run(tmp_path, capsys):
    job = [*DIGITS, "run.cycles=1", "data.split_seed=7"]
    path = execute([*job, "results.save_models=true"], tmp_path / "x.h5")
    assert dispatch.main(["export-model", str(path), "-o", str(tmp_path / "model.pt")]) == 0
    assert f"accuracy {bits(job)['averaged_accuracy'][-1, 0]:.4g} on" in capsys.readouterr().out
