"""Runs a function in each process of a team, in a network of its own, and collects the figures.

The processes are forked, or are ranks of mpirun, which starts this module. So they share only files.
"""

from __future__ import annotations

import json
import multiprocessing
import os
import pickle
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from multiprocessing.connection import wait
from pathlib import Path
from typing import Any

from costs.common import mpirun
from learners.network import FAST_MBIT, Network, end_with_parent

from healmpi.transport.tcp.key import write_key

FORK = multiprocessing.get_context("fork")
POLL_S = 0.005
DEFAULT_CODEC = "auto"

RANKS_OVER_TCP = {
    "OMPI_MCA_pml": "ob1",
    "OMPI_MCA_btl": "self,tcp",
    "OMPI_MCA_btl_tcp_if_include": "lo",
    "MPIR_CVAR_NOLOCAL": "1",
    # In the user namespace everybody is root.
    "OMPI_ALLOW_RUN_AS_ROOT": "1",
    "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM": "1",
}

Figures = dict[str, Any]


@dataclass(frozen=True)
class Trial:
    """What a team does.

    - work: runs in each process, and returns its figures
    - rounds: how many are measured; of a loop that computes, how many blocks with a Peer
    - step_s: the sleep of a step that does not compute
    - least_s: the least time of a measurement of peers. Those that sleep warm up for half of it
    - link_mbit: for each process and direction; 0: loopback
    """

    work: Callable[[Trial, Place], Figures]
    parameters: int
    processes: int
    rounds: int
    codec: str = DEFAULT_CODEC
    step_s: float = 0.0
    least_s: float = 0.0
    link_mbit: float = 0.0
    under_mpirun: bool = False

    @property
    def model_bytes(self) -> int:
        return 4 * self.parameters

    @property
    def least_bytes(self) -> float:
        """What each process must send for an average in float32 (Patarasuk and Yuan, 2009)."""
        return 2 * (self.processes - 1) / self.processes * self.model_bytes

    @property
    def deadline_s(self) -> float:
        """It only ends what hangs."""
        bytes_per_s = min(self.link_mbit or FAST_MBIT, 100) * 1e6 / 8
        round_s = 2 * self.least_bytes / bytes_per_s + 100 * self.step_s + 4 * self.least_s
        return 200 + (self.rounds + 3) * round_s


@dataclass(frozen=True)
class Place:
    """A process in its team. A rank of mpirun has no `network`."""

    index: int
    processes: int
    folder: Path
    network: Network | None

    @property
    def key(self) -> Path:
        return self.folder / "team.key"

    def reach(self, point: str) -> None:
        (self.folder / f"{point}.{self.index}").touch()

    def have_all_reached(self, point: str) -> bool:
        return all((self.folder / f"{point}.{index}").exists() for index in range(self.processes))

    def meet(self, point: str) -> None:
        """Wait for all processes. The trial's deadline ends the wait."""
        self.reach(point)
        while not self.have_all_reached(point):
            time.sleep(POLL_S)


def carry_out(trial: Trial) -> list[Figures] | None:
    """Return the figures of each process, or None after a failure, which is printed."""
    with tempfile.TemporaryDirectory(prefix="sizes-") as name:
        folder = Path(name)
        write_key(folder / "team.key")
        supervisor = FORK.Process(target=_supervise, args=(trial, folder))
        supervisor.start()
        try:
            supervisor.join(trial.deadline_s)
            if supervisor.is_alive():
                print(f"No end within {trial.deadline_s:.0f} s.", file=sys.stderr)
            if supervisor.exitcode != 0:
                return None
        finally:
            supervisor.kill()
            supervisor.join()
        files = [folder / f"{index}.json" for index in range(trial.processes)]
        return [json.loads(file.read_text()) for file in files]


def _supervise(trial: Trial, folder: Path) -> None:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    os.dup2(2, 1)  # the standard output is for the table
    network = Network(trial.processes, FAST_MBIT if trial.link_mbit else 0)
    end_with_parent()
    if trial.under_mpirun:
        _launch(trial, folder)
    else:
        _fork(trial, folder, network)


def _fork(trial: Trial, folder: Path, network: Network) -> None:
    running = {}
    for index in range(trial.processes):
        place = Place(index, trial.processes, folder, network)
        process = FORK.Process(target=_work, args=(trial, place), daemon=True)
        process.start()
        running[process.sentinel] = process
    while running:
        for sentinel in wait(list(running)):
            process = running.pop(sentinel)
            process.join()
            if process.exitcode:
                sys.exit(f"A process has ended with the code {process.exitcode}.")


def _launch(trial: Trial, folder: Path) -> None:
    (folder / "trial").write_bytes(pickle.dumps(trial))
    launcher, *ranks = mpirun(trial.processes)
    command = [launcher, "--bind-to", "none", *ranks, "-m", "mpi4py", "-m", __name__, str(folder)]
    search_path = os.pathsep.join(map(os.path.abspath, sys.path))
    environment = os.environ | RANKS_OVER_TCP | {"PYTHONPATH": search_path, "TMPDIR": str(folder)}
    ended = subprocess.run(command, env=environment, cwd=folder, preexec_fn=end_with_parent)
    sys.exit(ended.returncode)


def _work(trial: Trial, place: Place) -> None:
    end_with_parent()
    if place.network:
        place.network.enter(place.index)
    figures = trial.work(trial, place)
    (place.folder / f"{place.index}.json").write_text(json.dumps(figures))


def _be_rank(folder: Path) -> None:
    from mpi4py import MPI

    trial = pickle.loads((folder / "trial").read_bytes())
    _work(trial, Place(MPI.COMM_WORLD.rank, trial.processes, folder, network=None))


if __name__ == "__main__":
    _be_rank(Path(sys.argv[1]))
