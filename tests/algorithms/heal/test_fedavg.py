"""The algorithm `fedavg` weights by samples and learns from all shards (McMahan et al. 2017)."""

import numpy as np
import pytest
from support.results.compare import assert_same
from support.runs.simulate import bits, simulate

from healmpi.learning.learners.learner import TrainJob

NODES, CYCLES = 6, 4
RUN = (
    "run.algorithm=fedavg", f"run.nodes={NODES}", f"run.cycles={CYCLES}", "data.dataset=synthetic",
    "data.samples=300", "data.features=6", "data.partition=dirichlet", "model.name=logistic",
    "learner.optimizer=sgd", "learner.learning_rate=0.1", "results.audit=on",
)  # fmt: skip
SIMULATED = ("clock.kind=virtual", "network.profile=aws", "clock.period_s=60")


@pytest.mark.parametrize("more", [(), SIMULATED], ids=["lockstep", "simulated"])
def test_the_global_model_is_the_mean_of_all_nodes_weighted_by_samples(more):
    run = simulate(*RUN, *more)
    sizes = [run.learner.label_counts(node).sum() for node in range(NODES)]
    assert len(set(sizes)) > 1 and run.complaints == []
    model = run.learner.initial(0)
    for cycle in range(1, CYCLES + 1):
        results = run.learner.train([TrainJob(node, 0, cycle, model) for node in range(NODES)])
        trained = [result.model for result in results]
        model = np.average(trained, axis=0, weights=sizes).astype(np.float32)
    assert np.allclose(run.host.population.models(), model, rtol=0, atol=1e-6)


def test_one_step_on_each_whole_shard_is_gradient_descent_on_all_data():
    whole = (*RUN, "learner.batch_size=300")
    (expected,) = simulate(
        *whole, "run.algorithm=central", "run.nodes=1", "data.partition=iid"
    ).host.population.models()
    fedavg, federated = (
        np.abs(simulate(*whole, f"run.algorithm={name}").nodes[0].model - expected).max()
        for name in ("fedavg", "federated")
    )
    assert fedavg < 1e-6 and federated > 1e-3


@pytest.mark.parametrize("outer", ["none", "adam", "yogi"])
def test_a_resumed_run_has_the_same_bits(outer):
    given = [*RUN, f"rule.outer={outer}", "rule.outer_correction=flower"]
    assert_same(bits(given), bits(given, stops=[1, 3]), outer)
