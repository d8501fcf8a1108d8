"""How hubs agree on a group, as events and actions."""

import pytest
from support.algorithms.heal_node import ME, hub_with_models, message, rule, vector

from healmpi.algorithms.heal import agreement
from healmpi.algorithms.heal.agreement import (
    ATTEMPT_TICKS,
    CONTINUES,
    GROUP_COMMIT,
    GROUP_PROMISE,
    GROUP_PROPOSE,
)
from healmpi.algorithms.heal.roles import GLOBAL_MODEL
from healmpi.messages import MODEL
from healmpi.node import (
    EnterGroup,
    GroupAbandoned,
    GroupAveraged,
)


def test_the_smallest_id_proposes_and_the_group_consists_of_those_that_promise():
    coordinator, proposals = hub_with_models(ME, 6, 8)
    assert [(one.kind, one.target) for one in proposals] == [(GROUP_PROPOSE, 6), (GROUP_PROPOSE, 8)]
    coordinator.receive(3, [message(GROUP_PROMISE, 8, number=1)])
    (commit,) = coordinator.alarm(3)
    assert (commit.kind, commit.target, commit.payload) == (GROUP_COMMIT, 8, (ME, 8, 1, 1))
    (enter,) = coordinator.alarm(4)
    assert (
        enter.members == (ME, 8)
        and enter.weights == (1, 1)
        and not enter.reused
        and enter.vector.tolist() == [3, 6]
    )


def test_a_member_promises_once_and_enters_the_group_on_commit():
    member, actions = hub_with_models(2, ME)
    assert actions == []
    (promise,) = member.receive(2, [message(GROUP_PROPOSE, 2), message(GROUP_PROPOSE, 4)])
    assert (promise.kind, promise.target, promise.number) == (GROUP_PROMISE, 2, 1)
    assert member.receive(2, [message(GROUP_PROPOSE, 1)]) == [], (
        "a node makes only one promise at a time"
    )
    assert member.receive(4, [message(GROUP_COMMIT, 4, (4, ME, 1, 1), 8)]) == [], (
        "the promise was made to another node"
    )
    (enter,) = member.receive(4, [message(GROUP_COMMIT, 2, (2, ME, 1, 1), 8)])
    assert isinstance(enter, EnterGroup) and enter.epoch == 4 and enter.members == (2, ME)


def test_a_silent_coordinator_is_suspected_and_the_next_one_proposes():
    hub, actions = hub_with_models(2, ME, 8)
    assert actions == [] and hub.wake == 1 + ATTEMPT_TICKS
    proposals = hub.alarm(hub.wake)
    assert [(one.kind, one.target, one.number) for one in proposals] == [
        (GROUP_PROPOSE, 2, 1),
        (GROUP_PROPOSE, 8, 1),
    ]


def test_a_coordinator_that_does_not_commit_is_suspected_too():
    hub, _ = hub_with_models(2, ME, 8)
    hub.receive(2, [message(GROUP_PROPOSE, 2)])
    assert (
        hub._as_hub.agreement.phase is agreement.AttemptPhase.PROMISED
        and hub.wake == 1 + ATTEMPT_TICKS
    )
    assert [one.target for one in hub.alarm(hub.wake)] == [2, 8]


def test_a_hub_that_gets_no_promise_uses_its_own_average():
    hub, _ = hub_with_models(ME, 8)
    report, *answers = hub.alarm(3)
    assert report.outcome == "solo" and len(answers) == 2 and hub.model.tolist() == [3, 6]


def test_after_an_abandoned_reduction_the_coordinator_tries_again_with_the_remaining_hubs():
    hub, _ = hub_with_models(ME, 8, 9)
    hub.receive(3, [message(GROUP_PROMISE, 8, number=1), message(GROUP_PROMISE, 9, number=1)])
    hub.alarm(3)
    (enter,) = hub.alarm(4)
    (report,) = hub.abandoned(GroupAbandoned(5, enter.epoch))
    assert (
        report.outcome == "abandoned"
        and hub._as_hub.agreement.phase is agreement.AttemptPhase.BROKEN
        and hub.wake == 6
    )
    assert [(one.kind, one.target) for one in hub.alarm(6)] == [
        (GROUP_PROPOSE, 8),
        (GROUP_PROPOSE, 9),
    ]
    hub.receive(8, [message(GROUP_PROMISE, 9, number=1)])
    (commit,) = hub.alarm(8)
    assert commit.payload == (ME, 9, 1, 1) and commit.number // 2 != enter.epoch


