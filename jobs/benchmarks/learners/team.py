"""Carries out runs. Each has a forked supervisor, which makes its network and forks its processes."""

from __future__ import annotations

import json
import math
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import asdict
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any

import torch.distributed as dist
from learners.network import end_with_parent
from learners.process import (
    FORK,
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

from healmpi.transport.tcp.key import write_key

POLL_S = 0.05
DOWN_STEPS = 20
"""A killed process is restarted after the time of this many steps."""

Conduct = Callable[[Run, Path], Any]
"""What a supervisor does: it gets a run and a temporary folder, and returns the outcome."""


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


def kill_of(run: Run, turn: int) -> tuple[float, int]:
    """Return the step in the middle of this turn's part of the run, and who is killed then."""
    return (turn + 0.5) * run.steps / run.processes, (run.seed + turn) % run.processes


class Team:
    """The processes of a run, as their supervisor sees them."""

    def __init__(self, run: Run, folder: Path) -> None:
        self._run = run
        self._board = Board(run, folder)
        # Enough for a synchronous method on a busy machine, whose steps do not depend on `step_s`.
        self._deadline = time.monotonic() + 2 * WAIT_S + 3 * run.duration_s + run.steps / 4
        write_key(self._board.key)
        self._processes = [self._start(index, is_restart=False) for index in range(run.forks)]

    def _start(self, index: int, is_restart: bool) -> BaseProcess:
        process = FORK.Process(
            target=live, args=(self._run, index, self._board, is_restart), daemon=True
        )
        process.start()
        return process

    def _wait_until(self, condition: Callable[[], bool], what: str) -> None:
        while True:
            is_met = condition()
            for index, process in enumerate(self._processes):
                if process.exitcode:
                    sys.exit(f"Process {index} has ended with the code {process.exitcode}.")
            if is_met:
                return
            if time.monotonic() > self._deadline:
                sys.exit(f"Waited in vain until {what}. Steps: {list(self._board.steps)}.")
            time.sleep(POLL_S)

    def _kill_and_restart(self, turn: int) -> None:
        run = self._run
        step, victim = kill_of(run, turn)
        self._wait_until(lambda: max(self._board.steps) >= step, f"step {step:.0f}")
        self._processes[victim].kill()
        self._processes[victim].join(WAIT_S)
        time.sleep(DOWN_STEPS * run.step_s)
        self._processes[victim] = self._start(victim, is_restart=True)
        self._wait_until(lambda: self._board.restarts.value > turn, f"process {victim} is back")

    def outcome(self, output: Path) -> Outcome:
        """Let the processes train, and wait for their end."""
        run = self._run
        board = self._board
        self._wait_until(lambda: board.gate.n_waiting == run.forks, "all are ready")
        board.network.limit(run.link_mbit)
        bytes_before = board.network.bytes_sent()
        began_at = time.monotonic()
        board.gate.wait()
        for turn in range(run.restarts):
            self._kill_and_restart(turn)
        self._wait_until(
            lambda: not any(process.is_alive() for process in self._processes), "all have ended"
        )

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
            output=output.read_text(errors="replace"),
        )


def _train(run: Run, folder: Path) -> Outcome:
    return Team(run, folder).outcome(folder / "output")


def _supervise(run: Run, folder: Path, conduct: Conduct) -> None:
    output = folder / "output"
    descriptor = os.open(output, os.O_WRONLY | os.O_APPEND)
    for stream in (1, 2):
        os.dup2(descriptor, stream)
    end_with_parent()
    outcome = conduct(run, folder)
    (folder / "outcome").write_text(json.dumps(asdict(outcome)))


class Job:
    """A run under way. It ends by itself, since all waits of its supervisor have a deadline."""

    def __init__(self, run: Run, conduct: Conduct) -> None:
        self._run = run
        self._temporary = tempfile.TemporaryDirectory(prefix="learning-")
        self._folder = Path(self._temporary.name)
        (self._folder / "output").touch()
        self.supervisor = FORK.Process(target=_supervise, args=(run, self._folder, conduct))
        self.supervisor.start()

    def collect(self, results: Results) -> bool:
        """Report the ended run, add it to the results if it has an outcome, and return whether."""
        has_outcome = (self._folder / "outcome").exists()
        verdict = "failed"
        if has_outcome:
            outcome = results.outcome_type(**json.loads((self._folder / "outcome").read_text()))
            results.add(self._run, outcome)
            verdict = f"loss {outcome.loss:.3f}"
        output = (self._folder / "output").read_text(errors="replace")
        print(f"{self._run}: {verdict}\n{output}", end="", file=sys.stderr, flush=True)
        return has_outcome

    def close(self) -> None:
        self.supervisor.kill()
        self.supervisor.join(WAIT_S)
        self._temporary.cleanup()


def carry_out(
    wanted: Callable[[], list[Run]],
    results: Results,
    places: int,
    conduct: Conduct = _train,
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

    jobs: dict[Run, Job] = {}
    failed: list[Run] = []
    try:
        while True:
            for run in wanted():
                has_room = sum(map(load, jobs)) + load(run) <= places
                if has_room and run not in jobs and run not in failed:
                    jobs[run] = Job(run, conduct)
            if not jobs:
                return failed
            while all(job.supervisor.is_alive() for job in jobs.values()):
                time.sleep(POLL_S)
            for run, job in list(jobs.items()):
                if not job.supervisor.is_alive():
                    if not job.collect(results):
                        failed.append(run)
                    jobs.pop(run).close()
    finally:
        for job in jobs.values():
            job.close()
