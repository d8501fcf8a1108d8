"""Which nodes become hubs, and for how much of the model. A cost is the time for one model."""

import pytest

from healmpi.overlay.roster.choice import chosen, load, shared
from healmpi.overlay.roster.repair import repaired

EIGHTH = 2**17


def test_the_load_is_the_time_of_the_busiest_hub():
    assert load({1: 3, 2: 1}, {1: 10, 2: 50}) == 12.5


@pytest.mark.parametrize(
    ("enough", "most", "eighths"),
    [(8, 9, {3: 8}), (4, 9, {1: 2, 2: 2, 3: 4}), (1, 3, {1: 2, 2: 2, 3: 4}), (1, 1, {3: 8})],
)
def test_the_fastest_nodes_share_by_speed_until_they_are_fast_enough(enough, most, eighths):
    shares = chosen({0: 32, 1: 16, 2: 16, 3: 8}, {}, enough, most, True)
    assert [*shares.items()] == [(hub, count * EIGHTH) for hub, count in eighths.items()]


@pytest.mark.parametrize(("nodes", "hubs"), [(4, 1), (5, 2), (16, 4), (40, 5)])
def test_a_quarter_of_the_nodes_but_at_most_five_are_hubs_in_any_case(nodes, hubs):
    assert [*chosen(dict.fromkeys(range(nodes), 1), {}, 100, 64, True)] == [*range(hubs)]


@pytest.mark.parametrize(
    ("slow", "enough", "are_measured", "hubs"),
    [(49, 3, True, 2), (48, 3, True, 4), (49, 2.5, True, 4), (49, 3, False, 4)],
)
def test_nodes_over_three_times_as_slow_are_hubs_only_in_need(slow, enough, are_measured, hubs):
    assert len(chosen({0: 16, 1: 16, 2: slow, 3: slow}, {}, enough, 9, are_measured)) == hubs


@pytest.mark.parametrize(("cost", "hubs"), [(10, [0, 3]), (11, [0, 1])])
def test_a_lost_hub_is_replaced_in_its_slice_unless_new_slices_save_a_fifth(cost, hubs):
    assert [*chosen({0: 8, 1: 8, 2: 9, 3: cost}, {7: 1, 3: 1}, 1, 2, True)] == hubs


def test_all_hubs_are_chosen_anew_if_they_are_far_too_few_or_too_many():
    assert [*chosen(dict.fromkeys(range(8), 1), {5: 1}, 100, 9, True)] == [0, 1]
    assert [*chosen({0: 1, 1: 1}, {1: 1, 8: 1, 9: 1}, 100, 9, True)] == [0]
    assert [*chosen({0: 1, 1: 1}, {1: 1, 9: 1}, 100, 9, True)] == [1, 0]
    costs = {0: 8, 1: 80, 2: 80}
    assert [*chosen(costs, {0: 10, 1: 1, 2: 1}, 4, 9, True)] == [0]
    assert [*chosen(costs, {0: 10, 1: 1}, 4, 9, True)] == [0, 1]


def test_without_a_reserve_the_fastest_nodes_are_hubs_and_none_is_faster_than_enough():
    costs = {0: 64, 1: 16, 2: 1, 9: 16}
    best = {1: 2 * EIGHTH, 2: 4 * EIGHTH, 9: 2 * EIGHTH}
    assert shared(costs, {}, 8, 3) == best
    assert shared(costs, {9: 1, 2: 1, 1: 1}, 8, 3) == {9: 1, 2: 1, 1: 1}
    for before in {9: 1, 2: 1}, {9: 1, 2: 1, 7: 1}, {9: 1, 2: 1, 0: 1}:
        assert shared(costs, before, 8, 3) == best
    assert [*shared(dict.fromkeys(range(10), 8), {}, 8, 64)] == [*range(5)]
    assert [*shared(dict.fromkeys(range(10), 8), {}, 1, 64)] == [*range(8)]


@pytest.mark.parametrize(
    ("costs", "after"),
    [
        ({1: 10, 3: 10, 4: 1, 8: 26, 9: 25}, [(1, 20), (9, 20), (3, 30), (4, 10)]),
        ({1: 10, 3: 10, 4: 1, 8: 26}, [(1, 40), (3, 30), (4, 10)]),
        ({1: 10, 3: 7, 4: 1}, [(1, 20), (3, 50), (4, 10)]),
        ({1: 1, 2: 10, 4: 10}, [(1, 20), (2, 20), (4, 40)]),
        ({2: 10, 3: 1, 4: 1}, [(2, 40), (3, 30), (4, 10)]),
        ({4: 1}, [(4, 80)]),
        ({1: 10, 4: 10, 8: 2, 9: 1}, [(1, 20), (8, 20), (9, 30), (4, 10)]),
    ],
)
def test_a_lost_slice_goes_to_the_fastest_spare_or_a_much_faster_neighbour(costs, after):
    assert [*repaired(costs, {1: 20, 2: 20, 3: 30, 4: 10}, 1000, 9).items()] == after


@pytest.mark.parametrize(
    ("spare_cost", "enough", "most", "after"),
    [
        (20, 1, 3, {1: 20, 9: 40, 2: 60}),
        (20, 15, 2, {9: 60, 2: 60}),
        (20, 16, 3, {1: 60, 2: 60}),
        (14, 1, 3, {9: 60, 2: 60}),
        (32, 1, 2, {1: 60, 2: 60}),
        (160, 1, 3, {1: 60, 2: 60}),
    ],
)
def test_a_spare_relieves_the_hub_that_holds_up_the_others(spare_cost, enough, most, after):
    shares = repaired({1: 40, 2: 10, 9: spare_cost}, {1: 60, 2: 60}, enough, most)
    assert [*shares.items()] == [*after.items()]


@pytest.mark.parametrize(("cost", "hubs"), [(14, [1, 2]), (16, [1, 9])])
def test_hubs_that_are_nearly_balanced_stay(cost, hubs):
    assert [*repaired({1: 10, 2: cost, 9: 1}, {1: 60, 2: 60}, 1, 9)] == hubs
