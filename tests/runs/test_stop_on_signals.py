"""A signal makes a run save its state and stop, and it goes on as if nothing had happened."""

from __future__ import annotations

import multiprocessing
import os
import shutil
import signal
import time
from pathlib import Path

import pytest
from support.clocks import realtime_runs
from support.launch import (
    ROOT,
    SUPPORT,
    finish,
    mpirun,
    processes,
    python,
    sets,
    start_forked,
    wait_for_start,
    wait_until,
)
from support.results.compare import assert_same, tables

import healmpi
from healmpi.cli import dispatch
from healmpi.engine.checkpoints import checkpoint
from healmpi.machine import signals
from healmpi.results import merge
from healmpi.results.folder import PartsFolder
from healmpi.runs import run_one

TINY = {"data.dataset": "synthetic", "data.samples": 120, "run.nodes": 4, "run.cycles": 6}
HELD = TINY | {"model.name": "custom", "model.factory": "held.py:make"}
SETS = sets(*(f"{name}={value}" for name, value in HELD.items()))
RUN = ["run", *SETS, "--checkpoint-every", "2", "-o", "a.h5"]
NO_WARM_UP = sets("run.warmup_cycles=0")
ALONE = [python(), "-m", "healmpi"]
LAUNCH = ["bash", ROOT / "jobs/launch.sh"]


@pytest.fixture
def here(tmp_path, monkeypatch) -> Path:
    shutil.copy(SUPPORT / "extensions/held.py", tmp_path)
    monkeypatch.chdir(tmp_path)
    return tmp_path


def on_ranks(flavour: str) -> list:
    return [*mpirun(flavour, 2), "-m", "mpi4py", "-m", "healmpi"]


def waiting(word: str, count: int) -> list[int]:
    """The ids of the processes that held.py holds, once there are so many."""
    wait_until(lambda: len(list(Path().glob(f"{word}-*"))) >= count, 280, f"{count} are {word}")
    return [int(path.name.partition("-")[2]) for path in Path().glob(f"{word}-*")]


def held(
    command: list, count: int = 1, after: str = "a.h5.parts/checkpoint.json", **variables: str
):
    """Start a command, and return its process when it waits in the cycle after a checkpoint."""
    Path("hold").write_text(after)
    process = start_forked(command, Path.cwd(), **variables)
    waiting("held", count)
    return process


def released(process):
    Path("hold").unlink()
    return finish(process, 280)


def saved_cycle(name: str = "a.h5") -> int:
    return checkpoint.find(PartsFolder(Path(name))).cycle


def assert_resumes(*more: str) -> None:
    assert dispatch.main([*RUN, *more, "--resume"]) == 0
    assert dispatch.main(["run", *SETS, *more, "-o", "whole.h5"]) == 0
    assert_same(tables(Path("a.h5")), tables(Path("whole.h5")), "resumed")


# The command.


@pytest.mark.parametrize(
    ("name", "code", "clock"),
    [
        ("SIGTERM", 143, "lockstep"),
        ("SIGINT", 130, "virtual"),
        ("SIGHUP", 129, "lockstep"),
        ("SIGUSR1", 75, "lockstep"),
    ],
)
def test_a_signal_saves_the_state_and_the_run_resumes_with_the_same_bits(here, name, code, clock):
    more = sets(f"clock.kind={clock}")
    process = held([*ALONE, *RUN, *more, "--exit-file", "code"])
    process.send_signal(signal.Signals[name])
    waiting("asked", 1)
    done = released(process)
    assert done.code == code == int(Path("code").read_text()), done
    assert f"stopped after cycle 3: {name} has arrived. The state is saved" in done.err
    assert_resumes(*more)


def test_a_second_signal_ends_the_run_at_once_and_the_last_checkpoint_remains(here):
    process = held([*ALONE, *RUN])
    process.terminate()
    waiting("asked", 1)
    time.sleep(2 * signals.ECHO_S)
    process.send_signal(signal.SIGINT)
    done = finish(process, 280)
    assert done.code == 130 and "ended by SIGINT" in done.err and "Traceback" not in done.err
    assert "--resume continues the run" in done.err and saved_cycle() == 2


