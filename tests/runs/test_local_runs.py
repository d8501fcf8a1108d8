"""With `data.local` ranks host the nodes whose files they find, and get the models of a shared run."""

import json
import shutil

import h5py
import numpy as np
import pytest
import torch
from healmpi_analysis.cli import main as report
from support.clocks import realtime_runs
from support.datasets import hospitals
from support.launch import SUPPORT, finish, healmpi_mpi, mpirun, run_command, sets
from support.launch import healmpi as command
from support.results.compare import assert_same, tables
from support.runs.simulate import execute

import healmpi
from healmpi.datasets.local_files import shared_out
from healmpi.finished_runs import model_export
from healmpi.job.ranks import Refused
from healmpi.results import info
from healmpi.settings import UsageError

BASE = {"run.cycles": 4, "data.test_fraction": 0.2, "elevator.hub_count": 3, "model.name": "mlp"}

SCATTERED = [["Bonn", "Ulm"], ["Aachen", "Kiel", "Mainz"]]
WITH_IDLE = [[], ["Bonn", "Kiel", "Ulm", "Mainz"], ["Aachen", "Kiel"]]
"""The files of each rank. Two ranks find the same file of Kiel."""

RUNS = {
    "heal": {},
    "crash": {"faults.crash_hubs": "all", "faults.crash_cycle": 3, "results.wire_checks": True},
    "median": {"rule.average": "median", "data.validation_fraction": 0.2},
    "simulated": {"clock.kind": "virtual", "network.profile": "peers", "learner.kind": "serial"},
    "regression": {"task.name": "regression", "data.label": "pulse"},
    "public": {"data.test_file": "public.csv"},
}


def place(folder, layout, name="site"):
    for rank, names in enumerate(layout):
        if names:
            hospitals.write(folder / f"{name}{rank}", *names)
    return {"data.local": True, "data.folder": f"{name}{{rank}}"}


def on_ranks(flavour, ranks, folder, jobs):
    (folder / "jobs.json").write_text(json.dumps(jobs))
    script = [
        *mpirun(flavour, ranks),
        "-m",
        "mpi4py",
        SUPPORT / "datasets/local_runs.py",
        "jobs.json",
    ]
    done = run_command(script, folder)
    assert done.code == 0, done.err


@pytest.fixture(scope="module")
def expected(tmp_path_factory):
    """A folder with all files, and for each of RUNS a shared run and a local one in one process."""
    folder = tmp_path_factory.mktemp("expected")
    hospitals.write(folder / "all", *hospitals.SIZES)
    (folder / "public.csv").write_text(hospitals.table("Jena", 60))
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        for name, more in RUNS.items():
            for kind, how in (
                ("shared", {"data.partition": "natural"}),
                ("local", {"data.local": True}),
            ):
                options = BASE | more | how | {"data.folder": "all"}
                healmpi.Experiment(options).run(out=f"{kind}-{name}.h5", progress=False)
    return folder


@pytest.mark.parametrize("name", RUNS)
def test_a_local_run_has_the_models_of_a_shared_one_and_says_how_it_scores(expected, name):
    shared, local = (tables(expected / f"{kind}-{name}.h5") for kind in ("shared", "local"))
    assert shared["models/parameters"].tobytes() == local["models/parameters"].tobytes()
    assert np.array_equal(shared["partition/label_counts"], local["partition/label_counts"])
    text, (reasons, _) = info.ending(expected / f"local-{name}.h5")
    assert reasons == []
    if name == "public":
        assert "scores are computed on the public test file" in text
        assert_same(shared, local, name)
    elif name == "regression":
        assert np.array_equal(
            local["cycles/scores"][..., 0], shared["cycles/scores"][..., -1], equal_nan=True
        )
    else:
        assert "scores are computed on each node's own test samples" in text
        for column in ("cycles/accuracy", "cycles/own_accuracy"):
            assert np.array_equal(local[column], shared["cycles/own_accuracy"], equal_nan=True)
        assert not np.array_equal(
            local["cycles/accuracy"], shared["cycles/accuracy"], equal_nan=True
        )
        assert np.isnan(local["cycles/class_accuracy"]).all()


