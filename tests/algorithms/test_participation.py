"""With partial participation the right number of clients train, and averages are correct."""

import random
from collections import Counter

import numpy as np
import pytest
from support.clocks import realtime_runs
from support.results.compare import assert_same, assert_same_on_ranks
from support.runs.drawn import covering
from support.runs.simulate import bits, execute, simulate, simulate_config

from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.epidemic import Epidemic, EpidemicSettings
from healmpi.algorithms.gossip import Gossip, GossipSettings
from healmpi.algorithms.heal.exchange import HUB_AVERAGE
from healmpi.algorithms.heal.roles import GLOBAL_MODEL
from healmpi.algorithms.participation import MODEL_REQUEST, Draw
from healmpi.config.configuration import Config
from healmpi.learning.learners.learner import TrainJob
from healmpi.messages import MODEL, Message
from healmpi.node import NEVER, Setup
from healmpi.settings import UsageError

SMALL = (
    "data.dataset=synthetic", "data.samples=300", "data.features=4", "model.name=logistic", "learner.optimizer=sgd",
    "data.partition=dirichlet", "data.alpha=0.3", "results.audit=on",
)  # fmt: skip


def senders(run) -> list[list[int]]:
    """Return the nodes that have sent a trained model, by cycle."""
    return [np.flatnonzero(row).tolist() for row in run.of_kinds("messages_out", MODEL)[..., 0]]


def trained(run, cycle: int, node: int, model) -> np.ndarray:
    return run.learner.train([TrainJob(node, 0, cycle, np.ascontiguousarray(model, np.float32))])[
        0
    ].model


# Sampling.


@pytest.mark.parametrize(
    "share, clients, count",
    [(0.1, 100, 10), (0.29, 100, 29), (0.5, 7, 3), (0.01, 10, 1), (0.99, 3, 2)],
)
def test_the_published_number_of_clients_is_sampled(share, clients, count):
    """McMahan et al. (arXiv 1602.05629): m = max(C K, 1)."""
    draw = Draw(7, clients + 1, share, [0])
    for cycle in range(1, 20):
        assert sum(
            draw.takes_part(node, cycle) for node in range(clients + 1)
        ) == count and not draw.takes_part(0, cycle)
        assert draw.share(cycle) == count / clients


def test_all_clients_are_sampled_equally_often_and_each_cycle_differs():
    draw = Draw(3, 20, 0.25)
    parts = [
        tuple(node for node in range(20) if draw.takes_part(node, cycle))
        for cycle in range(1, 2001)
    ]
    often = Counter(node for part in parts for node in part)
    assert all(abs(often[node] - 500) < 100 for node in range(20)), (
        "each node is sampled about equally often"
    )
    assert len(set(parts)) > 1800


def test_hubs_and_crashed_nodes_are_not_sampled():
    draw = Draw(3, 20, 0.25)
    draw.among(set(range(20)) - {4, 5, 6})
    for cycle in range(1, 50):
        part = {
            node
            for node in range(20)
            if node not in (1, 2) and draw.takes_part(node, cycle, (1, 2))
        }
        assert len(part) == 3 and not part & {4, 5, 6}, "a quarter of the 15 remaining clients"


def test_each_round_has_a_client_despite_crashes():
    """Newcomers are not sampled in their first cycle."""
    plan = (
        "faults.plan=[{cycle = 3, fraction = 0.6, spare_hubs = true}, "
        "{kind = 'churn', cycle = 4, last_cycle = 30, fraction = 0.3, spare_hubs = true}]"
    )
    run = simulate(
        *SMALL,
        "run.nodes=13",
        "run.cycles=30",
        "run.algorithm=federated",
        "rule.participation=0.1",
        plan,
    )
    assert [len(part) for part in senders(run)] == [1] * 30 and run.complaints == []
    replaced = np.diff(run.column("incarnation"), axis=0, prepend=0)
    assert replaced.any() and not any(
        replaced[cycle, node] for cycle, part in enumerate(senders(run)) for node in part
    )


# Averages.


