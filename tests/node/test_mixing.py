"""One node of a MixingRule: what it sends, whom it waits for, its weights and its neighbours."""

import random

import numpy as np
import pytest

from healmpi.algorithms.averages.mean import Mean
from healmpi.node import NEVER, MixingRule, Overlay, PerNeighbour, Setup, Trained, weights
from healmpi.node.pace import LOCKSTEP, Pace

TIMED = Pace(hop=10, model_hop=15, work=100, lag=7, asynchronous=True)


class Knows(Overlay):
    def __init__(self, *view: int):
        self.view = view


class Notes(MixingRule):
    """Sends `content` or its model, and notes what it gets."""

    content = None

    def __init__(self, setup):
        super().__init__(setup)
        self.calls = []
        self.counts = PerNeighbour(0)

    def send(self):
        return self.model if self.content is None else self.content

    def late(self, neighbour, content):
        self.calls.append(("late", neighbour))

    def mix(self, received):
        self.calls.append(("mix", *received))
        self.got = received
        self.shares = self.weights
        for neighbour in received:
            self.counts[neighbour] += 1
        return self.model


def node(number: int, *view: int, pace: Pace = LOCKSTEP, first_cycle: int = 1) -> Notes:
    model = np.full(4, number, np.float32)
    given = number, 9, None, Knows(*view), model, random.Random(1), Mean()
    return Notes(Setup(*given, pace=pace, first_cycle=first_cycle))


def sends(rule: Notes, cycle: int) -> list:
    """Begin a round and end its training. Returns the messages."""
    rule.begin(1000 * cycle, cycle)
    return rule.trained(Trained(1000 * cycle, rule.model, 1))


def for_node_0(cycle: int, *senders: Notes) -> list:
    return [one for sender in senders for one in sends(sender, cycle) if one.target == 0]


def play(rule: Notes, cycle: int, *senders: Notes) -> None:
    """Run a round of node 0 in lockstep."""
    sends(rule, cycle)
    rule.receive(1000 * cycle + 1, for_node_0(cycle, *senders))
    rule.alarm(1000 * cycle + 1)


CONTENTS = [
    np.float32([1.5, -2]),
    np.int8([-128, 5, 127]),
    0.1,
    (),
    (np.float32([7]),),
    (np.array([True, False, True]), -(2**63), np.float32([]), np.int64([2**40, -1]), 1e300),
    (np.uint16([65535]), np.float32([1, 2]), np.int32([-1, 0x7F800001]), np.float32([3, 4])[::-1]),
]


@pytest.mark.parametrize("content", CONTENTS, ids=range(len(CONTENTS)))
def test_a_neighbour_gets_exactly_what_was_sent(content):
    sender = node(1, 0)
    sender.content = content
    receiver = node(0, 1)
    play(receiver, 1, sender)
    assert repr(receiver.got) == repr({1: content})


def test_a_rule_can_go_on_changing_an_array_that_it_has_sent():
    sender = node(1, 0)
    sender.content = np.float32([1, 2])
    (message,) = sends(sender, 1)
    sender.content *= 2
    assert message.payload.tolist() == [1, 2]


def test_a_message_with_nan_is_dropped():
    broken = node(1, 0)
    broken.content = np.int32([1]), np.float32([np.nan])
    receiver = node(0, 1, 2)
    play(receiver, 1, broken, node(2, 0))
    assert receiver.calls == [("mix", 2)]


def test_a_weight_follows_the_larger_degree_and_a_missing_one_stays_with_the_node():
    receiver = node(0, 1, 2, 3)
    play(receiver, 1, node(1, 0), node(2, 0, 4, 5, 6, 7))
    assert receiver.shares == pytest.approx({0: 1 - 1 / 4 - 1 / 6, 1: 1 / 4, 2: 1 / 6})


def test_a_node_keeps_a_weight_if_more_nodes_send_to_it_than_it_knows():
    receiver = node(0, 1)
    play(receiver, 1, node(1, 0), node(2, 0), node(3, 0))
    assert receiver.shares == dict.fromkeys(range(4), 0.25)


def test_the_weights_of_many_different_degrees_are_exact_in_float32():
    degrees = {0: 60} | {other: 60 + other for other in range(1, 61)}
    whole = weights.metropolis_hastings(0, degrees)
    assert sum(whole.values()) == 2**24
    assert whole[40] / 2**24 == pytest.approx(1 / 101, rel=1e-5)


def test_the_mean_of_tuples_is_a_tuple():
    receiver = node(0, 1)
    play(receiver, 1, node(1, 0, 2, 3))
    vector, number = receiver.mean({1: (np.float32([4]), 8)}, own=(np.float32([0]), 4.0))
    assert vector.tolist() == [1] and number == 5


def test_the_state_of_a_neighbour_begins_again_with_its_successor():
    receiver = node(0, 1, 2)
    for cycle in (1, 2):
        play(receiver, cycle, node(1, 0), node(2, 0))
    for cycle in (3, 4, 5):
        play(receiver, cycle, node(1, 0), node(2, 0, first_cycle=3))
    assert receiver.counts.items() == [(1, 5), (2, 3)]


def test_each_neighbour_has_its_own_copy_of_the_initial_value():
    table = PerNeighbour(np.zeros(1))
    table[5] += 1
    assert table[2] == 0 and list(table) == [2, 5] and 3 not in table and len(table) == 2


def test_each_message_goes_either_to_mix_or_to_late_and_never_during_a_training():
    receiver = node(0, 1, 2, pace=TIMED)
    first = for_node_0(1, node(1, 0), node(2, 0))
    second = for_node_0(2, node(1, 0), node(2, 0))
    sends(receiver, 1)
    receiver.receive(1050, [first[0], second[0]])
    assert receiver.wake == 1000 + 7 + 100 + 10 + 2 * 5
    receiver.alarm(receiver.wake)
    receiver.begin(2000, 2)
    receiver.receive(2010, [first[1]])
    assert receiver.calls == [("mix", 1)]
    receiver.trained(Trained(2050, receiver.model, 1))
    assert receiver.calls == [("mix", 1), ("late", 2), ("mix", 1)]


@pytest.mark.parametrize(("view", "waits"), [((1, 2), False), ((1, 3), True)])
def test_a_node_waits_for_new_neighbours_but_not_for_silent_ones(view, waits):
    receiver = node(0, 1, 2, pace=TIMED)
    play(receiver, 1, node(1, 0))
    receiver.overlay.view = view
    sends(receiver, 2)
    receiver.receive(2050, for_node_0(2, node(1, 0)))
    assert (receiver.wake != NEVER) == waits
