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


@pytest.mark.parametrize(
    ("share", "kept"), [(0.5, 2), (1.0, 4)], ids=["before the cut is noticed", "after"]
)
def test_a_merge_halves_the_step_of_one_of_two_members_and_leaves_nothing_to_send(share, kept):
    fragment, box = with_sealed_step(share)
    advance(fragment, box.sealed)
    other = fragment_of(0, seed=1)
    advance(other, change_of(other, 2, 0))
    fragment.install(other.state)
    box.follow_head()
    assert fragment.values.tolist() == [kept]
    assert box.is_empty


@pytest.mark.parametrize(("unshared", "serials"), [(0, []), (1, [3]), (5, [2, 3])])
def test_a_large_change_is_kept_only_while_no_other_member_has_its_head(unshared, serials):
    fragment = fragment_of(0, spare_bytes=0)
    box = Outbox(fragment, author=1)
    for turn in range(3):
        box.add(Steps(floats(8), floats(0), 10))
        box.seal("none", 0.5, weight=1, turn=turn)
        advance(fragment, box.sealed)
        box.follow_head(unshared)
    assert [serial for serial in (1, 2, 3) if box.repeatable(serial)] == serials
