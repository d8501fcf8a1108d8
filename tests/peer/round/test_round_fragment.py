"""The arithmetic on a fragment."""

import numpy as np
import pytest
from support.peer.round.round_parts import advance, change_of, floats, fragment_of

from healmpi.algorithms.averages.robust import Median
from healmpi.peer.round.outbox import Outbox, Steps


@pytest.mark.parametrize(("total_weight", "buffer"), [(4, 7), (8, 4)])
def test_changes_add_up_and_buffers_follow_the_shares(total_weight, buffer):
    fragment = fragment_of(10, 1, buffers=1)
    changes = change_of(fragment, 1, 2, 4), change_of(fragment, 2, 3, 8, weight=3)
    advance(fragment, *changes, total_weight=total_weight)
    assert fragment.values.tolist() == [15, buffer]


def test_buffers_keep_their_share_if_the_others_have_finished_meanwhile():
    fragment = fragment_of(0, 0, buffers=1)
    outbox = Outbox(fragment, author=1)
    outbox.add(Steps(floats(8, 8), fragment.values, training_ms=1, is_last=True))
    outbox.seal("none", share=1 / 4, weight=1, turn=0)
    advance(fragment, outbox.sealed, total_weight=1)
    assert fragment.values.tolist() == [2, 2]


def test_a_median_ignores_an_outlier_in_weights_and_buffers():
    fragment = fragment_of(0, 0, buffers=1, average=Median(Median.Settings()))
    advance(fragment, *(change_of(fragment, value, value, value) for value in (1, 2, 1000)))
    assert fragment.values.tolist() == [3 * 2, 2]


@pytest.mark.parametrize("codec", ["bf16", "int8", "int4", "int2"])
def test_what_packing_rounds_away_goes_with_the_next_change(codec):
    fragment = fragment_of(0, 0, 0)
    zeros = fragment.values
    first = fragment.unpacked(codec, fragment.pack(codec, floats(2, 0.6, -0.02), zeros, 0.5))
    second = fragment.unpacked("none", fragment.pack("none", zeros, zeros, 0.5))
    assert second.any()
    assert first + second == pytest.approx([1, 0.3, -0.01], abs=1e-6)


@pytest.mark.parametrize("values", [(), (1,), (1, 2, 3), (np.nan, 1), (1, np.inf)])
def test_values_must_fit_and_be_finite(values):
    fragment = fragment_of(0, 0, buffers=1)
    payload = floats(*values).view(np.uint8)
    assert not fragment.accepts("none", payload)
    assert not fragment.accepts_state(fragment.state._replace(values=payload))


def test_a_fork_becomes_the_weighted_mean_which_the_other_side_takes_as_it_is():
    ours = fragment_of(0, 0)
    theirs = fragment_of(0, 0, seed=1)
    advance(ours, change_of(ours, 1, 4, 0, weight=3))
    advance(theirs, change_of(theirs, 2, 0, 4))
    ours.install(theirs.state)
    theirs.install(ours.state)
    assert ours.values.tolist() == theirs.values.tolist() == [3, 1]


def test_the_log_keeps_the_last_moves_that_fit():
    fragment = fragment_of(0, spare_bytes=8)
    moves = [advance(fragment, change_of(fragment, 1, 1)) for _ in range(3)]
    fragment.trim_log(fragment.moves_within(0))
    assert fragment.moves_after(moves[0].id) == moves[1:]
    assert fragment.moves_after(moves[0].parent) is None
