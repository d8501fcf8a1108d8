"""What all methods have in common: the model, its batches, the schedule and the pace of steps."""

import random
import time
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import torch
from learners.process import BATCH, optimizer_for, rate_factor
from learners.runs import Run
from learners.workloads import WORKLOADS
from spot_parts.trace import Machine, alive
from testbed.supervisor import FORK
from torch import nn
from torch.nn.utils import parameters_to_vector

from healmpi.peer.demo.workload import split_shakespeare


class Board:
    """What the processes of a run share, without locks, which a kill would leave held.

    - values: the team's latest model, float32 with shape (parameters,)
    - durations_s: of the step that each machine has made in each tick, or 0
    """

    def __init__(self, run: Run, machines: list[Machine], folder: Path) -> None:
        self.run = run
        self.machines = machines
        self.key = folder / "team.key"
        values = parameters_to_vector(first_model(run).parameters()).tolist()
        self.values = torch.frombuffer(FORK.RawArray("f", values), dtype=torch.float32)
        durations_s = FORK.RawArray("d", len(machines) * run.steps)
        self.durations_s = np.frombuffer(durations_s).reshape(len(machines), run.steps)
        self.began_at = time.monotonic()

    @property
    def moment(self) -> float:
        """The share of the run's time that is over."""
        return (time.monotonic() - self.began_at) / self.run.duration_s

    @property
    def alive(self) -> list[Machine]:
        """The machines that run now, the oldest first."""
        return alive(self.machines, self.moment)

    def is_oldest(self, machine: Machine) -> bool:
        return machine in self.alive[:1]

    def show(self, model: nn.Module) -> None:
        """Make this the model that is tested, unless the time is over."""
        if self.moment < 1:
            self.values.copy_(parameters_to_vector(model.parameters()).detach())


def first_model(run: Run) -> nn.Module:
    torch.manual_seed(run.seed)
    return WORKLOADS[run.model].build()


class Student:
    """A model and its optimizer. Batches and rates follow the tick: the time, counted in steps.

    So every method ends with the lowest rate, however many steps it has lost.
    """

    def __init__(self, run: Run) -> None:
        self.run = run
        self.model = first_model(run)
        self.optimizer = optimizer_for(self.model, run.beta1)
        self.updates = 0

    def backward(self, machine: Machine, tick: int) -> None:
        """Compute the gradient of the batch that this machine has in this tick."""
        samples = split_shakespeare().training
        generator = random.Random(f"{self.run.seed} {machine.number} {tick}")
        batch = generator.choices(range(len(samples.targets)), k=BATCH)
        self.optimizer.zero_grad()
        samples.at(torch.tensor(batch)).loss(self.model).backward()

    def update(self, tick: float) -> None:
        factor = rate_factor((tick + 1) / self.run.steps)
        self.optimizer.param_groups[0]["lr"] = self.run.rate * factor
        nn.utils.clip_grad_norm_(self.model.parameters(), 1.0, foreach=True)
        self.optimizer.step()
        self.updates += 1


def ticks(board: Board, machine: Machine, student: Student) -> Iterator[int]:
    """Sleep as if for a GPU and yield the tick, again and again until the kill.

    All that a method then does overlaps with the next sleep. A step counts if it has an update.
    """
    run = board.run
    durations_s = board.durations_s[board.machines.index(machine)]
    began_at = time.monotonic()
    while True:
        time.sleep(max(0.0, began_at + run.step_s - time.monotonic()))
        ended_at = time.monotonic()
        tick = int((ended_at - board.began_at) / run.step_s) - 1
        updates = student.updates
        yield tick
        if student.updates > updates and board.moment < 1:
            durations_s[tick] = ended_at - began_at
        began_at = ended_at
