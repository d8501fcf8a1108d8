"""Trackers get each cycle once, also after a resume, contact nobody by default, and harm no run."""

from __future__ import annotations

import contextlib
import importlib.util
import json
import select
import socket
import sqlite3

import h5py
import numpy as np
import pytest
from support.launch import healmpi, healmpi_mpi, python, run_command, sets
from support.runs.offline_wandb import wandb_history

from healmpi.config.configuration import Config
from healmpi.engine.end_of_cycle import Progress
from healmpi.results.folder import PartsFolder
from healmpi.runs import trackers
from healmpi.settings import UsageError

STAND_IN = """
import json, os, sys, threading
seen = open(os.environ["SEEN"], "w")

class Run:
    def log(self, values, step):
        if step == {fails_in}:
            raise ValueError("http://me:secret@127.0.0.1/api is full")
        print(json.dumps([step, values]), file=seen, flush=True)
    def finish(self):
        if {hangs}:
            threading.Event().wait()

def init(**options):
    print(json.dumps([options, dict(os.environ)]), file=seen, flush=True)
    print("a greeting")
    return Run()
"""
"""A stand-in for the package wandb, which writes down how it is used."""

RUN = sets("data.dataset=synthetic", "run.nodes=4", "run.cycles=3")


@pytest.fixture
def wandb(tmp_path, monkeypatch):
    """Install the stand-in. Returns a function that reads what it has written."""

    def install(fails_in: int = 0, hangs: bool = False):
        (tmp_path / "wandb.py").write_text(STAND_IN.format(fails_in=fails_in, hangs=hangs))
        monkeypatch.setenv("PYTHONPATH", str(tmp_path))
        monkeypatch.setenv("SEEN", str(tmp_path / "seen"))
        for name in trackers.SERVERS_OF_WANDB:
            monkeypatch.delenv(name, raising=False)
        return lambda: [json.loads(line) for line in (tmp_path / "seen").read_text().splitlines()]

    return install


def follow(folder, cycles: int = 3) -> list[int]:
    """Follow a run without nodes. Returns the cycles of which the progress bar has heard."""
    config, heard = Config.load(None, ["results.trackers=wandb"]).resolve(), []
    with trackers.following(
        config, PartsFolder(folder / "a.h5"), "0123456789", lambda state: heard.append(state.cycle)
    ) as watch:
        for cycle in range(cycles + 1):  # cycle 0 is one of warm-up
            watch(Progress(cycle, 8, 2, 0.7, held_score=0.5 if cycle != 2 else float("nan")))
    return heard


def test_a_tracker_gets_each_cycle_and_is_offline(tmp_path, wandb, capfd):
    read = wandb()
    assert follow(tmp_path) == [0, 1, 2, 3]
    (options, environment), *values = read()
    assert options["name"] == "a" and options["dir"] == str(tmp_path)
    assert options["config"]["run.nodes"] == 8
    assert environment["WANDB_MODE"] == "offline"
    assert environment["WANDB_ERROR_REPORTING"] == "false"
    nodes = {"live": 8, "hubs": 2}
    scored = nodes | {"accuracy": 0.5}
    assert values == [[1, scored], [2, nodes], [3, scored]]
    assert "greeting" not in "".join(capfd.readouterr())


def test_variables_of_the_user_take_precedence(tmp_path, wandb, monkeypatch):
    read = wandb()
    monkeypatch.setenv("WANDB_BASE_URL", "https://wandb.example")
    monkeypatch.setenv("WANDB_ERROR_REPORTING", "true")
    follow(tmp_path)
    environment = read()[0][1]
    assert "WANDB_MODE" not in environment and environment["WANDB_ERROR_REPORTING"] == "true"


def test_a_tracker_that_fails_is_reported_once(tmp_path, wandb, capfd):
    read = wandb(fails_in=2)
    assert follow(tmp_path, 5) == [0, 1, 2, 3, 4, 5]
    assert len(read()) == 2
    errors = capfd.readouterr().err
    reason = "wandb failed and gets no more values (ValueError: http://...@127.0.0.1/... is full)"
    assert errors.count(reason) == errors.count("note") == 1


def test_a_tracker_that_hangs_does_not_hold_up_the_run(tmp_path, wandb, capfd, monkeypatch):
    wandb(hangs=True)
    monkeypatch.setattr(trackers, "END_S", 3.0)
    # More than fits into a pipe that nobody reads.
    assert len(follow(tmp_path, 3000)) == 3001
    assert "the trackers were killed because they did not finish" in capfd.readouterr().err


