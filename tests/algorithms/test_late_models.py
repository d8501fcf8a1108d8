"""Hubs do not wait for late models, and clients train on and take over late answers."""

import random

from support.algorithms.star_of_nodes import SPAMBASE, Star, message, vector
from support.runs.simulate import simulate

from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.heal.exchange import HUB_AVERAGE, HubExchange
from healmpi.algorithms.heal.roles import GLOBAL_MODEL
from healmpi.algorithms.heal.rule import Heal
from healmpi.algorithms.heal.settings import HealSettings
from healmpi.messages import MODEL, Message
from healmpi.node import NEVER, Setup, Train, Trained
from healmpi.node.pace import Pace
from healmpi.results.schema import GROUP_OUTCOMES
from healmpi.state import in_motion


def test_a_hub_stops_collecting_when_as_many_models_have_arrived_as_in_the_previous_round():
    pace = Pace(hop=10, model_hop=20, gather=100, scatter=200, work=50, lag=500, asynchronous=True)
    for quorum, share in ((1.0, 5), (0.6, 3)):
        hub = Heal(
            Setup(
                0,
                6,
                HealSettings(1, group_attempts=1, quorum=quorum),
                Star(0),
                vector(2, 4),
                random.Random(1),
                Mean(),
                1,
                0.0,
                pace,
            )
        )
        assert hub.begin(0, 1) == [] and hub.wake == 150, (
            "the deadline includes the slowest clients"
        )
        for client in range(1, share):
            assert hub.receive(30 + client, [message(MODEL, client, client, 0)]) == []
        answers = [
            one
            for one in hub.receive(60, [message(MODEL, share, share, 0)])
            if isinstance(one, Message)
        ]
        assert [one.target for one in answers] == list(range(1, share + 1)), (
            "it has received enough models"
        )
        assert hub.receive(70, [message(MODEL, 5, 1, 1)]) == [], (
            "later models count in the next round"
        )
        hub.begin(1000, 2)
        answered = [one.target for client in range(1, share + 1) for one in hub.receive(1010, [message(MODEL, client, 1, 1, cycle=2)])
                    if isinstance(one, Message)]  # fmt: skip
        assert 5 in answered


TIMED = Pace(
    hop=10, model_hop=20, gather=100, scatter=200, work=50, lag=500, asynchronous=True, start_lag=40
)


def client(*hubs: int, **more) -> Heal:
    """A client that trains on, in its first round, after it has trained."""
    overlay = type("Hubs", (Star,), {"hubs": lambda self: hubs})(5)
    settings = HealSettings(1, group_attempts=1, trains_on=True, **more)
    found = Heal(
        Setup(5, 6, settings, overlay, vector(2, 4), random.Random(1), Mean(), 1, 0.5, TIMED)
    )
    found.begin(0, 1)
    found.trained(Trained(50, vector(3, 3), 1))
    return found


def test_a_client_without_an_answer_trains_on_with_its_own_model():
    one = client(0)
    assert one.wake == 580, "answers usually arrive within `apart`, from nodes that begin later"
    assert one.alarm(580) == [] and one.wake == NEVER
    (train,) = one.begin(1000, 2)
    assert isinstance(train, Train) and train.model.tolist() == [3, 3]


def test_a_late_answer_between_two_rounds_is_taken_over():
    one = client(0)
    one.alarm(580)
    one.receive(600, [message(GLOBAL_MODEL, 0, 7, 8)])
    assert one.model.tolist() == [7, 8] and one.updated_in == 1
    one.receive(610, [message(GLOBAL_MODEL, 0, 1, 1)])
    assert one.model.tolist() == [7, 8], "there is one answer to a model"


def test_what_a_client_learns_while_a_late_answer_arrives_is_added_to_the_answer():
    one = client(0)
    one.alarm(580)
    one.begin(1000, 2)
    one.receive(1010, [message(GLOBAL_MODEL, 0, 7, 8)])
    (sent,) = one.trained(Trained(1050, vector(4, 1)))
    assert sent.payload.tolist() == one.model.tolist() == [7 + 4 - 3, 8 + 1 - 3]


