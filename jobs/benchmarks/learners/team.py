"""Carries out runs. Each has a process of its own, which makes its network and supervises its team."""

import gc
import importlib
import math
import os
import shutil
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
from learners.process import (
    WAIT_S,
    Board,
    Learner,
    optimizer_for,
    train_alone,
    train_as_peer,
)
from learners.runs import (
    ALONE,
    DDP,
    DILOCO,
    IDEAL,
    PEER,
    POWERSGD,
    WAITING_PEER,
    Outcome,
    Results,
    Run,
)
from learners.synchronous import train_with_ddp, train_with_diloco, train_with_powersgd
from learners.workloads import WORKLOADS
from testbed.supervisor import Failure, Supervisor

from healmpi.peer.demo.workload import split_shakespeare
from healmpi.transport.tcp.key import write_key

Conduct = Callable[[Run, Path], Any]
"""What the process of a run does: it gets a run and a temporary folder, and returns the outcome."""


TRAININGS = {
    ALONE: train_alone,
    DDP: train_with_ddp,
    IDEAL: train_alone,
    POWERSGD: train_with_powersgd,
    DILOCO: train_with_diloco,
    WAITING_PEER: train_as_peer,
    PEER: train_as_peer,
}


def prepare() -> None:
    """Import and load here what each forked process would otherwise have to."""
    torch.set_num_threads(1)
    importlib.import_module("healmpi.peer.peer")
    optimizer_for(torch.nn.Linear(1, 1)).step()
    split_shakespeare()
    gc.freeze()  # or the first collection in each process would copy most of the memory
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that temporary files go too


def live(run: Run, index: int, board: Board) -> None:
    """Be a process of the team, from its start to the test of its final model."""
    board.network.enter(index)
    learner = Learner(run, index, board)
    TRAININGS[run.method](learner)
    board.closed_at[index] = time.monotonic()
    board.losses[index] = WORKLOADS[run.model].held_out_loss(learner.model)
    if dist.is_initialized():
        dist.barrier()  # or a process that leaves could cut off the last exchange of another


def train(run: Run, folder: Path) -> Outcome:
    """Let the processes of a run train, and wait for their end."""
    board = Board(run, folder)
    write_key(board.key)
    # Enough for a synchronous method on a busy machine, whose steps do not depend on `step_s`.
    deadline_s = 2 * WAIT_S + 3 * run.duration_s + run.steps / 4
    with Supervisor(deadline_s) as team:
        for index in range(run.forks):
            team.start(index, live, run, index, board)
        team.wait_until(lambda: board.gate.n_waiting == run.forks, "all are ready")
        board.network.limit(run.link_mbit)
        bytes_before = board.network.bytes_sent()
        began_at = time.monotonic()
        board.gate.wait()
        try:
            team.collect_all()
        except Failure as failure:
            raise Failure(f"{failure} Steps: {list(board.steps)}.") from failure

    loss = statistics.fmean(board.losses)
    trained_at = statistics.fmean(board.trained_at)
    return Outcome(
        loss=loss if math.isfinite(loss) else math.inf,
        steps=statistics.fmean(board.steps),
        averages=statistics.fmean(board.averages),
        training_s=trained_at - began_at,
        closing_s=statistics.fmean(board.closed_at) - trained_at,
        bytes_sent=(board.network.bytes_sent() - bytes_before) / run.processes,
        processor_s=statistics.fmean(board.processor_s),
    )


def _conduct_quietly(conduct: Conduct, run: Run, folder: Path) -> Any:
    descriptor = os.open(folder / "output", os.O_WRONLY | os.O_APPEND)
    for stream in (1, 2):
        os.dup2(descriptor, stream)
    return conduct(run, folder)


def carry_out(
    wanted: Callable[[], list[Run]],
    results: Results,
    places: int,
    conduct: Conduct = train,
    needs: Callable[[Run], float] = lambda run: 1,
) -> list[Run]:
    """Carry out runs until no more are wanted, and return those that have failed.

    Runs share the machine while it has `places` for them. `needs` returns those that a run takes.
    """
    folders: dict[Run, Path] = {}
    failed: list[Run] = []
    # This supervisor needs no deadline, since each run has its own.
    with tempfile.TemporaryDirectory(prefix="learning-") as top, Supervisor() as runs:
        while True:
            for run in wanted():
                has_room = sum(map(needs, folders)) + needs(run) <= places
                if has_room and run not in folders and run not in failed:
                    folders[run] = Path(tempfile.mkdtemp(dir=top))
                    (folders[run] / "output").touch()
                    runs.start(run, _conduct_quietly, conduct, run, folders[run])
            if not folders:
                return failed
            for run in runs.wait_for_any():
                folder = folders.pop(run)
                try:
                    outcome = runs.collect(run)
                except Failure:
                    failed.append(run)
                    verdict = "failed"
                else:
                    results.add(run, outcome)
                    verdict = f"loss {outcome.loss:.3f}"
                output = (folder / "output").read_text(errors="replace")
                print(f"{run}: {verdict}\n{output}", end="", file=sys.stderr, flush=True)
                shutil.rmtree(folder)
