"""A run: starts and kills machines as the trace says, and tests the model."""

from __future__ import annotations

import math
import sys
import time
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from learners.network import isolate
from learners.runs import IDEAL, Run
from learners.workloads import WORKLOADS
from spot_parts.methods import METHODS
from spot_parts.student import Board, Student, first_model
from spot_parts.trace import Machine, alive, succession, thinned
from testbed.supervisor import Supervisor
from torch import nn
from torch.nn.utils import vector_to_parameters

from healmpi.transport.tcp.key import write_key

POLL_S = 0.02
COORDINATOR_START_S = 1


@dataclass(frozen=True, slots=True)
class Outcome:
    """What a run has yielded.

    - loss: on held-out samples, of the team's model when the time is over
    - steps_share: the steps that were made, divided by those that fit into the machines' lives
    - pace: the nominal time of a step divided by the median. An overloaded machine lowers it
    - crashes: how many processes have ended by themselves. They are started again at once
    """

    loss: float
    steps_share: float
    pace: float
    kills: int
    crashes: int
    coordinator_kills: int = 0


class Coordinator:
    """The coordinating process of a method, if it has one. A mortal one shares the fate of its host."""

    def __init__(self, run: Run, machines: list[Machine], supervisor: Supervisor) -> None:
        method = METHODS[run.method]
        self._program = method.coordinator
        self._supervisor = supervisor
        self._hosts: list[Machine] = []
        if method.is_coordinator_mortal:
            self._hosts = succession(machines, run.seed)
        elif method.coordinator:
            self._hosts = [Machine(number=-1, slot=-1, arrival=0)]
        self.kills = 0

    def follow(self, moment: float) -> None:
        hosts = set(alive(self._hosts, moment))
        for host in set(self._supervisor.names) - hosts:
            self._supervisor.kill(host)
            self.kills += 1
        for host in hosts - set(self._supervisor.names):
            self._supervisor.start(host, self._program)


def _follow_trace(board: Board, coordinator: Coordinator) -> int:
    """Keep a process on each live machine until the time is over. Return the number of crashes."""
    train = METHODS[board.run.method].train
    crashes = 0
    with Supervisor() as fleet:
        while (moment := board.moment) < 1:
            coordinator.follow(moment)
            machines = alive(board.machines, moment)
            fleet.kill(*set(fleet.names) - set(machines))  # the worker of an agent ends with it
            crashed = fleet.ended()
            crashes += len(crashed)
            fleet.kill(*crashed)
            for machine in machines:
                if machine not in fleet.names:
                    fleet.start(machine, train, board, machine)
            time.sleep(POLL_S)
        time.sleep(board.run.step_s)  # so that nobody is killed while it shows the last model
    return crashes


def _loss(run: Run, model: nn.Module) -> float:
    loss = WORKLOADS[run.model].held_out_loss(model)
    return loss if math.isfinite(loss) else math.inf


def _ideal_model(run: Run, machines: list[Machine]) -> nn.Module:
    """Compute in one process what DDP would learn if arrivals and deaths took no time."""
    student = Student(run)
    for tick in range(run.steps):
        student.backward(alive(machines, tick / run.steps), tick)
        student.update(tick)
    return student.model


def replay(trace: list[Machine], run: Run, folder: Path) -> Outcome:
    machines = thinned(trace, run.processes, run.seed)
    kills = sum(machine.death < 1 for machine in machines)
    if run.method == IDEAL:
        loss = _loss(run, _ideal_model(run, machines))
        return Outcome(loss, steps_share=1, pace=1, kills=kills, crashes=0)

    isolate()
    with Supervisor() as supervisor:
        coordinator = Coordinator(run, machines, supervisor)
        coordinator.follow(moment=0)
        time.sleep(COORDINATOR_START_S)
        board = Board(run, machines, folder)
        write_key(board.key)
        crashes = _follow_trace(board, coordinator)

    durations_s = board.durations_s[board.durations_s > 0]
    if not durations_s.size:
        sys.exit("No machine has made a step.")
    possible_steps = run.steps * sum(machine.lifetime for machine in machines)
    model = first_model(run)
    vector_to_parameters(board.values, model.parameters())
    return Outcome(
        loss=_loss(run, model),
        steps_share=durations_s.size / possible_steps,
        pace=run.step_s / np.median(durations_s),
        kills=kills,
        crashes=crashes,
        coordinator_kills=coordinator.kills,
    )
