"""The messages and deadlines of node 5 of heal-fast. Hubs 0 and 1 have half of the model each."""

from unittest import mock

import numpy as np
import pytest
from support.algorithms.actions import plain
from support.algorithms.fast_node import WAITS, fast_setup, label, receipt
from support.algorithms.heal_node import vector

from healmpi.algorithms.averaging import Counts
from healmpi.algorithms.heal_fast.exchange import Exchange
from healmpi.algorithms.heal_fast.notes import (
    FETCH,
    GLOBAL_SLICE,
    LACKING,
    NOTE,
    QUEUED,
    REQUEST,
    SLICE,
    UNPACK,
    Receipt,
    Stamp,
    receipt_in,
    with_receipt,
)
from healmpi.algorithms.heal_fast.probes import ECHO, NOTICE, PIECE, Probes
from healmpi.algorithms.heal_fast.rule import HealFast
from healmpi.messages import Message, values_in
from healmpi.node import NEVER, Train, Trained
from healmpi.node.lineage import Lineage
from healmpi.node.pace import Pace
from healmpi.overlay.roster.leader import Roster
from healmpi.overlay.roster.node import CONFIRMATION, PULSE, ROSTER

LEFT, RIGHT = SPANS = (0, 2), (2, 4)


def roster(*hubs):
    return Roster(4, 200, 1, 4, hubs, (1,) * len(hubs)).as_ids()


def answer(hub, version, values, mark=0, refused=0, span=None, is_move=False):
    """Return a list with a slice that was sent in tick 240."""
    ids = receipt(span or SPANS[hub], version, {5: mark})
    stamp = Stamp(refused, True, is_move, len(ids))
    payload = with_receipt(vector(*values), ids)
    return [Message(GLOBAL_SLICE, hub, 5, 1, 240, payload, stamp.as_number())]


def last_slice(exchange):
    """Return the receiver, values and receipt of the last message, and whether it ends a round."""
    message = exchange.outgoing[-1]
    assert message.kind == GLOBAL_SLICE
    is_average = Stamp.of(message.number).is_average
    return message.target, values_in(message).tolist(), receipt_in(message), is_average


def request(hub, span, version, tick=250):
    return Message(NOTE, 5, hub, 1, tick, (*span, version, 0), REQUEST)


class Client:
    """An exchange whose rosters the test names."""

    def __init__(self, joins=False, **settings):
        setup = fast_setup(**settings)._replace(joins=joins)
        self.overlay = setup.overlay
        self.exchange = Exchange(setup)
        self.exchange.waits = WAITS
        self.begin_cycle(0)
        self.follow(0, 1, tick=0)

    def begin_cycle(self, tick):
        """The overlay stays idle."""
        with mock.patch.object(self.overlay, "begin_cycle", return_value=[]):
            self.exchange.begin_cycle(tick, 1)
        self.sent()

    def follow(self, *hubs, tick=250):
        self.overlay.roster = roster(*hubs)
        assert self.exchange.has_new_roster(tick)
        self.exchange.take_roster(tick)
        return self.sent()

    def hear(self, messages):
        for message in messages:
            self.exchange.receive(250, message)
        return self.sent()

    def train(self):
        self.exchange.add(vector(4, 8, 12, 7))
        self.exchange.send(100, 0.25, deadline=900)
        return self.sent()

    def sent(self):
        messages = sorted(self.exchange.outgoing, key=lambda message: message.target)
        self.exchange.outgoing = []
        return plain(messages)


def test_a_round_ends_shortly_after_half_of_the_answers_or_with_all():
    client = Client()
    exchange = client.exchange
    change = exchange.outbox.last + 1
    assert client.train() == [
        Message(SLICE, 5, 0, 1, 100, [1, 2], label(LEFT, change)),
        Message(SLICE, 5, 1, 1, 100, [3, 7 / 4, 1 / 4], label(RIGHT, change)),
    ]
    assert exchange.wake == 900 and not exchange.send(110, 0.25, deadline=910)
    client.hear(answer(0, 2, [1, 2], change))
    assert (exchange.wake, exchange.awaited) == (280, {1})
    client.hear(answer(1, 2, [3, 4], change))
    exchange.settle(250)
    assert exchange.expected().tolist() == [1, 2, 3, 4]
    assert (exchange.wake, exchange.shared_at) == (NEVER, 100)
    assert (exchange.news.source, exchange.news.payload) == (1, None)


