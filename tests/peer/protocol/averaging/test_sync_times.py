"""The times, steps and fragments that a SyncSchedule names. Times are microseconds."""

import pytest

from healmpi.node import NEVER
from healmpi.peer.options import Cadence
from healmpi.peer.protocol.averaging.sync_schedule import SyncSchedule
from healmpi.peer.shared_state import Update

ADAPTIVE = Cadence(steps=1, period=0, is_fixed=False, pauses=True)
CHOSEN = Cadence(steps=10, period=700, is_fixed=False)
FIXED = Cadence(steps=10, period=700, is_fixed=True)


def after_a_round(cadence, cost=0):
    """Fragment 0 has left at time 2000 and step 13, and is back at time 2500 and step 15."""
    schedule = SyncSchedule(cadence, count=3, now=1000, step=3)
    schedule.submitted(2000, Update(1, 1, None, None, step=13, steps=10, cost=cost))
    schedule.answered(0, 2500, step=15, steps=10)
    return schedule


@pytest.mark.parametrize(
    ("cadence", "pause", "due_at", "step"),
    [
        (ADAPTIVE, 300, 2800, 16),
        (ADAPTIVE, None, 252_000, 16),
        (CHOSEN, 0, 2700, 23),
        (CHOSEN, None, 2700, 23),
        (FIXED, 0, 3200, 25),
    ],
)
def test_a_fragment_is_due_after_its_steps_and_its_time(cadence, pause, due_at, step):
    schedule = after_a_round(cadence)
    assert schedule.turn([0], (), pause, due_at - 1, 15) == ((), NEVER, due_at)
    assert schedule.turn([0], (), pause, due_at, 15) == ((0,), step, NEVER)


@pytest.mark.parametrize(("cadence", "fragments"), [(CHOSEN, (0, 1)), (FIXED, (1,))])
def test_a_call_ends_the_wait_unless_the_rounds_are_fixed(cadence, fragments):
    assert after_a_round(cadence).turn([0, 1], {0}, 0, 2500, 15)[:2] == (fragments, 16)


@pytest.mark.parametrize(
    ("cadence", "loop_cost", "period"), [(ADAPTIVE, 80, 800), (ADAPTIVE, 8, 300), (CHOSEN, 80, 0)]
)
def test_averaging_gets_a_tenth_of_the_loop_and_30_percent_of_a_core(cadence, loop_cost, period):
    schedule = after_a_round(cadence, loop_cost)
    schedule.note_cost(10**6)
    assert schedule.period == 0, "the first round counts for nothing"
    schedule.note_cost(90)
    assert schedule.period == period


def test_a_fragment_that_has_missed_three_rounds_goes_first():
    schedule = after_a_round(ADAPTIVE)
    for _ in range(3):
        assert schedule.in_order([2, 0, 1], is_idle=False) == [2, 0, 1]
        schedule.missed(1, 3000)
    assert schedule.in_order([2, 0, 1], is_idle=False) == [1, 2, 0]
    assert schedule.in_order([2, 0, 1], is_idle=True) == [2, 1, 0]


def test_the_age_includes_the_step_that_loads_the_average():
    schedule = after_a_round(ADAPTIVE)
    assert (schedule.interval, schedule.age) == (10, 3)
