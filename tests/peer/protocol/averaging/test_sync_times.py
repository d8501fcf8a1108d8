"""The times, steps and fragments that a SyncSchedule names. Times are microseconds."""

import pytest

from healmpi.peer.options import Cadence
from healmpi.peer.protocol.averaging.sync_schedule import SyncSchedule
from healmpi.peer.protocol.layout import Layout
from healmpi.peer.shared_state import Update

ADAPTIVE = Cadence(steps=1, period=0, is_fixed=False, pauses=True)
CHOSEN = Cadence(steps=10, period=700, is_fixed=False)
FIXED = Cadence(steps=10, period=700, is_fixed=True)


def schedule_of(cadence=ADAPTIVE, fragments=1, window=1):
    layout = Layout.of(640, 0, {}, fragments)._replace(window=window)
    return SyncSchedule(cadence, layout, now=1000, step=3)


def update(steps=10, **fields):
    return Update(1, 1, None, None, step=3 + steps, steps=steps, **fields)


@pytest.mark.parametrize(
    ("cadence", "after_answer", "after_call"),
    [(CHOSEN, (2700, 23), (2000, 14)), (FIXED, (3200, 25), (3200, 25))],
)
def test_only_a_fixed_round_counts_from_the_answer_and_ignores_calls(
    cadence, after_answer, after_call
):
    schedule = schedule_of(cadence)
    assert (schedule.opens_at, schedule.step) == (1700, 13)
    schedule.submitted(2000, update())
    schedule.answered(2500, step=15, cost=10**6)
    assert (schedule.opens_at, schedule.step) == after_answer
    schedule.call()
    assert (schedule.opens_at, schedule.step) == after_call


@pytest.mark.parametrize(
    ("work", "loop_cost", "pause"),
    [(1000, 8, 88 / 0.08), (250, 8, 48 / 0.08), (-5, 24, 24 / 0.08), (0, 8, 80 / 0.4)],
)
def test_averaging_gets_8_percent_of_the_loop_and_40_of_an_idle_core(work, loop_cost, pause):
    schedule = schedule_of()
    schedule.submitted(2000, update(work=work, cost=loop_cost))
    schedule.answered(2100, step=14, cost=80)
    assert schedule.opens_at == 2000 + pause


def test_the_pause_follows_the_cost_slowly_and_a_call_halves_it():
    schedule = schedule_of()
    schedule.answered(1100, step=4, cost=80)
    schedule.answered(1200, step=5, cost=160)
    assert schedule.opens_at == 1000 + 0.7 * 1000 + 0.3 * 2000
    schedule.call()
    assert schedule.opens_at == 1000 + 650


@pytest.mark.parametrize(
    ("cadence", "cost", "pause"),
    [(ADAPTIVE, 0, 250_000), (CHOSEN, 0, 700), (CHOSEN, 80, 1000), (FIXED, 80, 700)],
)
def test_an_idle_peer_syncs_four_times_a_second_or_as_its_user_says(cadence, cost, pause):
    schedule = schedule_of(cadence)
    schedule.submitted(2000, update(cost=cost))
    assert schedule.opens_when_idle == 2000 + pause


def test_a_peer_calls_the_others_if_it_begins_a_round_of_three_steps_by_itself():
    schedule = schedule_of(fragments=2)
    assert not schedule.submitted(1000, update(steps=2))
    assert not schedule.submitted(1000, update(fragment=1))
    schedule.call()
    assert not schedule.submitted(1000, update())
    assert schedule.submitted(1000, update(steps=3))
    assert not schedule_of(FIXED).submitted(1000, update())


def test_fragments_follow_each_other_and_a_late_peer_skips_to_the_lap_of_the_others():
    schedule = schedule_of(fragments=3)
    assert (schedule.position, schedule.upcoming(2)) == (0, range(2))
    states = []
    for fragment in (0, 1, 2, 0):
        schedule.submitted(2000, update(fragment=fragment))
        states.append((schedule.position, [*schedule.upcoming(2)], schedule.is_under_way))
        schedule.hear(17)
    assert states == [(3, [1, 2], True), (4, [2], True), (5, [0, 1], False), (15, [1, 2], True)]


def test_a_call_is_new_if_it_is_for_a_later_position():
    schedule = schedule_of(fragments=2)
    schedule.submitted(2000, update())
    assert (schedule.position, schedule.passed) == (2, 1)
    assert not schedule.is_new(2, is_open=False)
    assert schedule.is_new(3, is_open=True)


def test_a_whole_model_has_no_laps_so_a_call_is_new_between_rounds():
    schedule = schedule_of()
    schedule.submitted(2000, update())
    assert (schedule.position, schedule.passed) == (0, -1)
    assert schedule.is_new(0, is_open=False)
    assert not schedule.is_new(0, is_open=True)


@pytest.mark.parametrize(
    ("front", "passed"), [(8, 7), (9, 7), (11, 8), (15, 12), (2**63, 2**50 - 1)]
)
def test_positions_of_earlier_laps_and_a_window_behind_have_passed(front, passed):
    schedule = schedule_of(fragments=8, window=3)
    schedule.hear(front)
    schedule.hear(2)
    assert schedule.passed == passed


@pytest.mark.parametrize(
    ("step_time", "answer_time", "cost", "portion"),
    [
        pytest.param(0, 0, 0, 1, id="at least one"),
        pytest.param(1000, 5000, 0, 3, id="as many as are answered"),
        pytest.param(1000, 0, 0, 8, id="an eighth"),
        pytest.param(1000, 0, 120, 10, id="two percent of the step"),
        pytest.param(1000, 0, 1, 12, id="the window"),
    ],
)
def test_a_step_handles_a_limited_number_of_fragments(step_time, answer_time, cost, portion):
    schedule = schedule_of(fragments=64, window=12)
    schedule.submitted(2000, update(cost=cost))
    assert schedule.portion(step_time, answer_time) == portion


@pytest.mark.parametrize(("steps", "kept"), [(0, 1), (2, 1), (5, 0.825), (8, 0.7375), (99, 0.65)])
def test_the_later_answers_come_the_less_of_a_change_is_kept(steps, kept):
    schedule = schedule_of()
    schedule.note_lateness(steps)
    assert schedule.kept == pytest.approx(kept)


def test_a_peer_syncs_at_each_step_only_if_a_step_outlasts_its_pause():
    schedule = schedule_of()
    schedule.answered(1100, step=4, cost=80)
    assert schedule.takes_each_step(1001)
    assert not schedule.takes_each_step(1000)
    assert not schedule_of(fragments=2).takes_each_step(1001)
    for change in ({"steps": 2}, {"period": 1001}, {"is_fixed": True}):
        assert not schedule_of(ADAPTIVE._replace(**change)).takes_each_step(1001)