def test_a_refusal_is_an_answer_too():
    client = Client()
    client.train()
    client.hear(answer(0, 2, [1, 2], refused=client.exchange.outbox.last))
    assert (client.exchange.awaited, client.exchange.must_repeat) == ({1}, False)


def test_only_a_few_changes_are_under_way():
    client = Client()
    for _ in range(6):
        assert Message(*client.train()[0]).payload == [1, 2]
    assert [Message(*fields).payload for fields in client.train()] == [[6, 12], [18, 7 / 4, 1 / 4]]


def test_a_slice_that_is_old_foreign_too_short_or_an_unknown_move_is_not_taken():
    client = Client()
    client.hear(answer(0, 3, [1, 2]))
    assert client.hear(answer(0, 2, [9, 9])) == [request(0, LEFT, 1)]
    assert client.hear(answer(7, 4, [9, 9], span=LEFT) + answer(1, 4, [9])) == []
    assert client.hear(answer(7, 5, [9], span=LEFT, is_move=True)) == []
    assert client.hear(answer(0, 5, [9], is_move=True)) == [
        request(0, LEFT, 5)._replace(number=UNPACK)
    ]
    client.exchange.assemble()
    assert client.exchange.expected().tolist() == [1, 2, 30, 40]


@pytest.mark.parametrize(("tick", "hubs"), [(399, [1]), (400, [0, 1])])
def test_a_newcomer_repeats_requests_unless_slices_seem_to_be_queued(tick, hubs):
    client = Client(joins=True)
    client.hear([Message(NOTE, 0, 5, 1, 200, None, QUEUED)] * 2)
    client.exchange.request_lacking(tick)
    assert client.sent() == [request(hub, SPANS[hub], LACKING, tick) for hub in sorted(hubs * 3)]


@pytest.mark.parametrize(
    ("hubs", "awaited", "repeats", "wake"),
    [((0, 2), {0}, False, 900), ((1, 0), set(), True, NEVER)],
)
def test_a_round_is_repeated_if_most_of_its_slices_move(hubs, awaited, repeats, wake):
    client = Client()
    client.train()
    assert client.follow(*hubs) == []
    exchange = client.exchange
    assert (exchange.awaited, exchange.must_repeat, exchange.wake) == (awaited, repeats, wake)


def test_a_client_tells_a_new_hub_its_version_and_hands_over_only_a_newer_one():
    client = Client()
    client.hear(answer(1, 3, [3, 4], mark=8))
    assert client.follow(0, 2) == [request(2, RIGHT, 3)]
    for payload in (*RIGHT, 3, 0), (2, 5, 1, 0):
        assert client.hear([Message(NOTE, 2, 5, 1, 240, payload, FETCH)]) == []
    client.exchange.receive(250, Message(NOTE, 2, 5, 1, 240, (*RIGHT, 3, 1), FETCH))
    assert last_slice(client.exchange) == (2, [3, 4], receipt(RIGHT, 3, {5: 8}), False)


def test_a_new_hub_uses_early_messages_and_tells_a_copy_from_its_senders_own_slice():
    client = Client()
    exchange = client.exchange
    client.hear(
        [
            Message(NOTE, 0, 5, 1, 150, (*RIGHT, 3, 0), REQUEST),
            Message(SLICE, 0, 5, 1, 150, vector(1, 8 / 4, 1 / 4), label(RIGHT, 1)),
            Message(SLICE, 7, 5, 1, 149, vector(9, 9, 1), label(RIGHT, 1)),  # too old
        ]
    )
    client.begin_cycle(250)
    assert client.follow(0, 5) == [request(0, RIGHT, 1)._replace(number=FETCH)]
    client.hear(answer(0, 3, [1, 2]))
    client.follow(2, 5)
    client.hear(answer(0, 3, [3, 4], span=RIGHT))
    assert exchange.wake == 260
    exchange.settle(350)
    target, values, ids, is_average = last_slice(exchange)
    assert (target, values, Receipt.of(ids).version, is_average) == (0, [4, 5], 4, True)


