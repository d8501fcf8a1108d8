"""A call leaves its process as it was, and the caller's settings do not change its bits."""

from __future__ import annotations

import contextlib
import gc
import os
import random
import signal
import sys
import threading
from pathlib import Path

import numpy as np
import pytest
import torch
from support.launch import python, run_command
from threadpoolctl import threadpool_info, threadpool_limits

import healmpi
from healmpi.algorithms.epidemic import Epidemic
from healmpi.cli import dispatch
from healmpi.learning import torch_switches
from healmpi.machine import signals
from healmpi.plugins.objects import offered
from healmpi.results.writer import PartWriter

SMALL = {"data.dataset": "synthetic", "data.samples": 100, "run.nodes": 4, "run.cycles": 2}
SETS = [f"--set={name}={value}" for name, value in SMALL.items()]


def blas_threads() -> list[int]:
    return [one["num_threads"] for one in threadpool_info() if one["user_api"] == "blas"]


def state() -> dict:
    return {
        "signals": [signal.getsignal(number) for number in signal.valid_signals()],
        "generators": [random.getstate(), np.random.get_state()[1].tolist(), torch.get_rng_state().tolist()],
        "threads": threading.enumerate(),
        "torch": [torch_switches.read(), torch.is_grad_enabled()],
        "blas": blas_threads(),
        "gc": [gc.get_threshold(), gc.get_freeze_count() > 0],
        "imports": [list(sys.path), list(sys.meta_path)],
        "hooks": [sys.excepthook, sys.unraisablehook, sys.stdout, sys.stderr],
        "environment": dict(os.environ),
    }  # fmt: skip


@pytest.fixture
def unusual(monkeypatch):
    """Settings that differ from those of a run."""
    monkeypatch.delenv("OPENBLAS_NUM_THREADS", raising=False)
    with contextlib.ExitStack() as undo:
        undo.callback(torch_switches.write, torch_switches.read())
        undo.callback(gc.set_threshold, *gc.get_threshold())
        undo.enter_context(threadpool_limits(2, user_api="blas"))
        torch.set_num_threads(3)
        gc.set_threshold(1234)
        yield


@pytest.fixture
def as_second(monkeypatch):
    """A signal takes its usual course, as a second one does."""
    monkeypatch.setattr(signals, "defer", lambda: None)


def interrupted_in_cycle(cycle: int, error: type[BaseException] | None = None) -> type:
    class Interrupted(Epidemic):
        def begin(self, tick, now):
            if now == cycle:
                if error is not None:
                    raise error
                signal.raise_signal(signal.SIGINT)
            return super().begin(tick, now)

    return Interrupted


def failing(error: type[BaseException] | None, raised: type[BaseException]) -> None:
    rule = interrupted_in_cycle(2, error)
    with pytest.raises(raised):
        healmpi.Experiment(SMALL, {"run.algorithm": "epidemic"}, rule=rule).run()


def interrupted_command() -> None:
    with offered("rule.factory", interrupted_in_cycle(2)) as rule, pytest.raises(KeyboardInterrupt):
        given = ["--set=run.algorithm=epidemic", f"--set=rule.factory={rule}"]
        dispatch.main(["run", *SETS, *given, "-o", "a.h5"])


CALLS = {
    "experiment": lambda: healmpi.Experiment(SMALL).run().model(),
    "suite": lambda: healmpi.Suite({"base": SMALL, "axes": {"seed": [1]}}).run(),
    "command": lambda: dispatch.main(["run", *SETS, "-o", "a.h5"]),
    "interrupted command": interrupted_command,
    "error": lambda: failing(KeyError, healmpi.RunFailed),
    "interrupt": lambda: failing(None, KeyboardInterrupt),
}


@pytest.mark.usefixtures("here", "unusual")
@pytest.mark.parametrize("call", CALLS)
def test_the_process_is_afterwards_as_before(call):
    before = state()
    CALLS[call]()
    assert state() == before


@pytest.mark.usefixtures("here")
def test_after_a_suite_the_garbage_collector_sees_all_objects_again():
    gc.unfreeze()  # conftest.py has frozen the imported modules
    try:
        CALLS["suite"]()
        assert gc.get_freeze_count() == 0
    finally:
        gc.freeze()


@pytest.mark.usefixtures("unusual")
def test_the_settings_of_the_caller_do_not_reach_the_run():
    seen = []

    def network(input_shape, classes):
        seen.extend(blas_threads())
        return torch.nn.Linear(input_shape[0], classes)

    experiment = healmpi.Experiment(SMALL, model=network)
    usual = experiment.run(progress=False)
    torch_switches.write({"dtype": torch.float64, "matmul": "medium", "mkldnn": False})
    with torch.inference_mode(), torch.autocast("cpu"), np.errstate(all="raise"):
        before = state()
        assert experiment.run(progress=False).curve.equals(usual.curve)
        assert state() == before
    assert set(seen) <= {1}


