"""A run: starts and kills machines as the trace says, and tests the model."""

import math
import sys
import time
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from learners.network import isolate
from learners.runs import Run
from learners.workloads import WORKLOADS
from spot_parts.methods import METHODS
from spot_parts.student import Board, first_model
from spot_parts.trace import Machine, alive, thinned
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


def _follow_trace(board: Board) -> int:
    """Keep a process on each live machine until the time is over. Return the number of crashes."""
    train = METHODS[board.run.method].train
    crashes = 0
    with Supervisor() as fleet:
        while (moment := board.moment) < 1:
            machines = alive(board.machines, moment)
            fleet.kill(*set(fleet.names) - set(machines))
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


def replay(trace: list[Machine], run: Run, folder: Path) -> Outcome:
    machines = thinned(trace, run.processes, run.seed)
    kills = sum(machine.death < 1 for machine in machines)
    isolate()
    with Supervisor() as supervisor:
        if coordinator := METHODS[run.method].coordinator:
            supervisor.start("coordinator", coordinator)
        time.sleep(COORDINATOR_START_S)
        board = Board(run, machines, folder)
        write_key(board.key)
        crashes = _follow_trace(board)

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
    )
