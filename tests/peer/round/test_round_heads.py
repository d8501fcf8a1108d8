"""Which head contains which, and the weights of a merge."""

import pytest

from healmpi.peer.round.heads import Entry, Head, merged


def after(head, *authors, weight=1, training_ms=100):
    return head.child(head.id + 1, 0, [Entry(author, weight, training_ms) for author in authors])


COMMON = after(Head(0), 1, 2, 3, 4)


def test_a_child_contains_its_parent():
    child = after(COMMON, 2)
    assert child.contains(COMMON)
    assert child.authors_beyond(COMMON) == [2]


def test_the_same_changes_in_another_order_are_no_fork():
    stepwise = after(after(COMMON, 2), 1)
    at_once = after(COMMON, 1, 2)
    assert stepwise.contains(at_once) and at_once.contains(stepwise)


@pytest.mark.parametrize(
    ("weight", "training_ms", "part"),
    [(1, 100, 1 / 4), (9, 100, 3 / 4), (1, 60, 1 / 4), (1, 1, 1 / 301)],
)
def test_a_side_weighs_as_much_as_its_trainers_unless_they_hardly_trained(
    weight, training_ms, part
):
    theirs = after(COMMON, 4, weight=weight, training_ms=training_ms)
    _, their_part = merged(9, after(COMMON, 1, 2, 3), theirs)
    assert their_part == pytest.approx(part)


def test_a_merge_has_the_changes_of_both_sides():
    head, _ = merged(9, after(COMMON, 1, training_ms=200), after(after(COMMON, 2), 2))
    assert [head.serial_of(author) for author in (1, 2, 3)] == [2, 3, 1]
    assert head.number == 4


def test_a_head_that_forgets_silent_authors_still_contains_their_heads():
    head = after(COMMON, *range(10, 4103))
    assert len(head.marks) == 4093
    assert head.contains(COMMON)