@pytest.mark.parametrize("is_at_once", [True, False])
def test_hosts_outlive_one_that_gets_a_signal_and_the_last_ones_save(here, is_at_once):
    endless = sets("clock.kind=realtime", "clock.slack_ms=10", "clock.period_s=0.25")
    endless += sets("run.cycles=10000")
    command = ["run", *SETS, *endless, "-o", "a.h5"]
    one, other = realtime_runs.on_loopback(command, 2, here)
    try:
        wait_for_start(here / "a.h5")
        if is_at_once:
            Path("hold").write_text("hold")
            waiting("held", 1)
            for process in (one, other):
                process.terminate()
                assert any("SIGTERM: stopping" in line for line in process.stderr)
            Path("hold").unlink()
        else:
            one.terminate()
            one.wait(280)
            assert other.poll() is None and not Path("a.h5.parts/checkpoint.json").exists()
            other.terminate()
    finally:
        ended = [finish(process, 280) for process in (one, other)]
    assert [done.code for done in ended] == [143, 143], ended
    said = ended[0].err + ended[1].err
    assert "SIGTERM has arrived. The state is saved" in said and saved_cycle() >= 1
    folder = PartsFolder(here / "a.h5")
    states = [checkpoint.read_state(folder, checkpoint.find(folder), rank) for rank in (0, 1)]
    assert sum("facts_of_death" in state["host"] for state in states) == (not is_at_once)


# Launchers.


@pytest.mark.mpi
@pytest.mark.parametrize(
    ("flavour", "script", "name", "code"),
    [
        ("openmpi", LAUNCH, "SIGINT", 130),
        ("openmpi", [], "SIGUSR1", 75),
        ("mpich", LAUNCH, "SIGTERM", 143),
        ("mpich", [], "SIGINT", 130),
    ],
    ids=["openmpi-script", "openmpi", "mpich-script", "mpich"],
)
def test_ranks_save_although_their_cycle_outlasts_the_patience_of_mpirun(
    here, flavour, script, name, code
):
    """The whole process group gets the signal, as from a terminal."""
    process = held([*script, *on_ranks(flavour), *RUN], 2)
    os.killpg(process.pid, signal.Signals[name])
    waiting("asked", 2)
    time.sleep(1)  # Open MPI would have killed them
    done = released(process)
    assert done.code == code and "stopped after cycle 3" in done.err, done
    assert_resumes()


def after_a_long_cycle(script: list):
    """Start a run under Open MPI, and return its process when its first cycle has taken 2 s."""
    command = [*script, *on_ranks("openmpi"), "run", *SETS, *NO_WARM_UP, "-o", "a.h5"]
    process = held(command, after="a.h5.parts/rank-00000.h5", OMPI_HEALMPI_SHIELDED="")
    time.sleep(2)
    # From now on it waits as soon as it has a checkpoint.
    Path("next").write_text("a.h5.parts/checkpoint.json")
    Path("next").replace("hold")
    return process


@pytest.mark.mpi
def test_a_run_with_long_cycles_has_saved_before_open_mpi_kills_it_after_ctrl_c(here):
    process = after_a_long_cycle([])
    index = here / "a.h5.parts/checkpoint.json"
    wait_until(lambda: index.exists() or process.poll() is not None, 280, "a checkpoint")
    os.killpg(process.pid, signal.SIGINT)
    process.wait(280)
    wait_until(lambda: not processes(process, here), 280, "no process is left")
    released(process)
    assert saved_cycle() == 1
    assert_resumes(*NO_WARM_UP)


@pytest.mark.mpi
def test_under_the_launch_script_a_run_does_not_save_in_advance(here):
    """After a save it would wait for ever."""
    assert finish(after_a_long_cycle(LAUNCH), 280).code == 0


@pytest.mark.mpi
@pytest.mark.parametrize("flavour", ["openmpi", "mpich"])
def test_a_second_signal_to_the_launch_script_ends_the_job(here, flavour):
    process = held([*LAUNCH, *on_ranks(flavour), *RUN], 2)
    process.terminate()
    ranks = waiting("asked", 2)

    def has_ended() -> bool:
        process.terminate()  # those of the first second count as one
        return process.poll() is not None

    wait_until(has_ended, 280, "the job has ended")
    wait_until(lambda: not any(Path(f"/proc/{pid}/cwd").exists() for pid in ranks), 280, "no rank")
    assert finish(process, 280).code == 143 and saved_cycle() == 2


@pytest.mark.mpi
@pytest.mark.parametrize("which", [min, max])
def test_a_signal_to_one_rank_stops_all(here, which):
    process = held([*on_ranks("mpich"), *RUN], 2)
    os.kill(which(waiting("held", 2)), signal.SIGTERM)
    waiting("asked", 1)
    done = released(process)
    assert done.code == 143 and "stopped after cycle 3: SIGTERM" in done.err, done


@pytest.mark.mpi
@pytest.mark.parametrize("which", [min, max])
def test_a_signal_to_one_free_rank_stops_the_suite_which_goes_on_with_the_same_bits(here, which):
    Path("s.toml").write_text("[axes]\nseed = [1, 2, 3]\n")
    suite = ["suite", "s.toml", *SETS, "--spread", "never"]
    process = held([*on_ranks("mpich"), *suite, "-o", "out"], 2, after="out/*.parts")
    os.kill(which(waiting("held", 2)), signal.SIGTERM)
    waiting("asked", 1)
    done = released(process)
    assert done.code == 143 and "SIGTERM has arrived. The same command continues" in done.err, done
    assert list(Path("out").glob("*.parts/checkpoint.json"))
    assert dispatch.main([*suite, "-o", "out"]) == dispatch.main([*suite, "-o", "whole"]) == 0
    for seed in (1, 2, 3):
        assert_same(*(tables(Path(f"{one}/s{seed}.h5")) for one in ("out", "whole")), "resumed")


