"""A long run saves its state by itself, and never fails because of that."""

from __future__ import annotations

import errno
import shutil
from pathlib import Path
from types import SimpleNamespace

import h5py
import pytest
from support.clocks import realtime_runs
from support.launch import SUPPORT, finish, healmpi_mpi, sets
from support.results.compare import assert_same, tables

import healmpi
from healmpi.algorithms.epidemic import Epidemic
from healmpi.cli import dispatch
from healmpi.engine import stop_conditions
from healmpi.engine.checkpoints import checkpoint, state_file
from healmpi.engine.stop_conditions import SAVE_IF_POSSIBLE, Limits, Stopper
from healmpi.runs import state_saver

TINY = {"data.dataset": "synthetic", "data.samples": 120, "run.nodes": 4, "run.cycles": 4}
SETS = sets(*(f"{name}={value}" for name, value in TINY.items()))

ALWAYS = """
from healmpi.engine import stop_conditions
from fatal import make

stop_conditions.INTERVAL_S, stop_conditions.SAVING_SHARE = 0, float("inf")
"""
"""A model with which a save is due after each cycle, in other processes."""


@pytest.fixture
def saved(tmp_path, monkeypatch) -> list[int]:
    """The cycles after which runs of this process have saved."""
    monkeypatch.chdir(tmp_path)
    cycles, commit = [], checkpoint.commit

    def counting(folder, index, clears):
        commit(folder, index, clears)
        cycles.append(index.cycle)

    monkeypatch.setattr(checkpoint, "commit", counting)
    return cycles


@pytest.fixture
def always(monkeypatch):
    monkeypatch.setattr(stop_conditions, "INTERVAL_S", 0)
    monkeypatch.setattr(stop_conditions, "SAVING_SHARE", float("inf"))


@pytest.mark.parametrize(("save_s", "begun"), [(1, [300, 601, 902]), (60, [300, 3360, 6420])])
def test_saves_are_five_minutes_apart_or_take_a_fiftieth_of_the_time(monkeypatch, save_s, begun):
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now)
    monkeypatch.setattr(stop_conditions, "time", clock)
    stopper, found = Stopper(Limits(), 10_000, saves_at_intervals=True), []
    for cycle in range(1, 10_000):
        clock.now += 1
        if stopper.decide(cycle) == SAVE_IF_POSSIBLE:
            found.append(clock.now)
            clock.now += save_s
            stopper.saved(save_s)
    assert found[:3] == begun


@pytest.mark.parametrize(
    ("cycle_s", "save_s", "cycles"),
    [
        (1 / 8, 1 / 16, [2400, 4800]),  # it stops in time, so five minutes are enough
        (4, 1 / 16, [1, 2]),
        (1, 1 / 16, [4, 8]),
        (1 / 8, 1, [400, 800]),
        (1, 60, [300, 3300]),
    ],
)
def test_a_run_that_its_launcher_would_kill_saves_for_a_fiftieth_of_its_time(
    monkeypatch, cycle_s, save_s, cycles
):
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now)
    monkeypatch.setattr(stop_conditions, "time", clock)
    stopper = Stopper(Limits(), 10_000, True, patience_s=0.25, next_save_s=save_s, _before=0)
    found = []
    for cycle in range(1, 5000):
        clock.now += cycle_s
        if stopper.decide(cycle) == SAVE_IF_POSSIBLE:
            found.append(cycle)
            clock.now += save_s
            stopper.saved(save_s)
    assert found[:2] == cycles


@pytest.mark.parametrize("clock", ["lockstep", "virtual"])
def test_only_a_long_run_saves_and_that_changes_no_bit_and_leaves_no_file(saved, request, clock):
    experiment = healmpi.Experiment(TINY, {"clock.kind": clock})
    experiment.run("short.h5")
    assert saved == []
    request.getfixturevalue("always")
    experiment.run("long.h5")
    experiment.run()  # nothing could resume it
    assert saved == [1, 2, 3]
    assert_same(tables(Path("long.h5")), tables(Path("short.h5")), clock)
    assert sorted(path.name for path in Path().iterdir()) == ["long.h5", "short.h5"]