def test_a_late_answer_to_a_training_whose_end_was_missed_is_not_used_later():
    one = client(0)
    one.alarm(580)
    one.begin(1000, 2)
    one.receive(1010, [message(GLOBAL_MODEL, 0, 7, 8)])
    one.begin(2000, 3)  # the node was away when its training ended
    (sent,) = one.trained(Trained(2050, vector(4, 1)))
    assert sent.payload.tolist() == one.model.tolist() == [4, 1]


def test_scaffold_resumes_while_a_client_waits_for_an_answer():
    one, resumed = client(0, control_variates=True), client(0, control_variates=True)
    resumed.begin(0, 1)
    with in_motion():
        resumed.restore(one.state())
    resumed.alarm(580)
    assert resumed._variant.variates.correction() is None, "it has sent a model and got no answer"


def test_a_client_forgets_the_outer_momentum_with_a_late_answer_too():
    one = client(0, outer="momentum", outer_memory="hubs", outer_rate=1.0)
    one._variant.outer.take(vector(2, 4))
    one.alarm(580)
    one.receive(600, [message(GLOBAL_MODEL, 0, 7, 8)])
    assert one._variant.outer.step(vector(7, 8)).tolist() == [7, 8]


def test_the_buffers_of_a_model_are_not_added_to_a_late_answer():
    one = client(0)
    one._as_client._buffers = 1
    one.alarm(580)
    one.begin(1000, 2)
    one.receive(1010, [message(GLOBAL_MODEL, 0, 7, 8)])
    one.trained(Trained(1050, vector(4, 1)))
    assert one.model.tolist() == [8, 1]


def test_scaffold_corrects_gradients_again_after_a_late_answer():
    one = client(0, control_variates=True)
    one.alarm(580)
    (train,) = one.begin(1000, 2)
    assert train.correction is None
    one.receive(1010, [message(GLOBAL_MODEL, 0, 7, 8, 1, 1)])
    one.trained(Trained(1050, vector(4, 1), 1))
    assert one.model.tolist() == [8, 6] and one._variant.variates.common.tolist() == [1, 1]


def test_a_hub_does_not_wait_for_others_that_must_have_been_ready_before():
    for trains_on, waits in ((False, 3 * 10 + 2 * 20 + 500), (True, 3 * 10 + 2 * 20 + 0)):
        overlay = type("Hubs", (Star,), {"hubs": lambda self: (0, 1), "is_hub": lambda self: True})
        settings = HealSettings(1, group_attempts=2, trains_on=trains_on)
        hub = Heal(
            Setup(1, 6, settings, overlay(1), vector(2, 4), random.Random(1), Mean(), pace=TIMED)
        )
        hub.begin(0, 1)
        closed = hub.wake
        hub.alarm(closed)
        second = hub.wake
        hub.alarm(second)  # the coordinator has sent no proposal
        assert hub.wake - second <= waits


def test_with_a_twentieth_of_the_messages_lost_nine_of_ten_trainings_count():
    found = simulate(
        *SPAMBASE, "run.algorithm=heal+", "run.nodes=10", "run.cycles=20", "clock.kind=virtual",
        "clock.period_s=60", "network.profile=aws", "network.model_mb=3", "compute.sample_ms=60",
        "compute.profile=uniform", "faults.loss_fraction=0.05", "rule.quorum=0",
    )  # fmt: skip
    assert found.column("trained").all(), "no node sits out a cycle"
    abandoned = GROUP_OUTCOMES.index("abandoned")
    counted = sum(group.weight for group in found.groups if group.outcome != abandoned)
    assert counted >= 0.9 * 10 * 20


def test_a_waiting_hub_does_not_mistake_an_old_average_for_the_new_one():
    overlay = type("Hubs", (Star,), {"hubs": lambda self: (0, 1)})(0)
    exchange = HubExchange(0, 6, overlay, Mean(), Pace(scatter=10, lag=5, asynchronous=True))
    exchange.begin(0, 1, vector(2, 4), 1, 2)
    exchange.alarm(15)
    exchange.keep(16, [message(HUB_AVERAGE, 1, 8, 8, number=1)], True)
    exchange.begin(100, 2, vector(2, 4), 1, 2)
    assert not exchange.ended
    exchange.receive(105, [message(HUB_AVERAGE, 1, 4, 0, number=1, cycle=2)])
    assert exchange.ended and exchange.result.tolist() == [3, 2]
