"""Large models get the consensus distance of whole vectors, without being copied."""

import tracemalloc

import numpy as np
import pytest
from support.results.compare import assert_same, tables
from support.runs.simulate import execute

from healmpi.algorithms.averages.mean import Mean
from healmpi.clocks.lockstep.transport import LocalTransport
from healmpi.engine import consensus

SIZE = 2 * consensus.PIECE_FLOATS + 7


def stored(models) -> list[float]:
    distances = consensus.squared_distances(models, len(models[0]), LocalTransport(0, Mean()))
    return distances.astype(np.float32).tolist()


@pytest.mark.parametrize("magnitude", [1e-6, 1.0, 1e12])
@pytest.mark.parametrize("rows", [[0, 1, 1], [0, 0, 0]], ids=["different", "equal"])
def test_pieces_give_the_bits_of_whole_models(rows, magnitude, monkeypatch):
    vectors = magnitude * np.random.default_rng(1).standard_normal((2, SIZE), np.float32)
    vectors[:, -9000:] *= 1e-14  # too small for the fixed-point sum
    models = list(vectors[rows])
    in_pieces = stored(models)
    monkeypatch.setattr(consensus, "PIECE_FLOATS", SIZE)
    assert in_pieces == stored(models)
    assert min(in_pieces) > 0


def test_equal_models_are_not_added_up(monkeypatch):
    monkeypatch.setattr(LocalTransport, "add_up", None)
    assert stored(list(np.ones((3, SIZE), np.float32))) == [0, 0, 0]


def test_different_models_need_less_memory_than_one_of_them():
    models = [np.full(16 * consensus.PIECE_FLOATS, value, np.float32) for value in (1, 3)]
    tracemalloc.start()
    try:
        distances = stored(models)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert distances == [len(models[0])] * 2
    assert peak_bytes < models[0].nbytes


def test_a_run_whose_models_are_equal_in_some_cycles_has_the_same_tables(tmp_path, monkeypatch):
    run = ["data.dataset=synthetic", "run.cycles=6", "evaluation.nodes=3"]
    run += ["faults.crash_cycle=4", "faults.crash_hubs=all", "topology.heals=false"]
    whole = tables(execute(run, tmp_path / "whole.h5"))
    assert set(np.nansum(whole["cycles/consensus_distance"], axis=1) > 0) == {False, True}
    monkeypatch.setattr(consensus, "PIECE_FLOATS", 8)
    assert_same(whole, tables(execute(run, tmp_path / "pieces.h5")), "in pieces")
