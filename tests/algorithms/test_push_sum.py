"""Push-sum finds the exact mean on a directed graph, also with loss, delays and crashes."""

import numpy as np
import pytest
from support.runs.simulate import bits, simulate

from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.push_sum import INQUIRY, ONE, PushSum
from healmpi.messages import MODEL, Message
from healmpi.node import Setup, Trained
from healmpi.overlay.static import Graph, Static

NODES = 6
SMALL = ["data.dataset=synthetic", "data.samples=60", "data.features=3", "model.name=logistic"]
# Steps of this size change no float32 weight, so nodes only average.
STILL = [
    *SMALL, f"run.nodes={NODES}", "model.initial=independent", "learner.optimizer=sgd",
    "learner.learning_rate=1e-30", "results.audit=on", "evaluation.every=0",
]  # fmt: skip
LOPSIDED = ["topology.factory=test_push_sum:Lopsided", "rule.name=push-sum"]


class Lopsided(Graph):
    """A one-way ring with a shortcut from every other node, and many links to node 0."""

    def links(self, node):
        ahead = {(node + 1) % self.nodes, (node + 2 - node % 2) % self.nodes, 0}
        return tuple(sorted(ahead - {node}))


def error(*options: str) -> float:
    """Return the largest distance of a final weight from the mean of the initial models."""
    run = simulate(*STILL, *options)
    assert run.complaints == []
    first = np.array([run.learner.initial(node) for node in range(NODES)], np.float64)
    assert first.std(axis=0).min() > 0.05
    return max(np.abs(node.model - first.mean(axis=0)).max() for node in run.nodes.values())


def test_it_finds_the_mean_where_equal_weights_miss_it():
    assert error(*LOPSIDED, "run.cycles=50") < 1e-6
    assert error(LOPSIDED[0], "rule.name=epidemic", "run.cycles=50") > 0.05


def test_it_follows_the_published_equations():
    run = simulate(*STILL, *LOPSIDED, "run.cycles=3")
    shares = np.eye(NODES)
    for node in range(NODES):
        shares[list(run.nodes[node].view), node] = 1
    power = np.linalg.matrix_power(shares / shares.sum(axis=0), 3)
    x, w = power @ [run.learner.initial(node) for node in range(NODES)], power.sum(axis=1)
    found = [node.model for node in run.nodes.values()]
    np.testing.assert_allclose(found, x / w[:, None], atol=1e-5)


@pytest.mark.parametrize("graph", [LOPSIDED, ["run.algorithm=sgp"]])
@pytest.mark.parametrize(
    "fault",
    [
        'faults.plan=[{kind="loss", cycle=1, last_cycle=100, fraction=0.15}]',
        'faults.plan=[{kind="partition", cycle=1, last_cycle=20}]',
        "clock.kind=virtual network.profile=aws network.loss=0.1 clock.phases=random",
        "clock.kind=virtual network.profile=phones network.model_mb=1 clock.period_s=1",
    ],
)
def test_the_mean_stays_exact_if_messages_are_lost_or_late(graph, fault):
    options = [fault] if fault.startswith("faults") else fault.split()
    assert error(*graph, *options, "run.cycles=100") < 2e-6


def test_survivors_keep_their_weight_and_find_their_own_mean():
    crash = "faults.crash_cycle=1", "faults.crash_nodes=[3]"
    run = simulate(*STILL, "run.algorithm=sgp", *crash, "run.cycles=70")
    live = [0, 1, 2, 4, 5]
    mean = np.mean([run.learner.initial(node) for node in live], axis=0)
    assert sum(run.nodes[node].rule.weight for node in live) == len(live) * ONE
    assert max(np.abs(run.nodes[node].model - mean).max() for node in live) < 1e-6


@pytest.mark.parametrize(("weight", "factor"), [(2.0, 0.5), (0.5, 2.0), (0.01, 4.0)])
def test_a_step_is_divided_by_the_weight_but_buffers_are_not(weight, factor):
    rule = PushSum(
        Setup(0, 2, None, Static(0, [1]), np.ones(2, np.float32), None, Mean(), buffers=1)
    )
    rule.weight = round(weight * ONE)
    rule.begin(0, 1)
    (sent,) = rule.trained(Trained(0, np.zeros(2, np.float32)))
    assert sent.payload.tolist() == [1 - factor, 0]


def test_a_parcel_that_was_reported_missing_is_not_taken_later():
    sender, receiver = (
        PushSum(Setup(node, 2, None, Static(node, peers), np.ones(1, np.float32), None, Mean()))
        for node, peers in enumerate(([1], []))
    )
    sent: list[Message] = []
    for cycle in (1, 2):
        sender.begin(3 * cycle, cycle)
        sent += sender.trained(Trained(3 * cycle, sender.model))
    parcel, inquiry = sent
    assert parcel.kind == MODEL
    sender.receive(9, receiver.receive(7, [inquiry]) + receiver.receive(8, [parcel]))
    assert sender.weight == receiver.weight == ONE

    # The sender has learnt to wait longer: two ticks after the next parcel it does not ask yet.
    for tick, kinds in ((10, [MODEL]), (12, []), (13, [INQUIRY])):
        sender.begin(tick, tick)
        assert [one.kind for one in sender.trained(Trained(tick, sender.model))] == kinds


@pytest.mark.parametrize("clock", ["clock.kind=lockstep", "clock.kind=virtual network.profile=aws"])
def test_a_resumed_run_has_the_same_bits(clock):
    loss = 'faults.plan=[{kind="loss", cycle=1, last_cycle=8, fraction=0.3}]'
    options = [*SMALL, "run.algorithm=sgp", "run.nodes=6", "run.cycles=8", loss, *clock.split()]
    np.testing.assert_equal(bits(options, stops=(2, 5)), bits(options))
