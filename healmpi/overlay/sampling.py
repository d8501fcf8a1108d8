"""Random choices of ids that are computed from a key, and not from earlier choices.

So the order in which nodes act does not matter, and the choices of a million nodes can be computed
in one step (elevator/rows.py).
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain

import numpy as np

from healmpi import streams

FEW_LISTS = 16
"""`sample` walks through up to this many lists for each number. It joins more into one."""


def key_of(key: int, *numbers: int) -> int:
    """Derive a new key from `key` and some numbers, such as a cycle and a node."""
    for number in numbers:
        key = streams.word(key, number)
    return key


def keys_of(key: int, cycle: int, nodes: np.ndarray, number: int) -> np.ndarray:
    """Return `key_of(key, cycle, node, number)` for many nodes: uint64 [nodes]."""
    return streams.words(streams.words(np.uint64(key_of(key, cycle)), nodes), np.array([number]))


def random_numbers(key: int, count: int) -> Iterator[int]:
    """Yield `count` random numbers of 32 bits."""
    for place in range(count):
        yield streams.word(key, place) >> 32


def sample_numbers(view_size: int) -> int:
    """Return how many random numbers `sample` gets for a view."""
    return 2 * view_size + 10


def sample(
    numbers: Iterable[int], lists: Sequence[Sequence[int]], excluded: Collection[int], count: int
) -> list[int]:
    """Return up to `count` distinct ids from some lists, none of them in `excluded`.

    numbers: random numbers of 32 bits. Each selects a position in the concatenated lists; ids that
    are excluded or already chosen are skipped. If too few ids are found, the search scans the lists
    once from the last position, wrapping around. If `count` is at least the total length, it scans
    them from the start and uses no random numbers.
    """
    total = sum(map(len, lists))
    if count <= 0 or not total:
        return []
    if len(lists) > FEW_LISTS:
        lists = [[*chain.from_iterable(lists)]]
    chosen: dict[int, None] = {}  # a set that keeps its order
    last = -1
    if count < total:
        for number in numbers:
            last = number * total >> 32
            place = last
            for ids in lists:
                if place < len(ids):
                    peer = ids[place]
                    break
                place -= len(ids)
            if peer not in excluded and peer not in chosen:
                chosen[peer] = None
                if len(chosen) == count:
                    return [*chosen]
    everything = [peer for ids in lists for peer in ids]
    for peer in everything[last + 1 :] + everything[: last + 1]:
        if peer not in excluded:
            chosen[peer] = None
            if len(chosen) == count:
                break
    return [*chosen]
