"""A team of forked processes that run the same training loop, and what is seen of it from outside."""

from __future__ import annotations

import contextlib
import functools
import itertools
import math
import mmap
import os
import signal
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import numpy as np
import torch
from teams.programs import Place, Program
from torch.nn.utils import parameters_to_vector

import healmpi
from healmpi.transport.tcp.key import write_key

RATE, BATCH, TRAINING_SAMPLES = 0.05, 32, 9000
COORDINATOR = -1
"""The index of a program's coordinator among the processes."""

DEADLINE_S, STANDSTILL_S = 180, 15


class Work(NamedTuple):
    """What a team does. The first `marked` steps of each process leave a mark in the model."""

    size: int
    widths: tuple[int, ...]
    local_steps: int
    sleep_s: float = 0.0
    marked: int = 0


class Model(torch.nn.Module):
    """A perceptron for digits, with one more parameter for each marked step of the team.

    A step of SGD raises its own mark by 1, so a mark is the weight of that step in the model.
    """

    def __init__(self, work: Work) -> None:
        super().__init__()
        torch.manual_seed(0)
        layers = []
        for inputs, outputs in itertools.pairwise((784, *work.widths, 10)):
            layers += [torch.nn.Linear(inputs, outputs), torch.nn.ReLU()]
        self.layers = torch.nn.Sequential(*layers[:-1])
        if work.marked:
            self.marks = torch.nn.Parameter(torch.zeros(work.size, work.marked))

    def forward(self, x: torch.Tensor, y: torch.Tensor, mark: tuple | None = None) -> torch.Tensor:
        loss = torch.nn.functional.cross_entropy(self.layers(x), y)
        return loss if mark is None else loss - self.marks[mark] / RATE


@functools.cache
def digits() -> tuple[torch.Tensor, torch.Tensor]:
    """Return the embedded digits in a random order, with shapes (10000, 784) and (10000,)."""
    with np.load(Path(healmpi.__file__).parent / "data" / "mnist10k.npz") as file:
        order = np.random.default_rng(0).permutation(len(file["labels"]))
        x, y = file["images"][order].reshape(-1, 784), file["labels"][order]
    return torch.from_numpy(x).float() / 255, torch.from_numpy(y).long()


def _shared(dtype: type, *shape: int) -> np.ndarray:
    """Return zeros that forked processes share."""
    count = math.prod(shape)
    return np.frombuffer(mmap.mmap(-1, 8 * count + 8), dtype, count).reshape(shape)


