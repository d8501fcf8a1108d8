"""Ranks whose inputs, models or processors differ are rejected, with one message."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest
from support.launch import (
    ROOT,
    finish,
    healmpi_mpi,
    mpirun,
    run_command,
    sets,
    start,
)

from healmpi.config.configuration import Config
from healmpi.runs import preparation
from healmpi.settings import UsageError

OVERLAY = sets("run.algorithm=elevator", "run.nodes=4", "run.cycles=2")
"""A run of the overlay alone, which does not load torch."""

RUN = ["run", *OVERLAY, "-o", "a.h5"]


def pair(flavour: str, first: list, second: list, cwd: Path):
    """Run two ranks with different commands."""
    launch, own = mpirun(flavour, 1), ["-m", "mpi4py", "-m", "healmpi"]
    return run_command([*launch, *own, *first, ":", *launch[1:], *own, *second], cwd)


def messages_of(done) -> list[str]:
    return [line for line in (done.out + done.err).splitlines() if line.startswith("healmpi")]


DIFFERENT = {
    "results": (RUN, ["run", *OVERLAY, "-o", "b.h5"], "-o = "),
    "a field": (
        RUN,
        [*RUN, "--set", "run.cycles=3"],
        "run.cycles = 3 is not allowed: expected the same on every rank: rank 1 has 3, but rank 0 has 2",
    ),
    "seeds": (RUN, [*RUN, "--set", "run.seed=7"], "run.seed = 7"),
    "resume alone": (RUN, [*RUN, "--resume"], "--resume = 'True'"),
    "dry run alone": (RUN, [*RUN, "--dry-run"], "--dry-run = 'True'"),
    "dry run on the first": ([*RUN, "--dry-run"], RUN, "--dry-run = 'False'"),
    "time limit": (RUN, [*RUN, "--time-limit", "1h"], "--time-limit = '1h'"),
    "another command": (RUN, ["suite", "S", "-o", "s"], "the command = 'suite'"),
    "a list": (["suite", "S", "-o", "s"], ["suite", "S", "-o", "s", "--list"], "--list = 'True'"),
    "a part of a suite": (
        ["suite", "S", "-o", "s"],
        ["suite", "S", "-o", "s", "--only", "*chord*"],
        "--only = ",
    ),
    "an option that is none": (RUN, [*RUN, "--nonsense"], "unrecognized arguments: --nonsense"),
    "on the first": (["run", "--set"], RUN, "argument --set: expected one argument"),
    "a bad value": (RUN, [*RUN, "--set", "run.nodes=-1"], "run.nodes = -1"),
    "a file that is not there": (RUN, ["run", "no.toml", *RUN[1:]], "FILE = 'no.toml'"),
}


@pytest.mark.mpi
@pytest.mark.parametrize(
    "flavour, names",
    [("mpich", list(DIFFERENT)), ("openmpi", ["resume alone", "an option that is none"])],
)
def test_ranks_with_different_inputs_are_rejected_with_one_message(flavour, names, tmp_path):
    for name in names:
        first, second, sentence = DIFFERENT[name]
        done = pair(flavour, first, second, tmp_path)
        assert done.code == 2, (name, done)
        assert len(messages_of(done)) == 1 and sentence in messages_of(done)[0], (name, done)
        assert os.listdir(tmp_path) == [], name


@pytest.mark.mpi
@pytest.mark.parametrize("flavour", ["openmpi", "mpich"])
def test_errors_and_output_of_several_ranks_are_printed_once(flavour, tmp_path):
    done = healmpi_mpi(flavour, 3, *RUN, "--nonsense", cwd=tmp_path)
    assert done.code == 2 and len(messages_of(done)) == 1, done
    assert healmpi_mpi(flavour, 2, *RUN, cwd=tmp_path).code == 0
    done = healmpi_mpi(flavour, 3, "info", "a.h5", cwd=tmp_path)
    assert done.code == 0 and done.out.count("elevator: 4 nodes") == 1, done


WITHOUT_AVX = "(DEFAULT|NO AVX)"
"""How versions of torch call the capability of processors without AVX."""

LEARNS = [
    "run",
    *sets("data.dataset=synthetic", "run.nodes=4", "run.cycles=1", "model.name=logistic"),
    "-o",
    "a.h5",
]


@pytest.mark.mpi
def test_ranks_whose_processors_give_different_bits_are_rejected(tmp_path):
    launch, own = mpirun("mpich", 1), ["-m", "mpi4py", "-m", "healmpi", *LEARNS]
    parts = [
        [*launch[1:3], "env", f"ATEN_CPU_CAPABILITY={one}", *launch[3:], *own]
        for one in ("avx2", "default")
    ]
    done = finish(start([launch[0], *parts[0], ":", *parts[1]], tmp_path), 280)
    assert done.code == 2 and len(messages_of(done)) == 1, done
    message = messages_of(done)[0]
    assert (
        "ATEN_CPU_CAPABILITY = 'default' is not allowed: expected the same on every rank" in message
    )
    assert re.search(f"rank 1 uses {WITHOUT_AVX} ", message), message
    assert os.listdir(tmp_path) == []


def test_a_model_that_differs_between_ranks_is_rejected_with_the_difference():
    own = ROOT / "docs/examples/small_net.py"
    config = Config.load(None, [f"model.factory={own}:SmallNet"]).resolve()
    mine, first = (
        {"data": 1, "partition": 1, "capability": "", "learner": "serial", "model": (3, 7, mark)}
        for mark in (1, 2)
    )
    with pytest.raises(
        UsageError,
        match=r"model\.factory = .* the same on every rank: on rank 2 layer\.seen differs",
    ):
        preparation._refuse_difference(
            config,
            2,
            mine,
            first,
            {"layer.weight": "a", "layer.seen": "b"},
            {"layer.weight": "a", "layer.seen": "c"},
        )