@pytest.mark.usefixtures("always")
def test_a_run_in_real_time_saves_too(saved):
    healmpi.Experiment(TINY, {"clock.kind": "realtime"}).run("a.h5")
    assert saved == [1, 2, 3]


@pytest.mark.usefixtures("always")
def test_a_late_state_that_cannot_be_saved_does_not_end_the_run(saved, capfd):
    class Unsavable(Epidemic):
        def begin(self, tick, cycle):
            self.lazy = iter(()) if cycle > 1 else None
            return super().begin(tick, cycle)

    assert healmpi.Experiment(TINY, {"run.algorithm": "epidemic"}, rule=Unsavable).run("a.h5").valid
    assert saved == [1] and capfd.readouterr().err.count("goes on without a new checkpoint") == 1


@pytest.mark.usefixtures("always")
def test_a_save_leaves_the_disk_space_that_the_results_need(saved, monkeypatch, capfd):
    """The state has 2 MB, and the results are estimated at more than 1 MB."""
    free = iter([10**9, 3 * 10**6, 10**9])
    disk = SimpleNamespace(disk_usage=lambda path: SimpleNamespace(free=next(free)))
    monkeypatch.setattr(state_saver, "shutil", disk)
    wide = {"model.name": "mlp", "model.hidden": [5000], "learner.optimizer": "sgd"}
    healmpi.Experiment(TINY | wide).run("a.h5")
    assert saved == [1, 3] and "the checkpoint after cycle 1 is kept" in capfd.readouterr().err


@pytest.mark.usefixtures("always")
def test_a_full_quota_does_not_end_the_run(saved, monkeypatch, capfd):
    def write_whole(path, pieces):
        raise OSError(errno.EDQUOT, "Disk quota exceeded")

    monkeypatch.setattr(state_file, "write_whole", write_whole)
    assert dispatch.main(["run", *SETS, "-o", "a.h5"]) == 0
    assert saved == [] and "Disk quota exceeded" in capfd.readouterr().err


def with_model(folder: Path) -> list[str]:
    shutil.copy(SUPPORT / "extensions/fatal.py", folder)
    (folder / "always.py").write_text(ALWAYS)
    return ["run", *SETS, *sets("model.name=custom", "model.factory=always.py:make")]


@pytest.mark.mpi
def test_killed_ranks_resume_from_their_own_save_which_no_command_discards_unasked(tmp_path):
    run = with_model(tmp_path)
    (tmp_path / "armed").write_text("a.h5.parts/state-2-rank-00001")

    def command(*words: str):
        return healmpi_mpi("mpich", 2, *run, *words, cwd=tmp_path)

    assert command("-o", "a.h5").code not in (0, 3, 75)
    (tmp_path / "armed").unlink()
    again = command("-o", "a.h5")
    assert again.code == 2 and "--resume continues that run" in again.err
    shutil.copytree(tmp_path / "a.h5.parts", tmp_path / "whole.h5.parts")
    assert "continuing after 2 of 4 cycles" in command("-o", "a.h5", "--resume").out
    assert "--force discards the checkpoint" in command("-o", "whole.h5", "--force").err
    assert_same(tables(tmp_path / "a.h5"), tables(tmp_path / "whole.h5"), "resumed")


def test_hosts_that_are_to_survive_each_other_do_not_pause_by_themselves(tmp_path):
    real_time = sets(
        "clock.kind=realtime", "clock.slack_ms=10", "clock.period_s=0.25", "run.cycles=10"
    )
    command = [*with_model(tmp_path), *real_time, "-o", "a.h5"]
    ended = [finish(one, 280) for one in realtime_runs.on_loopback(command, 2, tmp_path)]
    assert {one.code for one in ended} <= {0, 3}, ended
    with h5py.File(tmp_path / "a.h5") as file:
        assert not file["ranks/checkpoint_s"][()].any()
