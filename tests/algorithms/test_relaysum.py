"""RelaySGD averages all models with equal weights, each delayed by its distance in the tree."""

import random

import networkx
import numpy as np
import pytest
from support.runs import drawn
from support.runs.simulate import simulate

from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.relaysum import RelaySum, RelaySumSettings
from healmpi.config.configuration import Config
from healmpi.messages import HEADER_BYTES, MODEL, Message
from healmpi.node import NEVER, CycleStarted, Node, Setup, Step, Trained
from healmpi.node.pace import LOCKSTEP, Pace
from healmpi.overlay.double_tree import DoubleTree
from healmpi.overlay.topology import Start
from healmpi.settings import UsageError

SIZE = 5
HALVES = slice(0, 2), slice(2, SIZE)


def nodes_of(count: int, missing: str = "own", pace: Pace = LOCKSTEP) -> list[Node]:
    found, settings, zeros = [], RelaySumSettings(missing), np.zeros(SIZE, np.float32)
    for node in range(count):
        overlay = DoubleTree(None, count, 0).overlay(Start(node, range(count), 1, random))
        rule = RelaySum(Setup(node, count, settings, overlay, zeros, random, Mean(), pace=pace))
        found.append(Node(node, overlay, rule, pace))
    return found


def trees_of(count: int) -> list[networkx.Graph]:
    tree = networkx.full_rary_tree(2, count)
    return [tree, networkx.relabel_nodes(tree, lambda node: count - 1 - node)]


def check(count: int, missing: str, is_lost=lambda source, target, cycle: False) -> None:
    """Compare with the definition: a model crosses one link in each cycle, unless it is lost."""
    cycles = 2 * count.bit_length() + 1
    trained = np.random.default_rng(count).normal(size=(cycles, count, SIZE)).astype(np.float32)
    nodes = nodes_of(count, missing)
    paths = [dict(networkx.all_pairs_shortest_path(tree)) for tree in trees_of(count)]
    for now in range(cycles):
        before, sent = [node.model for node in nodes], []
        for node in nodes:
            node.handle(CycleStarted(2 * now, now))
            sent += node.handle(Trained(2 * now, trained[now, node.id]))
        sent = [one for one in sent if not is_lost(one.source, one.target, now)]
        expected = np.zeros((count, SIZE))
        for node in nodes:
            node.handle(Step(2 * now + 1, [one for one in sent if one.target == node.id]))
            for half, of_tree in zip(HALVES, paths, strict=True):
                arrived = [
                    trained[now - max(0, len(path) - 2), origin, half]
                    for origin, path in of_tree[node.id].items()
                    if len(path) - 2 <= now
                    and not any(
                        is_lost(path[ago + 1], path[ago], now - ago) for ago in range(len(path) - 1)
                    )
                ]
                stand_ins = [before[node.id][half]] * (count - len(arrived)) * (missing == "own")
                expected[node.id, half] = np.mean(arrived + stand_ins, axis=0)
        np.testing.assert_allclose([node.model for node in nodes], expected, atol=1e-6)


@pytest.mark.parametrize("missing", ["own", "omitted"])
@pytest.mark.parametrize("count", [*range(2, 10), 15, 16, 33])
def test_all_models_count_equally_after_their_delay(count, missing):
    check(count, missing)


@pytest.mark.parametrize("missing", ["own", "omitted"])
def test_models_behind_a_lost_message_or_a_crashed_node_are_missing(missing):
    check(13, missing, lambda source, target, cycle: (3 * source + target + cycle) % 5 == 0)
    check(13, missing, lambda source, target, cycle: 1 in (source, target) and cycle > 2)


def test_a_node_waits_for_its_neighbours_and_uses_a_late_message_in_the_next_round():
    node = nodes_of(2, "omitted", Pace(hop=10, model_hop=15, work=100, asynchronous=True))[0]

    def train(cycle: int) -> None:
        node.handle(CycleStarted(1000 * cycle, cycle))
        node.handle(Trained(1000 * cycle + 50, np.zeros(SIZE, np.float32)))

    def arrives(tick: int, cycle: int, number: int, value: float) -> None:
        half = np.full(3, value, np.float32)
        node.handle(Step(tick, [Message(MODEL, 1, 0, cycle, tick - 9, half, number)]))

    train(1)
    arrives(1060, 1, 1, 2.0)
    assert node.wake == 1000 + 100 + 10 + 2 * 5
    node.handle(Step(node.wake, []))
    assert node.model.tolist() == [1, 1, 0, 0, 0]
    arrives(1500, 1, -1, 4.0)
    train(2)
    arrives(2060, 3, 1, 6.0)
    node.handle(Step(node.wake, []))
    assert node.model.tolist() == [0, 0, 2, 2, 2], "the late half counts, the early one not yet"
    train(3)
    arrives(3060, 3, -(10**9), 8.0)
    assert node.wake == NEVER
    assert node.model.tolist() == [3, 3, 4, 4, 4], "a neighbour cannot claim more models than exist"


def test_a_model_with_nan_is_neither_averaged_nor_relayed():
    node = nodes_of(3, "omitted")[0]
    for cycle in (1, 2):
        node.handle(CycleStarted(2 * cycle, cycle))
        sent = node.handle(Trained(2 * cycle, np.ones(SIZE, np.float32)))
        bad = Message(MODEL, 1, 0, cycle, 2 * cycle, np.full(3, np.nan, np.float32), 1)
        node.handle(Step(2 * cycle + 1, [bad]))
        assert (node.model == 1).all() and [one.number for one in sent] == [1, 1, -1]


def test_no_node_sends_more_than_two_models():
    run = simulate(*drawn.TINY, "run.algorithm=relaysum", "run.nodes=20", "run.cycles=2")
    messages = run.of_kinds("messages_out", MODEL)
    assert messages.max() == 4 and (messages.sum(axis=1) == 4 * 19).all()
    half = HEADER_BYTES + 4 * ((run.learner.size + 1) // 2)
    assert (run.of_kinds("bytes_out", MODEL) == messages * half).all()


def test_a_topology_without_trees_is_rejected():
    given = "run.algorithm=custom", "topology.name=ring", "rule.name=relaysum"
    with pytest.raises(UsageError, match="choose one of double-tree"):
        Config.load(None, given).resolve()


def test_a_node_that_has_trained_past_its_deadline_averages_in_the_next_tick():
    node, _ = nodes_of(2)
    node.handle(CycleStarted(0, 0))
    node.handle(Trained(50, np.ones(SIZE, np.float32)))
    assert node.rule.wake == 51