@pytest.mark.usefixtures("as_second")
def test_after_a_second_ctrl_c_the_cycles_can_be_merged_and_the_run_repeated(here):
    options = SMALL | {"run.algorithm": "epidemic", "run.cycles": 9}
    with pytest.raises(KeyboardInterrupt, match=r"healmpi merge a\.h5"):
        healmpi.Experiment(options, rule=interrupted_in_cycle(3)).run("a.h5")
    dispatch.main(["merge", "a.h5"])
    merged = healmpi.Result.open("a.h5")
    whole = healmpi.Experiment(options).run("a.h5", force=True)
    assert not merged.valid and merged.curve.equals(whole.curve[:2])


ENDLESS = {"run.algorithm": "elevator", "run.cycles": 100_000, "results.flush_every": 2}


def signal_in_second_flush(monkeypatch, step: str, number: int) -> None:
    """Send a signal once, after a step of the flush that writes the cycles 3 and 4."""
    original = getattr(PartWriter, step)

    def signalling(writer, *arguments):
        original(writer, *arguments)
        if writer._last_cycle == 4:
            monkeypatch.setattr(PartWriter, step, original)
            signal.raise_signal(number)

    monkeypatch.setattr(PartWriter, step, signalling)


def merged_cycles() -> list[int]:
    dispatch.main(["merge", "a.h5"])
    return list(healmpi.Result.open("a.h5").curve.index)


@pytest.mark.usefixtures("as_second")
@pytest.mark.parametrize("step", ["_reserve", "_put_flush", "_commit"])
def test_ctrl_c_while_a_part_is_written_is_raised_afterwards(here, monkeypatch, step):
    signal_in_second_flush(monkeypatch, step, signal.SIGINT)
    with pytest.raises(KeyboardInterrupt):
        healmpi.Experiment(ENDLESS).run("a.h5")
    cycles = merged_cycles()
    assert len(cycles) >= 4 and cycles == list(range(1, len(cycles) + 1))


@pytest.mark.usefixtures("as_second")
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize(("step", "kept"), [("_reserve", 2), ("_put_flush", 2), ("_commit", 4)])
def test_a_handler_of_the_program_that_raises_in_a_flush_leaves_the_committed_cycles(
    here, monkeypatch, number, step, kept
):
    signal_in_second_flush(monkeypatch, step, number)
    signal.signal(number, lambda *_: sys.exit("stopped"))
    with pytest.raises(SystemExit, match="stopped"):
        healmpi.Experiment(ENDLESS).run("a.h5")
    assert merged_cycles() == list(range(1, kept + 1))


@pytest.mark.usefixtures("as_second")
def test_ctrl_c_in_a_flush_of_a_called_command_leaves_the_committed_cycles(here, monkeypatch):
    signal_in_second_flush(monkeypatch, "_commit", signal.SIGINT)
    given = [f"--set={name}={value}" for name, value in ENDLESS.items()]
    with pytest.raises(KeyboardInterrupt):
        dispatch.main(["run", *given, "-o", "a.h5"])
    assert merged_cycles() == [1, 2, 3, 4]


def test_a_run_works_in_another_thread():
    found = []
    experiment = healmpi.Experiment({"run.algorithm": "elevator", "run.cycles": 2})
    thread = threading.Thread(target=lambda: found.append(experiment.run()))
    thread.start()
    thread.join()
    assert len(found) == 1


@pytest.mark.parametrize(
    "variables",
    [
        {"SLURM_JOB_ID": "7", "SLURM_NTASKS": "4", "SLURM_PROCID": "0"},
        {"SLURM_STEP_NUM_TASKS": "4", "SLURM_PROCID": "3", "SLURM_JOB_END_TIME": "1"},
    ],
)
def test_a_script_inside_an_allocation_runs_alone(variables, monkeypatch):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert healmpi.Experiment(SMALL).run().valid and healmpi.rank() == 0


IMPORT = """
import os, sys
os.environ.pop("OPENBLAS_NUM_THREADS", None)
before = dict(os.environ)
import healmpi
assert not {"numpy", "torch", "h5py", "mpi4py"} & sys.modules.keys() and os.environ == before
assert set(healmpi.__all__) <= set(dir(healmpi))
"""


def test_the_import_loads_no_library_and_sets_no_variable(tmp_path):
    done = run_command([python(), "-c", IMPORT], tmp_path, PYTHONNOUSERSITE="1")
    assert done.code == 0, done
    assert all(getattr(healmpi, name).__name__ == name for name in healmpi.__all__)
    assert (Path(healmpi.__file__).parent / "py.typed").exists()
