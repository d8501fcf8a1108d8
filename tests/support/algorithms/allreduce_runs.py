"""Small runs of the all-reduce, and the plain loop that they are compared with."""

import numpy as np
import pytest
import torch
from support.runs import drawn
from support.runs.simulate import Simulated

from healmpi.learning.learners.learner import TrainJob
from healmpi.results.schema import GROUP_OUTCOMES

SMALL = [
    *drawn.TINY,
    "data.samples=300",
    "run.algorithm=allreduce",
    "learner.optimizer=sgd",
    "learner.learning_rate=0.1",
]
NESTEROV = "rule.outer=nesterov"
MB = 1_000_000
STEADY = "network.latency_ms=50", "network.jitter_ms=0"


def plan(*events: dict) -> str:
    return f"faults.plan={drawn.toml_list(list(events))}"


def simulated(network: str, *more: str) -> list[str]:
    """Training takes a second, and a model counts as 1 MB."""
    return [
        "clock.kind=virtual", f"network.profile={network}", "network.model_mb=1.0", "compute.profile=uniform",
        "compute.sample_ms=250.0", "learner.local_steps=1", "learner.batch_size=4", *more,
    ]  # fmt: skip


CLOCKS = pytest.mark.parametrize(
    "clock", [[], simulated("aws", "clock.period_s=6")], ids=["lockstep", "simulated"]
)
"""In both, a round ends within its cycle, even after a failure."""


def groups(run: Simulated, outcome: str = "averaged") -> list[tuple[int, tuple[int, ...]]]:
    """The cycle and the members of each group with this outcome."""
    rows = [one for one in run.groups if GROUP_OUTCOMES[one.outcome] == outcome]
    return sorted(
        (cycle, members) for cycle, _, members in {(r.cycle, r.epoch, r.members) for r in rows}
    )


def plain_loop(run: Simulated, trainers: list[dict[int, int]], **outer) -> np.ndarray:
    """Local SGD with torch's optimizer as the outer one. trainers: node -> incarnation, by cycle."""
    weights = torch.nn.Parameter(torch.tensor(run.learner.initial(0)))
    optimizer = torch.optim.SGD([weights], **(outer or {"lr": 1.0}))
    for cycle, nodes in enumerate(trainers, 1):
        start = weights.detach().numpy().copy()
        results = run.learner.train([TrainJob(*one, cycle, start) for one in nodes.items()])
        weights.grad = torch.tensor(start - np.mean([one.model for one in results], axis=0))
        optimizer.step()
    return weights.detach().numpy()


def live_models(run: Simulated) -> np.ndarray:
    return np.array([node.model for node in run.host.population.standing()])


OUTERS = {
    "none": {},
    "momentum": {"lr": 1.0, "momentum": 0.9},
    "nesterov": {"lr": 0.7, "momentum": 0.9, "nesterov": True},
}


HARD = [
    *SMALL, NESTEROV, "run.nodes=9", "run.cycles=9",
    plan(
        {"kind": "crash", "cycle": 3, "hubs": "all", "point": "in_reduction"}, {"kind": "partition", "cycle": 4, "last_cycle": 5},
        {"kind": "churn", "cycle": 6, "last_cycle": 7, "fraction": 0.3}, {"kind": "loss", "cycle": 8, "fraction": 0.4},
    ),
]  # fmt: skip
HARD_RUNS = [
    HARD,
    [*HARD, *simulated("aws", "run.cycles=12")],
    [*HARD, *simulated("phones", "clock.phases=random")],
]
