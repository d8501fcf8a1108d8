"""Under mpirun, free ranks take whole runs of a suite, with the bits of one process."""

import queue
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import h5py
import pytest
from support.datasets import hospitals
from support.launch import SUPPORT, healmpi, healmpi_mpi
from support.results.compare import assert_same, tables

from healmpi.job.ranks import Ranks
from healmpi.settings import UsageError
from healmpi.suites import free_ranks, run_suite, suite_file
from healmpi.suites.free_ranks import Claims, Reports, remove_claims
from healmpi.transport.interface import StepTimeout

NAMES = sorted(hospitals.SIZES)[:3]
FLAVOURS = ["openmpi", "mpich"]

BASE = """
[base]
run = {nodes = 6, cycles = 4}
data = {dataset = "synthetic", samples = 120}
"""
FOUR = BASE + 'model = {name = "logistic"}\n[axes]\nalgorithm = ["heal", "gossip"]\nseed = [1, 2]\n'
STEERED = BASE + 'model = {name = "custom", factory = "steered.py:Steered"}\n'


def write(folder, text: str) -> None:
    (folder / "s.toml").write_text(text)
    shutil.copy(SUPPORT / "extensions/steered.py", folder)


def ranks_of(folder) -> dict[str, int]:
    """The number of ranks of each run. Fails if the folder has anything but results."""
    found = {}
    for path in folder.iterdir():
        with h5py.File(path) as file:
            found[path.stem] = file.attrs["ranks"]
    return found


def assert_same_files(folder, other) -> None:
    for path in other.iterdir():
        assert_same(tables(folder / path.name), tables(path), path.name)


# Which way a run goes.


def spread_of(*overrides: str, spread="auto", ranks=4, count=10, world="mpi") -> bool:
    (experiment,) = suite_file.load("claim", overrides, only=["equal-heal-none-s1"]).experiments
    job = SimpleNamespace(WORLD=world)
    return run_suite._is_spread(experiment, Ranks(0, ranks, job), spread, count)


@pytest.mark.parametrize(
    "option", ["results.headline=true", "results.wire_checks=true", "clock.kind=realtime"]
)
def test_runs_that_measure_mpi_or_real_time_stay_spread(option):
    assert spread_of(option) and not spread_of()
    assert not spread_of(option, spread="never")


def test_few_runs_are_spread_unless_they_have_too_few_nodes_or_no_mpi():
    assert spread_of(count=1, ranks=2) and spread_of(count=7, ranks=64)
    assert not spread_of(count=2, ranks=4) and not spread_of(count=8, ranks=64)
    assert spread_of(spread="always")
    assert not spread_of(spread="always", ranks=101) and not spread_of(count=1, world="tcp")


def test_more_ranks_than_nodes_are_refused_only_if_runs_must_be_spread():
    run_suite._check_nodes(suite_file.load("claim", ranks=101, only=["equal-heal-*"]), 101)
    run_suite._check_nodes(suite_file.load("S", ranks=21, only=["*-central-*"]), 21)
    with pytest.raises(
        UsageError, match=r"none-s1: run\.nodes = 20 .* 21 ranks; with --spread never"
    ):
        run_suite._check_nodes(suite_file.load("S", ranks=21, only=["*-heal-*"]), 21)


def test_the_classes_are_spread_and_a_wrong_value_is_refused(tmp_path):
    assert {suite_file.read(name)["spread"] for name in "SWABC"} == {"always"}
    write(tmp_path, 'spread = "sometimes"\n' + FOUR)
    with pytest.raises(UsageError, match=r"spread = 'sometimes' .* 'auto', 'always', 'never'"):
        suite_file.load(str(tmp_path / "s.toml"))


# Claims and reports.


def test_each_run_is_taken_once_and_no_file_is_left(tmp_path):
    names = [f"run{number}" for number in range(300)]
    with ThreadPoolExecutor(8) as pool:
        taken = [*pool.map(lambda rank: [*Claims(tmp_path, "a").take(names, rank, 6)], range(8))]
    assert sorted(index for of_rank in taken for index in of_rank) == [*range(300)]
    assert [of_rank[:1] for of_rank in taken] == [[0], [1], [2], [3], [4], [5], [], []]
    assert [*Claims(tmp_path, "b").take(names[:3], 0, 1)] == [0, 1, 2], "another job has its own"
    Claims(tmp_path, "a").remove()
    remove_claims(tmp_path, ["run1"])
    assert len([*tmp_path.iterdir()]) == 1, "that of job b to run2, which is not done"


