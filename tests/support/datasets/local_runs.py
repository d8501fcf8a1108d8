"""Runs experiments on the ranks of one mpirun, for tests of `data.local`.

    python local_runs.py JOBS.json

Each job has the `options` of an Experiment, and the arguments of its `run`. A refusal is written to
OUT.refused.
"""

import json
import sys
from pathlib import Path

import healmpi


def main() -> None:
    for job in json.loads(Path(sys.argv[1]).read_text()):
        try:
            healmpi.Experiment(job.pop("options")).run(**job, progress=False)
        except healmpi.UsageError as error:
            Path(f"{job['out']}.refused").write_text(str(error))


if __name__ == "__main__":
    main()