@pytest.mark.parametrize(
    "more",
    [
        (),
        ("rule.weighting=samples",),
        ("learner.proximal=0.5",),
        ("rule.average=median",),
        ("rule.average=krum",),
    ],
    ids=str,
)
def test_federated_averages_the_models_of_the_sampled_clients(more):
    """Clients that were not sampled for some cycles also start from the global model."""
    run = simulate(
        *SMALL,
        "run.nodes=11",
        "run.cycles=6",
        "run.algorithm=federated",
        "rule.participation=0.5",
        *more,
    )
    counts, model = (
        np.array([run.learner.label_counts(node).sum() for node in range(11)]),
        run.learner.initial(0),
    )
    for cycle, part in enumerate(senders(run), 1):
        assert len(part) == 5
        models = [trained(run, cycle, node, model) for node in part]
        if "rule.average=median" in more:
            model = np.median(models, axis=0)
        elif "rule.average=krum" in more:
            model = run.config.chosen.average(models)
        else:
            model = np.average(
                np.array(models, np.float64),
                axis=0,
                weights=counts[part] if "rule.weighting=samples" in more else None,
            )
    assert (
        np.allclose(run.host.population.models(), [model] * 11, atol=1e-6)
        and run.complaints == []
        and run.host.end_of_cycle.audited
    )


def test_fedasync_includes_the_models_of_the_sampled_clients():
    run = simulate(
        *SMALL, "run.nodes=9", "run.cycles=5", "run.algorithm=fedasync", "rule.participation=0.3"
    )
    model = run.learner.initial(0)
    for cycle, part in enumerate(senders(run), 1):
        assert len(part) == 2
        sent = model
        for staleness, node in enumerate(part):
            alpha = 0.6 * (1 + staleness) ** -0.5
            model = (1 - alpha) * model + alpha * trained(run, cycle, node, sent)
    assert np.allclose(run.host.population.models(), [model] * 9, atol=1e-6)
    assert run.complaints == []


class NoParticipation:
    """A sampling in which no node takes part."""

    def takes_part(self, *_):
        return False


class FixedPeers:
    def peers(self):
        return (7, 8)


@pytest.mark.parametrize(
    "kind, settings", [(Gossip, GossipSettings(1)), (Epidemic, EpidemicSettings())]
)
def test_without_servers_a_node_that_is_not_sampled_only_averages_received_models(kind, settings):
    rule = kind(
        Setup(
            5,
            100,
            settings,
            FixedPeers(),
            np.array([2, 4], np.float32),
            random.Random(1),
            Mean(),
            draw=NoParticipation(),
        )
    )
    assert rule.begin(0, 1) == []
    rule.receive(1, [Message(MODEL, 7, 5, 1, 0, np.array([4, 8], np.float32))])
    assert rule.alarm(1) == [] and rule.model.tolist() == [3, 6] and rule.wake == NEVER


# Counts and times.


def test_messages_and_bytes_decrease_with_participation():
    """HEAL: C (n - h) s models to hubs, (n - h) s from hubs, and h (h - 1) between them."""
    given = (
        *SMALL,
        "run.nodes=60",
        "run.cycles=15",
        "elevator.hub_count=5",
        "rule.fanout=2",
        "rule.hub_exchange=p2p",
    )
    whole, run = simulate(*given), simulate(*given, "rule.participation=0.2")
    sent = run.of_kinds("messages_out", MODEL, MODEL_REQUEST, GLOBAL_MODEL, HUB_AVERAGE)[11:].sum(
        axis=1
    )
    assert sent.tolist() == [[2 * 11, 2 * 44, 2 * 55, 5 * 4]] * 4 and run.complaints == []
    assert MODEL_REQUEST not in whole.config.chosen.kinds, (
        "without participation there are no additional message kinds"
    )
    size, saved = (
        4 * run.learner.size,
        whole.column("bytes_out")[11:].sum() - run.column("bytes_out")[11:].sum(),
    )
    assert saved == 4 * 2 * 44 * size, "a request has no payload"


@pytest.mark.parametrize("algorithm, models", [("gossip", 5), ("epidemic", 50), ("ring", 10)])
def test_without_servers_only_sampled_nodes_send_models(algorithm, models):
    run = simulate(
        *SMALL,
        "run.nodes=20",
        "run.cycles=4",
        f"run.algorithm={algorithm}",
        "rule.participation=0.25",
    )
    assert (
        run.of_kinds("messages_out", MODEL).sum(axis=(1, 2)).tolist() == [models] * 4
        and run.complaints == []
    )
    assert (~np.isnan(run.column("train_loss"))).sum(axis=1).tolist() == [5] * 4


