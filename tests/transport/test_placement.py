"""`run.placement` spreads hubs over the ranks, and changes nothing that a run learns."""

import random

import h5py
import pytest
from support.engine.stored_checkpoints import RUNS
from support.launch import ROOT, healmpi_mpi, run_many
from support.results.compare import assert_same, tables
from support.runs import drawn
from support.runs.simulate import execute, until

from healmpi.config.configuration import Config
from healmpi.engine.checkpoints import checkpoint
from healmpi.results.folder import PartsFolder
from healmpi.runs import preparation
from healmpi.suites import suite_file
from healmpi.transport.placement import cyclic

CYCLIC = "run.placement=cyclic"
SMALL = ["run.nodes=8", "run.cycles=4", "elevator.hub_count=2", "data.dataset=synthetic"]
MAIN_JOB = str(ROOT / "jobs/main.toml")


def test_nodes_go_to_the_ranks_in_turn():
    assert cyclic(7, 3).rank_of == [0, 1, 2, 0, 1, 2, 0]


def test_results_of_one_placement_are_those_of_the_other():
    in_blocks = Config.load(None, SMALL).resolve().identity()
    in_turn = Config.load(None, [*SMALL, CYCLIC]).resolve().identity()
    assert in_turn.difference(in_blocks) == ""


@pytest.mark.parametrize("name", "SWAB")
def test_the_classes_spread_their_hubs(name):
    assert suite_file.read(name)["base"]["run"]["placement"] == "cyclic"


def test_the_main_job_spreads_its_hubs_unless_that_decides_which_nodes_are_killed():
    real = ["clock.kind=realtime", "faults.real=true"]
    assert preparation._is_cyclic(Config.load(MAIN_JOB).resolve(4), 4)
    assert not preparation._is_cyclic(Config.load(MAIN_JOB, real).resolve(4), 4)


@pytest.mark.mpi
def test_spread_hubs_average_over_mpi_with_the_same_tables_and_messages(tmp_path):
    run_many("openmpi", 2, [SMALL, [*SMALL, CYCLIC]], tmp_path)
    assert_same(tables(tmp_path / "0.h5"), tables(tmp_path / "1.h5"), "cyclic")
    with h5py.File(tmp_path / "0.h5") as in_blocks, h5py.File(tmp_path / "1.h5") as in_turn:
        assert "communicators_created" not in in_blocks["ranks"]
        assert in_turn["ranks/communicators_created"][:].all()
        assert in_turn["provenance"].attrs["rank_of_nodes"] == "0 1 0 1 0 1 0 1"
    # The command compares the messages of its repetition with those in the file.
    done = healmpi_mpi("openmpi", 2, "pattern", "record", "1.h5", "-o", "1.csv", cwd=tmp_path)
    assert done.code == 0, done.err


@pytest.mark.mpi
def test_runs_that_change_their_placement_at_each_stop_give_the_same_tables(tmp_path):
    runs = [RUNS[name] for name in ("heal-busy", "heal-omniscient", "heal+-ledger", "overlay")]
    runs += [drawn.pair(0) + drawn.simulated(random.Random(0))]
    in_turn = [[*overrides, CYCLIC] for overrides in runs]
    run_many("openmpi", 2, runs, tmp_path, tmp_path, "until", "1")
    run_many("mpich", 2, in_turn, tmp_path, tmp_path, "until", "5")
    for number, overrides in enumerate(runs):
        out = tmp_path / f"{number}.h5"
        resumed = until(overrides, out, None)
        whole = execute(overrides, tmp_path / f"whole-{number}.h5")
        assert_same(tables(whole), tables(resumed), str(overrides))
        with h5py.File(out) as file:
            assert "up to cycle 5" in file["provenance"].attrs["earlier_jobs"]


@pytest.mark.mpi
def test_a_checkpoint_that_is_converted_to_blocks_forgets_its_placement(tmp_path, monkeypatch):
    def killed(*arguments):
        raise KeyboardInterrupt

    out = tmp_path / "0.h5"
    run_many("openmpi", 2, [[*SMALL, CYCLIC]], tmp_path, tmp_path, "until", "2")
    assert "rank_of_nodes" in checkpoint.find(PartsFolder(out)).sources
    monkeypatch.setattr("healmpi.runs.run_one._run", killed)
    with pytest.raises(KeyboardInterrupt):
        until(SMALL, out, None)
    assert "rank_of_nodes" not in checkpoint.find(PartsFolder(out)).sources