@pytest.mark.mpi
@pytest.mark.parametrize(("flavour", "layout"), [("mpich", SCATTERED), ("openmpi", WITH_IDLE)])
def test_results_do_not_depend_on_which_rank_has_which_file(expected, flavour, layout, tmp_path):
    shutil.copy(expected / "public.csv", tmp_path)
    local = BASE | place(tmp_path, layout)
    on_ranks(
        flavour,
        len(layout),
        tmp_path,
        [{"options": local | more, "out": f"{name}.h5"} for name, more in RUNS.items()],
    )
    for name in RUNS:
        assert_same(tables(tmp_path / f"{name}.h5"), tables(expected / f"local-{name}.h5"), name)
        assert info.conclusion(tmp_path / f"{name}.h5")[0] == []
    with h5py.File(tmp_path / "heal.h5") as file:
        assert file["provenance"].attrs["rank_of_nodes"] == (
            "1 0 1 1 0" if layout is SCATTERED else "2 1 2 1 1"
        )
    with h5py.File(tmp_path / "simulated.h5") as file:
        assert not file["ranks/jobs_taken_on"][:].any()
    if layout is WITH_IDLE:
        assert report([str(tmp_path / "heal.h5"), "-o", str(tmp_path / "report")]) == 0


@pytest.mark.mpi
def test_a_run_resumes_after_files_have_moved_but_not_after_one_has_changed(expected, tmp_path):
    local = BASE | place(tmp_path, WITH_IDLE)
    names = "heal", "simulated"

    def jobs(cycles, **how):
        return [
            {
                "options": local | RUNS[name] | {"run.cycles": cycles},
                "out": f"{name}.h5",
                "keep_state": True,
                **how,
            }
            for name in names
        ]

    on_ranks("openmpi", 3, tmp_path, jobs(1) + jobs(2, resume=True))
    for rank in (1, 2):
        shutil.rmtree(tmp_path / f"site{rank}")
    place(tmp_path, [SCATTERED[0], [], SCATTERED[1]])
    on_ranks("openmpi", 3, tmp_path, jobs(4, resume=True))
    for name in names:
        assert_same(tables(tmp_path / f"{name}.h5"), tables(expected / f"local-{name}.h5"), name)
        with h5py.File(tmp_path / f"{name}.h5") as file:
            assert file["ranks/resumed"][:].all()
    (tmp_path / "site2" / "Kiel.csv").write_text(hospitals.table("Kiel", 36))
    on_ranks("openmpi", 3, tmp_path, jobs(5, resume=True)[:1])
    assert "Kiel.csv, has changed" in (tmp_path / "heal.h5.refused").read_text()


@pytest.mark.mpi
def test_a_dry_run_on_ranks_describes_the_files_of_all(tmp_path):
    place(tmp_path, WITH_IDLE)
    done = healmpi_mpi(
        "openmpi",
        3,
        "run",
        "--dry-run",
        *sets("data.local=true", "data.folder=site{rank}"),
        cwd=tmp_path,
    )
    assert done.code == 0 and "286 samples" in done.out and "nodes = 5" in done.out, done.err
    assert (
        "rank 0 reads nothing; rank 1 reads Bonn, Mainz, Ulm; rank 2 reads Aachen, Kiel" in done.err
    )


def test_a_dry_run_alone_checks_the_one_file_of_a_host(tmp_path):
    hospitals.write(tmp_path, "Bonn")
    done = command("run", "--dry-run", *sets("data.local=true", "data.file=Bonn.csv"), cwd=tmp_path)
    assert done.code == 0 and "90 samples" in done.out and "only the files found here" in done.err


