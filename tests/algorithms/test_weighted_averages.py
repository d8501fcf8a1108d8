"""Servers that weight models by samples compute the published FedAvg, and the audit checks it."""

import numpy as np
import pytest
from support.algorithms.serial_training import SKEWED, sizes, trained
from support.runs.simulate import simulate

from healmpi.algorithms.heal.rule import Heal
from healmpi.algorithms.heal.settings import HealSettings
from healmpi.engine.audit import recompute
from healmpi.settings import UsageError


def weighted(vectors, weights) -> np.ndarray:
    return np.average(np.array(vectors, np.float64), axis=0, weights=weights)


def test_federated_weighted_by_samples_is_the_published_fedavg():
    run = simulate(
        *SKEWED,
        "run.nodes=6",
        "run.cycles=3",
        "run.algorithm=federated",
        "rule.weighting=samples",
        "results.audit=on",
    )
    counts = sizes(run)
    assert len(set(counts[1:])) > 1, "shards must have different sizes"
    model = run.learner.initial(0)
    for cycle in (1, 2, 3):
        model = weighted(
            [trained(run, cycle, node, model).model for node in range(1, 6)], counts[1:]
        )
    assert (
        np.allclose(run.host.population.models(), [model] * 6, atol=1e-6)
        and run.complaints == []
        and run.host.end_of_cycle.audited
    )


def test_several_servers_weighted_by_samples_average_over_all_samples():
    run = simulate(
        *SKEWED,
        "run.nodes=9",
        "topology.servers=3",
        "run.cycles=2",
        "run.algorithm=gaia",
        "rule.weighting=samples",
    )
    workers, counts = [node for node in range(9) if node % 3], sizes(run)
    model = run.learner.initial(0)
    for cycle in (1, 2):
        model = weighted(
            [trained(run, cycle, node, model).model for node in workers], counts[workers]
        )
    assert np.allclose(run.host.population.models(), [model] * 9, atol=1e-6)
    behind = {server: counts[[server + 1, server + 2]].sum() for server in (0, 3, 6)}
    assert all(row.weight == behind[row.node] for row in run.groups), (
        "a hub's average counts all samples behind it"
    )


def test_by_default_averages_are_unweighted_as_in_the_publication_of_heal():
    run = simulate(*SKEWED, "run.nodes=6", "run.cycles=1", "run.algorithm=federated")
    plain = weighted(
        [trained(run, 1, node, run.learner.initial(0)).model for node in range(1, 6)], [1] * 5
    )
    assert np.allclose(run.nodes[0].model, plain, atol=1e-6) and HealSettings().weighting == "hubs"


@pytest.mark.parametrize(
    "what, sentence",
    [("counts", "differs from its serial recomputation"), ("weight", "but reported")],
)
def test_the_audit_finds_a_wrong_weight(what, sentence):
    run = simulate(
        *SKEWED,
        "run.nodes=9",
        "topology.servers=3",
        "run.cycles=1",
        "run.algorithm=gaia",
        "rule.weighting=samples",
    )
    records = {node: run.nodes[node].rule.record for node in range(9)}
    assert recompute(1, records, run.config.chosen.average) == []
    node = 1 if what == "counts" else 3
    wrong = records[node]._replace(**{what: getattr(records[node], what) + 5})
    assert any(
        sentence in text
        for text in recompute(1, records | {node: wrong}, run.config.chosen.average)
    )


def test_more_samples_than_a_weight_can_hold_are_rejected_before_the_start():
    Heal.check_samples(HealSettings(weighting="samples"), 2**31 - 1)
    Heal.check_samples(HealSettings(weighting="models"), 2**31)
    with pytest.raises(
        UsageError,
        match=r"rule.weighting = 'samples' is not allowed: .* with 2147483648 training samples",
    ):
        Heal.check_samples(HealSettings(weighting="samples"), 2**31)
