"""A run resumes on another number of ranks with the same bits, and a conversion loses nothing."""

import os
import random
import shutil
from dataclasses import replace

import h5py
import pytest
from support.engine.stored_checkpoints import BASE, FAULTS, RUNS
from support.launch import healmpi, healmpi_mpi, run_many, sets
from support.results.compare import assert_same, tables
from support.runs import drawn
from support.runs.simulate import execute, until

from healmpi.engine.checkpoints import checkpoint
from healmpi.engine.guard import RunFailed
from healmpi.results import info, merge
from healmpi.results.folder import PartsFolder

pytestmark = pytest.mark.mpi

NAMED = "heal-busy", "heal-omniscient", "heal-diloco-topk", "heal+-ledger", "overlay", "adpsgd"


def test_runs_that_change_their_ranks_at_each_stop_give_the_same_tables(tmp_path):
    """One process, three ranks of Open MPI, two of MPICH, and one process again."""
    runs = [RUNS[name] for name in NAMED]
    runs += [drawn.true_churn(number) for number in (0, 3)]
    runs += [drawn.pair(0) + drawn.simulated(random.Random(0))]
    for number, overrides in enumerate(runs):
        until(overrides, tmp_path / f"{number}.h5", 2)
    run_many("openmpi", 3, runs, tmp_path, tmp_path, "until", "4")
    run_many("mpich", 2, runs, tmp_path, tmp_path, "until", "6")
    for number, overrides in enumerate(runs):
        out, whole = tmp_path / f"{number}.h5", tmp_path / f"whole-{number}.h5"
        assert checkpoint.find(PartsFolder(out)).ranks == 2
        assert_same(
            tables(execute(overrides, whole)), tables(until(overrides, out, None)), str(overrides)
        )
        assert info.conclusion(out)[0] == info.conclusion(whole)[0]
        with h5py.File(out) as file, h5py.File(whole) as other:
            assert "up to cycle 4: healmpi" in file["provenance"].attrs["earlier_jobs"]
            for name in {"ledger_root", "ledger_stored_bytes", "checks"} & other["ranks"].keys():
                assert file["ranks"][name][0] == other["ranks"][name][0]


def test_a_run_keeps_the_nodes_that_it_took_from_its_first_ranks(tmp_path):
    overlay = ["run.algorithm=elevator", "run.cycles=4"]
    command = ["run", *sets(*overlay), "-o", "x.h5", "--resume"]
    (tmp_path / "x.h5.stop").touch()
    assert healmpi_mpi("openmpi", 9, *command, cwd=tmp_path).code == 75
    (tmp_path / "x.h5.stop").unlink()
    done = healmpi_mpi("openmpi", 2, *command, cwd=tmp_path)
    assert done.code == 0 and "written by 9 ranks; the run continues on 2" in done.err, done.err
    assert "its times include those of its earlier jobs" in done.out + done.err
    whole, found = (
        tables(execute([*overlay, "run.nodes=9"], tmp_path / "9.h5")),
        tables(tmp_path / "x.h5"),
    )
    assert found["overlay/views"].shape[1] == 9
    assert (found["overlay/views"] == whole["overlay/views"]).all()


RUN = [*BASE, *FAULTS]


@pytest.fixture(scope="module")
def of_three(tmp_path_factory):
    """Return the parts of a run that three ranks have stopped, and the tables of the whole run."""
    folder = tmp_path_factory.mktemp("three")
    run_many("openmpi", 3, [RUN], folder, folder, "until", "4")
    return PartsFolder(folder / "0.h5").path, tables(execute(RUN, folder / "whole.h5"))


@pytest.fixture
def out(of_three, tmp_path):
    shutil.copytree(of_three[0], PartsFolder(tmp_path / "x.h5").path)
    return tmp_path / "x.h5"


def files(out) -> dict[str, bytes]:
    paths = PartsFolder(out).leftovers()
    return {path.name: path.read_bytes() for path in paths if path.is_file()}


@pytest.mark.parametrize("calls", range(13))
def test_a_conversion_that_is_killed_at_any_step_loses_nothing(calls, of_three, out, monkeypatch):
    """The process ends instead of one of its calls that remove or rename a file."""
    left = iter(range(calls))

    def fatal(call):
        def instead(path, *more, **named):
            if os.path.lexists(path) and next(left, None) is None:
                raise KeyboardInterrupt
            return call(path, *more, **named)

        return instead

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        for name in ("replace", "unlink"):
            patch.setattr(os, name, fatal(getattr(os, name)))
        until(RUN, out, None)
    if calls % 2:
        merge.merge(out, remove_parts=False)
        assert tables(out)["cycles/loss"].tobytes() == of_three[1]["cycles/loss"][:4].tobytes()
    assert checkpoint.find(PartsFolder(out)) or PartsFolder(out).converted.index.exists()
    assert_same(of_three[1], tables(until(RUN, out, None)), f"killed at call {calls}")
    with h5py.File(out) as file:
        assert "up to cycle 4" in file["provenance"].attrs["earlier_jobs"], "it did not start again"
    assert not PartsFolder(out).path.exists()


def test_a_state_that_the_nodes_reject_is_not_converted(out):
    index = checkpoint.find(PartsFolder(out))
    state = checkpoint.read_state(PartsFolder(out), index, 1)
    state["host"]["population"]["nodes"][4]["parts"]["rule"]["own"]["model"] = [0.0] * 3
    digests = (
        index.states[0],
        checkpoint.write_state(PartsFolder(out), index.step, 1, state),
        index.states[2],
    )
    checkpoint.commit(PartsFolder(out), replace(index, states=digests))
    before = files(out)
    with pytest.raises(RunFailed, match="its models have 3 values, but they now have 8"):
        until(RUN, out, None)
    assert files(out) == before


def test_a_missing_part_of_another_rank_is_named_and_nothing_is_changed(out):
    PartsFolder(out).part(2).unlink()
    before = files(out)
    done = healmpi("run", *sets(*RUN), "-o", "x.h5", "--resume", cwd=out.parent)
    assert done.code == 2 and "cannot resume from x.h5.parts/rank-00002.h5" in done.err, done.err
    assert files(out) == before
