"""The analysis scores averaged models, and falls back to held ones for files before schema 1.15."""

import itertools
import shutil
from pathlib import Path

import h5py
import healmpi_analysis
import pytest
from digests import unseal
from healmpi_analysis import cli, metrics, verdicts
from healmpi_analysis.groups import split_tasks
from healmpi_analysis.records import read_all, read_record
from healmpi_analysis.source import find
from simulate import execute

from healmpi.results.schema import SINCE

GOAL = 0.7
JOB = [
    *("data.dataset=synthetic", "data.partition=shards", "run.nodes=6", "run.seconds=16"),
    *("run.algorithm=federated", "learner.local_steps=3", f"task.goals=[{GOAL}]"),
    *("clock.kind=virtual", "clock.period_s=2", "network.profile=lan", "network.model_mb=1"),
    *("faults.crash_cycle=5", "faults.crash_nodes=[0]"),
]


@pytest.fixture(scope="module")
def new(tmp_path_factory):
    return execute(JOB, tmp_path_factory.mktemp("new") / "x.h5")


@pytest.fixture(scope="module")
def old(new, tmp_path_factory):
    path = shutil.copy(new, tmp_path_factory.mktemp("old") / "x.h5")
    with h5py.File(path, "r+") as file:
        for name in (name for name, minor in SINCE.items() if minor >= 15):
            for axis in file[name].dims:
                axis.detach_scale(axis[0])
            del file[name]
        unseal(file)
    return path


def figure(path, name):
    with h5py.File(path) as file:
        return pytest.approx(float(file[f"summary/{name}"][()]))


def test_the_analysis_agrees_with_the_figures_of_merit(new):
    record = read_record(new)
    assert metrics.final_score(record) == figure(new, "averaged_accuracy_mean")
    assert metrics.final_score(record) != figure(new, "accuracy_mean")
    assert metrics.final_accuracy(record) == figure(new, "accuracy_mean")
    assert metrics.seconds_to(record, GOAL) == figure(new, f"seconds_to_{GOAL}")
    assert metrics.bytes_to(record, GOAL) == figure(new, f"bytes_to_{GOAL}")
    row = healmpi_analysis.runs(new).iloc[0]
    assert row["accuracy"] == figure(new, "accuracy_mean")
    assert row["averaged_accuracy"] == figure(new, "averaged_accuracy_mean")
    assert row["consensus_distance"] == figure(new, "consensus_distance")
    assert row["kept_share"] == 0.5


def test_the_idle_rest_of_a_long_period_does_not_count_until_models_are_ready(tmp_path):
    # To the server and back, a model spends 1 s on each of four links, and 0.1 s on each way.
    job = [one for one in JOB if not one.startswith(("faults", "network"))]
    job += ["network.profile=uniform", "network.rate_mbit=8", "network.model_mb=1"]
    job += ["network.latency_ms=100", "run.nodes=2", "data.partition=iid"]
    record = read_record(execute([*job, "clock.period_s=30", "run.seconds=150"], tmp_path / "x.h5"))
    begun = metrics.seconds_to(record, GOAL) - 30
    assert metrics.seconds_until_ready(record, GOAL) == pytest.approx(begun + 4.2, abs=0.01)


def test_an_older_file_is_scored_on_held_models_and_the_report_says_so(old, new, tmp_path):
    assert metrics.final_score(read_record(old)) == figure(new, "accuracy_mean")
    for path, text in ((old, "models that nodes held"), (new, "last averaged model")):
        out = tmp_path / path.parent.name
        assert cli.main([str(path), "-o", str(out)]) == 0
        assert text in " ".join((out / "index.html").read_text().split())


def test_a_server_that_never_returns_does_not_survive_although_clients_keep_its_model(tmp_path):
    job = ["model.name=logistic", "run.nodes=6", "run.cycles=10", "learner.local_steps=1"]
    crash = ["faults.crash_cycle=3", "faults.crash_nodes=[0]"]
    for algorithm, seed, faults in itertools.product(
        ("fedavg", "federated-standby"), (1, 2, 3), ([], crash)
    ):
        chosen = [f"run.algorithm={algorithm}", f"run.seed={seed}", *faults]
        execute([*job, *chosen], tmp_path / f"{algorithm}-{seed}-{len(faults)}.h5")
    (task,) = split_tasks(read_all([tmp_path]).records)
    cells = {one.variant: one for one in verdicts.matrix(task) if one.pairs}
    fixed = cells["fedavg"]
    assert (fixed.gain, fixed.verdict) == (0, verdicts.FAILS)
    assert "learning ended when the last server died" in verdicts.sentences(task, [fixed])[0].text
    assert not cells["federated-standby"].frozen


def test_the_trials_of_a_tuning_are_read_only_if_their_folder_is_named(new, tmp_path):
    (tmp_path / "tuning").mkdir()
    result, trial = (Path(shutil.copy(new, tmp_path / name)) for name in ("a.h5", "tuning/b.h5"))
    assert find([tmp_path]).paths == [result, trial]
    (tmp_path / "tuned.toml").touch()
    assert (find([tmp_path]).paths, find([trial.parent]).paths) == ([result], [trial])
