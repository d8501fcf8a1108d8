"""One process of a team: the same model, batches, optimizer and schedule for all methods."""

from __future__ import annotations

import itertools
import math
import multiprocessing
import random
import time
from datetime import timedelta
from pathlib import Path

import torch
import torch.distributed as dist
from learners.network import Network, end_with_parent
from learners.runs import ALONE, DDP, LOCAL, PEER, USUAL_BETA1, Run
from learners.workloads import WORKLOADS
from torch import nn
from torch.nn.utils import parameters_to_vector, vector_to_parameters

import healmpi

FORK = multiprocessing.get_context("fork")
BATCH = 8
WARM_UP = 0.05
JITTER = 0.1
OUTER_RATE = 0.7
"""That of DiLoCo, and the default of a peer."""

WAIT_S = 60


class Board:
    """What the processes of a team share. The figures have no locks, which a kill would leave held."""

    def __init__(self, run: Run, folder: Path) -> None:
        self.network = Network(run.processes, run.link_mbit)
        self.key = folder / "team.key"
        self.store = folder / "store"
        self.gate = FORK.Barrier(run.processes + 1, timeout=WAIT_S)
        self.restarts = FORK.RawValue("q", 0)
        self.last_average = FORK.RawValue("d", math.inf)
        self.first_round = FORK.RawValue("q", 0)
        self.steps = FORK.RawArray("q", run.processes)
        self.averages = FORK.RawArray("q", run.processes)
        self.stepping_s = FORK.RawArray("d", run.processes)
        self.trained_at = FORK.RawArray("d", run.processes)
        self.closed_at = FORK.RawArray("d", run.processes)
        self.losses = FORK.RawArray("d", run.processes)


def rate_factor(progress: float) -> float:
    """Return a linear warm-up, and then a cosine down to a tenth, for a progress from 0 to 1."""
    if progress < WARM_UP:
        return progress / WARM_UP
    return 0.55 + 0.45 * math.cos(math.pi * min(1, (progress - WARM_UP) / (1 - WARM_UP)))


def optimizer_for(model: nn.Module, name: str, beta1: float = USUAL_BETA1) -> torch.optim.Optimizer:
    if name == "sgd":
        return torch.optim.SGD(model.parameters(), foreach=True)
    return torch.optim.AdamW(model.parameters(), betas=(beta1, 0.99), weight_decay=0.1, fused=True)


class Learner:
    """A model with its optimizer and its part of the data. A seed fixes the batch of each step."""

    def __init__(self, run: Run, index: int, board: Board, is_restart: bool) -> None:
        self.run = run
        self.index = index
        self.board = board
        self.is_restart = is_restart
        self.steps = 0
        self._began_at = time.monotonic()

        workload = WORKLOADS[run.model]
        torch.manual_seed(run.seed)
        self.model = workload.build()
        self._optimizer = optimizer_for(self.model, run.optimizer, run.beta1)

        self._samples = workload.split().training.at(slice(index, None, run.processes))
        self._random = random.Random(f"{run.seed} {index}")
        generator = torch.Generator().manual_seed(self._random.getrandbits(32))
        count = len(self._samples.targets)
        self._batches = torch.randint(count, (run.steps, BATCH), generator=generator)

    def begin(self) -> None:
        """Start together with the others, or after a kill continue at their step."""
        if self.is_restart:
            self.steps = max(self.board.steps)
            self.board.restarts.value += 1
        else:
            self.board.gate.wait()
        self._began_at = time.monotonic()

    @property
    def is_done(self) -> bool:
        is_late = self.run.link_mbit > 0 and self._elapsed_s >= self.run.duration_s
        return is_late or self.steps >= self.run.steps

    @property
    def _elapsed_s(self) -> float:
        return time.monotonic() - self._began_at

    def step(self, wrapper: nn.Module | None = None) -> None:
        """Learn from a batch, and sleep as if for a GPU. The exchange of DDP overlaps with that."""
        run = self.run
        began_at = time.monotonic()
        ends_at = began_at + run.step_s * self._random.uniform(1, 1 + JITTER)
        steps_so_far = self._elapsed_s / run.step_s if run.link_mbit else self.steps
        progress = (steps_so_far + 1) / run.steps
        self._optimizer.param_groups[0]["lr"] = run.rate * rate_factor(progress)
        self._optimizer.zero_grad()
        self._samples.at(self._batches[self.steps]).loss(wrapper or self.model).backward()
        nn.utils.clip_grad_norm_(self.model.parameters(), 1.0, foreach=True)
        self._optimizer.step()
        if run.sleeps:
            time.sleep(max(0.0, ends_at - time.monotonic()))
        self.steps += 1
        self.board.stepping_s[self.index] += time.monotonic() - began_at
        self.board.steps[self.index] = self.steps

    def end(self, averages: int) -> None:
        """Note that the last step has been taken."""
        self.board.trained_at[self.index] = time.monotonic()
        self.board.averages[self.index] = averages


