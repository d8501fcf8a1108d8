"""Many runs are read by several processes, with the same result as in one."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import h5py
import pytest

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

from support.analysis.analysis_sample import config, write
from support.launch import finish, start

from healmpi.results.integrity import seal

pytestmark = pytest.mark.skipif(
    sys.platform != "linux" or (os.process_cpu_count() or 1) < 2, reason="needs Linux and 2 cores"
)

RUNS = 16

READ = """
import json, os, sys, threading
from pathlib import Path
from healmpi_analysis import records, source
from healmpi_analysis.results import reader

folder, how = Path(sys.argv[1]), sys.argv[2]
reader._SETTLED_NS = -1
forks = []
os.register_at_fork(after_in_parent=lambda: forks.append(1))
if how == "beside a thread":
    threading.Thread(target=threading.Event().wait, daemon=True).start()
with source.verification(how != "unverified"):
    reading = records.read_all([folder])
print(json.dumps({
    "forks": len(forks),
    "seeds": [record.seed for record in reading.records],
    "refused": reading.left_out(),
    "checked": sum(reader.is_known(path, reader.CHECKED[True]) for path in folder.iterdir()),
}))
"""

DIE = """
import os, signal, sys
from healmpi_analysis import workers

parent = os.getpid()

def kill(item):
    if item == 0:
        os.kill(parent if sys.argv[1] == "parent" else os.getpid(), signal.SIGKILL)

with workers.mapped(kill, range(16)) as results:
    list(results)
"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory) -> Path:
    """Write runs with the seeds 0 to 15, and change a number in that with the seed 5."""
    made = tmp_path_factory.mktemp("runs")
    for seed in range(RUNS):
        with h5py.File(write(made / f"{seed:02}.h5", config(run__seed=seed)), "a") as file:
            seal(file)
            if seed == 5:
                file["cycles/bytes_out"][0, 0, 0] += 1
    return made


def read(folder: Path, how: str) -> dict:
    done = finish(start([sys.executable, "-W", "error", "-c", READ, folder, how], folder), 120)
    assert (done.code, done.err) == (0, "")
    return json.loads(done.out)


@pytest.mark.parametrize("how, forks", [("alone", 2), ("beside a thread", 0)])
def test_runs_come_in_order_and_are_checked_once(folder, how, forks):
    why = f"{folder / '05.h5'} is damaged: /cycles/bytes_out does not match its stored SHA-256"
    assert read(folder, how) == {
        "forks": forks,
        "seeds": [seed for seed in range(RUNS) if seed != 5],
        "refused": [why],
        "checked": RUNS - 1,
    }


def test_workers_skip_the_digests_if_their_parent_does(folder):
    expected = {"forks": 2, "seeds": list(range(RUNS)), "refused": [], "checked": 0}
    assert read(folder, "unverified") == expected


def test_a_killed_worker_is_an_error(tmp_path):
    done = finish(start([sys.executable, "-c", DIE, "worker"], tmp_path), 120)
    assert "ResultsError: a process that read the files was killed" in done.err


def test_workers_end_with_a_killed_parent():
    """The pipes stay open, and the call waits, as long as a worker lives."""
    done = subprocess.run([sys.executable, "-c", DIE, "parent"], capture_output=True, timeout=120)
    assert done.returncode == -signal.SIGKILL
