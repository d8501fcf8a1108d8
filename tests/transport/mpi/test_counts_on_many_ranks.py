"""What a rank asks of MPI in a cycle does not grow with the ranks."""

import json
from pathlib import Path

import pytest
from support import launch

pytestmark = pytest.mark.mpi

FEW, MORE = 3, 9

OVERLAY = [
    "run.algorithm=elevator",
    "run.cycles=3",
    "elevator.hub_count=1",
    "topology.view_size=2",
]
CLOCKS = {
    "lockstep": OVERLAY,
    "simulated": [*OVERLAY, "clock.kind=simulated", "network.profile=uniform"],
}


def counted(flavour: str, ranks: int, clock: str, folder: Path) -> list[dict[str, int]]:
    """Return the counts of each rank in a cycle."""
    folder.mkdir()
    program = ["-m", "mpi4py", launch.SUPPORT / "transport/counted_rank.py", "-o", "run.h5"]
    options = launch.sets(*CLOCKS[clock], f"run.nodes={ranks}")
    done = launch.run_command([*launch.mpirun(flavour, ranks), *program, *options], folder)
    assert done.code == 0, done.out + done.err
    return [json.loads((folder / f"counts-{rank}.json").read_text()) for rank in range(ranks)]


@pytest.mark.parametrize("flavour", ["openmpi", "mpich"])
def test_the_collective_calls_and_bytes_of_a_rank_do_not_grow_with_the_ranks(flavour, tmp_path):
    for clock in CLOCKS:
        few = counted(flavour, FEW, clock, tmp_path / f"few-{clock}")
        more = counted(flavour, MORE, clock, tmp_path / f"more-{clock}")
        for count in ("collective_calls", "collective_bytes"):
            before, after = ([rank[count] for rank in found] for found in (few, more))
            assert 0 < max(after) <= min(before), (clock, count, before, after)
        # Nor may messages to every rank take their place.
        before, after = ([rank["calls"] for rank in found] for found in (few, more))
        assert min(after) <= max(before), (clock, before, after)
