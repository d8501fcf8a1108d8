"""Finds samples that are overlapping windows of a text or a time series. Uses only numpy.

Two rows overlap if the end of one is the beginning of the other. That also happens by chance, so
each test compares the number of such pairs with pairs that only chance can explain. Rows that share
a prompt or padding begin alike or end alike, which is no overlap.

Pieces of rows are compared by polynomial hashes (Karp and Rabin 1987). The tests look at a multiple
of the square root of all rows, so they are quick however large the data are.
"""

from __future__ import annotations

import math
from typing import NamedTuple

import numpy as np

from healmpi.datasets.lazy_rows import BLOCK_VALUES, Samples, may_vary

_BASE, _WORD = 0x9E3779B97F4A7C15, 2**64

_EVIDENCE = 12
"""Number of overlapping pairs, beyond a multiple of those by chance, that shows windows."""

_TRIED, _MOST_VALUES = 32, 2**24
"""Of n rows, _TRIED * sqrt(n) are tested, with at most _MOST_VALUES values together.

If each row has a successor, about _TRIED ** 2 of the tested rows have it among the tested rows.
"""

_NEIGHBOURS = 512
"""Number of rows that are compared with the next row."""

_SHORTEST = 3
"""Shortest overlap of rows that are not tokens. In a table one value can be carried forward."""

_FEWEST_NEW = 0.02
"""Share of the overlapping neighbours that must be more than one figure at two places."""

_VALUES_AT_ONCE, _COLUMNS_AT_ONCE = 2**16, 8


class Overlap(NamedTuple):
    """How the samples of a data set overlap.

    - part: selects from the samples what is compared, see `rows`
    - columns: the columns of that part without a prompt or marks that all rows have at their edges
    - in_order: number of values that many rows share with the next row; 0: the order shows nothing
    - certain: shortest overlap of any two rows that is hardly ever chance; 0: none is that long
    """

    part: tuple[slice | int, ...]
    columns: slice
    in_order: int
    certain: int

    def rows(self, x: np.ndarray) -> np.ndarray:
        """The values of the samples that are compared: [samples, width]."""
        return x[self.part].reshape(len(x), -1)[:, self.columns]