def test_ranks_take_turns_if_they_cannot_write_their_claims(tmp_path):
    claims = Claims(tmp_path / "missing", "a")
    assert [[*claims.take("abcde", rank, 2)] for rank in range(3)] == [[0, 2, 4], [1, 3], []]


def test_the_stop_file_of_a_killed_job_goes_once_no_run_is_under_way(tmp_path):
    claims = Claims(tmp_path, "killed")
    claims.stop()
    (tmp_path / "a.h5.parts").mkdir()
    remove_claims(tmp_path, [])
    assert claims.stop_file.exists()
    (tmp_path / "a.h5.parts").rmdir()
    remove_claims(tmp_path, [])
    assert not claims.stop_file.exists()


def test_an_idle_rank_gives_up_on_a_silent_one(monkeypatch):
    monkeypatch.setattr(free_ranks, "NAP_S", 0)
    sent = queue.SimpleQueue()
    channel = SimpleNamespace(
        rank=0,
        size=2,
        dead=set(),
        receive=lambda tag: None,
        send=lambda *message: sent.put(message),
    )
    with pytest.raises(StepTimeout, match=r"rank 0 has heard nothing .* for 0\.01 s"):
        Reports(channel, print, 0.01).wait_for_all()
    assert sent.empty()


# Real jobs.


@pytest.fixture(scope="module")
def alone(tmp_path_factory):
    folder = tmp_path_factory.mktemp("alone")
    write(folder, FOUR)
    assert healmpi("suite", "s.toml", "-o", "out", cwd=folder).code == 0
    return folder / "out"


@pytest.mark.mpi
@pytest.mark.parametrize(
    ("flavour", "option", "ranks"),
    [("openmpi", "auto", 1), ("mpich", "auto", 1), ("mpich", "always", 3)],
)
def test_whole_and_spread_runs_have_the_bits_of_one_process(
    flavour, option, ranks, alone, tmp_path
):
    write(tmp_path, FOUR)
    command = "suite", "s.toml", "-o", "out", "--spread", option
    done = healmpi_mpi(flavour, 3, *command, cwd=tmp_path)
    assert done.code == 0 and "4 experiments: 4 valid" in done.out, done
    assert set(ranks_of(tmp_path / "out").values()) == {ranks}
    assert_same_files(tmp_path / "out", alone)
    percentages = [int(found) for found in re.findall(r"^(\d+)%\|", done.err, re.MULTILINE)]
    assert percentages == sorted(percentages) and percentages[-1] == 100, "there is one bar"
    assert done.err.count("healmpi: data: ") == 1


@pytest.mark.mpi
@pytest.mark.parametrize("busy", [0, 1])
def test_no_rank_waits_for_one_that_is_busy(busy, tmp_path):
    """The first run of one rank lasts until the other rank has completed all the rest."""
    runs = [f"[axes.run.r{number}.run]\nseed = {number}\n" for number in range(5)]
    runs[busy] += (
        f'[axes.run.r{busy}.model.options]\nrun = "out/r{busy}.h5"\nwaits_for = "out/*.h5"\ncount = 4\n'
    )
    write(tmp_path, STEERED + "".join(runs))
    done = healmpi_mpi(FLAVOURS[busy], 2, "suite", "s.toml", "-o", "out", cwd=tmp_path)
    assert done.code == 0 and "5 experiments: 5 valid" in done.out, done


