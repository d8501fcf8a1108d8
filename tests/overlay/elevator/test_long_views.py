"""The ways for thousands of ids give the results of those for a few."""

import random
from collections import Counter
from itertools import chain

import pytest

from healmpi.overlay.elevator.node import MANY_VIEWS, count_ids
from healmpi.overlay.sampling import FEW_LISTS, sample


@pytest.mark.parametrize("count", [0, MANY_VIEWS - 1, MANY_VIEWS, 2 * MANY_VIEWS + 1])
def test_many_views_are_counted_like_a_few(count):
    chance = random.Random(count)
    ids = [*range(200), -1, 2**31 - 1]
    views = [tuple(chance.sample(ids, chance.randrange(40))) for _ in range(count)]
    assert count_ids(views) == Counter(chain.from_iterable(views))


@pytest.mark.parametrize("lists", [FEW_LISTS, FEW_LISTS + 1])
def test_a_number_selects_its_position_in_the_joined_lists(lists):
    pairs = [(100 + 2 * index, 101 + 2 * index) for index in range(lists)]
    positions = [5, 2 * lists - 1, 0]
    numbers = [(2 * position + 1) * 2**32 // (4 * lists) for position in positions]
    assert sample(numbers, pairs, (), 3) == [100 + position for position in positions]