def overlap_of(*parts: Samples) -> Overlap | None:
    """How samples overlap; None if they are not windows.

    - parts: one or several arrays of samples: [samples, positions], or with an axis of channels
      before or after the positions
    """
    first, count = parts[0], sum(map(len, parts))
    if first.ndim not in (2, 3) or len(first) < 2 or first[0].size < 2:
        return None
    if first.ndim == 3 and first.dtype == np.uint8 and first[0].max() > 1:
        return None  # images, not one-hot letters
    # The seed of the run must not decide whether data count as windows.
    rng, most = np.random.default_rng(0), max(2, _MOST_VALUES // first[0].size)
    if may_vary(first):
        most = min(most, BLOCK_VALUES // first[0].size)
    share = min(count, most, _TRIED * math.sqrt(count)) / count

    def some(rows: int, wanted: float) -> np.ndarray:
        return np.sort(rng.choice(rows, min(rows, math.ceil(wanted)), replace=False))

    tried = np.concatenate([x[some(len(x), share * len(x))] for x in parts])
    before = some(len(first) - 1, min(most, _NEIGHBOURS))
    shortest = 1 if first.dtype == np.int64 else _SHORTEST
    for part in ((slice(None),), (slice(None), 0))[: first.ndim - 1]:
        found = Overlap(part, _inner(tried[part].reshape(len(tried), -1)), 0, 0)
        pairs = found.rows(first[before]), found.rows(first[before + 1])
        found = found._replace(
            in_order=_in_order(*pairs, shortest),
            certain=_certain(found.rows(tried), count, shortest),
        )
        if found.in_order or found.certain:
            return found
    return None


def _inner(rows: np.ndarray) -> slice:
    """The columns between those that have only a mark or padding, such as [CLS] and [SEP]."""
    is_other = (rows != rows.min(axis=0)) & (rows != rows.max(axis=0))
    varied = np.flatnonzero(is_other.any(axis=0))
    if not len(varied):  # an alphabet of two letters
        varied = np.flatnonzero((rows != rows[0]).any(axis=0))
    return slice(int(varied[0]), int(varied[-1]) + 1) if len(varied) else slice(0, 1)


def _in_order(rows: np.ndarray, following: np.ndarray, shortest: int) -> int:
    """The length of the overlap of most rows with their following rows; 0 if there is none.

    Chance is measured by the overlap in the other direction, and with distant rows.
    """
    count, found, most = len(rows), 0, 0
    both = np.concatenate([rows, following])
    ends, starts = (Edges(both, at_end) for at_end in (True, False))
    is_new = np.not_equal(*np.split(_figures(both), 2))
    while ends.length > shortest:
        end, start = ends.shorten(), starts.shorten()
        is_hit = end[:count] == start[count:]
        hits = np.count_nonzero(is_hit)
        if hits > most and 3 * hits >= count and is_new[is_hit].mean() > _FEWEST_NEW:
            backward = np.count_nonzero(end[count:] == start[:count])
            distant = np.count_nonzero(end[:count] == np.roll(start[count:], count // 2))
            if hits >= 2 * max(backward, distant) + _EVIDENCE:
                found, most = ends.length, int(hits)
    return found


def _certain(rows: np.ndarray, count: int, shortest: int) -> int:
    """The shortest overlap that is hardly ever chance; 0 if the rows do not overlap.

    - rows: a random choice among `count` rows

    Take the pieces that occur twice among the beginnings and ends of different rows. If the rows
    are independent, at most half of them are expected to be one beginning and one end. Sparse rows
    resemble each other when shifted, so a piece must have enough information to name a row; and to
    name a pair of rows, unless most rows have a successor.
    """
    share, naming = len(rows) / count, math.log2(len(rows)) + 2
    rows = rows[np.unique(_figures(rows), return_index=True)[1]]
    bits, successors = _information(rows), share * len(rows)
    ends, starts = Edges(rows, at_end=True), Edges(rows, at_end=False)
    end_bits, start_bits = bits.sum(axis=1, dtype=float), bits.sum(axis=1, dtype=float)
    counts = np.zeros((rows.shape[1] + 1, 3, 3), np.int64)
    while ends.length > shortest:
        end_bits -= bits[:, -ends.length]
        start_bits -= bits[:, ends.length - 1]
        end, start = ends.shorten(), starts.shorten()
        others = end != start
        for level in range(3):
            least = level * naming if level else -1
            found = _repeats(end[others & (end_bits > least)], start[others & (start_bits > least)])
            counts[ends.length, level] = found
            if not any(found):
                break
    # Each is [level of information, length]. What is chance for a piece is so for shorter ones.
    joined, alike, crowded = counts.T
    alike, chance = (
        np.maximum.accumulate(one[:, ::-1], axis=1)[:, ::-1] for one in (alike, alike + crowded)
    )
    excess, needed = joined - 4 * alike, min(max(_EVIDENCE, successors / 50), max(3, count / 2))
    # Windows with one stride stand out at one length, windows at random places in the sum.
    if (
        excess[1].max() < max(_EVIDENCE, successors / 3)
        and max(excess[2].max(), np.cumsum(excess[2, ::-1]).max()) < needed
    ):
        return 0
    clear = np.flatnonzero(joined[0] > 8 * chance[0])
    return int(clear[0] if len(clear) else excess[1].argmax())


def _figures(rows: np.ndarray) -> np.ndarray:
    """A hash of each row that stays the same if its figure moves on a plain background.

    Such rows overlap, but no text goes on in them. The background is the usual first value.
    """
    values, counts = np.unique(rows[:, 0], return_counts=True)
    margins = (rows != values[counts.argmax()]).argmax(axis=1)
    moved = rows.copy()
    for at in np.flatnonzero(margins).tolist():
        moved[at] = np.roll(rows[at], -margins[at])
    return hashes(moved)


def _repeats(ends: np.ndarray, starts: np.ndarray) -> tuple[int, int, int]:
    """Count hashes: those of just one end and one beginning; those of just two ends or two
    beginnings; and those of an end, a beginning and more.
    """
    # The last bit tells ends from beginnings.
    keys = np.sort(np.concatenate([ends | 1, starts >> 1 << 1]))
    change = keys[1:] ^ keys[:-1]
    same = np.concatenate([[False], change < 2, [False]])
    is_twice, is_joint = same[1:-1] & ~same[:-2] & ~same[2:], change == 1
    joined = int(np.count_nonzero(is_twice & is_joint))
    return (
        joined,
        int(np.count_nonzero(is_twice)) - joined,
        int(np.count_nonzero(is_joint)) - joined,
    )


def _information(rows: np.ndarray) -> np.ndarray:
    """Bits of each value, by its frequency; 0 if it repeats the one before, as padding does."""
    kinds = np.concatenate([(_mixed(block) >> 48).astype(np.uint16) for block in _blocks(rows)])
    counts = sum(np.bincount(block.ravel(), minlength=2**16) for block in _blocks(kinds))
    bits = np.log2(kinds.size / np.maximum(counts, 1)).astype(np.float32)[kinds]
    bits[:, 1:][rows[:, 1:] == rows[:, :-1]] = 0
    return bits


# Hashes.


class Edges:
    """Hashes of the beginnings or of the ends of rows, from the whole rows to ever shorter pieces.

    - length: length of the pieces
    - index: the rows that are still looked at
    - hashes: uint64, one for each of them
    """

    def __init__(self, rows: np.ndarray, at_end: bool, whole: np.ndarray | None = None):
        """Begin with whole rows. whole: `hashes(rows)`, if they are known."""
        self._rows, self._at_end, self.length = rows, at_end, rows.shape[1]
        self.index, self.hashes = np.arange(len(rows)), hashes(rows) if whole is None else whole
        self._ahead = np.zeros((0, len(rows)), rows.dtype)

    def keep(self, wanted: np.ndarray) -> None:
        """Look only at some rows from now on. wanted: bool, one for each entry of `index`."""
        if not wanted.all():
            self.index, self.hashes = self.index[wanted], self.hashes[wanted]
            self._ahead = self._ahead[:, wanted]

    def shorten(self) -> np.ndarray:
        """Make the pieces one value shorter. Returns their hashes."""
        if not len(self._ahead):
            # Reading a single column would load the same memory again and again.
            rows = self._rows if self._at_end else self._rows[:, ::-1]
            ahead = rows[:, -self.length :][self.index, :_COLUMNS_AT_ONCE]
            self._ahead = np.ascontiguousarray(ahead.T)
        column, self._ahead = _mixed(self._ahead[0]), self._ahead[1:]
        self.length -= 1
        if self._at_end:
            self.hashes = self.hashes - column * np.uint64(pow(_BASE, self.length, _WORD))
        else:
            self.hashes = (self.hashes - column) * np.uint64(pow(_BASE, -1, _WORD))
        return self.hashes


def hashes(rows: np.ndarray) -> np.ndarray:
    """The hash of each row: uint64 [rows]."""
    powers = np.cumprod(np.array([1] + [_BASE] * (rows.shape[1] - 1), np.uint64))[::-1]
    return np.concatenate([_mixed(block) @ powers for block in _blocks(rows)])


def are_among(found: np.ndarray, known: np.ndarray) -> np.ndarray:
    """`numpy.isin` for hashes. A table of their first bits rules out most of them quickly."""
    width = (16 * len(known) + 1).bit_length()
    table = np.zeros(2**width, bool)
    table[(known >> (64 - width)).view(np.int64)] = True
    result = table[(found >> (64 - width)).view(np.int64)]
    known, left = np.sort(known), found[result]
    result[result] = known[np.minimum(np.searchsorted(known, left), len(known) - 1)] == left
    return result


def _blocks(rows: np.ndarray) -> list[np.ndarray]:
    step = max(1, _VALUES_AT_ONCE // rows.shape[1])
    return [rows[first : first + step] for first in range(0, len(rows), step)]


def _mixed(values: np.ndarray) -> np.ndarray:
    """A random-looking uint64 for each value."""
    found = values.view(f"u{values.itemsize}").astype(np.uint64)
    found += np.uint64(1)
    found *= np.uint64(0xD6E8FEB86659FD93)
    found ^= found >> 32
    found *= np.uint64(0xD6E8FEB86659FD93)
    return found
