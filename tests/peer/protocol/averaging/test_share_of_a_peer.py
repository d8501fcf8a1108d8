"""When a peer counts as training, and with which share. Times are microseconds."""

import pytest

from healmpi.peer.protocol.averaging.share import Share
from healmpi.peer.shared_state import SharedState

SECOND = 10**6
HOP = 100


class Trainer:
    """A share, and the counters of its loop."""

    def __init__(self, by_samples=False, fragments=1):
        self.shared = SharedState()
        self.share = Share(self.shared, by_samples, fragments, now=0)

    def share_at(self, now, total, steps=0, samples=0, owes=False):
        """The share after further steps, if the weights in the view add up to `total`."""
        self.shared.steps += steps
        self.shared.samples += samples
        self.share.review(now, owes, total, HOP)
        return self.share.of_unsealed(0)

    def weight_at(self, now, **further):
        self.share_at(now, 0, **further)
        return self.share.weight


def one_of(total, fragments=1):
    """A trainer whose weight is confirmed at time 10."""
    trainer = Trainer(fragments=fragments)
    trainer.share_at(0, total - 1, steps=1)
    assert trainer.share_at(10, total, steps=1) == 1 / total
    return trainer


@pytest.mark.parametrize(
    ("now", "total", "steps", "expected"),
    [(60, 4, 1, 1 / 4), (60, 4, 0, 0), (60, 3, 1, 0), (349, 3, 0, 0), (350, 3, 0, 1 / 3)],
)
def test_a_new_weight_needs_the_view_and_a_step_or_three_hops(now, total, steps, expected):
    trainer = Trainer()
    assert trainer.share_at(50, 3, steps=2) == 0
    assert trainer.share_at(now, total, steps) == expected
    assert trainer.shared.awaits_step == (expected == 0)


@pytest.mark.parametrize(("is_late", "expected"), [(True, 1 / 4), (False, 0)])
def test_a_waiting_loop_that_joins_late_needs_only_the_view(is_late, expected):
    trainer = Trainer()
    trainer.shared.waits = True
    trainer.share = Share(trainer.shared, False, 1, now=0, is_late=is_late)
    assert trainer.share_at(50, 3, steps=1) == 0
    assert trainer.share_at(60, 4) == expected


def test_a_peer_without_steps_has_a_weight_only_while_it_owes_a_change():
    trainer = Trainer()
    assert (trainer.share.weight, trainer.share.of_unsealed(0)) == (0, 0)
    assert [trainer.weight_at(5, owes=owes) for owes in (False, True, False)] == [0, 1, 0]


@pytest.mark.parametrize(("step_s", "pause_s"), [(0, 10), (3, 30)])
def test_a_pause_of_ten_seconds_and_ten_of_the_longest_steps_ends_the_weight(step_s, pause_s):
    trainer = Trainer()
    for now in (0, 0, step_s * SECOND):
        trainer.weight_at(now, steps=1)
    end = (step_s + pause_s) * SECOND
    assert [trainer.weight_at(now) for now in (end - 1, end)] == [1, 0]


def test_the_time_of_a_step_is_a_mean_that_ignores_a_pause_and_follows_a_new_speed():
    trainer = Trainer()
    times = []
    now = 0
    for duration in (7, 10, 14, 500, 12, 60, 60, 60):
        now += 2 * duration
        trainer.weight_at(now, steps=2)
        times.append(trainer.share.step_time)
    assert times == [0, 10, 12, 12, 12, 12, 60, 60]


def test_a_loop_that_changes_no_fragment_only_watches_until_it_changes_one():
    trainer = one_of(2, fragments=2)
    trainer.share.submitted(20, 0, is_empty=True)
    assert trainer.weight_at(20) == 1
    trainer.share.submitted(30, 1, is_empty=True)
    assert trainer.weight_at(40, steps=1) == 0
    assert not trainer.shared.awaits_step
    trainer.share.submitted(50, 1, is_empty=False)
    assert trainer.weight_at(50) == 1
    assert trainer.shared.awaits_step
    trainer.share.submitted(60, 1, is_empty=True)
    assert trainer.weight_at(60) == 1, "one that has learnt before may only be pausing"


@pytest.mark.parametrize("has_trained", [False, True])
def test_empty_changes_under_way_give_a_watcher_no_weight_and_can_leave(has_trained):
    trainer = one_of(2)
    trainer.share.submitted(20, 0, is_empty=not has_trained)
    trainer.share.submitted(30, 0, is_empty=True)
    assert trainer.weight_at(11 * SECOND, owes=True) == has_trained
    trainer.share.sealed(0)
    assert trainer.weight_at(11 * SECOND, owes=True) == 0
    assert trainer.share.of_unsealed(0) > 0


def test_a_change_has_the_mean_share_of_the_time_since_its_fragment_was_sealed():
    trainer = one_of(4, fragments=2)
    assert trainer.share_at(11, 2) == 1 / 4
    trainer.share.sealed(1)
    assert trainer.share.of_unsealed(1) == 1 / 2
    assert trainer.share_at(14, 1) == (1 / 4 + 3 / 2) / 4
    assert trainer.share.of_unsealed(1) == 1 / 2
    assert trainer.share_at(14, 8) == 1 / 8, "or the shares of a round would exceed 1"


def test_time_without_a_view_does_not_lower_the_share():
    trainer = one_of(4)
    assert [trainer.share_at(now, 0) for now in (20, 900)] == [1 / 4, 1 / 4]


def test_the_last_change_keeps_its_share_when_others_leave():
    trainer = one_of(4)
    trainer.share_at(20, 2)
    trainer.share.submitted(20, 0, is_empty=False)
    trainer.share.finish()
    assert trainer.share_at(900, 2, owes=True) == 1 / 4
    assert trainer.weight_at(901, steps=1) == 0


@pytest.mark.parametrize(("step_s", "halt_s"), [(0, 0.5), (3, 6.5)])
def test_a_loop_has_halted_after_half_a_second_and_two_of_its_longest_steps(step_s, halt_s):
    trainer = Trainer()
    assert not trainer.share.is_stepping(0)
    for now in (0, 0, step_s * SECOND):
        trainer.weight_at(now, steps=1)
    end = round((step_s + halt_s) * SECOND)
    assert [trainer.share.is_stepping(now) for now in (end - 1, end)] == [True, False]


@pytest.mark.parametrize(("samples", "weight"), [(104, 100), (106, 103), (96, 100), (94, 97)])
def test_a_weight_by_samples_follows_their_mean_beyond_two_percent(samples, weight):
    trainer = Trainer(by_samples=True)
    assert trainer.weight_at(0, steps=1, samples=100) == 100
    assert trainer.weight_at(1, steps=1, samples=samples) == weight


def test_a_weight_by_samples_is_at_least_one():
    assert Trainer(by_samples=True).weight_at(0, owes=True) == 1


@pytest.mark.parametrize(("total", "expected"), [(400, 1 / 4), (96, 1), (95, 0)])
def test_a_view_whose_sum_cannot_contain_the_weight_gives_no_share(total, expected):
    trainer = Trainer(by_samples=True)
    trainer.share_at(0, 0, steps=1, samples=100)
    assert trainer.share_at(3 * HOP, total) == expected
