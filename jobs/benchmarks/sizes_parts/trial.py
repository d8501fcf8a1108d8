"""Runs a function in each process of a team, in a network of its own, and collects the figures."""

import functools
import os
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from learners.network import Network
from testbed.supervisor import Failure, run_each

from healmpi.transport.tcp.key import write_key

POLL_S = 0.005
DEFAULT_CODEC = "auto"


Figures = dict[str, Any]


@dataclass(frozen=True)
class Trial:
    """What a team does.

    - work: runs in each process, and returns its figures
    - rounds: how many are measured
    - step_s: the sleep of a step
    - least_s: the least time of a measurement of peers. Those that sleep warm up for half of it
    """

    work: Callable[[Trial, Place], Figures]
    parameters: int
    processes: int
    rounds: int
    codec: str = DEFAULT_CODEC
    step_s: float = 0.0
    least_s: float = 0.0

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
        bytes_per_s = 100e6 / 8
        round_s = 2 * self.least_bytes / bytes_per_s + 100 * self.step_s + 4 * self.least_s
        return 200 + (self.rounds + 3) * round_s


@dataclass(frozen=True)
class Place:
    """A process in its team."""

    index: int
    processes: int
    folder: Path
    network: Network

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
    network = Network(trial.processes, link_mbit=0)

    def work(index: int) -> Figures:
        network.enter(index)
        return trial.work(trial, Place(index, trial.processes, folder, network))

    return run_each(work, range(trial.processes), trial.deadline_s)