def test_ranks_with_files_of_their_own_train_in_real_time_over_tcp(tmp_path, monkeypatch):
    place(tmp_path, WITH_IDLE)
    options = "data.local=true", "data.folder=site{rank}", "clock.kind=realtime", "run.cycles=3"
    started = realtime_runs.on_loopback(["run", *sets(*options), "-o", "x.h5"], 3, tmp_path)
    for done in [finish(process, 280) for process in started]:
        assert done.code in (0, 3), done.err
    monkeypatch.chdir(tmp_path)
    with pytest.raises(UsageError, match="only where the files of all owners are"):
        realtime_runs.complaints(tmp_path / "x.h5")
    hospitals.write(tmp_path / "site0", *hospitals.SIZES)
    assert realtime_runs.complaints(tmp_path / "x.h5") == []
    found = tables(tmp_path / "x.h5")
    assert np.isfinite(found["cycles/accuracy"][-1]).all()
    assert np.diff(found["partition/node_offsets"]).tolist() == [45, 81, 31, 63, 37]


@pytest.mark.parametrize("name", ["heal", "regression"])
def test_the_network_is_exported_where_no_file_is(expected, name, tmp_path, monkeypatch):
    monkeypatch.chdir(expected)
    model_export.export(expected / f"shared-{name}.h5", tmp_path / "shared.pt", None, False)
    monkeypatch.chdir(tmp_path)
    said = model_export.export(expected / f"local-{name}.h5", tmp_path / "local.pt", None, False)
    assert "not scored" in said
    shared, local = (torch.load(tmp_path / f"{kind}.pt") for kind in ("shared", "local"))
    assert local["metadata"] == {
        key: one for key, one in shared["metadata"].items() if key not in ("accuracy", "r2")
    }
    assert all(
        torch.equal(one, local["state_dict"][key]) for key, one in shared["state_dict"].items()
    )


def test_ranks_that_find_the_same_files_share_them_out():
    assert shared_out([(0, 1, 2)] * 7, 3) == ((0, 1, 2), (3, 4), (5, 6))
    assert shared_out([(0, 1), (0,), (0, 1), (0,)], 3) == ((1, 3), (0, 2), ())


@pytest.mark.parametrize(
    ("more", "message"),
    [
        ("run.nodes=4", "expected 0 or 2 with data.local = true, where each file is a node"),
        ("data.partition=dirichlet", "or 'natural' with data.local = true"),
        ("data.owner=ward", "where each file is a node"),
        ("data.dataset=synthetic", "can be read locally"),
        ("run.algorithm=central", "whatever the files are"),
        ("run.algorithm=heal", "each file is a node.*another run.algorithm"),
        ("data.folder=nowhere", "no rank finds any there"),
        ("data.folder=one", "at least 2 owners.*only Ulm"),
        ("data.folder=parts", "named after their owners"),
        ("data.folder=tiny", "Kiel has too few"),
        (
            'faults.plan=[{kind="byzantine", cycle=1, nodes=[0], behaviour="backdoor"}]',
            "its trigger",
        ),
    ],
)
def test_what_cannot_work_locally_is_refused(more, message, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    hospitals.write(tmp_path / "two", "Bonn", "Ulm")
    hospitals.write(tmp_path / "one", "Ulm")
    (hospitals.write(tmp_path / "tiny", "Ulm") / "Kiel.csv").write_text(hospitals.table("Kiel", 1))
    for name in ("train", "test"):
        (hospitals.write(tmp_path / "parts") / f"{name}.csv").write_text(hospitals.table(name, 30))
    with pytest.raises((UsageError, Refused), match=message):
        execute(
            ["data.local=true", "data.folder=two", "run.algorithm=allreduce", more],
            tmp_path / "x.h5",
        )


@pytest.mark.mpi
def test_ranks_refuse_different_files_of_one_name_and_name_them(tmp_path):
    same = place(tmp_path, [["Bonn", "Kiel"], ["Kiel"]])
    (tmp_path / "site1" / "Kiel.csv").write_text(hospitals.table("Kiel", 36))
    on_ranks("openmpi", 2, tmp_path, [{"options": same, "out": "same.h5"}])
    assert (
        "have different files with the name Kiel.csv" in (tmp_path / "same.h5.refused").read_text()
    )