class Team(contextlib.AbstractContextManager):
    """The processes of a program. Each is forked, which saves it the import of torch.

    - steps, averages: counts for each index; a restarted process counts on
    - times: when each marked step was taken, by `time.monotonic`
    - crashes: how many processes have ended by themselves. They are started again.
    """

    def __init__(self, program: Program, work: Work, log: Path) -> None:
        self._program, self._work, self._log = program, work, log
        self.steps, self.averages = _shared(np.int64, 2, work.size)
        self.times = _shared(np.float64, work.size, work.marked)
        self._asked = _shared(np.bool_, work.size)
        self._models = _shared(
            np.float32, work.size, sum(map(torch.numel, Model(work).parameters()))
        )
        self.crashes = 0
        self._pids: dict[int, int] = {}
        self._folder = tempfile.TemporaryDirectory()
        digits()

    def __exit__(self, *error: object) -> None:
        for index in list(self._pids):
            self.kill(index)
        self._folder.cleanup()

    def assemble(self) -> None:
        """Start all processes, and wait until each has trained for two periods."""
        write_key(Path(self._folder.name) / "team.key")
        if self._program.coordinator:
            self.start(COORDINATOR)
        self.start(0, founds=True)
        self.wait_until(lambda: self.steps[0] > 0, "the first process trains")
        for index in range(1, self._work.size):
            self.start(index)
        self.wait_until(lambda: self.steps.min() > 2 * self._work.local_steps, "all train")

    def start(self, index: int, founds: bool = False) -> None:
        sys.stdout.flush()
        if pid := os.fork():
            os.setpgid(pid, pid)
            self._pids[index] = pid
            return
        try:
            os.setpgid(0, 0)
            log = os.open(self._log, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
            for output in (1, 2):
                os.dup2(log, output)
            if index == COORDINATOR:
                self._program.coordinator()
            else:
                self._train(index, founds)
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(1)

    def kill(self, index: int) -> None:
        """Kill a process and its children."""
        pid = self._pids.pop(index)
        os.killpg(pid, signal.SIGKILL)
        os.waitpid(pid, 0)

    def wait_until(self, condition: Callable[[], object], what: str) -> None:
        deadline = time.monotonic() + DEADLINE_S
        while not condition():
            if time.monotonic() > deadline:
                sys.exit(f"Waited {DEADLINE_S} s in vain until {what}. See {self._log}.")
            time.sleep(0.01)
            for index, pid in list(self._pids.items()):
                if os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                    self.crashes += 1
                    if not self.steps.any():
                        sys.exit(f"A process has ended before the first step. See {self._log}.")
                    self.kill(index)
                    self.start(index)

    @property
    def _live(self) -> list[int]:
        return [index for index in self._pids if index != COORDINATOR]

    def settle(self, steps: int) -> None:
        """Wait until each process has taken this many further steps, or all stand still."""
        goal = self.steps + steps

        def is_over() -> bool:
            stands = time.monotonic() > self.times.max() + STANDSTILL_S
            return stands or (self.steps >= goal)[self._live].all()

        self.wait_until(is_over, "the team has settled")

    def models(self) -> list[Model]:
        """Return the present model of each live process."""
        live = self._live
        self._asked[live] = True
        self.wait_until(lambda: not self._asked.any(), "all have shown their models")
        models = [Model(self._work) for _ in live]
        for index, model in zip(live, models, strict=True):
            values = torch.tensor(self._models[index])
            torch.nn.utils.vector_to_parameters(values, model.parameters())
        return models

    def processor_s(self) -> float:
        """Return the processor time so far of all live processes, their threads and children."""
        ticks = 0
        for file in Path("/proc").glob("[0-9]*/stat"):
            with contextlib.suppress(OSError):  # the process has ended
                fields = file.read_text().rpartition(")")[2].split()
                if int(fields[2]) in self._pids.values():
                    ticks += int(fields[11]) + int(fields[12])
        return ticks / os.sysconf("SC_CLK_TCK")

    def _train(self, index: int, founds: bool) -> None:
        work, model = self._work, Model(self._work)
        x, y = (whole[index : TRAINING_SAMPLES : work.size] for whole in digits())
        torch.manual_seed(int(self.steps[index]) * work.size + index)
        if work.marked:
            threading.Thread(target=self._show, args=(index, model), daemon=True).start()
        place = Place(index, work.size, work.local_steps, founds, Path(self._folder.name))
        with self._program.join(model, torch.optim.SGD(model.parameters(), RATE), place) as member:
            while True:  # until the process is killed
                member.optimizer.zero_grad()
                mark = self._begin_step(index)
                batch = torch.randint(len(y), (BATCH,))
                model(x[batch], y[batch], mark).backward()
                member.before_step()
                member.optimizer.step()
                member.after_step()
                self.averages[index] = member.averages()

    def _begin_step(self, index: int) -> tuple[int, int] | None:
        """Wait as if for a GPU, count the step, and return its mark."""
        if self._work.sleep_s:
            time.sleep(self._work.sleep_s)
        self.steps[index] += 1
        if not self._work.marked:
            return None
        step = min(int(self.steps[index]), self._work.marked) - 1  # later ones share the last mark
        self.times[index, step] = time.monotonic()
        return index, step

    def _show(self, index: int, model: Model) -> None:
        """Copy the model when it is asked for. The loop cannot, since it may be blocked."""
        while not self._asked[index]:
            time.sleep(0.2)
        self._models[index] = parameters_to_vector(model.parameters()).detach().numpy()
        self._asked[index] = False
