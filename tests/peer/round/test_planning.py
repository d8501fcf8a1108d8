"""The hubs and the pace that a leader chooses. A step takes 0.1 s, and the model has 1 MB."""

from dataclasses import replace

import pytest

from healmpi.peer.round.link_meter import LinkMeter
from healmpi.peer.round.planning import Planner
from healmpi.peer.round.views import UNIT, Profile, Speed, View

STEP = 100_000
PLANNER = Planner(fragments=16, fragment_values=2**14, most_bytes=2**24)


def trainer(number, **figures):
    speed = Speed(**{"step_time": STEP, "lag": 1000, "rate": 10**9} | figures)
    return Profile(number, number, is_current=True, weight=1, is_stepping=True, speed=speed)


def view_of(planner=PLANNER, before=None, **figures):
    return planner.plan([trainer(number, **figures) for number in range(4)], before or View())


@pytest.mark.parametrize(
    ("figures", "codec", "window", "limit"),
    [
        ({"step_time": 10 * STEP}, "none", 16, ""),
        ({}, "int8", 16, ""),  # float32 would be more than 10 MB/s
        ({"rate": 3_000_000}, "int4", 16, ""),
        ({"rate": 1_500_000}, "int2", 16, ""),
        ({"rate": 600_000}, "int2", 8, "link"),
        ({"rate": 600_000, "round_trip": 2 * STEP}, "int2", 16, ""),
        ({"rate": 0}, "int2", 8, "link"),
    ],
)
def test_the_precision_falls_before_the_window_does(figures, codec, window, limit):
    pace = view_of(**figures).pace
    assert (pace.codec, pace.window, pace.limit, pace.pause) == (codec, window, limit, 0)


def test_a_given_codec_is_kept_and_a_tiny_model_is_never_packed():
    pace = view_of(replace(PLANNER, codec="none"), rate=5_000_000).pace
    assert (pace.codec, pace.window) == ("none", 5)
    assert view_of(Planner(1, 4096, 2**24), rate=100).pace.codec == "none"


@pytest.mark.parametrize("hubs", [1, 2, 4])
def test_on_a_slow_link_each_hub_has_a_fragment_under_way(hubs):
    assert view_of(replace(PLANNER, codec="none", most_hubs=hubs), rate=1000).pace.window == hubs


def test_a_small_change_of_speed_changes_no_pace():
    before = view_of(rate=4_000_000)
    assert view_of(rate=5_000_000).pace.codec == "int8"
    assert view_of(before=before, rate=5_000_000).pace == before.pace


def test_a_busy_processor_adds_a_pause_and_leaves_the_window():
    pace = view_of(period=10 * STEP).pace
    assert (pace.limit, pace.pause, pace.window) == ("processor", 9 * STEP, 16)


@pytest.mark.parametrize("option", [{"steps": 20}, {"period": 20 * STEP}])
def test_rare_rounds_are_put_down_to_the_options_and_get_more_bits(option):
    pace = view_of(replace(PLANNER, **option), rate=600_000).pace
    assert (pace.limit, pace.codec) == ("options", "int8")


def test_with_scaled_moves_the_fastest_sets_the_pace():
    members = [trainer(0), *(trainer(number, step_time=4 * STEP) for number in (1, 2, 3))]
    assert PLANNER.plan(members, View()).awaited == (0, 1, 2, 3)
    assert PLANNER.plan([one._replace(scales=True) for one in members], View()).awaited == (0,)


def test_slow_and_paused_trainers_are_awaited_only_if_all_wait():
    members = [trainer(0), trainer(1), trainer(2, step_time=2 * STEP), trainer(3, lag=50 * STEP)]
    members.append(trainer(4)._replace(is_stepping=False))
    view = PLANNER.plan(members, View())
    assert view.awaited == (0, 1)
    assert view.hubs == (0, 1, 2, 4)
    waiting = PLANNER.plan([member._replace(waits=True) for member in members], View())
    assert waiting.awaited == (0, 1, 2, 3, 4)
    assert view.pace.gathering < 5 * STEP < 100 * STEP < waiting.pace.gathering


