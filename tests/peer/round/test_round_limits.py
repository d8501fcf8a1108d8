"""Extreme messages of a broken member exhaust neither counts nor memory."""

import pytest
from support.peer.round.round_parts import PLANNER, advance, change_of, fragment_of, trainer

from healmpi.peer.round.heads import Entry, Head, Mark
from healmpi.peer.round.messages import Pull, State
from healmpi.peer.round.node import RoundNode

LARGEST = 2**60 - 1


def test_the_largest_turn_leaves_room_for_later_ones():
    fragment = fragment_of(0)
    advance(fragment, change_of(fragment, 1, 1)._replace(turn=LARGEST))
    assert fragment.head.turn < 2**20


@pytest.mark.parametrize(
    "fields",
    [
        {"number": LARGEST},
        {"turn": LARGEST},
        {"forgotten": LARGEST},
        {"marks": {1: Mark(serial=LARGEST)}},
        {"marks": {1: Mark(number=LARGEST)}},
        {"marks": dict.fromkeys(range(4097), Mark())},
    ],
)
def test_a_state_with_an_impossible_head_is_refused(fields):
    fragment = fragment_of(0)
    head = Head(7, number=10**9, turn=10**11)
    assert fragment.accepts_state(fragment.state._replace(head=head))
    assert not fragment.accepts_state(fragment.state._replace(head=head._replace(**fields)))


def test_a_move_with_countless_authors_does_not_inflate_the_head():
    entries = [Entry(author, 1, 1) for author in range(10_000)]
    assert len(Head(1).child(2, 0, entries).marks) <= 4096


def test_a_heap_of_pulls_gets_one_state():
    node = RoundNode(trainer(0), [fragment_of(0, 0)], PLANNER, 0)
    for now in range(2):
        for _ in range(100):
            node.receive(1, Pull(0, Head(77)), now)
        assert sum(isinstance(message, State) for _, message in node.run(now)) == 1
