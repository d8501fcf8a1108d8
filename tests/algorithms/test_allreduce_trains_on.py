"""With `rule.trains_on` the members of an all-reduce train while they average."""

import numpy as np
import pytest
from support.results.compare import assert_same, bits_on_ranks
from support.runs import drawn
from support.runs.simulate import Simulated, bits, reference_bits, simulate

from healmpi.algorithms.eager import Eager
from healmpi.learning.learners.learner import TrainJob

SMALL = [
    *drawn.TINY, "data.samples=300", "data.partition=dirichlet", "run.algorithm=allreduce",
    "learner.optimizer=sgd", "learner.learning_rate=0.1", "learner.local_steps=1", "learner.batch_size=4",
]  # fmt: skip
TIMED = [
    *SMALL, "rule.trains_on=true", "clock.kind=virtual", "compute.profile=uniform", "compute.sample_ms=250.0",
    "network.profile=uniform", "network.latency_ms=10", "network.jitter_ms=0", "network.model_mb=1.0",
]  # fmt: skip
"""A training takes a second, and a model counts as 1 MB."""


def averages(run: Simulated) -> np.ndarray:
    """The last average of each live node."""
    return np.array([node.rule.hand_over()[0] for node in run.host.population.standing()])


def eager_loop(run: Simulated, rounds: int, each: int, rate: float, mu: float) -> np.ndarray:
    """The last average under Nesterov's step, if four nodes train `each` times during a round."""

    def trained(models, cycle):
        jobs = [TrainJob(node, 0, cycle, np.float32(one)) for node, one in enumerate(models)]
        return np.array([one.model for one in run.learner.train(jobs)])

    phi = run.learner.initial(0).astype(float)
    momentum, sent = np.zeros_like(phi), trained([phi] * 4, 1)
    for done in range(rounds):
        models = start = sent - rate * mu * mu * momentum
        for cycle in range(each):
            models = trained(models, 2 + done * each + cycle)
        change = phi - sent.mean(axis=0)
        momentum = mu * momentum + change
        phi = phi - rate * (change + mu * momentum)
        sent = phi + (models - start)
    return phi


@pytest.mark.parametrize(("mbit", "each"), [(24, 1), (8, 2)], ids=["short", "long"])
@pytest.mark.parametrize(("outer", "rate", "mu"), [("none", 1, 0), ("nesterov", 0.7, 0.9)])
def test_the_averages_are_those_of_a_plain_loop(outer, rate, mu, mbit, each):
    """A reduction takes half a training, or one and a half."""
    more = f"rule.outer={outer}", f"network.rate_mbit={mbit}", f"run.cycles={1 + 4 * each}"
    run = simulate(*TIMED, *more, "run.nodes=4", "clock.period_s=1.05")
    assert len(run.groups) == 4 * 4 and run.column("trained").all() and run.complaints == []
    assert np.allclose(averages(run), eager_loop(run, 4, each, rate, mu), atol=1e-5)


def test_nothing_changes_in_lockstep():
    options = [*SMALL, "run.nodes=4", "run.cycles=3", "rule.outer=nesterov"]
    assert_same(bits(options), bits([*options, "rule.trains_on=true"]), "lockstep")


def test_buffers_come_from_the_training_and_not_from_a_sum():
    eager = Eager(buffers=1)
    eager.to_send(np.float32([1, 5]))
    eager.arrived(np.float32([10, 1]))
    eager.has_progress = True
    assert eager.merged(np.float32([3, 2])).tolist() == [12, 2]


FAULTS = {
    "restart": {"kind": "crash", "cycle": 3, "hubs": "all", "dose": 3, "restart_after": 2},
    "partition": {"kind": "partition", "cycle": 4, "last_cycle": 8},
    "churn": {"kind": "churn", "cycle": 6, "last_cycle": 7, "fraction": 0.3},
    "loss": {"kind": "loss", "cycle": 8, "last_cycle": 10, "fraction": 0.4},
}


def faulty(*events: dict) -> list[str]:
    return [
        *TIMED, "rule.outer=nesterov", "run.nodes=7", "run.cycles=24", "network.rate_mbit=12",
        "clock.period_s=1.05", f"faults.plan={drawn.toml_list(list(events))}",
    ]  # fmt: skip


@pytest.mark.parametrize("fault", FAULTS)
def test_after_a_fault_all_nodes_average_together_and_train_in_each_cycle(fault):
    run = simulate(*faulty(FAULTS[fault]))
    last = run.groups[-1]
    assert len(last.members) == 7 and last.cycle >= 22 and run.column("trained")[-4:].all()
    assert len(np.unique(averages(run), axis=0)) == 1 and run.complaints == []


HARD = faulty(*FAULTS.values())


def test_a_resumed_run_has_the_same_bits():
    assert_same(reference_bits(*HARD), bits(HARD, stops=(1, 2, 3, 6, 9, 14)), "resumed")


@pytest.mark.mpi
def test_three_ranks_give_the_same_bits(tmp_path):
    runs = [HARD, [*HARD, "clock.phases=random"]]
    for run, one in zip(runs, bits_on_ranks("openmpi", 3, runs, tmp_path), strict=True):
        assert_same(reference_bits(*run), one, str(run))
