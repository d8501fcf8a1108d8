"""Runs are VALID and give the same bits in one process, on any number of ranks, under both MPIs."""

import numpy as np
import pytest
from support.launch import run_many
from support.results.compare import assert_same, bits_on_ranks, tables
from support.runs import drawn
from support.runs.simulate import bits, execute, simulate

from healmpi.algorithms.heal.exchange import HUB_AVERAGE
from healmpi.algorithms.heal.roles import GLOBAL_MODEL
from healmpi.messages import GROUP_REDUCTION, MODEL
from healmpi.results.info import conclusion

FLAVOURS = ["openmpi", "mpich"]

CRASHES = (
    'faults.plan=[{cycle = 4, hubs = "one", point = "in_reduction"}, {cycle = 5, nodes = [6, 7], point = "after_send"}, '
    '{kind = "churn", cycle = 6, fraction = 0.3}]'
)
TEN = ["run.nodes=10", "run.cycles=8", "topology.view_size=5", "elevator.hub_count=3"]

IDENTITY = [  # one configuration each for the learners, weightings, partitions and faults
    [*TEN, "run.cycles=4", "data.dataset=mnist10k", "learner.local_steps=3", "evaluation.every=2"],
    [*TEN, "data.dataset=spambase", "learner.optimizer=sgd", "learner.learning_rate=0.1", CRASHES],
    [*TEN, "data.dataset=synthetic", "learner.optimizer=sgd", "learner.momentum=0.9", "model.initial=independent", "rule.fanout=2",
     "rule.weighting=models", "data.partition=dirichlet", "learner.local_steps=3", CRASHES],
    [*TEN, "data.dataset=synthetic", "rule.fanout=2", "rule.weighting=samples", "data.partition=dirichlet", CRASHES],
    [*TEN, "data.dataset=synthetic", "learner.optimizer=sgd", "rule.control_variates=true", "rule.fanout=2",
     "data.partition=shards", CRASHES],
    [*TEN, "data.dataset=synthetic", "learner.proximal=0.1", "data.partition=dirichlet", CRASHES],
    [*TEN, "data.dataset=synthetic", "model.name=mlp", "rule.fanout=2", "faults.loss_fraction=0.1", CRASHES],
    ["run.algorithm=elevator", "run.nodes=40", "run.cycles=10", "faults.crash_fraction=0.5", "faults.crash_cycle=5"],
]  # fmt: skip

# All algorithms, and pairs of topology and rule that no algorithm has, with crashes, churn and message
# loss.
HARD = [
    *TEN,
    "data.dataset=synthetic",
    "model.name=logistic",
    CRASHES,
    "faults.loss_fraction=0.1",
    "evaluation.every=3",
    "evaluation.nodes=4",
]
IDENTITY += [[*HARD, f"run.algorithm={name}"] for name in drawn.ALGORITHM_NAMES]
IDENTITY += [
    [*HARD, "run.algorithm=heal+", "rule.outer=yogi", "rule.outer_correction=flower"],
    [
        *HARD,
        "run.algorithm=custom",
        "topology.name=uniform",
        "topology.sampling=oracle",
        "rule.name=epidemic",
    ],
    [
        *HARD,
        "run.algorithm=custom",
        "topology.name=random-regular",
        "rule.name=gossip",
        "rule.merge=age",
    ],
    [
        *HARD,
        "run.algorithm=custom",
        "topology.name=elevator",
        "rule.name=epidemic",
        "faults.crash_best_connected=2",
        "faults.crash_cycle=3",
    ],
]

DRAWN = [drawn.overrides(number) for number in range(9)] + [
    drawn.pair(number) for number in range(7)
]
FEW = [IDENTITY[2], [*HARD, "run.algorithm=heal"]]


@pytest.fixture(scope="module")
def local() -> list[dict]:
    return [*map(bits, IDENTITY + DRAWN)]


@pytest.mark.mpi
@pytest.mark.smoke
@pytest.mark.parametrize(("flavour", "run"), drawn.covering(FLAVOURS, FEW), ids=FLAVOURS)
def test_a_few_runs_give_the_same_tables_on_three_ranks(flavour, run, tmp_path):
    expected = tables(execute(run, tmp_path / "alone.h5"))
    run_many(flavour, 3, [run], tmp_path)
    assert_same(expected, tables(tmp_path / "0.h5"), str(run))
    assert conclusion(tmp_path / "0.h5")[0] == []


@pytest.mark.mpi
@pytest.mark.parametrize(
    ("flavour", "ranks", "chosen"),
    [
        ("openmpi", 2, slice(0, len(IDENTITY), 2)),
        ("openmpi", 10, slice(1, len(IDENTITY), 8)),
        ("mpich", 5, slice(5, len(IDENTITY), 8)),
        ("mpich", 2, slice(3, len(IDENTITY), 4)),
        ("openmpi", 3, slice(len(IDENTITY), None, 2)),
        ("mpich", 3, slice(len(IDENTITY) + 1, None, 2)),
    ],
)
def test_the_same_bits_on_any_number_of_ranks(flavour, ranks, chosen, local, tmp_path):
    runs = (IDENTITY + DRAWN)[chosen]
    results = bits_on_ranks(flavour, ranks, runs, tmp_path)
    for overrides, expected, found in zip(runs, local[chosen], results, strict=True):
        assert_same(expected, found, f"{overrides} on {ranks} ranks")


@pytest.mark.parametrize(("exchange", "kind"), [("group", GROUP_REDUCTION), ("p2p", HUB_AVERAGE)])
def test_without_faults_the_number_of_models_is_as_published(exchange, kind):
    """HEAL sends 2 (n - h) s + h (h - 1) models in a cycle, as published. This holds from cycle 12
    on, when all views agree.
    """
    for fanout in (1, 3):
        run = simulate(
            *drawn.TINY, "data.samples=300", "run.nodes=60", "run.cycles=20", "elevator.hub_count=5", f"rule.fanout={fanout}",
            f"rule.hub_exchange={exchange}",
        )  # fmt: skip
        models = run.of_kinds("messages_out", MODEL, GLOBAL_MODEL, kind)[11:].sum(axis=(1, 2))
        assert models.tolist() == [2 * 55 * fanout + 5 * 4] * 9 and not run.complaints


def test_with_confirmed_hubs_nodes_miss_fewer_global_models_while_views_differ():
    """Views differ at the start, and after the crash of all hubs in cycle 9."""
    options = ["data.samples=300", "run.nodes=60", "run.cycles=16", "elevator.hub_count=5"]
    options += ["faults.crash_hubs=all", "faults.crash_cycle=9"]
    missed = []
    for confirms in ("false", "true"):
        run = simulate(*drawn.TINY, *options, f"elevator.confirms_hubs={confirms}")
        missed.append(int((run.column("alive") & (run.column("staleness") != 0)).sum()))
        assert not run.complaints
    assert 0 < missed[1] < missed[0] / 2, missed


def test_hubs_get_the_same_average_by_reduction_and_by_messages():
    one, other = (
        simulate(*TEN, "data.dataset=synthetic", f"rule.hub_exchange={how}", "run.warmup_cycles=8")
        for how in ("group", "p2p")
    )
    np.testing.assert_allclose(
        one.host.population.models(), other.host.population.models(), atol=1e-5
    )
