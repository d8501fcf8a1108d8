"""The round of a HEAL hub (arXiv 2605.27475), as events and actions."""

from support.algorithms.heal_node import ME, hub_with_models, message, rule, vector

from healmpi.algorithms.heal.agreement import (
    GROUP_COMMIT,
    GROUP_PROPOSE,
)
from healmpi.algorithms.heal.roles import GLOBAL_MODEL, Phase
from healmpi.messages import MODEL
from healmpi.node import (
    GroupAveraged,
    GroupReport,
    Train,
    Trained,
)


def test_a_hub_does_not_train_and_averages_the_models_that_arrive_until_delta():
    heal = rule(ME, delta=3)
    assert heal.begin(0, 1) == [] and heal.wake == 3
    heal.receive(1, [message(MODEL, 20, vector(2, 4))])
    heal.receive(3, [message(MODEL, 21, vector(4, 8))])
    report, *answers = heal.alarm(3)
    assert report == GroupReport(0, report.epoch, ME, "solo", False, 1, (ME,))
    assert [(one.kind, one.target) for one in answers] == [(GLOBAL_MODEL, 20), (GLOBAL_MODEL, 21)]
    assert heal.model.tolist() == [3, 6] and answers[0].payload is heal.model
    heal.receive(4, [message(MODEL, 22, vector(0, 0))])
    assert heal.record.contributors == (20, 21), "models that arrive after delta are ignored"


def test_a_hub_that_trains_includes_its_own_model_in_the_average():
    heal = rule(ME, hubs_train=True)
    (train,) = heal.begin(0, 1)
    assert isinstance(train, Train) and train.model is heal.model and heal.phase is Phase.COLLECTING
    assert heal.trained(Trained(0, vector(9, 0))) == [], "a hub does not send its own model"
    heal.receive(1, [message(MODEL, 20, vector(2, 4)), message(MODEL, 21, vector(4, 8))])
    _, *answers = heal.alarm(1)
    assert (
        heal.model.tolist() == [5, 4]
        and heal.record.contributors == (ME, 20, 21)
        and heal.updated_in == 1
    )
    assert [one.target for one in answers] == [20, 21], "a hub sends itself no answer"


def test_a_hub_that_trains_is_weighted_by_its_samples_like_a_client():
    heal = rule(ME, hubs_train=True, weighting="samples", samples=3)
    heal.begin(0, 1)
    heal.trained(Trained(0, vector(8, 0)))
    heal.receive(1, [message(MODEL, 20, vector(0, 4), number=1)])
    heal.alarm(1)
    assert heal.model.tolist() == [6, 1] and heal.record.weight == 4


def test_a_training_hub_without_clients_continues_with_its_own_model():
    heal = rule(ME, hubs_train=True)
    heal.begin(0, 1)
    heal.trained(Trained(0, vector(9, 0)))
    heal.alarm(1)
    assert heal.model.tolist() == [9, 0] and heal.updated_in is None, (
        "the average contains only its own model"
    )


def test_a_hubs_training_that_ends_late_counts_in_the_next_round():
    heal = rule(ME, hubs_train=True)
    heal.begin(0, 1)
    heal.receive(1, [message(MODEL, 20, vector(2, 4))])
    heal.alarm(1)
    heal.trained(Trained(2, vector(9, 0)))
    assert heal.model.tolist() == [2, 4], "the global model stays"
    heal.begin(10, 2)
    heal.receive(11, [message(MODEL, 20, vector(1, 0), cycle=2)])
    heal.alarm(11)
    assert heal.model.tolist() == [5, 0]


def test_a_hub_keeps_the_global_model_and_sends_it_to_its_contributors():
    member, _ = hub_with_models(2, ME)
    member.receive(2, [message(GROUP_PROPOSE, 2)])
    member.receive(4, [message(GROUP_COMMIT, 2, (2, ME, 1, 1), 8)])
    average = vector(10, 10)
    report, *answers = member.averaged(GroupAveraged(6, 4, average))
    assert report.outcome == "averaged" and member.model is average
    assert [(one.kind, one.target) for one in answers] == [(GLOBAL_MODEL, 20), (GLOBAL_MODEL, 21)]


def test_a_hub_without_models_has_weight_zero_and_receives_the_global_model():
    member, _ = hub_with_models(2, ME, models=())
    (promise,) = member.receive(2, [message(GROUP_PROPOSE, 2)])
    assert promise.number == 0
    (enter,) = member.receive(4, [message(GROUP_COMMIT, 2, (2, ME, 1, 0), 8)])
    assert enter.vector.tolist() == [0, 0]
    member.averaged(GroupAveraged(6, 4, vector(7, 7)))
    assert member.model.tolist() == [7, 7]


def test_weighting_by_models_promises_the_number_of_models():
    member, _ = hub_with_models(2, ME, weighting="models")
    (promise,) = member.receive(2, [message(GROUP_PROPOSE, 2)])
    assert promise.number == 2


def test_weighting_by_samples_promises_the_number_of_samples_behind_the_models():
    client = rule(7, weighting="samples", samples=30)
    client.begin(0, 1)
    assert [one.number for one in client.trained(Trained(0, vector(3, 3)))] == [30]
    plain = rule(7, samples=30)
    plain.begin(0, 1)
    assert [one.number for one in plain.trained(Trained(0, vector(3, 3)))] == [0], (
        "the number of samples is sent only with this weighting"
    )

    hub = rule(2, ME, weighting="samples")
    hub.begin(0, 1)
    hub.receive(1, [message(MODEL, 20, vector(2, 4), 30), message(MODEL, 21, vector(6, 0), 10)])
    hub.alarm(1)
    assert hub.record.average.tolist() == [3, 3] and hub.record.weight == 40
    (promise,) = hub.receive(2, [message(GROUP_PROPOSE, 2)])
    assert promise.number == 40


def test_the_samples_behind_a_refused_model_do_not_count_in_the_weight_of_the_hub():
    hub = rule(2, ME, weighting="samples")
    hub.begin(0, 1)
    hub.receive(1, [message(MODEL, 20, vector(float("nan"), 0), 500)])
    hub.receive(1, [message(MODEL, 21, vector(2, 4), 30), message(MODEL, 22, vector(6, 0), 10)])
    hub.alarm(1)
    assert hub.record.contributors == (21, 22)
    assert hub.record.average.tolist() == [3, 3]
    (promise,) = hub.receive(2, [message(GROUP_PROPOSE, 2)])
    assert promise.number == hub.record.weight == 30 + 10
