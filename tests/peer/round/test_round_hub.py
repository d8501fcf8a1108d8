"""Member 0 as the hub of trainers 1 and 2."""

import pytest
from support.peer.round.round_parts import GATHERING, Sent, advance, change_of, fragment_of, view_of

from healmpi.peer.failure_times import SUSPICION_TICKS
from healmpi.peer.round.heads import Head
from healmpi.peer.round.hub import FragmentHub
from healmpi.peer.round.messages import Call, Fetch, Move, Poll, Position, Pull, State

VIEW = view_of(0, 1, 2)._replace(awaited=(1, 2))


class Driven:
    def __init__(self, view=VIEW, heard=(1, 2), calls=False):
        self.fragment = fragment_of(0)
        self.sent = Sent()
        self.hub = FragmentHub(0, self.fragment, self.sent, calls)
        self.hub.take_view(view, set(), 0)
        for member in heard:
            self.poll(member)

    def poll(self, member):
        return self.hub.on_poll(member, Poll(1, 0, 1, member, ()), self.fragment.position, 0)

    def change(self, *members, **fields):
        for member in members:
            self.hub.on_change(member, change_of(self.fragment, member, 1)._replace(**fields), 0)

    def move(self, now=0):
        """The authors in the move that is due."""
        if (move := self.hub.next_move(now)) is None:
            return []
        self.fragment.apply(move)
        self.hub.follow_head(now)
        return [entry.author for entry in move.entries]


def test_all_get_the_move_as_soon_as_the_last_change_is_there():
    driven = Driven()
    driven.change(2, 1)
    assert driven.move() == [1, 2]
    assert driven.sent.receivers(Move) == [1, 2]


def test_a_missing_change_is_awaited_for_the_gathering_time():
    driven = Driven()
    driven.change(1)
    assert driven.move(GATHERING - 1) == []
    assert driven.move(GATHERING) == [1]


@pytest.mark.parametrize(("gone", "authors"), [(set(), [1]), ({2}, [])])
def test_a_finished_member_is_awaited_again_only_after_its_restart(gone, authors):
    driven = Driven()
    driven.change(1)
    driven.change(2, is_last=True)
    assert driven.move() == [1, 2]
    driven.hub.take_view(VIEW, gone, 0)
    driven.poll(2)
    driven.change(1)
    assert driven.move() == authors


def test_only_the_next_change_of_an_author_counts():
    driven = Driven()
    driven.change(1, 2)
    driven.move()
    driven.change(1, serial=1)
    driven.change(2, serial=3)
    assert driven.move(GATHERING) == []


def test_a_new_hub_waits_for_a_silent_member_until_it_is_suspected():
    driven = Driven(heard=[1])
    driven.change(1)
    assert driven.move(SUSPICION_TICKS - 1) == []
    assert driven.move(SUSPICION_TICKS) == [1]


def test_the_first_change_calls_the_other_trainers():
    driven = Driven(calls=True)
    driven.change(1, 2)
    assert driven.sent.receivers(Call) == [0, 2]


def test_among_waiting_loops_a_late_change_moves_at_once_and_alone():
    members = tuple(member._replace(waits=True) for member in VIEW.members)
    driven = Driven(VIEW._replace(members=members))
    driven.change(1, turn=1)
    driven.move(GATHERING)
    driven.change(1, turn=2)
    driven.change(2, turn=1)
    assert driven.move() == [2]
    assert driven.move() == []


def test_a_silent_member_gets_three_moves():
    driven = Driven()
    for _ in range(5):
        driven.change(1)
        driven.move(GATHERING)
    assert sorted(driven.sent.receivers(Move)) == [1] * 5 + [2] * 3


def test_a_fork_is_no_copy_of_the_hubs_head():
    driven = Driven()
    for _ in range(2):
        driven.change(0)
        driven.move(2 * SUSPICION_TICKS)
    driven.hub.on_position(1, Position(0, id=77, number=1))
    assert driven.hub.feed.copied == 0
    driven.poll(1)
    assert driven.hub.feed.copied == 2


def test_a_newcomer_gets_the_state():
    driven = Driven()
    driven.hub.on_pull(1, Pull(0, Head(77)), 0)
    assert driven.sent.receivers(State) == [1]


def test_a_further_head_is_fetched_from_one_member():
    driven = Driven()
    further = fragment_of(0)
    advance(further, change_of(further, 1, 1))
    for member in 2, 1:
        driven.hub.on_pull(member, Pull(0, further.head), 0)
    assert driven.sent.receivers(Fetch) == [2]


def test_a_new_hub_settles_before_it_fetches_a_members_own_fork_as_changes():
    driven = Driven(heard=[2])
    advance(driven.fragment, change_of(driven.fragment, 2, 1))
    fork = fragment_of(0)
    for _ in range(2):
        advance(fork, change_of(fork, 1, 1))
    driven.hub.on_poll(1, Poll(1, 0, 1, 1, ()), fork.position, 0)
    driven.hub.on_pull(1, Pull(0, fork.head), 0)
    assert driven.sent.receivers(Fetch) == []

    assert driven.move() == []
    driven.hub.on_pull(1, Pull(0, fork.head), 0)
    assert driven.sent[-1] == (1, Fetch(0, driven.fragment.head.id, serial=1))


def test_a_fork_with_only_a_live_members_change_is_not_fetched_from_a_third():
    driven = Driven()
    fork = fragment_of(0, seed=1)
    advance(fork, change_of(fork, 1, 1))
    advance(driven.fragment, change_of(driven.fragment, 2, 1))
    driven.hub.on_pull(2, Pull(0, fork.head), 0)
    assert driven.sent.receivers(Fetch) == []
    driven.hub.take_view(view_of(0, 2, number=2), {1}, 0)
    driven.hub.on_pull(2, Pull(0, fork.head), 0)
    assert driven.sent.receivers(Fetch) == [2]


def test_a_member_that_is_ahead_gets_no_moves():
    driven = Driven()
    further = fragment_of(0)
    move = advance(further, change_of(further, 1, 1))
    driven.hub.on_pull(1, Pull(0, further.head), 0)
    driven.fragment.apply(move)
    driven.hub.follow_head(0)
    assert driven.sent.receivers(Move) == [2]


def test_a_new_view_drops_the_changes_of_strangers():
    driven = Driven()
    driven.change(1, 9)
    driven.hub.take_view(VIEW._replace(number=2), set(), 0)
    assert [driven.poll(member).serial for member in (1, 9)] == [1, 0]


def test_a_change_under_another_members_author_is_ignored():
    driven = Driven()
    driven.hub.on_change(2, change_of(driven.fragment, 1, 1), 0)
    assert driven.move(GATHERING) == []


def test_no_member_has_copied_heads_that_do_not_exist():
    driven = Driven()
    driven.hub.on_position(1, driven.fragment.position._replace(number=2**60 - 1))
    assert driven.hub.feed.copied == 0


def test_a_new_hub_waits_a_minute_for_a_head_that_never_comes():
    minute = 60_000_000
    driven = Driven()
    further = fragment_of(0)
    advance(further, change_of(further, 2, 1))
    driven.change(1)
    for now in 0, minute - 1:
        driven.hub.on_pull(2, Pull(0, further.head), now)
        assert driven.move(now) == []
    assert driven.move(minute) == [1]