def test_a_member_of_an_abandoned_group_waits_for_the_same_coordinator():
    member, _ = hub_with_models(2, ME)
    member.receive(2, [message(GROUP_PROPOSE, 2)])
    member.receive(4, [message(GROUP_COMMIT, 2, (2, ME, 1, 1), 8)])
    member.abandoned(GroupAbandoned(6, 4))
    assert member._as_hub.agreement.phase is agreement.AttemptPhase.ELECTING
    (promise,) = member.receive(7, [message(GROUP_PROPOSE, 2)])
    assert promise.target == 2


def test_after_the_last_attempt_a_hub_continues_with_its_own_average():
    hub, _ = hub_with_models(2, ME, attempts=1)
    report, *answers = hub.alarm(hub.wake)
    assert (
        report.outcome == "alone"
        and [one.kind for one in answers] == [GLOBAL_MODEL] * 2
        and hub.model.tolist() == [3, 6]
    )


def test_a_group_is_reused_while_its_members_stay_the_same_in_consecutive_cycles():
    hub = rule(ME, 8)
    epochs, reused = [], []
    for cycle, promiser in ((1, 8), (2, 8), (4, 8), (5, 8), (6, 9)):
        hub.begin(0, cycle)
        hub.receive(1, [message(MODEL, 20, vector(0, 0), cycle=cycle)])
        hub.alarm(1)
        hub.receive(3, [message(GROUP_PROMISE, promiser, CONTINUES, 1, cycle)])
        hub.alarm(3)
        (enter,) = hub.alarm(4)
        hub.averaged(GroupAveraged(6, enter.epoch, vector(0, 0)))
        epochs.append(enter.epoch)
        reused.append(enter.reused)
    assert reused == [False, True, False, True, False]
    assert epochs[0] == epochs[1] and epochs[2] == epochs[3] and len(set(epochs)) == 3


def test_a_group_is_not_reused_if_a_member_does_not_continue_it():
    hub = rule(ME, 8)
    reused = []
    for cycle, payload in enumerate((None, CONTINUES, None, CONTINUES), start=1):
        hub.begin(0, cycle)
        hub.alarm(1)
        hub.receive(3, [message(GROUP_PROMISE, 8, payload, 1, cycle)])
        hub.alarm(3)
        (enter,) = hub.alarm(4)
        hub.averaged(GroupAveraged(6, enter.epoch, vector(0, 0)))
        reused.append(enter.reused)
    assert reused == [False, True, False, True]


@pytest.mark.parametrize("between", ["nothing", "restart", "solo round", "client", "other group"])
def test_a_member_continues_only_the_group_in_which_its_last_round_ended(between):
    member, _ = hub_with_models(2, ME, attempts=1)
    coordinator = 3 if between == "other group" else 2
    member.receive(2, [message(GROUP_PROPOSE, coordinator)])
    commit = message(GROUP_COMMIT, coordinator, (coordinator, ME, 1, 1), 8)
    (enter,) = member.receive(4, [commit])
    member.averaged(GroupAveraged(6, enter.epoch, vector(0, 0)))
    if between == "restart":
        member.restart()
    elif between == "solo round":
        member.begin(0, 2)
        member.alarm(1)
        member.alarm(member.wake)
    elif between == "client":
        member.overlay._hubs = (2,)
        member.begin(0, 2)
        member.overlay._hubs = (2, ME)
    member.begin(0, 3)
    member.alarm(1)
    (promise,) = member.receive(2, [message(GROUP_PROPOSE, 2, cycle=3)])
    assert promise.payload == (CONTINUES if between == "nothing" else None)