def test_a_hub_announces_slices_only_to_a_newcomer_and_until_its_first_change():
    client = Client()
    exchange = client.exchange
    client.follow(0, 5, tick=0)
    exchange.settle(100)
    client.hear([Message(SLICE, 7, 5, 1, 150, vector(1, 2, 1 / 4), label(RIGHT, 1))])
    exchange.receive(250, Message(NOTE, 8, 5, 1, 240, (*RIGHT, LACKING, 0), REQUEST))
    exchange.settle(350)
    sent = [(target, kind) for kind, _, target, *_ in client.sent()]
    assert sent == [(7, GLOBAL_SLICE), *[(8, NOTE), (8, GLOBAL_SLICE)] * 2]
    exchange.receive(400, Message(SLICE, 8, 5, 1, 390, vector(1, 2, 1 / 4), label(RIGHT, 1)))
    exchange.settle(500)
    assert {kind for kind, *_ in client.sent()} == {GLOBAL_SLICE}


def test_an_outdated_node_serves_nothing():
    newcomer = Client(joins=True)
    newcomer.follow(0, 5)
    assert newcomer.exchange.wake == NEVER and newcomer.exchange.copy.is_outdated


@pytest.mark.parametrize(("values", "is_apart"), [([30, 40], False), ([30, 41], True)])
def test_a_node_with_a_model_of_its_own_takes_only_equal_slices_before_the_merge(values, is_apart):
    client = Client()
    client.exchange.copy.begin_again()
    client.hear(answer(0, 2, [10, 20]) + answer(1, 2, values))
    client.exchange.assemble()
    assert client.exchange.outbox.is_apart(RIGHT, client.exchange.copy) == is_apart
    assert client.exchange.expected().tolist() == [10, 20, 30, 40]


def test_a_node_counts_on_from_its_first_cycle_and_never_repeats_a_number():
    exchange = Exchange(fast_setup())
    exchange.begin_cycle(0, 7)
    exchange.add(vector(4, 8, 12, 7))
    exchange.outbox.seal(1.0, tick=5)
    exchange.lose()
    exchange.begin_cycle(10, 20)
    assert (exchange.outbox.last, exchange.outbox.uncounted) == (8, 0)


# When a node of a run trains and sends. Its leader, node 9, says that slices take 200 ticks.

PACE = Pace(hop=10, work=1000, lag=1100, asynchronous=True)
CONFIRMED = Message(ROSTER, 9, 5, 1, 0, CONFIRMATION, 0)
TRAINED = Trained(1000, vector(30, 40, 50, 7), 5)


def training(cycle=4, lineage=None, **settings):
    rule = HealFast(fast_setup(**settings)._replace(pace=PACE, lineage=lineage, samples=3))
    assert plain(rule.begin(0, cycle))[-1] == Train([10, 20, 30, 40])
    rule.receive(5, [CONFIRMED._replace(payload=roster(0, 1)), CONFIRMED])
    return rule


def trainings(actions):
    return [action.model.tolist() for action in actions if isinstance(action, Train)]


@pytest.mark.parametrize(
    ("cycle", "weighting", "share"),
    [(3, "hubs", 1 / 10), (4, "hubs", 1 / 4), (3, "samples", None), (4, "samples", 3 / 4)],
)
def test_shares_refer_to_all_nodes_until_the_leader_can_know_them(cycle, weighting, share):
    slices = training(cycle, weighting=weighting).trained(TRAINED)
    assert [message.payload[0] for message in slices] == ([20 * share] * 2 if share else [])