@pytest.mark.mpi
@pytest.mark.parametrize(
    ("flavour", "stop_file", "before", "after"),
    [
        ("openmpi", "out/STOP", "never", "always"),
        ("mpich", "out/r1.h5.stop", "never", "never"),
        ("openmpi", "out/STOP", "always", "never"),
    ],
)
def test_a_stopped_suite_resumes_either_way_with_the_same_bits(
    flavour, stop_file, before, after, tmp_path
):
    runs = [f"[axes.run.r{number}.run]\nseed = {number}\n" for number in range(3)]
    runs[1] += f'[axes.run.r1.model.options]\nrun = "out/r1.h5"\ncreates = "{stop_file}"\n'
    write(tmp_path, STEERED + "".join(runs))
    assert healmpi("suite", "s.toml", "-o", "whole", cwd=tmp_path).code == 0

    command = "suite", "s.toml", "-o", "out", "--spread"
    (tmp_path / "armed").touch()
    stopped = healmpi_mpi(flavour, 2, *command, before, cwd=tmp_path)
    assert stopped.code == 75 and stopped.err.count(f"{stop_file} exists; remove it") == 1, stopped
    assert (tmp_path / "out/r1.h5.parts/checkpoint.json").exists()

    (tmp_path / "armed").unlink()
    (tmp_path / stop_file).unlink()
    resumed = healmpi_mpi(flavour, 2, *command, after, cwd=tmp_path)
    assert resumed.code == 0, resumed
    assert ranks_of(tmp_path / "out")["r1"] == (2 if after == "always" else 1)
    assert_same_files(tmp_path / "out", tmp_path / "whole")


@pytest.mark.mpi
def test_the_notes_and_failures_of_other_ranks_are_printed_once(tmp_path):
    (tmp_path / "gaps.csv").write_text("a,b\n" + "1.5,x\n2.5,y\n" * 30 + ",x\n" * 9)
    (tmp_path / "bad.csv").write_text("a,b,label\n1,2,0\n1,2\n")
    files = "".join(f'[axes.file.{name}.data]\nfile = "{name}.csv"\n' for name in ("bad", "gaps"))
    write(tmp_path, "[base.run]\nnodes = 3\ncycles = 2\n[axes]\nseed = [1, 2]\n" + files)
    done = healmpi_mpi("openmpi", 4, "suite", "s.toml", "-o", "out", cwd=tmp_path)
    assert done.code == 1 and "4 experiments: 2 valid, 0 invalid, 2 failed" in done.out, done
    assert done.err.count("note: empty cells remove 9") == done.err.count("has failed") == 1


@pytest.mark.mpi
@pytest.mark.new_processes  # a forked rank would count the memory of the server
def test_runs_that_do_not_fit_side_by_side_are_spread_or_run_alone(tmp_path):
    """The job has 2 GB. A process needs 0.2 to 0.5 GB, by the build of torch, and a large run 0.6 GB more."""
    sizes = """
        [axes.size.small]
        [axes.size.large.model]
        hidden = [2500, 2500]
        [axes.size.single]
        run = {algorithm = "central"}
        model = {hidden = [3500, 3500]}
    """
    write(tmp_path, BASE + 'model = {name = "mlp"}\n' + sizes + "[axes.size.other.run]\nseed = 2")
    command = "suite", "s.toml", "-o", "out", "--set", "run.cycles=2"
    done = healmpi_mpi("mpich", 2, *command, cwd=tmp_path, SLURM_MEM_PER_NODE="2000")
    assert done.code == 0, done
    assert ranks_of(tmp_path / "out") == {"small": 1, "large": 2, "single": 1, "other": 1}


@pytest.mark.mpi
def test_runs_with_local_data_are_spread_over_the_ranks_that_have_the_files(tmp_path):
    hospitals.write(tmp_path / "rank0", *NAMES[:2])
    hospitals.write(tmp_path / "rank1", NAMES[2])
    hospitals.write(tmp_path / "all", *NAMES)
    write(
        tmp_path,
        '[base]\nrun = {nodes = 3, cycles = 2, algorithm = "allreduce"}\n'
        'data = {local = true, folder = "rank{rank}"}\n[axes]\nseed = [1, 2]\n',
    )
    done = healmpi_mpi("openmpi", 2, "suite", "s.toml", "-o", "out", cwd=tmp_path)
    assert done.code == 0 and ranks_of(tmp_path / "out") == {"s1": 2, "s2": 2}, done
    again = healmpi_mpi("openmpi", 2, "suite", "s.toml", "-o", "out", cwd=tmp_path)
    assert again.code == 0 and "2 of them done already" in again.out, again
    command = "suite", "s.toml", "-o", "alone", "--set", "data.folder=all"
    assert healmpi(*command, cwd=tmp_path).code == 0
    assert_same_files(tmp_path / "out", tmp_path / "alone")
