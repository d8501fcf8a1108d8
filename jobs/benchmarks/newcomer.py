"""Measures how far peers with fresh optimizers set back a team that has trained for long.

    python jobs/benchmarks/newcomer.py

A team of healmpi.Peer makes three quarters of its steps. Each case continues from there with the
same batches, after one member or all have been replaced. The peers take turns in one process, and
talk over loopback. This needs scipy.

It takes 6 minutes of one core. Batches have 32 samples, and there is about one average for each
step. The rate warms up to 0.008, and falls to 0 in the last 75 steps. The worst rise is the largest
held-out loss in 14 tests over 40 steps, less that at the arrival. With a decayed rate and small
batches there is little rise to remove.
"""

from __future__ import annotations

import argparse
import contextlib
import copy
import socket
import statistics
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import torch
from costs.common import machine
from learners.process import WAIT_S, WARM_UP, optimizer_for
from learners.tables import Row, interval, markdown
from learners.workloads import WORKLOADS

import healmpi
from healmpi.peer.training.team_step import TeamStep
from healmpi.transport.tcp.key import write_key

WORKLOAD = WORKLOADS["transformer"]
BATCH = 32
RATE = 0.008
DECAY = 0.15
"""The last share of the steps, in which the rate falls to 0."""

TESTED_STEPS = (1, 2, 3, 4, 5, 6, 8, 10, 12, 16, 20, 25, 30, 40)
"""The team's model is tested so many steps after the arrival."""

OPTIONS = {"learner.local_steps": 1}
"""By default, peers that share a core would pause between their rounds."""

NAP_S = 0.002

NOBODY = "nobody"
ONE = "one"
ALL = "all"

KEPT = "kept"
COPIED = "a member's state"
FRESH = "fresh"
EASED = "fresh, with the warm-up"

CONTINUED = "from `peer.progress`"
RESTARTED = "from 0"


class Case(NamedTuple):
    """Who is replaced, and what the newcomers begin with."""

    replaced: str
    optimizer: str
    schedule: str = CONTINUED


UNDISTURBED = Case(NOBODY, KEPT)
CASES = (
    UNDISTURBED,
    Case(ONE, COPIED),
    Case(ONE, FRESH, RESTARTED),
    Case(ONE, FRESH),
    Case(ONE, EASED),
    Case(ALL, FRESH, RESTARTED),
    Case(ALL, FRESH),
    Case(ALL, EASED),
)


class Outcome(NamedTuple):
    """Of the held-out loss. The rise is over that at the arrival, within the TESTED_STEPS."""

    worst_rise: float
    final_loss: float


class Learner:
    """A model with its optimizer, and a batch for each step."""

    def __init__(self, steps: int) -> None:
        self.model = WORKLOAD.build()
        self.optimizer = optimizer_for(self.model, "adamw")
        self.scheduled_steps = 0
        self._batches = torch.randint(len(WORKLOAD.split().training.targets), (steps, BATCH))

    def learn(self, step: int) -> None:
        self.scheduled_steps += 1
        done = self.scheduled_steps / len(self._batches)
        self.optimizer.param_groups[0]["lr"] = RATE * min(done / WARM_UP, 1, (1 - done) / DECAY)
        self.optimizer.zero_grad()
        WORKLOAD.split().training.at(self._batches[step]).loss(self.model).backward()
        torch.nn.utils.clip_grad_norm_(self.model.parameters(), 1.0, foreach=True)
        self.optimizer.step()


Team = dict[Learner, healmpi.Peer]


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return f"127.0.0.1:{server.getsockname()[1]}"


@contextlib.contextmanager
def team_of(learners: list[Learner], progress: int) -> Iterator[Team]:
    """The first founds it. The others learn its model and its progress by joining."""
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        key = Path(folder, "team.key")
        write_key(key)
        founder = free_address()
        team: Team = {}
        for learner in learners:
            peer = healmpi.Peer(
                learner.model,
                listen=free_address() if team else founder,
                join=founder if team else None,
                progress=None if team else progress,
                key=key,
                options=OPTIONS,
            )
            team[learner] = stack.enter_context(peer)
            learner.scheduled_steps = peer.progress // len(learners)
        await_hub(team)
        yield team
        with ThreadPoolExecutor(len(team)) as pool:
            list(pool.map(healmpi.Peer.close, team.values()))


