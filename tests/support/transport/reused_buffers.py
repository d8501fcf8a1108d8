"""Compares ranks that reuse the buffers of models with one process that does not. Run with mpirun."""

import gc
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))  # tests/

from support.results.compare import assert_same
from support.runs.drawn import TINY
from support.runs.simulate import bits

from healmpi.job.ranks import Ranks
from healmpi.machine import allocator, model_buffers
from healmpi.transport.mpi import transport as mpi

MODEL = ["model.name=mlp", "model.hidden=[1031, 1031]", "learner.kind=serial"]
RUN = ["run.nodes=7", "run.cycles=5", "elevator.hub_count=3"]
OPTIONS = [*TINY, *MODEL, *RUN, "faults.crash_cycle=3", "faults.crash_hubs=one"]

ranks = Ranks(*mpi.place(), mpi)
expected = bits(OPTIONS) if ranks.rank == 0 else {}

allocator._LARGEST_MMAP_THRESHOLD = 2**22
found = bits(OPTIONS, ranks)
gc.collect()
assert model_buffers._pool._free, "no buffer has come back"
if ranks.rank == 0:
    assert_same(found, expected, "with reused buffers")
    print("the same bits")