@pytest.mark.parametrize(
    ("settings", "wait", "grace"),
    [
        ({"longest_wait": 0.42}, 3 * 420 + 100, 110),
        ({"longest_wait": 0.41}, 2 * (2 * 1100 + 4 * 210), 110),
        ({"codec": "int8"}, 3 * 120 + 100, 35),
        ({"longest_wait": 0.0, "codec": "bf16"}, 2 * (2 * 1100 + 4 * 210), 60),
        ({"longest_wait": 0.0, "codec": "bf16", "exact_copies": False}, 2 * (1100 + 2 * 110), 60),
        ({"longest_wait": 0.0, "codec": "int4", "exact_copies": False}, 2 * (1100 + 2 * 47), 28),
    ],
)
def test_deadlines_follow_from_the_time_that_packed_slices_take(settings, wait, grace):
    rule = training(**settings)
    rule.trained(TRAINED)
    assert rule.wake == 1000 + wait
    rule.receive(1100, answer(0, 2, [1, 2]))
    assert rule.wake == 1100 + grace


def test_a_waiting_node_trains_when_the_answers_have_come():
    lineage = Lineage()
    rule = training(lineage=lineage)
    change = rule.end_training(TRAINED)[0].number >> 32
    assert trainings(rule.begin(1100, 5)) == []
    actions = rule.receive(1105, answer(0, 2, [1, 2], change) + answer(1, 2, [3, 4], change))
    assert trainings(actions) == [[1, 2, 3, 4]]
    assert (rule.updated_in, lineage.steps_kept, lineage.averaged_at) == (5, 5, 1105)


def test_a_measured_link_is_reported_at_once_and_gets_time_for_its_slices():
    rule = training()
    (pulse,) = rule.receive(50, [Message(ECHO, 9, 5, 4, 45, (1, 20)), CONFIRMED])
    assert (pulse.kind, pulse.tick, pulse.payload[1]) == (PULSE, 50, 4 * 20)
    rule.set_pace(PACE._replace(hop=15))
    rule.trained(TRAINED)
    assert rule.wake == 1080
    rule.receive(1080, answer(0, 2, [1, 2]))
    assert rule.wake == 1080 + 100 + 15


def test_a_training_that_diverges_is_counted_and_dropped():
    rule = training()
    counts = Counts()
    rule.average = rule.average.at(5, counts)
    assert rule.trained(Trained(1000, vector(np.nan, 0, 0, 0))) == []
    assert (counts.refused, rule.model.tolist()) == ({5: 1}, [10, 20, 30, 40])


@pytest.mark.parametrize(("tick", "trains"), [(4 * 1420, True), (4 * 1420 + 1, False)])
def test_a_node_that_was_away_for_over_four_rounds_must_fetch_the_model_first(tick, trains):
    rule = training()
    rule.begin_cycle(6)
    assert bool(trainings(rule.begin(tick, 6))) == trains
    rule.receive(tick, [CONFIRMED._replace(payload=roster(0, 1))])
    actions = rule.receive(tick, answer(0, 2, [1, 2]) + answer(1, 2, [3, 4]))
    assert trainings(actions) == ([] if trains else [[1, 2, 3, 4]])


# Measuring a link, with pieces of ten floats.


def test_probes_go_to_eight_peers_in_every_tenth_cycle_until_one_answers():
    probes = Probes(5, 640)
    notices = [Message(NOTICE, 5, peer, 3, 7) for peer in range(20, 28)]
    pieces = [Message(PIECE, 5, peer, 3, 7, [0] * 10, peer - 19) for peer in range(20, 28)]
    assert plain(probes.begin_cycle(7, 3, range(20, 30))) == notices + pieces
    assert probes.begin_cycle(8, 12, range(20, 30)) == []
    assert len(probes.begin_cycle(9, 13, range(20, 30))) == 16
    for echo in (4, 4), (5, 15), (6, 24), (7, 35):
        probes.handle(10, Message(ECHO, 20, 5, 13, 9, echo))
    assert probes.begin_cycle(11, 30, range(20, 30)) == []
    assert probes.cost == 3 * 64, "the best of the last three"


def test_a_downlink_counts_after_four_arrivals_by_their_shortest_gap():
    probes = Probes(5, 640)
    probes.up = 100
    for tick, floats in (1, 10), (41, 20), (42, 4), (71, 5):
        probes.arrived(tick, floats)
    assert probes.cost == 100
    probes.arrived(101, 10)
    assert probes.cost == 2 * 640
