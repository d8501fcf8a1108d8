"""One process of a team: the same model, batches, optimizer and schedule for all methods."""

from __future__ import annotations

import itertools
import math
import random
import time
from datetime import timedelta
from pathlib import Path

import torch
import torch.distributed as dist
from learners.network import FAST_MBIT, Network
from learners.runs import IDEAL, PEERS, USUAL_BETA1, WAITING_PEER, Run
from learners.workloads import WORKLOADS
from testbed.supervisor import FORK
from torch import nn
from torch.nn.utils import parameters_to_vector, vector_to_parameters

import healmpi

BATCH = 8
WARM_UP = 0.05
JITTER = 0.1
BALLAST_DRIFT = 1e-3
OUTER_RATE = 0.7
"""That of DiLoCo, and the default of a peer."""

WAIT_S = 60


class Board:
    """What the processes of a team share. The figures have no locks, which a kill would leave held."""

    def __init__(self, run: Run, folder: Path) -> None:
        # Peers measure their links from the start. The others may set up on fast ones.
        starts_fast = run.link_mbit > 0 and run.method not in PEERS
        link_mbit = FAST_MBIT if starts_fast else run.link_mbit
        self.network = Network(run.processes, link_mbit, run.round_trip_ms)
        self.key = folder / "team.key"
        self.store = folder / "store"
        self.gate = FORK.Barrier(run.forks + 1, timeout=2 * WAIT_S)
        self.restarts = FORK.RawValue("q", 0)
        self.last_step = FORK.RawValue("q", run.steps)
        self.first_round = FORK.RawValue("q", 0)
        self.steps = FORK.RawArray("q", run.forks)
        self.averages = FORK.RawArray("d", run.forks)
        self.stepping_s = FORK.RawArray("d", run.forks)
        self.processor_s = FORK.RawArray("d", run.forks)
        self.trained_at = FORK.RawArray("d", run.forks)
        self.closed_at = FORK.RawArray("d", run.forks)
        self.losses = FORK.RawArray("d", run.forks)


def rate_factor(progress: float) -> float:
    """Return a linear warm-up, and then a cosine down to a tenth, for a progress from 0 to 1."""
    if progress < WARM_UP:
        return progress / WARM_UP
    return 0.55 + 0.45 * math.cos(math.pi * min(1, (progress - WARM_UP) / (1 - WARM_UP)))


def optimizer_for(model: nn.Module, name: str, beta1: float = USUAL_BETA1) -> torch.optim.Optimizer:
    if name == "sgd":
        return torch.optim.SGD(model.parameters(), foreach=True)
    return torch.optim.AdamW(model.parameters(), betas=(beta1, 0.99), weight_decay=0.1, fused=True)


def batches_of(run: Run, index: int) -> torch.Tensor:
    """Return the numbers of a process's samples, with shape (steps, batch). No other one has them."""
    workload = WORKLOADS[run.model]
    targets = workload.split().training.targets
    own = torch.arange(index, len(targets), run.processes)
    if workload.is_skewed:
        own = targets.argsort(stable=True).tensor_split(run.processes)[index]
    generator = torch.Generator().manual_seed(random.Random(f"{run.seed} {index}").getrandbits(32))
    return own[torch.randint(len(own), (run.steps, BATCH), generator=generator)]


class Training:
    """A model with its optimizer and its part of the data. A seed fixes the batch of each step."""

    def __init__(self, run: Run, index: int) -> None:
        self.run = run
        self.index = index
        self.steps = 0

        workload = WORKLOADS[run.model]
        torch.manual_seed(run.seed)
        self.model = workload.build()
        self.optimizer = optimizer_for(self.model, run.optimizer, run.beta1)
        self._samples = workload.split().training
        owners = range(run.processes) if run.method == IDEAL else [index]
        self._batches = torch.cat([batches_of(run, owner) for owner in owners], dim=1)

    def backward(self, model: nn.Module) -> None:
        self.optimizer.zero_grad()
        self._samples.at(self._batches[self.steps]).loss(model).backward()

    def learn(self, steps_so_far: float, wrapper: nn.Module | None = None) -> None:
        """Learn from the next batch, with the learning rate that is due after so many steps."""
        progress = (steps_so_far + 1) / self.run.steps
        self.optimizer.param_groups[0]["lr"] = self.run.rate * rate_factor(progress)
        self.backward(wrapper or self.model)
        nn.utils.clip_grad_norm_(self.model.parameters(), 1.0, foreach=True)
        self.optimizer.step()
        self.steps += 1


