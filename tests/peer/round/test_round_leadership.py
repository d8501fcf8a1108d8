"""Whom member 1 follows, and which views it makes. Lower ids are older."""

import pytest
from support.peer.round.round_parts import PLANNER, Sent, trainer, view_of

from healmpi.peer.failure_times import SUSPICION_TICKS
from healmpi.peer.round.leadership import Leadership
from healmpi.peer.round.messages import Heartbeat
from healmpi.peer.round.views import View


def connected_to(*live, **fields):
    sent = Sent()
    member = Leadership(trainer(1, **fields), PLANNER, sent, 0)
    member.set_live(live, 0)
    member.review(0)
    return member, sent


def members_at(member, now):
    member.review(now)
    return [*member.view.authors]


def test_a_newcomer_is_alone_only_after_the_time_of_suspicion():
    member, _ = connected_to(is_current=False)
    assert members_at(member, SUSPICION_TICKS // 2) == []
    assert members_at(member, SUSPICION_TICKS) == [1]


def test_a_follower_gets_a_view_beyond_its_own_until_it_has_it():
    member, sent = connected_to(2)
    for number in 7, 7, 8:
        member.on_heartbeat(2, Heartbeat(trainer(2), 1, number), 0)
        member.review(0)
    views = [(view.number, view.is_behind(2)) for _, view in sent.take(View)]
    assert views == [(8, True), (8, True), (9, False)]


def test_an_absurd_number_of_a_view_is_neither_outbid_nor_followed():
    leader, _ = connected_to(2)
    leader.on_heartbeat(2, Heartbeat(trainer(2), 1, 2**60 - 1), 0)
    leader.review(0)
    follower, _ = connected_to(0)
    follower.on_view(0, view_of(0, 1, number=2**60 - 1), 0)
    assert (leader.view.number, follower.view.number) == (2, 1)


def test_an_older_member_that_dials_out_does_not_lead():
    member, _ = connected_to(0)
    member.on_heartbeat(0, Heartbeat(trainer(0, dials_out=True), 1, 0), 0)
    assert members_at(member, 0) == [1, 0]


def test_a_successor_keeps_the_members_until_they_are_suspected():
    member, _ = connected_to(0)
    member.on_view(0, view_of(0, 1, 2, number=5), 0)
    member.set_live([], 0)
    assert members_at(member, 0) == [1, 2]
    assert members_at(member, SUSPICION_TICKS) == [1]


@pytest.mark.parametrize(
    "fields",
    [{"number": 4}, {"hubs": ()}, {"hubs": (9,)}, {"members": (trainer(0), trainer(1, author=9))}],
    ids=["older", "no hub", "unknown hub", "for a former life"],
)
def test_a_wrong_view_is_ignored(fields):
    member, _ = connected_to(0)
    member.on_view(0, view_of(0, 1, number=5), 0)
    member.on_view(0, view_of(0, 1, number=6)._replace(**fields), 0)
    assert member.view.number == 5


def test_the_dead_leader_of_an_old_view_is_not_followed():
    member, _ = connected_to(2)
    member.on_handover(view_of(0, 1, 2), 0)
    assert members_at(member, 0) == [1, 2]
