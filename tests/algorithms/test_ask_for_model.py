"""The messages with which a node that has lost its state gets a model."""

import random

import numpy as np
import pytest
from support.algorithms.actions import plain
from support.algorithms.heal_node import ME, FixedHubs, vector

from healmpi.algorithms.ask_for_model import FETCH, HANDOVER, OFFER, RESTARTED, Asker, AskingNode
from healmpi.algorithms.asynchronous_server import FedAsync, FedAsyncSettings
from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.heal.roles import GLOBAL_MODEL
from healmpi.messages import MODEL, Message
from healmpi.node import CycleStarted, Setup, Step, Train
from healmpi.node.pace import Pace

PACE = Pace(hop=10, model_hop=30, lag=200, asynchronous=True)


def asking(server=0, pace=PACE):
    overlay = FixedHubs(server)
    overlay.view = (1, ME, 0)
    setup = Setup(ME, 9, FedAsyncSettings(0.5), overlay, vector(1, 2), random.Random(1), Mean())
    node = AskingNode(ME, overlay, FedAsync(setup), Pace(), Asker(setup))
    node.set_pace(pace)
    requests = [Message(RESTARTED, ME, peer, 9, 100) for peer in (0, 1)]
    assert node.handle(CycleStarted(100, 9)) == requests
    assert node.wake == 120
    return node


def hear(node, tick, kind, source, payload=None, number=0):
    return plain(node.receive(tick, [Message(kind, source, ME, 9, tick - 1, payload, number)]))


def test_a_node_fetches_the_most_recent_model_trains_it_and_offers_it_to_others():
    node = asking()
    assert hear(node, 105, OFFER, 0, number=3) == []
    assert hear(node, 110, OFFER, 1, number=8) == [Message(FETCH, ME, 1, 9, 110)]
    assert hear(node, 115, HANDOVER, 1, vector(np.nan, 4)) == []
    assert AskingNode.was_asking(node.state())
    assert hear(node, 130, HANDOVER, 1, vector(3, 4), 17) == [Train([3, 4])]
    assert not AskingNode.was_asking(node.state()) and node.rule.pace == PACE
    assert hear(node, 140, RESTARTED, 2) == [Message(OFFER, ME, 2, 9, 140, None, 8)]
    assert hear(node, 150, FETCH, 2) == [Message(HANDOVER, ME, 2, 9, 150, [3, 4], 17)]
    assert hear(node, 160, OFFER, 2) == []


@pytest.mark.parametrize(
    ("more", "wait"), [({}, 60), ({"scatter": 40}, 80), ({"handover": 90}, 90)]
)
def test_a_silent_node_delays_the_fetch_only_until_the_deadline(more, wait):
    node = asking(pace=PACE._replace(**more))
    hear(node, 105, OFFER, 0)
    assert node.handle(Step(120, ())) == [Message(FETCH, ME, 0, 9, 120)]
    assert node.wake == 120 + wait
    assert node.handle(Step(node.wake, ())) == [] and node.is_idle


def test_a_server_answers_the_models_that_came_while_it_asked():
    node = asking(server=ME)
    assert hear(node, 105, MODEL, 2, vector(5, 8), 17) == []
    answers = hear(node, 110, HANDOVER, 1, vector(3, 4), 17)
    assert answers == [Message(GLOBAL_MODEL, ME, 2, 9, 110, [4, 6], 18)]


def test_after_five_rounds_without_an_offer_a_node_trains_its_initial_model():
    node = asking()
    for cycle in range(10, 14):
        assert node.handle(Step(node.wake, ())) == []
        assert len(node.handle(CycleStarted(100 * cycle, cycle))) == 2
    assert plain(node.handle(Step(node.wake, ()))) == [Train([1, 2])]
    assert hear(node, 2000, RESTARTED, 2) == [Message(OFFER, ME, 2, 9, 2000, None, 0)]
