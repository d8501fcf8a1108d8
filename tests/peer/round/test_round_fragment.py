"""The arithmetic on a fragment."""

import numpy as np
import pytest
from support.peer.round.round_parts import advance, change_of, floats, fragment_of

from healmpi.algorithms.averages.robust import Median
from healmpi.peer.round.fragment import id_of
from healmpi.peer.round.heads import NO_HEAD
from healmpi.peer.round.messages import Pull, Replay, State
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


def pulling_from(source, values):
    fragment = fragment_of(*values, buffers=len(values) - source.trained)
    fragment.head = NO_HEAD
    return fragment


def test_a_rounded_state_has_8_bits_for_each_value_and_exact_buffers():
    values = np.random.default_rng(0).standard_normal(1025, np.float32)
    source = fragment_of(*values, buffers=1)
    state = source.answer_to(Pull(0, NO_HEAD, is_rounded=True))
    assert len(state.values) == 1024 + 4 * 4 + 4  # a scale for each 256 values, and the buffer
    newcomer = pulling_from(source, 0 * values)
    assert newcomer.accepts_state(state)
    assert not newcomer.accepts_state(state._replace(values=state.values[4:]))
    newcomer.take_state(state)
    assert 0 < abs(newcomer.values - values).max() <= abs(values).max() / 254
    assert newcomer.values[-1] == values[-1]
    assert newcomer.head == source.head
    assert newcomer.state.head.id != source.head.id


def test_values_that_are_not_finite_reach_a_newcomer_as_they_are():
    source = fragment_of(1, -np.inf)
    state = source.answer_to(Pull(0, NO_HEAD, is_rounded=True))
    newcomer = pulling_from(source, [0, 0])
    assert newcomer.accepts_state(state)
    newcomer.take_state(state)
    assert newcomer.values.tolist() == [1, -np.inf]


@pytest.mark.parametrize(("saved", "has_head"), [((1, 2), True), ((1, 3), False)])
def test_a_replay_counts_only_if_it_gives_the_hubs_bits(saved, has_head):
    source = fragment_of(1, 2)
    saved_id = source.head.id
    moves = (
        advance(source, change_of(source, 1, 10, 10)),
        advance(source, change_of(source, 2, 1, 1)),
    )
    newcomer = pulling_from(source, saved)
    newcomer.replay(Replay(0, source.head, moves, id_of(floats(12, 13))))
    assert (newcomer.head == source.head) == has_head
    assert isinstance(
        source.answer_to(Pull(0, NO_HEAD, saved_ids=(saved_id,))), State
    )  # it is less
