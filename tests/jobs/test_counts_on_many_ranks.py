"""What a rank asks of MPI in a cycle does not grow with the ranks (jobs/benchmarks/many_ranks.py)."""

import json
from pathlib import Path

import many_ranks
import pytest
from support import launch

pytestmark = pytest.mark.mpi

FEW, MORE, CYCLES = 3, 9, 3

OVERLAY = [
    "run.algorithm=elevator",
    f"run.cycles={CYCLES}",
    "elevator.hub_count=1",
    "topology.view_size=2",
]
CLOCKS = {
    "lockstep": OVERLAY,
    "simulated": [*OVERLAY, "clock.kind=virtual", "network.profile=uniform"],
}

AS_IF_MANY = {"healmpi.transport.mpi.steps:MOST_COUNTING": 0}


def counted(flavour: str, ranks: int, folder: Path) -> dict[str, list[many_ranks.Counts]]:
    """Return for each clock the counts of each rank in a cycle."""
    folder.mkdir()
    commands = {
        clock: (CYCLES, many_ranks.run_of(settings, ranks, folder / f"{clock}.h5"))
        for clock, settings in CLOCKS.items()
    }
    plan = folder / "plan.json"
    plan.write_text(json.dumps({"commands": commands, "limits": AS_IF_MANY, "nap_s": 1e-4}))
    program = ["-m", "mpi4py", launch.ROOT / "jobs/benchmarks/counted_rank.py", plan]
    done = launch.run_command([*launch.mpirun(flavour, ranks), *program], folder)
    assert done.code == 0, done.out + done.err
    return {clock: many_ranks.per_cycle(folder, ranks, clock) for clock in CLOCKS}


@pytest.mark.parametrize("flavour", ["openmpi", "mpich"])
def test_the_collective_calls_and_bytes_of_a_rank_do_not_grow_with_the_ranks(flavour, tmp_path):
    few, more = (counted(flavour, ranks, tmp_path / str(ranks)) for ranks in (FEW, MORE))
    for clock in CLOCKS:
        for count in ("collective_calls", "collective_bytes"):
            before, after = ([rank[count] for rank in found[clock]] for found in (few, more))
            assert 0 < max(after) <= min(before), (clock, count, before, after)
        # Nor may messages to every rank take their place.
        before, after = ([rank["calls"] for rank in found[clock]] for found in (few, more))
        assert min(after) <= max(before), (clock, before, after)
