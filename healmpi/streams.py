"""Random streams: one for each purpose, node and incarnation, all derived from the seed of the run.

There is no global generator. Streams with different keys are independent, and a stream does not
depend on the rank of its node, so a run gives the same bits on any number of ranks.
"""

import functools
import math
import random
import zlib
from collections.abc import Sequence
from typing import Any

import numpy as np


def _key(seed: int, purpose: str, numbers: tuple[int, ...]) -> np.random.SeedSequence:
    # crc32 gives each purpose the same number in all processes, unlike Python's hash(). The length
    # is part of the key, because SeedSequence ignores trailing zeros: (1,) and (1, 0) would
    # otherwise be the same stream.
    return np.random.SeedSequence([seed, zlib.crc32(purpose.encode()), len(numbers), *numbers])


def generator(seed: int, purpose: str, *numbers: int) -> np.random.Generator:
    """Return a numpy generator, for arrays of random numbers.

    numbers: node, incarnation, cycle and so on, all >= 0.
    """
    return np.random.Generator(np.random.PCG64(_key(seed, purpose, numbers)))


class Picker(random.Random):
    """A random.Random whose methods return the same numbers in a third of the time.

    They check nothing and call no other methods. They use the algorithms of Python 3.11, even if
    later versions change them.
    """

    def choice(self, seq: Any) -> Any:
        """Return a random element of a sequence that is not empty."""
        getrandbits, size = self.getrandbits, len(seq)
        if not size:
            raise IndexError("there is nothing to choose from")
        bits = size.bit_length()
        place = getrandbits(bits)
        while place >= size:
            place = getrandbits(bits)
        return seq[place]

    def shuffle(self, x: Any) -> None:
        """Shuffle a list in place."""
        getrandbits = self.getrandbits
        for last in range(len(x) - 1, 0, -1):
            bits = (last + 1).bit_length()
            place = getrandbits(bits)
            while place > last:
                place = getrandbits(bits)
            x[last], x[place] = x[place], x[last]

    def sample(self, population: Any, k: int, *, counts: Any = None) -> list[Any]:
        """Return `k` elements of a sequence, in random order."""
        size = len(population)
        if counts is not None or not 0 <= k <= size:
            return super().sample(population, k, counts=counts)
        if k == 1:
            return [self.choice(population)]
        choose = self._of_few if size <= _few(k) else self._of_many
        return choose(population, size, k)

    def _of_few(self, population: Any, size: int, k: int) -> list[Any]:
        """Take elements out of a copy; the last one fills each gap. For small populations."""
        getrandbits, pool, found = self.getrandbits, list(population), []
        for left in range(size, size - k, -1):
            bits = left.bit_length()
            place = getrandbits(bits)
            while place >= left:
                place = getrandbits(bits)
            found.append(pool[place])
            pool[place] = pool[left - 1]
        return found

    def _of_many(self, population: Any, size: int, k: int) -> list[Any]:
        """Choose places, and choose again if a place was chosen before. For large populations."""
        getrandbits, bits = self.getrandbits, size.bit_length()
        places: dict[int, None] = {}
        while len(places) < k:
            place = getrandbits(bits)
            if place < size:
                places[place] = None
        return [population[place] for place in places]


@functools.cache
def _few(k: int) -> int:
    """Return the largest population size for which sampling k elements uses `_of_few`."""
    return 21 + (4 ** math.ceil(math.log(3 * k, 4)) if k > 5 else 0)


def picker(seed: int, purpose: str, *numbers: int) -> Picker:
    """Return a Python generator, which is faster for choosing a few ids of a list."""
    return Picker(whole(seed, purpose, *numbers))


def whole(seed: int, purpose: str, *numbers: int) -> int:
    """Return a 63-bit integer, to seed another generator."""
    return int(_key(seed, purpose, numbers).generate_state(1, np.uint64)[0]) >> 1


# Random numbers that are computed from their position, in any order and for many nodes in one step.


_STRIDE, _FIRST, _SECOND = (
    np.uint64(number) for number in (0x9E3779B97F4A7C15, 0xBF58476D1CE4E5B9, 0x94D049BB133111EB)
)
_HIGH, _LOW = np.uint64(0xFFFFFFFF00000000), np.uint64(0xFFFFFFFF)


def _mixed(words: np.ndarray) -> np.ndarray:
    """Return splitmix64's hash, in which each bit depends on all bits.

    Source: Steele, Lea, Flood, "Fast splittable pseudorandom number generators", 2014.
    """
    words = (words ^ (words >> np.uint64(30))) * _FIRST
    words = (words ^ (words >> np.uint64(27))) * _SECOND
    return words ^ (words >> np.uint64(31))


_WORD = 2**64 - 1


def word(key: int, place: int) -> int:
    """Return 64 random bits for a key and a position, as `words` does; usable as a new key."""
    found = key + (place + 1) * 0x9E3779B97F4A7C15 & _WORD
    found = (found ^ found >> 30) * 0xBF58476D1CE4E5B9 & _WORD
    found = (found ^ found >> 27) * 0x94D049BB133111EB & _WORD
    return found ^ found >> 31


def words(keys: Any, places: np.ndarray) -> np.ndarray:
    """Return 64 random bits for each position: uint64.

    - keys: uint64, one for all positions or one for each
    - places: integer positions
    """
    return _mixed(keys + (places.astype(np.uint64) + np.uint64(1)) * _STRIDE)


def keys(seed: int, purpose: str, rows: Sequence[Sequence[int]]) -> np.ndarray:
    """Return a key for each row: uint64 [rows].

    rows: numbers as for `generator`, all rows of the same length.
    """
    found = np.full(len(rows), whole(seed, purpose), np.uint64)
    for column in np.array(rows, np.uint64).reshape(len(rows), -1).T:
        found = _mixed((found ^ column) + _STRIDE)
    return found


def orders(keys: np.ndarray, turn: int, sizes: np.ndarray, width: int) -> np.ndarray:
    """Return for each key a random order of range(size), followed by range(size, width).

    The result is int64 [keys, width]. A key's order depends neither on the other keys nor on the
    width.

    turn: a number that selects a different set of orders.
    """
    places = np.arange(width, dtype=np.uint64)
    drawn = _mixed(keys[:, None] + (places + np.uint64((turn << 32) + 1)) * _STRIDE)
    # The lower half is the position, so all numbers are distinct, and every sorting algorithm gives
    # the same result.
    drawn = (drawn & _HIGH) | places
    if int(sizes.min()) < width:
        drawn[places >= sizes[:, None]] |= _HIGH
    drawn.sort(axis=1)
    return (drawn & _LOW).astype(np.int64)
