"""The round of a HEAL client (arXiv 2605.27475), as events and actions."""

import pytest
from support.algorithms.heal_node import ME, message, rule, vector

from healmpi.algorithms.heal.agreement import (
    ATTEMPT_TICKS,
)
from healmpi.algorithms.heal.roles import GLOBAL_MODEL, Phase
from healmpi.algorithms.heal.rule import MOST_REQUESTS, Heal
from healmpi.algorithms.heal.settings import HealSettings
from healmpi.algorithms.participation import MODEL_REQUEST
from healmpi.messages import MODEL
from healmpi.node import (
    Train,
    Trained,
)


def test_a_client_trains_and_sends_its_model_to_s_of_its_hubs():
    heal = rule(7, 8, 9, fanout=2)
    (train,) = heal.begin(0, 1)
    assert isinstance(train, Train) and train.model is heal.model
    trained = vector(3, 3)
    sent = heal.trained(Trained(0, trained))
    assert {one.kind for one in sent} == {MODEL} and len({one.target for one in sent}) == 2
    assert {one.target for one in sent} <= {7, 8, 9} and all(one.payload is trained for one in sent)


def test_clients_send_their_models_to_confirmed_hubs():
    heal = rule(7, 8, 9)
    heal.overlay.confirmed_hubs = lambda: (8,)
    for cycle in range(1, 9):
        heal.begin(0, cycle)
        assert [one.target for one in heal.trained(Trained(0, vector(3, 3)))] == [8]


def test_clients_choose_each_hub_equally_often():
    heal = rule(7, 8, 9)
    targets = []
    for cycle in range(300):
        heal.begin(0, cycle)
        targets += [one.target for one in heal.trained(Trained(0, vector(0, 0)))]
    assert all(70 <= targets.count(hub) <= 130 for hub in (7, 8, 9))


def test_the_new_model_is_the_plain_average_of_the_answers():
    heal = rule(7, 8, fanout=2)
    heal.begin(0, 1)
    heal.trained(Trained(0, vector(9, 9)))
    heal.receive(
        9, [message(GLOBAL_MODEL, 7, vector(1, 2)), message(GLOBAL_MODEL, 8, vector(3, 6))]
    )
    assert heal.model.tolist() == [2, 4] and heal.updated_in == 1 and heal.phase is Phase.IDLE


def test_if_one_of_two_answers_is_late_the_other_one_is_the_new_model():
    heal = rule(7, 8, fanout=2)
    heal.begin(0, 1)
    heal.trained(Trained(0, vector(9, 9)))
    heal.receive(9, [message(GLOBAL_MODEL, 8, vector(3, 6))])
    assert heal.phase is Phase.AWAITING
    heal.alarm(heal.wake)
    assert heal.model.tolist() == [3, 6]


def test_a_client_without_an_answer_keeps_its_own_model():
    heal = rule(7)
    heal.begin(0, 1)
    heal.trained(Trained(0, vector(9, 9)))
    assert (
        heal.wake
        == Heal.round_ticks(HealSettings(1, group_attempts=3))
        == 1 + 3 * ATTEMPT_TICKS + 1
    )
    heal.alarm(heal.wake)
    assert heal.model.tolist() == [9, 9] and heal.updated_in is None


def test_a_newcomer_requests_the_global_model_before_it_trains():
    heal = rule(7, newcomers_ask=True, joins=True)
    (request,) = heal.begin(0, 4)
    assert (request.kind, request.target, request.payload) == (MODEL_REQUEST, 7, None)
    heal.receive(3, [message(GLOBAL_MODEL, 7, vector(5, 6), cycle=4)])
    (train,) = heal.begin(20, 5)
    assert isinstance(train, Train) and train.model.tolist() == [5, 6]

    hub = rule(ME, newcomers_ask=True, joins=True, hubs_train=True)
    assert hub.begin(0, 4) == [], "a hub does not add its initial model either"


def test_a_newcomer_without_a_global_model_trains_after_some_rounds():
    heal = rule(7, newcomers_ask=True, joins=True)
    for cycle in range(MOST_REQUESTS):
        assert heal.begin(20 * cycle, 4 + cycle)[0].kind == MODEL_REQUEST
        heal.alarm(heal.wake)
    assert isinstance(heal.begin(200, 9)[0], Train)


@pytest.mark.parametrize(
    "late",
    [message(GLOBAL_MODEL, 7, vector(0, 0), cycle=0), message(GLOBAL_MODEL, 6, vector(0, 0))],
)
def test_answers_of_another_cycle_or_of_an_unasked_node_are_ignored(late):
    heal = rule(7)
    heal.begin(0, 1)
    heal.trained(Trained(0, vector(9, 9)))
    heal.receive(9, [late])
    assert heal.phase is Phase.AWAITING and heal.model.tolist() == [9, 9]