def test_a_server_waits_only_for_sampled_clients():
    """In simulated time a server waits only for clients that train."""
    clock = (
        "clock.kind=virtual",
        "clock.period_s=9",
        "clock.patience=1",
        "compute.profile=phones",
        "network.profile=uniform",
    )
    shards = "data.partition=iid"
    run = simulate(
        *SMALL,
        "run.nodes=11",
        "run.cycles=12",
        "run.algorithm=federated",
        "rule.participation=0.2",
        shards,
        *clock,
    )
    samples = run.config.chosen.learner.samples_of_job
    needs = {
        node: run.host._clock.work(node, samples(int(run.learner.label_counts(node).sum()))) / 1e6
        for node in range(1, 11)
    }
    for cycle, part in enumerate(senders(run)):
        assert len(part) == 2
        ends = run.rows[cycle].simulated["end_s"] - 9 * cycle
        assert ends[0] == pytest.approx(max(needs[node] for node in part) + 0.02, abs=0.001), (
            "the server waits only for the sampled clients and two latencies"
        )
        for node in range(1, 11):
            assert ends[node] == pytest.approx(needs[node] + 0.01 if node in part else 0, abs=0.001)
    assert max(needs.values()) > 2 * min(needs.values())


# Reproducibility.

CRASHES = (
    'faults.plan=[{cycle = 4, hubs = "one", point = "in_reduction"}, {cycle = 5, nodes = [6, 7], point = "after_send"}, '
    '{kind = "churn", cycle = 6, fraction = 0.3}, {kind = "byzantine", behaviour = "sign_flip", cycle = 2, last_cycle = 7, nodes = [3, 8]}]'
)
HARD = [
    *SMALL,
    "run.nodes=12",
    "run.cycles=9",
    "topology.view_size=5",
    "elevator.hub_count=3",
    "faults.loss_fraction=0.1",
    CRASHES,
]
TIMED = ["clock.kind=virtual", "network.profile=aws", "compute.profile=phones"]
RUNS = [
    *([*HARD, f"run.algorithm={name}", "rule.participation=0.4", *clock]
      for name, clock in covering(("heal", "federated", "gaia", "gossip", "epidemic", "fedasync", "fedbuff"), (TIMED, []))),
    [*HARD, "rule.participation=0.1", "rule.control_variates=true", "rule.weighting=samples"],
    [*HARD, "rule.participation=0.5", "rule.average=median", "rule.hub_exchange=p2p", "learner.optimizer=adam", "learner.kind=serial"],
]  # fmt: skip


@pytest.fixture(scope="module")
def alone() -> list[dict]:
    return [*map(bits, RUNS)]


@pytest.mark.mpi
@pytest.mark.parametrize(("flavour", "ranks"), [("openmpi", 3), ("mpich", 2)])
def test_the_same_bits_on_any_number_of_ranks(flavour, ranks, alone, tmp_path):
    assert_same_on_ranks(flavour, ranks, RUNS, alone, tmp_path)


@pytest.mark.parametrize("number", range(0, len(RUNS), 3))
def test_a_resumed_run_gives_the_same_bits(number, alone):
    assert_same(alone[number], bits(RUNS[number], stops=[1, 3, 5, 6]), str(RUNS[number]))


@pytest.mark.parametrize("name", ["heal", "federated", "gossip", "epidemic", "fedbuff"])
def test_simulated_time_without_durations_gives_the_models_of_lockstep(name):
    overrides = [
        *SMALL,
        "run.nodes=12",
        "run.cycles=6",
        f"run.algorithm={name}",
        "rule.participation=0.3",
    ]
    one, other = (
        simulate_config(Config.load(None, [*overrides, f"clock.kind={kind}"]).resolve(), False)
        for kind in ("lockstep", "virtual")
    )
    assert one.host.population.digests() == other.host.population.digests()


def test_a_run_in_real_time_can_be_replayed(tmp_path):
    given = [*SMALL, "run.nodes=8", "run.cycles=6", "clock.kind=realtime", "clock.period_s=0.15"]
    churn = "faults.plan=[{kind = 'churn', cycle = 3, fraction = 0.3}, {cycle = 4, fraction = 0.2}]"
    run = [*given, "rule.participation=0.4", "clock.slack_ms=4", churn]
    assert realtime_runs.complaints(execute(run, tmp_path / "run.h5")) == []


# Rejected options.


@pytest.mark.parametrize(
    "given, sentence",
    [
        (
            ["rule.participation=0"],
            "rule.participation = 0.0 is not allowed: more than 0.0 and at most 1.0",
        ),
        (
            ["rule.participation=1.5"],
            "rule.participation = 1.5 is not allowed: more than 0.0 and at most 1.0",
        ),
        (
            ["run.algorithm=adpsgd", "rule.participation=0.5"],
            "1.0 with rule.name = 'adpsgd', in which all nodes take part",
        ),
        (
            ["run.algorithm=elevator", "rule.participation=0.5"],
            "1.0 with rule.name = 'none', in which",
        ),
    ],
)
def test_an_invalid_participation_is_rejected_with_a_message(given, sentence):
    with pytest.raises(UsageError) as refused:
        Config.load(None, given).resolve()
    assert sentence in str(refused.value)
