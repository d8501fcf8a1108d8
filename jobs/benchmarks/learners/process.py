"""One process of a team: the same model, batches, optimizer and schedule for all methods."""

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

import healmpi
from healmpi.peer.demo.workload import split_shakespeare

BATCH = 8
WARM_UP = 0.05

WAIT_S = 60


class Board:
    """What the processes of a team share."""

    def __init__(self, run: Run, folder: Path) -> None:
        # Peers measure their links from the start. The others may set up on fast ones.
        starts_fast = run.link_mbit > 0 and run.method not in PEERS
        link_mbit = FAST_MBIT if starts_fast else run.link_mbit
        self.network = Network(run.processes, link_mbit)
        self.key = folder / "team.key"
        self.store = folder / "store"
        self.gate = FORK.Barrier(run.forks + 1, timeout=2 * WAIT_S)
        self.last_step = FORK.RawValue("q", run.steps)
        self.first_round = FORK.RawValue("q", 0)
        self.steps = FORK.RawArray("q", run.forks)
        self.averages = FORK.RawArray("d", run.forks)
        self.processor_s = FORK.RawArray("d", run.forks)
        self.trained_at = FORK.RawArray("d", run.forks)
        self.closed_at = FORK.RawArray("d", run.forks)
        self.losses = FORK.RawArray("d", run.forks)


def rate_factor(progress: float) -> float:
    """Return a linear warm-up, and then a cosine down to a tenth, for a progress from 0 to 1."""
    if progress < WARM_UP:
        return progress / WARM_UP
    return 0.55 + 0.45 * math.cos(math.pi * min(1, (progress - WARM_UP) / (1 - WARM_UP)))


def optimizer_for(model: nn.Module, beta1: float = USUAL_BETA1) -> torch.optim.Optimizer:
    return torch.optim.AdamW(model.parameters(), betas=(beta1, 0.99), weight_decay=0.1, fused=True)


def batches_of(run: Run, index: int) -> torch.Tensor:
    """Return the numbers of a process's samples, with shape (steps, batch). No other one has them."""
    own = torch.arange(index, len(split_shakespeare().training.targets), run.processes)
    generator = torch.Generator().manual_seed(random.Random(f"{run.seed} {index}").getrandbits(32))
    return own[torch.randint(len(own), (run.steps, BATCH), generator=generator)]


class Learner:
    """A model with its optimizer and its part of the data. A seed fixes the batch of each step."""

    def __init__(self, run: Run, index: int, board: Board) -> None:
        self.run = run
        self.index = index
        self.board = board
        self.steps = 0

        torch.manual_seed(run.seed)
        self.model = WORKLOADS[run.model].build()
        self.optimizer = optimizer_for(self.model, run.beta1)
        self._samples = split_shakespeare().training
        owners = range(run.processes) if run.method == IDEAL else [index]
        self._batches = torch.cat([batches_of(run, owner) for owner in owners], dim=1)

        self._began_at = time.monotonic()
        self._used_s = 0.0
        self._step_ends_at = 0.0
        if run.is_timed:  # as the first hook, so that DiLoCo's exchange begins after the sleep
            self.optimizer.register_step_post_hook(self._sleep)

    def begin(self) -> None:
        """Start together with the others."""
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

    def backward(self, model: nn.Module) -> None:
        self.optimizer.zero_grad()
        self._samples.at(self._batches[self.steps]).loss(model).backward()

    def step(self, wrapper: nn.Module | None = None) -> None:
        """Learn from a batch, and sleep as if for a GPU. The exchange of DDP overlaps with that."""
        run = self.run
        self._step_ends_at = time.monotonic() + run.step_s
        steps_so_far = self.elapsed_s / run.step_s if run.is_timed else self.steps
        progress = (steps_so_far + 1) / run.steps
        self.optimizer.param_groups[0]["lr"] = run.rate * rate_factor(progress)
        self.backward(wrapper or self.model)
        nn.utils.clip_grad_norm_(self.model.parameters(), 1.0, foreach=True)
        self.optimizer.step()
        self.steps += 1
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


def train_as_peer(learner: Learner) -> None:
    board = learner.board
    addresses = board.network.addresses
    founds = learner.index == 0
    with healmpi.Peer(
        learner.model,
        listen=addresses[learner.index],
        join=None if founds else addresses[:1],
        key=board.key,
        wait=True if learner.run.method == WAITING_PEER else None,
    ) as peer:
        learner.begin()
        if founds:
            board.first_round.value = peer.round
        while not learner.is_done:
            learner.step()
            peer.step()
        learner.end(averages=peer.round - board.first_round.value)
