"""The random streams give each node its own order of samples, and the numbers of Python's generator."""

import random

import numpy as np
from hypothesis import given
from hypothesis import strategies as st

from healmpi import streams


@given(
    st.integers(0, 2**63 - 1),
    st.lists(st.tuples(st.integers(0, 2**32 - 1), st.integers(1, 90)), min_size=1, max_size=5),
    st.integers(0, 9),
)
def test_the_order_of_a_nodes_samples_does_not_depend_on_other_nodes(seed, nodes, more):
    keys, sizes = (
        streams.keys(seed, "any", [(node, 0) for node, _ in nodes]),
        np.array([size for _, size in nodes]),
    )
    together = streams.orders(keys, 1, sizes, int(sizes.max()) + more)
    for (node, size), row in zip(nodes, together, strict=True):
        assert sorted(row[:size]) == list(range(size)) and row[size:].tolist() == list(
            range(size, len(row))
        )
        alone = streams.orders(streams.keys(seed, "any", [(node, 0)]), 1, np.array([size]), size)
        assert np.array_equal(alone[0], row[:size])


def test_orders_are_random():
    """Each of the 24 orders of 4 samples is equally frequent among 24,000 nodes, and two passes are
    independent.
    """
    keys, sizes = streams.keys(1, "any", [(node, 3) for node in range(24_000)]), np.full(24_000, 4)
    first, second = (streams.orders(keys, turn, sizes, 4) for turn in (0, 1))
    _, counts = np.unique(first @ (64, 16, 4, 1), return_counts=True)
    assert len(counts) == 24 and np.abs(counts - 1000).max() < 150
    same = (first == second).mean()
    assert abs(same - 0.25) < 0.01


@given(
    st.integers(0, 10**6),
    st.lists(st.tuples(st.integers(1, 150), st.integers(0, 150)), min_size=1, max_size=5),
)
def test_a_picker_returns_the_same_numbers_as_pythons_generator(seed, draws):
    one, other = streams.Picker(seed), random.Random(seed)
    for size, count in draws:
        population = list(range(size))
        assert one.sample(population, min(size, count)) == other.sample(
            population, min(size, count)
        )
        assert one.choice(population) == other.choice(population)
        shuffled = [population[:], population[:]]
        one.shuffle(shuffled[0])
        other.shuffle(shuffled[1])
        assert shuffled[0] == shuffled[1] and one.getstate() == other.getstate()
