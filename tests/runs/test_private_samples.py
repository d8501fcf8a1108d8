"""Whole runs with `privacy.unit = "sample"`."""

from __future__ import annotations

import numpy as np
import pytest
from support.results.compare import assert_same, bits_on_ranks
from support.runs.simulate import bits, simulate

from healmpi.datasets import lazy_rows
from healmpi.learning.learners import learner

pytest.importorskip("opacus")

PRIVATE = [
    *("run.nodes=4", "run.cycles=3", "run.algorithm=heal+", "elevator.hub_count=2"),
    *("model.name=logistic", "learner.learning_rate=0.1", "learner.batch_size=8"),
    *("privacy.unit=sample", "privacy.noise=1.0"),
]
SMALL = [*PRIVATE, "data.dataset=synthetic", "data.samples=120"]


@pytest.mark.mpi
def test_dp_sgd_has_the_same_bits_on_two_ranks_and_after_a_resume(tmp_path):
    runs = [SMALL, [*SMALL, "clock.kind=virtual"]]
    for run, shared in zip(runs, bits_on_ranks("openmpi", 2, runs, tmp_path), strict=True):
        assert_same(bits(run, stops=[1]), shared, run[-1])


def test_dp_sgd_trains_in_real_time():
    run = simulate(*SMALL, "run.cycles=2", "clock.kind=realtime")
    assert run.column("trained").any()


def test_dp_sgd_has_the_same_bits_if_each_batch_is_read_from_the_file(tmp_path, monkeypatch):
    rng = np.random.default_rng(1)
    np.savez(tmp_path / "own.npz", x=rng.random((60, 5), np.float32), y=np.arange(60) % 2)
    run = [*PRIVATE, "data.dataset=npz", f"data.file={tmp_path}/own.npz", "learner.batch_size=1"]
    run += ["data.scaling=none", "privacy.randomness=seed"]
    held = bits(run)
    monkeypatch.setattr(lazy_rows, "LEAST_MAPPED_BYTES", 0)
    monkeypatch.setattr(learner, "MOST_HELD_BYTES", 0)
    assert simulate(*run, "run.cycles=1").learner._reads_batches
    assert_same(held, bits(run), "lazy")
