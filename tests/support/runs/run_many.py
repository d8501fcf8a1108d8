"""Runs many configurations in one mpirun.

    mpirun -n 4 python -m mpi4py tests/support/runs/run_many.py JOBS.json FOLDER [bits | until CYCLE]

JOBS.json is a list of lists of `section.field=value`. Job k writes its results to FOLDER/k.h5, or
with `bits` what simulate.bits returns to FOLDER/k.pickle, which takes a quarter of the time. With
`until` it begins or resumes FOLDER/k.h5, and stops after that cycle.
Starting the ranks and importing torch takes longer than a small run, so tests combine all runs with
the same number of ranks.
"""

import json
import pickle
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))  # tests/

from support.runs import simulate

from healmpi.config.configuration import Config
from healmpi.job.ranks import Ranks
from healmpi.runs import run_one
from healmpi.runs.preparation import prepare
from healmpi.transport.mpi import transport as mpi


def main() -> None:
    jobs, folder = json.loads(Path(sys.argv[1]).read_text()), Path(sys.argv[2])
    ranks = Ranks(*mpi.place(), mpi)
    for number, overrides in enumerate(jobs):
        if sys.argv[3:] == ["bits"]:
            found = simulate.bits(overrides, ranks)
            if ranks.rank == 0:
                (folder / f"{number}.pickle").write_bytes(pickle.dumps(found))
            continue
        if sys.argv[3:4] == ["until"]:
            simulate.until(overrides, folder / f"{number}.h5", int(sys.argv[4]), ranks)
            continue
        prepared = prepare(Config.load(None, overrides).resolve(ranks.size), ranks)
        run_one.execute(prepared, ranks, folder / f"{number}.h5", lambda progress: None)
    print(f"rank {ranks.rank} has finished {len(jobs)} runs", flush=True)


if __name__ == "__main__":
    main()
