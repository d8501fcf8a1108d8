"""Trains a drawn team with the real member and loop, in simulated time."""

import math
from collections.abc import Mapping
from typing import Any

import numpy as np
from drawn_teams_parts.settings import STEPS, Setting
from drawn_teams_parts.training import Learner, Score, batches_of
from testbed.shrunk import standing_for

from healmpi.peer.protocol.layout import USUAL_COUNT, Layout
from healmpi.peer.simulation.machines import Machines, TeamOnMachines
from healmpi.peer.simulation.network import ticks
from healmpi.peer.training.model.borrowed import BorrowedModel

STEP_S = 0.2
TIMEOUT_S = 300
WAKE_S = 0.005

VALUES = 10**6
"""On the links, each model stands for one of this size."""

WHOLE_MODEL_DIVISOR = 3
"""Up to this divisor the whole model travels at each step, so one fragment for each hub will do."""


class DrawnTeam(TeamOnMachines):
    """The first members join off the clock, and so does the last average.

    - interval: the fastest machine's steps between averages, over its last life
    """

    def __init__(self, setting: Setting, options: Mapping[str, Any]):
        count = len(setting.machines)
        ddp_mbit = 2 * (count - 1) / count * 32 * VALUES / STEP_S / 1e6
        links = Machines(count, STEP_S, ddp_mbit / setting.divisor, setting.round_trip_ms)
        super().__init__(links, _layout_of(setting), setting.seed, self._learn, options)
        self.wake_ticks = ticks(WAKE_S)
        self._setting = setting
        self._batches = [batches_of(setting, number) for number in range(count)]
        self._learners: dict[int, Learner] = {}
        self._begun_at = 0
        self.interval = math.inf

    def _new_model(self, number: int, start: float | np.ndarray) -> BorrowedModel:
        learner = self._learners[number] = Learner(self._setting)
        return BorrowedModel(learner.model, optimizer=learner.optimizer)

    def _learn(self, number: int) -> None:
        time = (self.now - self._begun_at) / ticks(STEP_S)
        self._learners[number].step(next(self._batches[number]), time)

    def train(self) -> Score:
        """Raises RuntimeError unless all peers end with the same bits."""
        for number, machine in enumerate(self._setting.machines):
            if machine.lives[0][0] == 0:
                self.start_peer(number)
        self.run_until(self.have_all_joined, TIMEOUT_S)
        self._begun_at = self.now
        for number, machine in enumerate(self._setting.machines):
            for start, end in machine.lives:
                self.at(self.now + ticks(start * STEP_S), self._begin, number)
                if end < STEPS:
                    self.at(self.now + ticks(end * STEP_S), self.kill, number)
            for start, end in machine.outages:
                self.at(
                    self.now + ticks(start * STEP_S), self.cut_off, number, (end - start) * STEP_S
                )
        self.run(STEPS * STEP_S)
        self.interval = min(
            self._interval_of(number)
            for number, machine in enumerate(self._setting.machines)
            if machine.slowness == 1
        )
        return self._end()

    def _interval_of(self, number: int) -> float:
        shared = self.members[number].shared
        changes = shared.sync_request.serial if shared.sync_request else 0
        return shared.steps * len(self._layout.fragments) / changes if changes else math.inf

    def _begin(self, number: int) -> None:
        if number not in self.members:
            self.start_peer(number)
        self.limit_link(number, self._setting.machines[number].link)
        self.step_s[number] = STEP_S * self._setting.machines[number].slowness

    def _end(self) -> Score:
        for number, loop in [*self.loops.items()]:
            if loop.is_in_team:
                self.close(number, TIMEOUT_S)
            else:
                self.kill(number)
        self.run_until(lambda: not self.members, TIMEOUT_S)
        if len({_bits_of(self._learners[number]) for number in self.ended}) != 1:
            raise RuntimeError(f"team {self._setting.seed} ends with different models")
        return self._learners[0].score()


def _bits_of(learner: Learner) -> bytes:
    return b"".join(tensor.detach().numpy().tobytes() for tensor in learner.model.parameters())


def _layout_of(setting: Setting) -> Layout:
    model = BorrowedModel(Learner(setting).model)
    model.close()
    count = len(setting.machines) * math.ceil(setting.divisor / WHOLE_MODEL_DIVISOR)
    return standing_for(VALUES, Layout.of(model.size, 0, model.places, min(count, USUAL_COUNT)))