class Learner(Training):
    """A training in real time, in a process of a team."""

    def __init__(self, run: Run, index: int, board: Board, is_restart: bool) -> None:
        super().__init__(run, index)
        self.board = board
        self.is_restart = is_restart
        self._began_at = time.monotonic()
        self._used_s = 0.0

        self._step_ends_at = 0.0
        if run.sleeps:  # as the first hook, so that DiLoCo's exchange begins after the sleep
            self.optimizer.register_step_post_hook(self._sleep)

        self._random = random.Random(f"{run.seed} {index}")
        self.ballast = nn.Parameter(torch.zeros(run.ballast))
        generator = torch.Generator().manual_seed(self._random.getrandbits(32))
        self._drift = BALLAST_DRIFT * torch.randn(run.ballast, generator=generator)

    def begin(self) -> None:
        """Start together with the others, or after a kill continue at their step."""
        if self.is_restart:
            self.steps = max(self.board.steps)
            self.board.restarts.value += 1
        else:
            self.board.gate.wait()
        self._began_at = time.monotonic()
        self._used_s = time.process_time()

    @property
    def is_done(self) -> bool:
        is_late = self.run.is_timed and self.elapsed_s >= self.run.duration_s
        return is_late or self.steps >= self.run.steps

    @property
    def elapsed_s(self) -> float:
        return time.monotonic() - self._began_at

    def _sleep(self, *_: object) -> None:
        time.sleep(max(0.0, self._step_ends_at - time.monotonic()))

    def step(self, wrapper: nn.Module | None = None) -> None:
        """Learn from a batch, and sleep as if for a GPU. The exchange of DDP overlaps with that."""
        run = self.run
        began_at = time.monotonic()
        stretch = 1 if run.is_timed else self._random.uniform(1, 1 + JITTER)
        self._step_ends_at = began_at + run.step_s * stretch
        steps_so_far = self.elapsed_s / run.step_s if run.is_timed else self.steps
        self.ballast.data.add_(self._drift)
        self.learn(steps_so_far, wrapper)
        self.board.stepping_s[self.index] += time.monotonic() - began_at
        self.board.steps[self.index] = self.steps

    def end(self, averages: float) -> None:
        """Note that the last step has been taken."""
        self.board.trained_at[self.index] = time.monotonic()
        self.board.processor_s[self.index] = time.process_time() - self._used_s
        self.board.averages[self.index] = averages


def train_alone(learner: Learner) -> None:
    learner.begin()
    while not learner.is_done:
        learner.step()
    learner.end(averages=0)


def join_group(learner: Learner) -> None:
    dist.init_process_group(
        "gloo",
        init_method=learner.board.store.as_uri(),
        rank=learner.index,
        world_size=learner.run.processes,
        timeout=timedelta(seconds=WAIT_S),
    )


def train_with_local_sgd(learner: Learner) -> None:
    """Average the models after each period. With an outer momentum this is DiLoCo."""
    join_group(learner)
    run = learner.run
    common = parameters_to_vector(learner.model.parameters()).detach()
    momentum = torch.zeros_like(common)
    learner.begin()
    for average in itertools.count(1):
        for _ in range(run.period):
            if not learner.is_done:
                learner.step()
        learner.end(averages=average)

        change = (
            parameters_to_vector(learner.model.parameters()).detach() - common
        ) / run.processes
        dist.all_reduce(change)
        if run.outer_momentum:
            momentum = run.outer_momentum * momentum + change
            change = OUTER_RATE * (change + run.outer_momentum * momentum)
        common += change
        vector_to_parameters(common.clone(), learner.model.parameters())
        if learner.is_done:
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
    if run.codec:
        options["rule.codec"] = run.codec
    others = list(board.network.addresses)
    listen = others.pop(learner.index)
    founds = learner.index == 0 and not learner.is_restart
    join = others if learner.is_restart else board.network.addresses[:1]
    model = learner.model
    if run.ballast:
        model = nn.ModuleList([model, nn.ParameterList([learner.ballast])])

    with healmpi.Peer(
        model,
        listen=listen,
        join=None if founds else join,
        key=board.key,
        options=options,
        wait=run.method == WAITING_PEER,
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
