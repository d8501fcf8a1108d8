"""Runs a script in the processes of one run, on the loopback of a network namespace of its own."""

import functools
import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path

import torch
from learners.network import isolate
from learners.process import WAIT_S
from learners.runs import Run
from recipes_parts.worker import Result, Worker
from testbed.supervisor import FORK, Failure, run_each

from healmpi.transport.tcp.key import write_key

LONGEST_STEP_S = 10

Script = Callable[[Worker], Result]


@dataclass(frozen=True, slots=True)
class Outcome:
    """The held-out loss, the team's rounds, and a peer's steps in a second."""

    loss: float
    averages: int
    steps_in_s: float = 0


def outcome_of(scripts: Mapping[str, Script], run: Run, folder: Path) -> Outcome:
    """Raises `Failure` if a process fails, or if the peers end with different models."""
    isolate()
    write_key(folder / "team.key")
    gate = FORK.Barrier(run.forks, timeout=2 * WAIT_S)
    workers = [Worker(run, rank, folder, gate, []) for rank in range(run.forks)]
    deadline_s = 2 * WAIT_S + run.steps * LONGEST_STEP_S
    results = run_each(functools.partial(_work, scripts[run.model]), workers, deadline_s)
    losses = {result.loss if math.isfinite(result.loss) else math.inf for result in results}
    if len(losses) > 1:
        raise Failure(f"The peers end with different losses: {losses}.")
    return replace(results[0], loss=losses.pop())


def _work(script: Script, worker: Worker) -> Outcome:
    torch.manual_seed(worker.run.seed)
    result = script(worker)
    return Outcome(result.loss, result.rounds, worker.steps_in_s)
