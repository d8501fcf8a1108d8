"""The training that a team and its two baselines have in common, and those baselines."""

import collections
import math
from collections.abc import Iterator
from typing import NamedTuple

import torch
from drawn_teams_parts.settings import STEPS, Setting
from drawn_teams_parts.tasks import TASKS
from torch import Tensor
from torch.nn.functional import cross_entropy

WARMUP_STEPS = 10


class Score(NamedTuple):
    loss: float
    accuracy: float


class Learner:
    """One life of a process. Its learning rate follows the clock: a warm-up, then a cosine."""

    def __init__(self, setting: Setting):
        task = TASKS[setting.task]
        self._data = task.data()
        self._rate = setting.rate * task.best_rates[setting.optimizer]
        torch.manual_seed(setting.seed)
        self.model = task.model()
        self._trained = [tensor for tensor in self.model.parameters() if tensor.requires_grad]
        self.optimizer: torch.optim.Optimizer
        if setting.optimizer == "SGD":
            self.optimizer = torch.optim.SGD(self._trained, momentum=0.9, fused=True)
        else:
            self.optimizer = torch.optim.AdamW(self._trained, fused=True)

    def step(self, rows: Tensor, time: float) -> None:
        factor = min(time / WARMUP_STEPS, 0.55 + 0.45 * math.cos(math.pi * time / STEPS))
        self.optimizer.param_groups[0]["lr"] = self._rate * factor
        self.optimizer.zero_grad()
        logits = self.model(self._data.inputs[rows])
        cross_entropy(logits.flatten(0, -2), self._data.labels[rows].flatten()).backward()
        self.optimizer.step()

    @torch.no_grad()
    def score(self) -> Score:
        logits = self.model(self._data.held_out_inputs).flatten(0, -2)
        labels = self._data.held_out_labels.flatten()
        loss = cross_entropy(logits, labels).nan_to_num(math.inf)
        return Score(float(loss), float((logits.argmax(1) == labels).float().mean()))


def batches_of(setting: Setting, number: int, repetition: int = 0) -> Iterator[Tensor]:
    """The rows of each batch of one machine."""
    task = TASKS[setting.task]
    rows = torch.arange(len(task.data().labels))
    if setting.has_own_data:
        rows = rows.tensor_split(len(setting.machines))[number]
    generator = torch.Generator().manual_seed(10_000 * setting.seed + 100 * repetition + number)
    while True:
        yield rows[torch.randint(len(rows), (task.batch,), generator=generator)]


def alone(setting: Setting, repetition: int = 0) -> Score:
    """The machine that makes the most steps. A kill costs it only the time until its restart."""
    times = [machine.step_times for machine in setting.machines]
    number = times.index(max(times, key=len))
    batches = batches_of(setting, number, repetition)
    learner = Learner(setting)
    for time in times[number]:
        learner.step(next(batches), time)
    return learner.score()


def ideal_ddp(setting: Setting) -> Score:
    """One process at the pace of the fastest machine that runs, with the batches of all."""
    machines = setting.machines
    batches = [batches_of(setting, number) for number in range(len(machines))]
    made = collections.deque(
        sorted((time, number) for number, one in enumerate(machines) for time in one.step_times)
    )
    learner = Learner(setting)
    time = 0.0
    while made and time < STEPS:
        running = (one for one in machines for start, end in one.lives if start <= time < end)
        time += min(machine.slowness for machine in running)
        rows = []
        while made and made[0][0] <= time + 1e-9:
            rows.append(next(batches[made.popleft()[1]]))
        if rows:
            learner.step(torch.cat(rows), time)
    return learner.score()
