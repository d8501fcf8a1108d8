"""When the leader publishes a roster, and what it says. A hop takes 100 ticks."""

import pytest

from healmpi.node import NEVER
from healmpi.node.pace import Pace
from healmpi.overlay.roster.leader import (
    CURRENT,
    ORDINARY,
    OUTDATED,
    SETTLED,
    UNKNOWN,
    UNREACHABLE,
    Leader,
    Roster,
)
from healmpi.overlay.roster.topology import RosterSettings

PACE = Pace(hop=100, work=4000)
NO_ROSTER = Roster()


def report(cost=1024, standing=SETTLED, duty=ORDINARY, weight=1):
    return cost, 4 * duty + standing, weight


def in_office(reports, before=NO_ROSTER, pace=PACE, **settings):
    """Return a leader at the end of its election, in tick 1400."""
    leader = Leader(RosterSettings(**settings))
    leader.take_office(1000, pace, before.as_ids())
    leader.begin_cycle(1000, pace)
    for node, told in enumerate(reports):
        leader.hear(1100, node, told, pace)
    assert leader.wake == 1400 and not leader.is_alone
    leader.review(1400, pace)
    assert leader.wake == NEVER
    return leader


def roster_of(reports, **options):
    return Roster.of(in_office(reports, **options).roster)


def test_outdated_nodes_have_a_share_but_are_neither_awaited_nor_hubs():
    reports = [report(1, OUTDATED, weight=7), report(weight=2), report(), report(weight=0)]
    assert roster_of(reports) == Roster(2, 3 * 512, 1, 10, (1, 2), (2**19, 2**19))


def test_without_any_model_or_measurement_there_is_still_a_roster():
    assert roster_of([report(UNKNOWN, OUTDATED)] * 3) == Roster(3, 0, 0, 3, (0,), (2**20,))


def test_a_leader_that_is_cut_off_names_no_hubs():
    assert in_office([report()]).is_alone
    assert roster_of([report()]) == roster_of([report(duty=UNREACHABLE)] * 2) == NO_ROSTER


@pytest.mark.parametrize(
    ("reports", "settings", "hubs"),
    [
        ([report(2048), report(UNKNOWN), report()], {}, (0, 2)),
        ([report(2048), report(), report()], {"by_capacity": False}, (0, 1)),
        ([report()] * 6, {"hub_share": 0.4}, (0, 1, 2)),
        ([report()] * 6, {"most_hubs": 2}, (0, 1)),
        ([report(24)] * 6, {}, (0, 1, 2)),  # 24 / 3 is below a sixth of 1.5 % of a training
        ([report(duty=UNREACHABLE), *[report()] * 3], {}, (1, 2, 3)),
        ([report(standing=CURRENT), *[report()] * 3], {}, (1, 2)),
        ([report(standing=CURRENT), *[report()] * 2], {}, (0, 1)),
    ],
)
def test_the_hubs_follow_from_links_duties_and_standings(reports, settings, hubs):
    assert roster_of(reports, **settings).hubs == hubs


def test_the_hubs_of_the_last_leader_stay_even_without_the_momentum():
    before = Roster(hubs=(3, 0, 2), shares=(5, 5, 5))
    roster = roster_of([report(standing=CURRENT), *[report()] * 3], before=before)
    assert (roster.hubs, roster.shares) == (before.hubs, before.shares)


@pytest.mark.parametrize(("lag", "weight"), [(4200, 2), (4201, 9)])
def test_a_new_leader_keeps_the_old_weight_if_nodes_begin_at_other_times(lag, weight):
    roster = roster_of([report()] * 2, before=Roster(weight=9), pace=PACE._replace(lag=lag))
    assert roster.weight == weight


def test_news_wait_ever_longer_up_to_an_eighth_of_a_training():
    leader = in_office([report()] * 2)
    for node, delay in (2, 200), (3, 400), (4, 500):
        leader.hear(1000 * node, node, report(), PACE)
        assert leader.wake == 1000 * node + delay
        assert leader.review(leader.wake, PACE)
    leader.begin_cycle(5000, PACE)
    leader.hear(5000, 5, report(), PACE)
    assert leader.wake == 5200


def test_a_new_weight_is_news_and_a_new_transfer_time_is_not():
    leader = in_office([report()] * 2)
    leader.hear(2000, 1, report(), PACE)
    assert leader.wake == NEVER
    leader.hear(2000, 1, report(1030), PACE)
    assert not leader.review(2200, PACE)
    leader.hear(3000, 1, report(weight=5), PACE)
    assert leader.wake == 3400
    assert leader.review(3400, PACE)


def test_a_node_is_dropped_after_a_cycle_and_three_hops_of_silence():
    leader = in_office([report()] * 3)
    for node, tick in enumerate([1199, 1200, 1500]):
        leader.hear(tick, node, report(), PACE)
    leader.begin_cycle(6000, PACE)
    assert leader.wake == 6500
    assert leader.review(6500, PACE)
    assert ([*leader.followers], leader.wake) == ([1, 2], NEVER)


def test_for_two_rounds_after_the_loss_of_a_hub_few_slices_change():
    before = Roster(transfer=300, hubs=(0, 1, 9), shares=(10, 10, 10))
    leader = in_office([report()] * 2, before)
    calm_at = 1400 + 2 * (4000 + 300 + 200)
    assert not leader.review(calm_at - 1, PACE)
    assert Roster.of(leader.roster).shares == (10, 20)
    assert leader.review(calm_at, PACE)
    assert Roster.of(leader.roster).shares == (2**19, 2**19)


def test_all_slices_change_if_half_of_the_hubs_are_lost_or_a_repair_is_far_slower():
    half = Roster(hubs=(0, 1, 8, 9), shares=(10,) * 4)
    assert roster_of([report()] * 2, before=half).shares == (2**19,) * 2
    few = Roster(hubs=(0, 1, 99), shares=(10,) * 3)
    assert roster_of([report()] * 12, before=few).shares == (2**17,) * 8
