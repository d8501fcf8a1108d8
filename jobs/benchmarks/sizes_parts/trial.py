"""Runs a function in each process of a team, in a network of its own, and collects the figures.

The processes are forked, or are ranks of mpirun, which starts this module. So they share only files.
"""

from __future__ import annotations

import functools
import json
import os
import pickle
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from costs.common import mpirun
from learners.network import FAST_MBIT, Network
from testbed.supervisor import Failure, end_with_parent, run_each

from healmpi.transport.tcp.key import write_key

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
        try:
            (team,) = run_each(functools.partial(_conduct, trial), [folder], trial.deadline_s)
        except Failure as failure:
            print(failure, file=sys.stderr)
            return None
    return team


def _conduct(trial: Trial, folder: Path) -> list[Figures]:
    """This needs a process of its own, which the network takes in for good."""
    os.dup2(2, 1)  # the standard output is for the table
    network = Network(trial.processes, FAST_MBIT if trial.link_mbit else 0)
    if trial.under_mpirun:
        return _launch(trial, folder)

    def work(index: int) -> Figures:
        network.enter(index)
        return trial.work(trial, Place(index, trial.processes, folder, network))

    return run_each(work, range(trial.processes), trial.deadline_s)


def _launch(trial: Trial, folder: Path) -> list[Figures]:
    (folder / "trial").write_bytes(pickle.dumps(trial))
    launcher, *ranks = mpirun(trial.processes)
    command = [launcher, "--bind-to", "none", *ranks, "-m", "mpi4py", "-m", __name__, str(folder)]
    search_path = os.pathsep.join(map(os.path.abspath, sys.path))
    environment = os.environ | RANKS_OVER_TCP | {"PYTHONPATH": search_path, "TMPDIR": str(folder)}
    ended = subprocess.run(command, env=environment, cwd=folder, preexec_fn=end_with_parent)
    if ended.returncode:
        raise Failure(f"mpirun has ended with the code {ended.returncode}.")
    return [json.loads((folder / f"{rank}.json").read_text()) for rank in range(trial.processes)]


def _be_rank(folder: Path) -> None:
    from mpi4py import MPI

    end_with_parent()
    trial = pickle.loads((folder / "trial").read_bytes())
    rank = MPI.COMM_WORLD.rank
    figures = trial.work(trial, Place(rank, trial.processes, folder, network=None))
    (folder / f"{rank}.json").write_text(json.dumps(figures))


if __name__ == "__main__":
    _be_rank(Path(sys.argv[1]))
