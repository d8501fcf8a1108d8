"""Piecewise behaves like a list with a value for each place."""

import itertools
import random

import pytest

from healmpi.algorithms.heal_fast.piecewise import Piecewise


def pieces_of(values: list[int], start: int, stop: int) -> tuple[tuple[int, int, int], ...]:
    pieces = []
    for value, group in itertools.groupby(range(start, stop), values.__getitem__):
        places = list(group)
        pieces.append((places[0], places[-1] + 1, value))
    return tuple(pieces)


@pytest.mark.parametrize("size", [1, 2, 7, 40])
def test_after_any_puts_it_has_the_pieces_and_the_least_value_of_a_plain_list(size):
    rng = random.Random(size)
    piecewise = Piecewise(size, 0)
    values = [0] * size
    for _ in range(300):
        start, stop = sorted(rng.sample(range(size + 1), 2))
        value = rng.randrange(3)
        piecewise.put(start, stop, value)
        values[start:stop] = [value] * (stop - start)
        assert piecewise.pieces((0, size)) == pieces_of(values, 0, size)

        start, stop = sorted(rng.sample(range(size + 1), 2))
        assert piecewise.pieces((start, stop)) == pieces_of(values, start, stop)
        assert piecewise.least((start, stop)) == min(values[start:stop])
