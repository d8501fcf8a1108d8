"""However a run is interrupted and resumed, its trackers have each cycle once."""

from __future__ import annotations

import contextlib
import importlib.util
import json
import sqlite3

import pytest
from launch import healmpi, sets
from offline_wandb import wandb_history

from healmpi.config.configuration import Config
from healmpi.engine.end_of_cycle import Progress
from healmpi.runs import trackers

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]  # of the trackers' packages


@pytest.fixture(autouse=True)
def offline(tmp_path, monkeypatch):
    for name in ("tensorboard", "wandb", "mlflow"):
        if importlib.util.find_spec(name) is None:
            pytest.skip(f"{name} is not installed")
    monkeypatch.setattr(trackers, "END_S", 280.0)  # for a busy machine
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in (*trackers.SERVERS_OF_WANDB, "WANDB_DIR", "MLFLOW_TRACKING_URI"):
        monkeypatch.delenv(name, raising=False)


def follow(folder, names: list[str], cycles: range, *overrides: str) -> None:
    """One start of a run, whose score is a thousandth of the cycle."""
    config = Config.load(None, [f"results.trackers={json.dumps(names)}", *overrides]).resolve()
    with trackers.following(config, folder / "a.h5", "0123456789", lambda state: None) as watch:
        for cycle in cycles:
            watch(Progress(cycle, 8, 2, cycle / 1000))


def tensorboard_steps(folder) -> list[int]:
    from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

    (run,) = (folder / "runs").iterdir()
    reader = EventAccumulator(str(run), purge_orphaned_data=False).Reload()
    return [one.step for one in reader.Scalars("accuracy/accuracy")]


def wandb_files(folder) -> list:
    return sorted(folder.glob("wandb/offline-run-*/*.wandb"))


def query(folder, text: str) -> list[tuple]:
    with contextlib.closing(sqlite3.connect(folder / "mlflow.db")) as base, base:
        return base.execute(text).fetchall()


def test_repeated_cycles_are_skipped_and_lost_ones_are_made_up_for(tmp_path, monkeypatch):
    names = ["tensorboard", "wandb", "mlflow"]
    follow(tmp_path, names, range(1, 4), "run.cycles=9")
    with monkeypatch.context() as killed:
        # From the checkpoint of cycle 2. The trackers are killed before they have stored anything.
        killed.setattr(trackers, "END_S", 0.0)
        follow(tmp_path, names, range(3, 7), "run.cycles=9")
    # From the checkpoint of cycle 5, with the default of 30 cycles.
    follow(tmp_path, names, range(6, 9))

    steps = [*range(1, 9)]
    assert tensorboard_steps(tmp_path) == steps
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
    follow(tmp_path, ["mlflow"], range(8, 11), "run.cycles=40")
    by_run = "select min(step), count(*) from metrics where key = 'live' group by run_uuid"
    assert sorted(query(tmp_path, by_run)) == [(1, 8), (9, 2)]


def test_the_steps_in_a_long_file_of_wandb_are_read_wherever_it_is_cut_off(tmp_path):
    follow(tmp_path, ["wandb"], range(1, 701))
    (file,) = wandb_files(tmp_path)
    whole = file.read_bytes()
    assert len(whole) > 2 * 32768 and [*trackers._steps_of_wandb(file)] == [*range(1, 701)]
    for end in (0, 32768, 32771, 50_000, 65_536):
        file.write_bytes(whole[:end])
        steps = [*trackers._steps_of_wandb(file)]
        assert steps == [*range(1, len(steps) + 1)] and bool(steps) == bool(end)


def test_a_run_with_more_cycles_continues_its_curve_and_leaves_no_parts(tmp_path):
    run = "run", "-o", "a.h5", *sets("data.dataset=synthetic", "results.trackers=tensorboard")
    for more in (("--set", "run.cycles=2", "--keep-state"), ("--set", "run.cycles=4", "--resume")):
        done = healmpi(*run, *more, cwd=tmp_path)
        assert done.code == 0, done
    assert tensorboard_steps(tmp_path) == [1, 2, 3, 4]
    assert sorted(path.name for path in tmp_path.glob("a.h5*")) == ["a.h5"]