# From Python.


def signal_in(monkeypatch, owner, name: str, *numbers: int) -> None:
    """Send signals before the first call of a function."""
    original = getattr(owner, name)

    def signalling(*arguments, **named):
        monkeypatch.setattr(owner, name, original)
        for number in numbers:
            signal.raise_signal(number)
        return original(*arguments, **named)

    monkeypatch.setattr(owner, name, signalling)


@pytest.mark.parametrize(
    ("owner", "name", "cycle"),
    [
        (run_one, "prepare", None),
        (run_one, "_host", 1),
        (checkpoint, "write_state", 3),
        (checkpoint, "commit", 3),
        (merge, "merge", None),
    ],
    ids=["preparing", "starting", "saving", "committing", "merging"],
)
def test_ctrl_c_at_any_moment_loses_nothing_and_raises_keyboard_interrupt(
    here, monkeypatch, owner, name, cycle
):
    experiment = healmpi.Experiment(TINY)
    signal_in(monkeypatch, owner, name, signal.SIGINT)
    with pytest.raises(KeyboardInterrupt) as raised:
        experiment.run("a.h5", checkpoint_every=2)
    assert Path("a.h5").exists() == (name == "merge")
    if cycle is not None:
        assert saved_cycle() == cycle
        raised.match(f"after cycle {cycle}: SIGINT has arrived. The state is saved; resume=True")
    experiment.run("a.h5", resume=True)
    experiment.run("whole.h5")
    assert_same(tables(Path("a.h5")), tables(Path("whole.h5")), name)


@pytest.mark.parametrize("clock", ["lockstep", "realtime"])
def test_the_handler_of_a_program_runs_once_after_the_save_and_is_restored(
    here, monkeypatch, clock
):
    """The signal comes twice, as from `timeout`."""
    seen = []

    def handler(number, frame):
        seen.append(saved_cycle())

    signal.signal(signal.SIGTERM, handler)
    monkeypatch.setattr(signals, "ECHO_S", 280)
    signal_in(monkeypatch, run_one, "_host", signal.SIGTERM, signal.SIGTERM)
    with pytest.raises(healmpi.Stopped, match="SIGTERM"):
        healmpi.Experiment(TINY, {"clock.kind": clock}).run("a.h5")
    assert seen == [1] and signal.getsignal(signal.SIGTERM) is handler


def test_a_script_without_a_handler_is_ended_by_sigterm_after_the_save(here):
    Path("script.py").write_text(
        f"import healmpi\nhealmpi.Experiment({HELD}).run('a.h5', checkpoint_every=2)\n"
    )
    process = held([python(), "script.py"])
    process.terminate()
    waiting("asked", 1)
    assert released(process).code == -signal.SIGTERM and saved_cycle() == 3


def test_ctrl_c_stops_a_suite_which_the_same_call_continues(here, monkeypatch):
    suite = healmpi.Suite({"base": TINY, "axes": {"seed": [1, 2]}})
    signal_in(monkeypatch, run_one, "_host", signal.SIGINT)
    with pytest.raises(KeyboardInterrupt, match="The same call continues the suite"):
        suite.run("out")
    assert saved_cycle("out/s1.h5") == 1 and not list(Path("out").glob("s2*"))
    assert list(suite.run("out").valid) == [True, True]


TUNED = """
[axes]
algorithm = ["fedavg"]
[tuning]
for_each = ["algorithm"]
base = {run.seed = 0, data.validation_fraction = 0.2}
steps = [{"learner.learning_rate" = [0.1, 0.01]}]
"""


def test_a_signal_between_two_trials_stops_the_tuning(here, monkeypatch):
    Path("s.toml").write_text(TUNED)
    signal_in(monkeypatch, merge, "merge", signal.SIGUSR1)
    command = ["suite", "s.toml", *SETS, "--tune", "-o", "out"]
    assert dispatch.main(command) == 75 and len(list(Path("out").rglob("*.h5"))) == 1
    assert dispatch.main(command) == 0


def test_a_forked_worker_can_still_be_terminated():
    context = multiprocessing.get_context("fork")
    has_begun = context.Event()
    with signals.passed_on():
        signals.defer()
        worker = context.Process(target=lambda: (has_begun.set(), time.sleep(280)))
        worker.start()
    has_begun.wait(280)
    worker.terminate()
    worker.join()
    assert worker.exitcode == -signal.SIGTERM