def train_alone(learner: Learner) -> None:
    learner.begin()
    while not learner.is_done:
        learner.step()
    learner.end(averages=0)


def _join_group(learner: Learner) -> None:
    dist.init_process_group(
        "gloo",
        init_method=learner.board.store.as_uri(),
        rank=learner.index,
        world_size=learner.run.processes,
        timeout=timedelta(seconds=WAIT_S),
    )


def train_with_ddp(learner: Learner) -> None:
    _join_group(learner)
    wrapper = nn.parallel.DistributedDataParallel(learner.model)
    last_average = learner.board.last_average
    learner.begin()
    while learner.steps < min(learner.run.steps, last_average.value):
        # All must stop at the same step. None can end this one before the first has joined it.
        if learner.index == 0 and learner.is_done:
            last_average.value = learner.steps + 1
        learner.step(wrapper)
    learner.end(averages=learner.steps)


def train_with_local_sgd(learner: Learner) -> None:
    """Average the models after each period. With an outer momentum this is DiLoCo."""
    _join_group(learner)
    run = learner.run
    last_average = learner.board.last_average
    common = parameters_to_vector(learner.model.parameters()).detach()
    momentum = torch.zeros_like(common)
    learner.begin()
    for average in itertools.count(1):
        for _ in range(run.period):
            if not learner.is_done:
                learner.step()
        learner.end(averages=average)
        # All must stop at the same average. None can end this one before the first has joined it.
        if learner.index == 0 and learner.is_done:
            last_average.value = average

        change = (
            parameters_to_vector(learner.model.parameters()).detach() - common
        ) / run.processes
        dist.all_reduce(change)
        if run.outer_momentum:
            momentum = run.outer_momentum * momentum + change
            change = OUTER_RATE * (change + run.outer_momentum * momentum)
        common += change
        vector_to_parameters(common.clone(), learner.model.parameters())
        if average >= last_average.value:
            return


def train_as_peer(learner: Learner) -> None:
    run = learner.run
    board = learner.board
    options: dict[str, object] = {}
    if run.period:
        options["learner.local_steps"] = run.period
    if run.outer_momentum:
        options["rule.outer"] = "nesterov"
        options["rule.outer_momentum"] = run.outer_momentum
    if run.codec != "none":
        options["rule.codec"] = run.codec
    others = list(board.network.addresses)
    listen = others.pop(learner.index)
    founds = learner.index == 0 and not learner.is_restart
    join = others if learner.is_restart else board.network.addresses[:1]

    with healmpi.Peer(
        learner.model, listen=listen, join=None if founds else join, key=board.key, options=options
    ) as peer:
        learner.begin()
        if founds:
            board.first_round.value = peer.round
        while not learner.is_done:
            learner.step()
            peer.step()
        learner.end(averages=peer.round - board.first_round.value)
        # In a short run, the last restart would otherwise find nobody to join.
        deadline = time.monotonic() + WAIT_S
        while board.restarts.value < run.restarts and time.monotonic() < deadline:
            time.sleep(run.step_s)


TRAININGS = {
    ALONE: train_alone,
    DDP: train_with_ddp,
    LOCAL: train_with_local_sgd,
    PEER: train_as_peer,
}


def live(run: Run, index: int, board: Board, is_restart: bool) -> None:
    """Be a process of the team, from its start to the test of its final model."""
    end_with_parent()
    board.network.enter(index)
    learner = Learner(run, index, board, is_restart)
    TRAININGS[run.method](learner)
    board.closed_at[index] = time.monotonic()
    board.losses[index] = WORKLOADS[run.model].held_out_loss(learner.model)
    if dist.is_initialized():
        dist.barrier()  # or a process that leaves could cut off the last exchange of another
