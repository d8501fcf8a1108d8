"""Carries out a run of peers in the simulation, which gets only the run's nominal figures.

The trainings, kills and restarts are those of process.py and team.py.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable
from pathlib import Path

import torch
from learners.process import JITTER, WAIT_S, Training
from learners.runs import Outcome, Run
from learners.team import DOWN_STEPS, kill_of
from learners.workloads import WORKLOADS
from torch.nn.utils import parameters_to_vector, vector_to_parameters

from healmpi.peer.protocol.layout import Layout
from healmpi.peer.simulation.machines import Machines, TeamOnMachines
from healmpi.transport.clock import TICKS_IN_S

LINGER_S = 10
"""The default of a Peer."""


def machines_of(run: Run) -> Machines:
    mean_step_s = run.step_s * (1 + JITTER / 2)
    return Machines(run.processes, mean_step_s, run.link_mbit, run.round_trip_ms)


def parameters_of(run: Run) -> int:
    return sum(tensor.numel() for tensor in WORKLOADS[run.model].build().parameters())


class SimulatedRun:
    def __init__(self, run: Run) -> None:
        self._run = run
        layout = Layout.of(parameters_of(run), 0, {})
        self._team = TeamOnMachines(machines_of(run), layout, run.seed, self._learn)
        self._trainings: dict[int, Training] = {}
        self._last_rounds: dict[int, int] = {}
        self._trained_at: dict[int, int] = {}

    def _start(self, index: int) -> None:
        training = Training(self._run, index)
        first = parameters_to_vector(training.model.parameters()).detach()
        self._team.start_peer(index, first.numpy())
        self._team.limit_link(index)
        vector = torch.from_numpy(self._team.models[index])
        vector_to_parameters(vector, training.model.parameters())
        self._trainings[index] = training

    def _learn(self, index: int) -> None:
        training = self._trainings[index]
        training.learn(training.steps)
        if training.steps == self._run.steps:
            self._end_steps(index)

    def _end_steps(self, index: int) -> None:
        self._team.step_s[index] = None
        self._last_rounds[index] = self._team.members[index].runner.round
        self._trained_at[index] = self._team.now

    def _close_those_done(self) -> bool:
        """Return whether all have left."""
        for index in self._trained_at.keys() & (self._team.members.keys() - self._team.closing):
            self._team.close(index, LINGER_S)
        return not self._team.members

    def _most_steps(self) -> int:
        return max(training.steps for training in self._trainings.values())

    def _wait_until(self, condition: Callable[[], bool]) -> None:
        self._team.run_until(condition, 2 * WAIT_S + self._run.duration_s)

    def _kill_and_restart(self, turn: int) -> None:
        step, victim = kill_of(self._run, turn)
        self._wait_until(lambda: self._most_steps() >= step)
        self._team.kill(victim)
        self._team.run(DOWN_STEPS * self._run.step_s)
        self._start(victim)
        self._wait_until(self._team.have_all_joined)
        self._trainings[victim].steps = self._most_steps()
        self._team.begin_steps(victim)
        if self._trainings[victim].steps == self._run.steps:
            self._end_steps(victim)

    def outcome(self) -> Outcome:
        run = self._run
        team = self._team
        for index in range(run.processes):
            self._start(index)
        self._wait_until(team.have_all_joined)
        began_at = team.now
        first_round = team.members[0].runner.round
        for index in range(run.processes):
            team.begin_steps(index)
        for turn in range(run.restarts):
            self._kill_and_restart(turn)
        self._wait_until(self._close_those_done)

        workload = WORKLOADS[run.model]
        losses = [workload.held_out_loss(training.model) for training in self._trainings.values()]
        trained_at = statistics.fmean(self._trained_at.values())
        training_s = (trained_at - began_at) / TICKS_IN_S
        return Outcome(
            loss=statistics.fmean(losses),
            loss_range=max(losses) - min(losses),
            steps=run.steps,
            averages=statistics.fmean(self._last_rounds.values()) - first_round,
            stepping_s=training_s,
            training_s=training_s,
            closing_s=(team.now - trained_at) / TICKS_IN_S,
            bytes_sent=0,
            restarts=run.restarts,
            output="",
        )


def simulate(run: Run, folder: Path) -> Outcome:
    """A `Conduct` of team.py."""
    return SimulatedRun(run).outcome()