def test_a_tracker_gets_the_score_of_the_report_beside_that_of_the_held_models(tmp_path, wandb):
    read = wandb()
    job = sets("run.algorithm=federated", "data.partition=shards", "learner.local_steps=3")
    job += sets("faults.crash_cycle=2", "faults.crash_nodes=[0]", "results.trackers=wandb")
    assert healmpi("run", *RUN, *job, "-o", "a.h5", cwd=tmp_path).code == 0
    _, last = read()[-1]
    with h5py.File(tmp_path / "a.h5") as file:
        for name in ("accuracy", "averaged_accuracy"):
            assert last[name] == pytest.approx(np.nanmean(file[f"cycles/{name}"][-1]))
    assert last["accuracy"] != last["averaged_accuracy"]


def test_a_missing_package_is_reported_before_the_run(monkeypatch):
    monkeypatch.setattr(importlib.util, "find_spec", lambda name: None)
    config = Config.load(None, ["results.trackers=mlflow"]).resolve()
    with pytest.raises(UsageError, match=r"-m pip install 'mlflow>=[0-9.]+'`"):
        trackers.check(config)


@pytest.mark.mpi
def test_a_run_on_three_ranks_has_one_tracker_and_the_same_bits(tmp_path, wandb):
    read = wandb()
    tracked = [*RUN, *sets("results.trackers=wandb"), "-o", "a.h5"]
    done = healmpi_mpi("mpich", 3, "run", *tracked, cwd=tmp_path)
    assert done.code == 0 and "failed" not in done.err, done
    assert healmpi("run", *RUN, "-o", "b.h5", cwd=tmp_path).code == 0
    with h5py.File(tmp_path / "a.h5") as one, h5py.File(tmp_path / "b.h5") as other:
        name = "cycles/model_crc32"
        assert np.array_equal(one[name][:], other[name][:])
        means = one["cycles/accuracy"][:].mean(1)
    found = [values["accuracy"] for _, values in read()[1:]]
    assert found == pytest.approx(means.tolist())


PATIENT = """
import sys
from healmpi.cli import dispatch
from healmpi.runs import trackers

trackers.END_S = 280.0
sys.exit(dispatch.main())
"""
"""The command line, which waits for its trackers however slowly they start on a busy machine."""


@pytest.mark.filterwarnings("ignore")  # of the two packages
def test_wandb_and_mlflow_store_the_scores_in_the_folder_and_contact_nobody(tmp_path):
    for name in ("wandb", "mlflow"):
        if importlib.util.find_spec(name) is None:
            pytest.skip(f"{name} is not installed")
    # Any HTTP request would arrive at this proxy.
    with socket.create_server(("127.0.0.1", 0)) as proxy:
        address = f"http://127.0.0.1:{proxy.getsockname()[1]}"
        given = {"http_proxy": address, "https_proxy": address, "no_proxy": ""}
        given |= {name.upper(): value for name, value in given.items()} | {"HOME": str(tmp_path)}
        tracked = sets('results.trackers=["wandb", "mlflow"]')
        (tmp_path / "patient.py").write_text(PATIENT)
        command = [python(), "patient.py", "run", *RUN, *tracked, "-o", "a.h5"]
        done = run_command(command, tmp_path, **given)
        assert done.code == 0 and "note" not in done.err, done
        assert not select.select([proxy], [], [], 0)[0], "a tracker has opened a connection"
    with h5py.File(tmp_path / "a.h5") as file:
        means = pytest.approx(file["cycles/accuracy"][:].mean(1).tolist())

    (stored,) = tmp_path.glob("wandb/offline-run-*/*.wandb")
    rows = wandb_history(stored)
    assert [(row["_step"], row["live"]) for row in rows] == [(1, 4), (2, 4), (3, 4)]
    assert [row["accuracy"] for row in rows] == means

    with contextlib.closing(sqlite3.connect(tmp_path / "mlflow.db")) as base:
        assert base.execute("select name, status from runs").fetchall() == [("a", "FINISHED")]
        assert ("run.nodes", "4") in base.execute("select key, value from params").fetchall()
        found = base.execute("select step, value from metrics where key = 'accuracy' order by step")
        steps, values = zip(*found, strict=True)
    assert steps == (1, 2, 3) and list(values) == means


@pytest.fixture
def offline(tmp_path, monkeypatch):
    """Use the real packages of the trackers, without a server."""
    for name in ("tensorboard", "wandb", "mlflow"):
        if importlib.util.find_spec(name) is None:
            pytest.skip(f"{name} is not installed")
    monkeypatch.setattr(trackers, "END_S", 280.0)  # for a busy machine
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in (*trackers.SERVERS_OF_WANDB, "WANDB_DIR", "MLFLOW_TRACKING_URI"):
        monkeypatch.delenv(name, raising=False)