@pytest.mark.parametrize(
    ("role", "options", "hubs"),
    [
        ({"dials_out": True}, {}, (0, 1)),
        ({"is_current": False}, {}, (0, 1)),
        ({"is_behind": True}, {}, (0, 1)),
        ({"unreached": (1,)}, {}, (0, 2)),
        ({"is_elected": True}, {}, (2,)),
        ({"is_dedicated": True}, {"most_hubs": 2}, (2, 0)),
        ({}, {"hub_share": 0.3}, (0,)),
    ],
)
def test_roles_and_options_decide_who_is_a_hub(role, options, hubs):
    members = [trainer(0), trainer(1), trainer(2)._replace(**role)]
    assert replace(PLANNER, **options).plan(members, View()).hubs == hubs


def test_a_new_hub_takes_the_place_of_a_lost_one():
    planner = replace(PLANNER, most_hubs=3)
    before = view_of(planner)
    after = planner.plan([*map(trainer, (0, 2, 3))], before)
    assert after.placement == tuple(3 if hub == 1 else hub for hub in before.placement)


@pytest.mark.parametrize("count", [3, 4, 7, 16])
def test_the_loss_of_a_hub_moves_only_its_fragments_and_its_return_only_those_it_gets(count):
    members = [*map(trainer, range(count))]
    whole = PLANNER.plan(members, View())
    without = PLANNER.plan(members[1:], whole)
    again = PLANNER.plan(members, without)
    for view in whole, again:
        pairs = zip(view.placement, without.placement, strict=True)
        assert {hub for hub, other in pairs if hub != other} == {0}
        assert {*map(view.placement.count, range(count))} <= {16 // count, -(-16 // count)}


@pytest.mark.parametrize(
    ("usual", "factor", "fragments", "is_awaited"),
    [
        (10**5, 0.2, 0, False),
        (10**5, 0.5, 0, True),
        (10**5, 0.8, 4, True),
        (10**5, 3, 8, True),
        (10**9, 0.2, 4, True),
    ],
)
def test_a_hub_carries_what_its_link_allows(usual, factor, fragments, is_awaited):
    members = [trainer(number, link=usual if number else factor * usual) for number in range(4)]
    view = PLANNER.plan(members, view_of())
    assert (view.placement.count(0), 0 in view.awaited) == (fragments, is_awaited)


def test_a_rate_leaves_out_the_round_trip_and_grows_slowly():
    meter = LinkMeter()
    meter.round_trip = STEP
    meter.note_change(5000, 2 * STEP)
    meter.review([])
    assert meter.rate == 50_000
    meter.note_change(10**9, STEP)
    meter.review([])
    assert meter.rate == 200_000


def test_a_round_trip_from_a_busy_link_does_not_make_that_link_seem_fast():
    meter = LinkMeter()
    meter.round_trip = 5 * STEP
    meter.note_change(15_000, 3 * STEP)
    meter.review([])
    assert meter.rate == 150_000


def test_a_lasting_queue_does_not_lengthen_the_round_trip_but_a_far_team_does():
    meter = LinkMeter()
    for duration in (1000, *[STEP] * 100):
        meter.note_round_trips({1: duration})
    assert meter.round_trip == 1000
    meter.note_round_trips({1: 1000, 2: STEP, 3: STEP})
    assert meter.round_trip == STEP


@pytest.mark.parametrize(
    ("has_own_data", "has_sgd", "boost"),
    [(False, True, 4 / 1.75), (True, False, 4 / 1.75), (True, True, 1)],
)
def test_sgd_on_own_data_gets_no_boost(has_own_data, has_sgd, boost):
    """One trainer makes 4 steps while three make 1 each."""
    members = [
        trainer(number, step_time=4 * STEP if number else STEP)._replace(
            scales=True, has_own_data=has_own_data, has_sgd=has_sgd
        )
        for number in range(4)
    ]
    assert PLANNER.plan(members, View()).scaling.boost / UNIT == pytest.approx(boost)
