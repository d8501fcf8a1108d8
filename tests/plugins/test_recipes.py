"""The examples of docs/data.md and docs/models.md run, with the same bits on three ranks."""

from __future__ import annotations

import pickle
import shlex
from itertools import pairwise
from pathlib import Path

import h5py
import numpy as np
import pytest
from support.docs.documents import follow
from support.launch import HUGGING_FACE, Done, python, run_command, run_many, sets

SMALL = ["run.nodes=3", "run.cycles=2", "learner.local_steps=2"]


def run_small(folder: Path, command: str) -> Done:
    """Run a command with few cycles and steps, without waiting for torch to be imported."""
    program, *words = shlex.split(command)
    if words[0] == "run":
        words += sets(*SMALL)
    return run_command(
        [python(), *(["-m", program] if program != "python" else []), *words], folder
    )


@pytest.mark.mpi
@pytest.mark.parametrize(("document", "least"), [("docs/data.md", 5), ("docs/models.md", 6)])
def test_each_recipe_gives_the_same_bits_on_three_ranks(document, least, tmp_path, monkeypatch):
    monkeypatch.setenv("FORK_SERVER_IMPORTS", HUGGING_FACE)
    runs: dict[str, list[str]] = {}
    for step in follow(document, tmp_path, run_small):
        assert step.done.code == 0, f"{step.where}: {step.what}\n{step.done.out}{step.done.err}"
        words = shlex.split(step.what) if step.what.startswith("healmpi run") else []
        if "-o" in words and not step.skipped:
            options = [text for before, text in pairwise(words) if before == "--set"]
            runs[words[-1]] = [*options, *SMALL]
    assert len(runs) >= least
    run_many("openmpi", 3, [*runs.values()], tmp_path, tmp_path, "bits")
    for number, (out, options) in enumerate(runs.items()):
        on_three = pickle.loads((tmp_path / f"{number}.pickle").read_bytes())
        with h5py.File(tmp_path / out) as file:
            for name in ("model_crc32", "loss", "bytes_out"):
                assert np.array_equal(on_three[name], file["cycles"][name][:]), (name, options)
