"""Carries out runs. Each has a process of its own, which makes its network and supervises its team."""

from __future__ import annotations

import functools
import math
import os
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch.distributed as dist
from learners.process import (
    WAIT_S,
    Board,
    Learner,
    train_alone,
    train_as_peer,
    train_with_local_sgd,
)
from learners.runs import (
    ALONE,
    DDP,
    DILOCO,
    IDEAL,
    LOCAL,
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

from healmpi.transport.tcp.key import write_key

DOWN_STEPS = 20
"""A killed process is restarted after the time of this many steps."""

Conduct = Callable[[Run, Path], Any]
"""What the process of a run does: it gets a run and a temporary folder, and returns the outcome."""


TRAININGS = {
    ALONE: train_alone,
    DDP: train_with_ddp,
    LOCAL: train_with_local_sgd,
    IDEAL: train_alone,
    POWERSGD: train_with_powersgd,
    DILOCO: train_with_diloco,
    WAITING_PEER: train_as_peer,
    PEER: train_as_peer,
}


def live(run: Run, index: int, board: Board, is_restart: bool = False) -> None:
    """Be a process of the team, from its start to the test of its final model."""
    board.network.enter(index)
    learner = Learner(run, index, board, is_restart)
    TRAININGS[run.method](learner)
    board.closed_at[index] = time.monotonic()
    board.losses[index] = WORKLOADS[run.model].held_out_loss(learner.model)
    if dist.is_initialized():
        dist.barrier()  # or a process that leaves could cut off the last exchange of another


def kill_of(run: Run, turn: int) -> tuple[float, int]:
    """Return the step in the middle of this turn's part of the run, and who is killed then."""
    return (turn + 0.5) * run.steps / run.processes, (run.seed + turn) % run.processes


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
            for turn in range(run.restarts):
                _kill_and_restart(team, run, board, turn)
            team.collect_all()
        except Failure as failure:
            raise Failure(f"{failure} Steps: {list(board.steps)}.") from failure

    loss = statistics.fmean(board.losses)
    trained_at = statistics.fmean(board.trained_at)
    return Outcome(
        loss=loss if math.isfinite(loss) else math.inf,
        loss_range=max(board.losses) - min(board.losses),
        steps=statistics.fmean(board.steps),
        averages=statistics.fmean(board.averages),
        stepping_s=statistics.fmean(board.stepping_s),
        training_s=trained_at - began_at,
        closing_s=statistics.fmean(board.closed_at) - trained_at,
        bytes_sent=(board.network.bytes_sent() - bytes_before) / run.processes,
        restarts=board.restarts.value,
        processor_s=statistics.fmean(board.processor_s),
        output=_output_in(folder),
    )


def _kill_and_restart(team: Supervisor, run: Run, board: Board, turn: int) -> None:
    step, victim = kill_of(run, turn)
    team.wait_until(lambda: max(board.steps) >= step, f"step {step:.0f}")
    team.kill(victim)
    time.sleep(DOWN_STEPS * run.step_s)
    team.start(victim, functools.partial(live, is_restart=True), run, victim, board)
    team.wait_until(lambda: board.restarts.value > turn, f"process {victim} is back")


def _output_in(folder: Path) -> str:
    return (folder / "output").read_text(errors="replace")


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
    needs: Callable[[Run], float] | None = None,
) -> list[Run]:
    """Carry out runs until no more are wanted, and return those that have failed.

    Runs that sleep share the machine, with up to `places` processes. The others have it alone.
    `needs` replaces this rule, and returns the places that a run takes.
    """

    def load(run: Run) -> float:
        if needs:
            return min(needs(run), places)
        return min(run.processes, places) if run.sleeps else places

    folders: dict[Run, Path] = {}
    failed: list[Run] = []
    # This supervisor needs no deadline, since each run has its own.
    with tempfile.TemporaryDirectory(prefix="learning-") as top, Supervisor() as runs:
        while True:
            for run in wanted():
                has_room = sum(map(load, folders)) + load(run) <= places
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
                print(
                    f"{run}: {verdict}\n{_output_in(folder)}", end="", file=sys.stderr, flush=True
                )
                shutil.rmtree(folder)
