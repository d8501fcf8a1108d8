"""A node's copy of the global model, and its changes on their way into it."""

import numpy as np
import pytest
from support.algorithms.actions import plain
from support.algorithms.fast_node import MOMENTUM, fast_setup, label, receipt
from support.algorithms.heal_node import vector

from healmpi.algorithms.heal_fast.client import GlobalCopy
from healmpi.algorithms.heal_fast.momentum import coast_after
from healmpi.algorithms.heal_fast.notes import LACKING, PRIVATE, Receipt, State
from healmpi.algorithms.heal_fast.outbox import Outbox
from healmpi.overlay.roster.leader import CURRENT, OUTDATED, SETTLED

LEFT, RIGHT, WHOLE = (0, 2), (2, 4), (0, 4)


def test_trained_values_are_dealt_into_127_piles():
    count = 127 * 600
    model = np.arange(count + 127)
    copy = GlobalCopy(fast_setup(model=model))
    piles = [model[pile:count:127] for pile in range(127)]
    np.testing.assert_array_equal(copy.dealt, np.concatenate([*piles, model[count:]]))
    np.testing.assert_array_equal(copy.model, model)
    assert not copy.dealt.flags.writeable


def test_a_span_across_slices_has_the_pieces_of_their_receipts():
    copy = GlobalCopy(fast_setup())
    assert copy.receipt(WHOLE) == Receipt(0, 4, 1, 0, 0, ())
    copy.take([(receipt(LEFT, 5, {7: 70, 8: 80}, 2, 3), vector(1, np.nan))])
    assert copy.dealt.tolist() == [1, 20, 30, 40] and not copy.dealt.flags.writeable
    assert copy.receipt((1, 3)).marks_of(8) == ((1, 2, 80), (2, 3, 0))
    copy.take([(receipt(RIGHT, 3, {7: 69}, 2, 4), vector(3, 4))])
    rows = *(7, 1, 2, 70), *(7, 2, 4, 69), *(8, 1, 2, 80), *(8, 2, 4, 0)
    assert copy.receipt((1, 4)) == Receipt(1, 4, 5, 0, 4, rows)
    assert copy.state_of((1, 4)) == State(5, 342)  # 4/3 versions behind, in 256ths


def test_the_momentum_follows_from_the_moves_of_the_global_model():
    copy = GlobalCopy(fast_setup(**MOMENTUM))
    for version, parts, first, coast in [
        (2, 4, 18, 4),  # half of the move
        (3, 1, 20, 3 + 1),  # a quarter of a pass keeps three quarters
        (5, 4, 44, 6),  # half of the mean move of two passes
        (5, 4, 50, 6),
        (6, 0, 90, 6),
    ]:
        copy.take([(receipt(WHOLE, version, {}, parts, 4), vector(first, 20, 30, 0))])
        assert copy.coast.tolist() == [coast, 0, 0, 0]
    assert copy.coast.dtype == np.float32


def test_a_momentum_that_is_not_finite_is_dropped():
    move = vector(np.inf, -np.inf, np.nan, 2)
    coast = coast_after(fast_setup(**MOMENTUM).settings, move, np.zeros(4, np.float32), 1)
    assert coast.tolist() == [0, 0, 0, 1]


def test_a_newcomer_needs_all_slices_and_then_three_models():
    copy = GlobalCopy(fast_setup(**MOMENTUM)._replace(joins=True))
    standings = []
    for span in [LEFT, *[RIGHT] * 5]:
        copy.take([(receipt(span, 7, {}, 4, 4), vector(1, 2))])
        standings.append(copy.standing)
    assert standings == [OUTDATED, *[CURRENT] * 3, *[SETTLED] * 2]
    assert copy.coast.sum() == 0


def test_if_nobody_has_the_global_model_a_node_begins_again_with_its_own():
    copy = GlobalCopy(fast_setup())
    copy.take([(receipt(WHOLE, 5, {7: 70}), vector(0, 0, 0, 0))])
    copy.lose(vector(1, 2, 3, 4))
    assert copy.state_of((0, 1)) == State(LACKING)
    copy.begin_again()
    assert (copy.state_of(WHOLE), copy.standing) == (State(PRIVATE), SETTLED)
    assert (copy.model.tolist(), copy.receipt(WHOLE)) == ([1, 2, 3, 4], (0, 4, 1, 0, 0, ()))


def two_changes():
    """Return an outbox with the changes 101, of share 1/2, and 102, of share 1/4."""
    outbox = Outbox(4, 3, 100)
    outbox.add(vector(1, 1, 1, 5))
    outbox.add(vector(1, 3, 5, 6))
    outbox.seal(0.5, tick=11)
    outbox.add(vector(40, 80, 120, 7))
    outbox.seal(0.25, tick=22)
    return outbox


@pytest.mark.parametrize(
    ("marks", "part"),
    [
        (((1, 4, 0),), [22, 33, 7 / 4, 1 / 4]),
        (((1, 4, 103),), [22, 33, 7 / 4, 1 / 4]),  # of a former life
        (((1, 4, 101),), [20, 30, 7 / 4, 1 / 4]),
        (((1, 2, 101), (2, 4, 102)), [20, 0, 40 / 4, 1 / 4]),
        (((1, 2, 102), (2, 3, 101), (3, 4, 0)), [0, 30, 7 / 4, 1 / 4]),
    ],
)
def test_a_hub_gets_the_weighted_changes_that_it_lacks_and_the_last_buffers_with_their_share(
    marks, part
):
    outbox = two_changes()
    copy = GlobalCopy(fast_setup())
    outbox.hear(0, marks, 0)
    values, _ = outbox.part_for(0, (1, 4), copy)
    assert values.tolist() == part and not values.flags.writeable
    assert outbox.part_for(0, (1, 4), copy) is None


@pytest.mark.parametrize(("refused", "repeats"), [(101, False), (102, True), (103, False)])
def test_only_the_refusal_of_a_current_slice_makes_a_node_repeat_it(refused, repeats):
    outbox = two_changes()
    copy = GlobalCopy(fast_setup())
    outbox.part_for(0, LEFT, copy)
    outbox.hear(0, (), refused)
    expected = ([11, 22], label(LEFT, 102)) if repeats else None
    assert plain(outbox.part_for(0, LEFT, copy)) == expected


def test_a_node_trains_on_from_the_global_model_with_its_whole_changes_and_the_momentum():
    outbox = two_changes()
    copy = GlobalCopy(fast_setup(**MOMENTUM))
    copy.coast = vector(0.5, 0.5, 0.5, 0)
    assert outbox.count([((0, 1, 102),), ((1, 2, 101),)]) == 22
    assert outbox.added_to(copy).tolist() == [10, 100.5, 156.5, 7]
    outbox.add(vector(1, 1, 1, 8))
    assert outbox.added_to(copy).tolist() == [11, 101.5, 157.5, 8]


@pytest.mark.parametrize(
    ("mark", "part", "is_whole"), [(101, [32, 9 / 2, 1 / 2], False), (0, [30, 40], True)]
)
def test_a_hub_that_lacks_more_than_three_counted_changes_gets_the_model(mark, part, is_whole):
    outbox = two_changes()
    for tick in (33, 44):
        outbox.add(vector(2, 2, 2, 9))
        outbox.seal(0.5, tick)
    for _ in range(2):
        outbox.count([((0, 4, 104),)])
    outbox.hear(0, ((*RIGHT, mark),), 0)
    values, number = outbox.part_for(0, RIGHT, GlobalCopy(fast_setup()))
    assert values.tolist() == part
    assert number == label(RIGHT, 104, mark, is_whole)