def follow_start(folder, names: list[str], cycles: range, *overrides: str) -> None:
    """One start of a run, whose score is a thousandth of the cycle."""
    config = Config.load(None, [f"results.trackers={json.dumps(names)}", *overrides]).resolve()
    with trackers.following(
        config, PartsFolder(folder / "a.h5"), "0123456789", lambda state: None
    ) as watch:
        for cycle in cycles:
            watch(Progress(cycle, 8, 2, 0.7, held_score=cycle / 1000))


def tensorboard_scores(folder) -> list:
    from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

    (run,) = (folder / "runs").iterdir()
    reader = EventAccumulator(str(run), purge_orphaned_data=False).Reload()
    return reader.Scalars("accuracy/accuracy")


def wandb_files(folder) -> list:
    return sorted(folder.glob("wandb/offline-run-*/*.wandb"))


def query(folder, text: str) -> list[tuple]:
    with contextlib.closing(sqlite3.connect(folder / "mlflow.db")) as base, base:
        return base.execute(text).fetchall()


@pytest.mark.filterwarnings("ignore")  # of the trackers' packages
@pytest.mark.usefixtures("offline")
def test_repeated_cycles_are_skipped_and_lost_ones_are_made_up_for(tmp_path, monkeypatch):
    names = ["tensorboard", "wandb", "mlflow"]
    follow_start(tmp_path, names, range(1, 4), "run.cycles=9")
    with monkeypatch.context() as killed:
        # From the checkpoint of cycle 2. The trackers are killed before they have stored anything.
        killed.setattr(trackers, "END_S", 0.0)
        follow_start(tmp_path, names, range(3, 7), "run.cycles=9")
    # From the checkpoint of cycle 5, with the default of 30 cycles.
    follow_start(tmp_path, names, range(6, 9))

    steps = [*range(1, 9)]
    assert [one.step for one in tensorboard_scores(tmp_path)] == steps
    rows = [row for file in wandb_files(tmp_path) for row in wandb_history(file)]
    scores = [(step, step / 1000) for step in steps]
    assert [(row["_step"], row["accuracy"]) for row in rows] == scores
    assert b"run.cycles\x82\x01\x0230" in wandb_files(tmp_path)[-1].read_bytes()
    found = query(tmp_path, "select step, value from metrics where key = 'accuracy' order by step")
    assert found == scores and query(tmp_path, "select status from runs") == [("FINISHED",)]
    stated = " union all ".join(
        f"select value from {table} where key = 'run.cycles'" for table in ("params", "tags")
    )
    assert query(tmp_path, stated) == [("30",)]

    # Earlier versions made run.cycles a parameter, which cannot change. Such a run is left alone.
    query(tmp_path, "insert into params select 'run.cycles', '30', run_uuid from runs")
    follow_start(tmp_path, ["mlflow"], range(8, 11), "run.cycles=40")
    by_run = "select min(step), count(*) from metrics where key = 'live' group by run_uuid"
    assert sorted(query(tmp_path, by_run)) == [(1, 8), (9, 2)]


@pytest.mark.filterwarnings("ignore")  # of the trackers' packages
@pytest.mark.usefixtures("offline")
def test_the_steps_in_a_long_file_of_wandb_are_read_wherever_it_is_cut_off(tmp_path):
    follow_start(tmp_path, ["wandb"], range(1, 701))
    (file,) = wandb_files(tmp_path)
    whole = file.read_bytes()
    assert len(whole) > 2 * 32768 and [*trackers._steps_of_wandb(file)] == [*range(1, 701)]
    for end in (0, 32768, 32771, 50_000, 65_536):
        file.write_bytes(whole[:end])
        steps = [*trackers._steps_of_wandb(file)]
        assert steps == [*range(1, len(steps) + 1)] and bool(steps) == bool(end)


@pytest.mark.filterwarnings("ignore")  # of the trackers' packages
@pytest.mark.usefixtures("offline")
def test_a_run_with_more_cycles_continues_its_curve_and_leaves_no_parts(tmp_path):
    run = "run", "-o", "a.h5", *sets("data.dataset=synthetic", "results.trackers=tensorboard")
    for more in (("--set", "run.cycles=2", "--keep-state"), ("--set", "run.cycles=4", "--resume")):
        done = healmpi(*run, *more, cwd=tmp_path)
        assert done.code == 0, done
    with h5py.File(tmp_path / "a.h5") as file:
        means = file["cycles/accuracy"][:].mean(1)
    found = tensorboard_scores(tmp_path)
    assert [one.step for one in found] == [1, 2, 3, 4]
    assert [one.value for one in found] == pytest.approx(means.tolist())
    assert sorted(path.name for path in tmp_path.glob("a.h5*")) == ["a.h5"]
