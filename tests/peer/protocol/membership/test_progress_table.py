"""How members count the steps of their team, and which of two teams is further."""

import json

import numpy as np
import pytest
from support.peer.protocol.scripted_peers import S

from healmpi.peer.protocol.membership import progress_table
from healmpi.peer.protocol.membership.precedence import outranks
from healmpi.peer.protocol.membership.progress_table import (
    HAS_FINISHED,
    HAS_LEFT,
    AgedRow,
    ProgressTable,
    Row,
    parse,
    present,
)
from healmpi.peer.protocol.membership.progress_tracker import ProgressTracker
from healmpi.peer.protocol.messages import Header
from healmpi.peer.shared_state import SharedState, Update


def tell(sender, receiver, now_ms=1000):
    sender.write(now_ms, None)
    receiver.merge(*parse(sender.as_json(now_ms)), now_ms)


def test_steps_add_up_and_count_once_whatever_way_they_take():
    a, b, c = (ProgressTable(name, ord(name), 100, 0) for name in "abc")
    for total in (137, 174):
        for table, steps in ((a, 2), (b, 5), (c, 30)):
            table.count(steps)
        for sender, receiver in ((a, b), (a, c), (b, c), (c, a), (c, a), (a, b)):
            tell(sender, receiver)
        assert a.total == b.total == c.total == total


def test_the_steps_of_a_member_that_only_the_other_side_has_known_are_added():
    table = ProgressTable("a", 1, 100, 0)
    table.count(7)
    table.merge(100 + 2 + 50, [AgedRow(Row("a", 1, steps=2), 0)], 0)
    assert table.total == 157


@pytest.mark.parametrize(("lived_ms", "total"), [(38_999, 107), (39_000, 100)])
def test_a_member_from_30_seconds_before_the_entry_is_in_the_first_total(lived_ms, total):
    table = ProgressTable("a", 1, 100, 50_000)
    table.merge(0, [AgedRow(Row("b", 2, lived_ms, steps=7), 1000)], 60_000)
    assert table.total == total


def test_only_the_latest_row_of_a_member_is_passed_on_and_for_30_seconds():
    table = ProgressTable("a", 1, 100, 1000)
    latest = Row("b", 2, lived_ms=9)
    table.adopt([AgedRow(row, 500) for row in (latest, Row("b", 2, 8), Row("x", 1, 99))], 2000)
    table.adopt([AgedRow(latest, 0)], 3000)
    table.write(5000, 4000, speed=3)
    own = Row("a", 1, lived_ms=4000, speed=3, progress=100, averaged_ms=3000)
    assert table.fresh(31_499) == [(own, 26_499), (latest, 29_999)]
    assert table.fresh(31_500) == [(own, 26_500)]


def test_a_table_of_thousands_passes_on_what_others_can_read_and_forgets_the_oldest():
    table = ProgressTable("a", 0, 0, 0)
    rows = [AgedRow(Row("b", number, steps=1), number) for number in range(1, 4097)]
    table.adopt(rows, 0)
    assert parse(table.as_json(0))[1][1:] == rows[:1023]
    table.merge(0, rows, 0)
    assert table.total == 1024


def test_members_are_present_for_six_seconds_with_their_last_incarnation():
    restarted = AgedRow(Row("a", 2, lived_ms=100), 900)
    quiet = AgedRow(Row("b", 3), 5999)
    gone = [
        AgedRow(Row("a", 1, 5000), 0),
        AgedRow(Row("c", 4), 6000),
        AgedRow(Row("d", 5, flags=HAS_LEFT), 0),
    ]
    assert present([quiet, restarted, *gone]) == [restarted, quiet]
    intervals = [progress_table.gossip_interval_ms([quiet] * count) for count in (1, 20, 1000)]
    assert intervals == [500, 800, 2500]


