"""Steps that are closed by consensus, as among many ranks, deliver everything and keep the bits."""

from __future__ import annotations

import json
import pickle

import pytest
from support.launch import SUPPORT, Done, mpirun, run_command
from support.results.compare import assert_same
from support.runs.simulate import bits

pytestmark = pytest.mark.mpi

TEN = ["run.nodes=10", "run.cycles=7", "topology.view_size=5", "elevator.hub_count=3"]
CRASHES = (
    'faults.plan=[{cycle = 4, hubs = "one", point = "in_reduction"}, '
    '{cycle = 5, nodes = [6, 7], point = "after_send"}]'
)
SMALL = [*TEN, "data.dataset=synthetic", "model.name=logistic", CRASHES]
LARGE = [*TEN, "data.dataset=synthetic", "model.name=mlp", CRASHES]
NETWORK = ["clock.kind=virtual", "network.profile=aws", "compute.profile=stragglers"]
RUNS = [
    LARGE,
    [*SMALL, "results.wire_checks=true", "faults.loss_fraction=0.1"],
    [*LARGE, *NETWORK],
    [*SMALL, *NETWORK, "run.algorithm=gossip"],
]


def by_consensus(flavour: str, ranks: int, program: str, folder, *arguments) -> Done:
    forced = [SUPPORT / "transport/by_consensus.py", SUPPORT / program, *arguments]
    return run_command([*mpirun(flavour, ranks), "-m", "mpi4py", *forced], folder)


@pytest.fixture(scope="module")
def alone() -> list[dict]:
    return [*map(bits, RUNS)]


@pytest.mark.parametrize(("flavour", "ranks"), [("openmpi", 5), ("mpich", 3)])
def test_runs_with_crashes_have_the_bits_of_one_process(flavour, ranks, alone, tmp_path):
    (tmp_path / "jobs.json").write_text(json.dumps(RUNS))
    done = by_consensus(flavour, ranks, "runs/run_many.py", tmp_path, "jobs.json", tmp_path, "bits")
    assert done.code == 0, done
    for number, expected in enumerate(alone):
        found = pickle.loads((tmp_path / f"{number}.pickle").read_bytes())
        assert_same(expected, found, str(RUNS[number]))


@pytest.mark.parametrize(("flavour", "ranks"), [("openmpi", 6), ("mpich", 5)])
def test_each_message_arrives_in_its_step_and_a_wait_has_a_deadline(flavour, ranks, tmp_path):
    done = by_consensus(flavour, ranks, "transport/close_steps.py", tmp_path)
    assert done.code == 0 and "rank 0 has met its deadline" in done.out, done


def test_ranks_that_wait_for_the_consensus_train_for_others(tmp_path):
    done = by_consensus("openmpi", 3, "clocks/train_for_rank_0.py", tmp_path)
    assert done.code == 0 and "rank 0 has the right bits" in done.out, done
    assert "rank 1 took on 0" not in done.out and "rank 1 took on" in done.out, done
