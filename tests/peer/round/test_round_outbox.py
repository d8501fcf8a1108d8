"""A member's changes until its head contains them."""

import pytest
from support.peer.round.round_parts import advance, change_of, floats, fragment_of

from healmpi.peer.round.outbox import Outbox, Steps


def with_sealed_step(share):
    fragment = fragment_of(0)
    box = Outbox(fragment, author=1)
    box.add(Steps(floats(8), floats(0), 10))
    box.seal("none", share, weight=1, turn=1)
    return fragment, box


def test_steps_from_different_bases_add_up():
    box = Outbox(fragment_of(0), author=1)
    box.add(Steps(floats(1), floats(0), 10))
    box.add(Steps(floats(23), floats(20), 5))
    box.seal("none", 0.5, weight=1, turn=1)
    assert box.sealed.payload.view("float32").tolist() == [2]
    assert box.sealed.entry.training_ms == 15


def test_a_change_stays_until_the_head_contains_it():
    fragment, box = with_sealed_step(0.5)
    advance(fragment, change_of(fragment, 2, 1))
    box.follow_head()
    assert not box.is_empty
    advance(fragment, box.sealed)
    box.follow_head()
    assert box.is_empty


def test_the_expected_values_have_the_whole_of_all_open_steps():
    _, box = with_sealed_step(0.25)
    box.add(Steps(floats(9), floats(8), 10))
    assert box.expected().tolist() == [9]


@pytest.mark.parametrize("share", [0.5, 1.0], ids=["before the cut is noticed", "after"])
def test_a_step_of_one_of_two_members_counts_half_after_a_merge(share):
    fragment, box = with_sealed_step(share)
    advance(fragment, box.sealed)
    other = fragment_of(0, seed=1)
    advance(other, change_of(other, 2, 0))
    fragment.install(other.state)
    for _ in range(2):
        box.follow_head()
        if box.unsent:
            box.seal("none", 0.5, weight=1, turn=2)
            advance(fragment, box.sealed)
    assert fragment.values.tolist() == [4]


def test_a_repayment_is_taken_back_if_a_third_side_still_has_the_whole_change():
    fragment, box = with_sealed_step(0.25)
    second, third = fragment_of(0, seed=1), fragment_of(0, seed=2)
    advance(second, change_of(second, 2, 0))
    advance(third, box.sealed)
    advance(fragment, box.sealed)
    fragment.install(second.state)
    box.follow_head()
    box.seal("none", 0.5, weight=1, turn=2)
    advance(fragment, box.sealed)
    advance(third, box.sealed, change_of(third, 3, 0))
    fragment.install(third.state)
    assert fragment.values.tolist() == [2.5]
    box.follow_head()
    box.seal("none", 0.5, weight=1, turn=3)
    advance(fragment, box.sealed)
    assert fragment.values.tolist() == [2]


def test_a_step_from_before_its_weight_was_known_is_repaid_by_that_weight():
    fragment, box = with_sealed_step(1.0)
    advance(fragment, box.sealed)
    advance(fragment, change_of(fragment, 1, 0, weight=3))
    other = fragment_of(0, seed=1)
    for _ in range(6):  # it has trained three times as long, so the merge takes half of each
        advance(other, change_of(other, 2, 0))
    fragment.install(other.state)
    box.follow_head()
    box.seal("none", 0.75, weight=3, turn=2)
    advance(fragment, box.sealed)
    assert fragment.values.tolist() == [8 * 3 / 4]