@pytest.mark.parametrize(
    ("field", "allowed", "refused"),
    [
        ("name", "a" * 300, "a" * 301),
        ("name", "a", "ä"),
        ("error", progress_table.fitted("ä\n" * 100), "a" * 121),
        ("error", "", "\n"),
        ("codec", "a" * 16, "a" * 17),
        ("limit", "link", "\x1b"),
        ("fingerprint", "f" * 128, "f" * 129),
        ("fingerprint", "09af", "09ag"),
        ("age", 150, 1.5),
        ("steps", 0, -1),
        ("steps", 1, True),
        ("speed", 2**60 - 1, 2**60),
    ],
    ids=lambda value: str(value)[:8],
)
def test_a_row_is_read_only_within_its_limits(field, allowed, refused):
    good, bad = (Row("a", 1)._replace(**{field: value}) for value in (allowed, refused))
    assert parse(json.dumps([3, [*good, 4]])) == (3, [(good, 4)])
    with pytest.raises(ValueError, match="not allowed"):
        parse(json.dumps([3, [*bad, 4]]))


def test_steps_count_from_the_first_change_of_the_model():
    shared = SharedState()
    shared.steps = 4
    tracker = ProgressTracker("a", shared, epoch=2, incarnation=1, total=100, rows=[], now=0)
    totals = []
    for step, change in ((6, 0), (9, 1), (9, 1), (8, 1), (10, 0)):
        tracker.submitted(Update(2, 1, np.full(1, change), np.zeros(1), step, steps=1))
        totals.append(tracker.total)
    assert totals == [100, 105, 105, 105, 106]
    tracker.hear("[200]", 0)
    tracker.hear("damaged", 0)
    assert shared.progress == (2, 190, 0)


def test_the_speed_is_that_of_all_present_members_and_ends_with_a_pause():
    shared = SharedState()
    rows = [AgedRow(Row("b", 2, speed=5000), 0)]
    tracker = ProgressTracker("a", shared, 1, 1, 0, rows, now=10 * S)
    speeds = []
    for second, steps in ((11, 12), (12, 24), (14, 24), (16, 24), (17, 24)):
        shared.steps = steps
        tracker.write(second * S, averaged_at=11 * S)
        assert tracker.review(second * S)
        assert not tracker.review(second * S + S // 2 - 1)
        speeds.append(tracker.speed)
    assert speeds == [12 + 5, 12 + 5, 6 + 5, 4, 0]
    assert tracker.present[0].row.averaged_ms == 1000


@pytest.mark.parametrize(("name", "unseen"), [("a", []), ("a~", ["c~"])])
def test_only_members_that_both_dial_out_cannot_see_each_other(name, unseen):
    rows = [
        AgedRow(row, 0) for row in (Row("b", 2), Row("c~", 3), Row("d~", 4, flags=HAS_FINISHED))
    ]
    tracker = ProgressTracker(name, SharedState(), 1, 1, 0, rows, now=0)
    tracker.review(0)
    assert tracker.unseen() == unseen


@pytest.mark.parametrize(
    ("speed", "behind", "ahead"), [(0, 50, 51), (2, 50, 63), (99, 50, 151), (999, 9000, 10_001)]
)
def test_a_younger_team_wins_with_the_first_step_beyond_a_tie(speed, behind, ahead):
    older = Header("a", "", team=1, progress=behind, speed=speed)
    further = older._replace(team=2, progress=ahead)
    tied = older._replace(team=2, progress=ahead - 1)
    assert outranks(further, older) and not outranks(older, further)
    assert outranks(older, tied) and not outranks(tied, older)


def test_a_clear_difference_in_age_beats_the_clocks_of_the_founders():
    ours = Header("a", "", team=1, age=S)
    assert not outranks(Header("b", "", team=2, age=6 * S), ours)
    assert outranks(Header("b", "", team=2, age=6 * S + 1), ours)
    assert outranks(ours, Header("b", ""))
    assert not any(outranks(Header("b", "", team, progress=999), ours) for team in (0, 1))