def await_hub(team: Team) -> None:
    """Steps are so short that the tested ones would be over before the team has a hub."""
    deadline = time.monotonic() + WAIT_S
    while not any(peer.is_hub for peer in team.values()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"the team has no hub after {WAIT_S} s")
        time.sleep(NAP_S)


def make_step(team: Team, step: int) -> None:
    for learner in team:
        learner.learn(step)
    for peer in team.values():
        peer.step()


def continue_with(case: Case, trained: list[Learner], steps: range, loss_before: float) -> Outcome:
    learners = copy.deepcopy(trained)
    newcomers = {NOBODY: [], ONE: learners[-1:], ALL: learners}[case.replaced]
    for newcomer in newcomers:
        newcomer.optimizer = optimizer_for(newcomer.model, "adamw")
        if case.optimizer == COPIED:
            newcomer.optimizer.load_state_dict(copy.deepcopy(trained[0].optimizer.state_dict()))

    early_models = []
    with contextlib.ExitStack() as stack:
        if case.optimizer == FRESH:
            stack.enter_context(mock.patch.object(TeamStep, "ease_in"))
        team = stack.enter_context(team_of(learners, progress=steps.start * len(learners)))
        if case.schedule == RESTARTED:
            for newcomer in newcomers:
                newcomer.scheduled_steps = 0
        for count, step in enumerate(steps, start=1):
            make_step(team, step)
            if count in TESTED_STEPS:
                early_models.append(team[learners[0]].global_model())
    worst_rise = max(loss_before, *map(WORKLOAD.held_out_loss, early_models)) - loss_before
    return Outcome(worst_rise, final_loss=WORKLOAD.held_out_loss(learners[0].model))


def measure(size: int, steps: int, seed: int) -> dict[Case, Outcome]:
    torch.manual_seed(seed)
    learners = [Learner(steps) for _ in range(size)]
    arrival = steps * 3 // 4
    with team_of(learners, progress=0) as team:
        for step in range(arrival):
            make_step(team, step)
    loss_before = WORKLOAD.held_out_loss(learners[0].model)
    rest = range(arrival, steps)
    return {case: continue_with(case, learners, rest, loss_before) for case in CASES}


def row_of(size: int, case: Case, by_seed: list[dict[Case, Outcome]]) -> Row:
    outcomes = [cases[case] for cases in by_seed]
    excesses = [cases[case].final_loss - cases[UNDISTURBED].final_loss for cases in by_seed]
    return {
        "peers": str(size),
        **case._asdict(),
        "worst rise": interval([outcome.worst_rise for outcome in outcomes]),
        "final loss": f"{statistics.fmean(outcome.final_loss for outcome in outcomes):.3f}",
        "above undisturbed": "" if case == UNDISTURBED else interval(excesses, sign="+"),
    }


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--peers", nargs="+", type=int, default=[2, 4], help="sizes of teams")
    parser.add_argument("--seeds", type=int, default=3, help="number of seeds")
    parser.add_argument("--steps", type=int, default=500, help="of each peer")
    options = parser.parse_args()
    for name, value, least in (
        ("peers", min(options.peers), 2),
        ("seeds", options.seeds, 1),
        ("steps", options.steps, 80),  # or no peer would count as late
    ):
        if value < least:
            parser.error(f"--{name} = {value} is not allowed: expected {least} or more")
    return options


def main() -> None:
    options = arguments()
    torch.set_num_threads(1)
    rows = []
    for size in options.peers:
        by_seed = [measure(size, options.steps, seed) for seed in range(options.seeds)]
        rows += [row_of(size, case, by_seed) for case in CASES]
    print(f"Machine: {machine()}.\n\n{markdown(rows)}")


if __name__ == "__main__":
    main()
