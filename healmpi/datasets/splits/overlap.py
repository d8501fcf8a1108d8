"""Finds samples that are overlapping windows of a text or a time series. Uses only numpy.

Two rows overlap if the end of one is the beginning of the other. That also happens by chance, so
each test compares the number of such pairs with pairs that only chance can explain. Rows that share
a prompt or padding begin alike or end alike, which is no overlap.

Pieces of rows are compared by polynomial hashes (Karp and Rabin 1987). The tests look at a multiple
of the square root of all rows, so they are quick however large the data are.

In ordered samples, an overlap of one token or three other values is found; in shuffled ones, about
ten characters of English.
"""

import math
from typing import NamedTuple

import numpy as np

from healmpi.datasets.lazy_rows import BLOCK_VALUES, Samples, may_vary

_BASE = 0x9E3779B97F4A7C15  # odd, so that it has an inverse
_MIXER = 0xD6E8FEB86659FD93
_WORD = 2**64

_EVIDENCE = 12
"""Number of overlapping pairs, beyond a multiple of those by chance, that shows windows."""

_TRIED = 32
_MOST_VALUES = 2**24
"""Of n rows, _TRIED * sqrt(n) are tested, with at most _MOST_VALUES values together.

If each row has a successor, about _TRIED ** 2 of the tested rows have it among the tested rows.
"""

_NEIGHBOURS = 512
"""Number of rows that are compared with the next row."""

_SHORTEST = 3
"""Shortest overlap of rows that are not tokens. In a table one value can be carried forward."""

_FEWEST_NEW = 0.02
"""Share of the overlapping neighbours that must be more than one figure at two places."""

_LEVELS = 3
_ANY, _NAMES_ROW, _NAMES_PAIR = range(_LEVELS)
"""The information that a piece has: any, enough to name a row, or enough to name a pair of rows."""

_CHANCE_MARGIN = 4
"""Chance joins about as many pieces as it makes alike. Only joins beyond this multiple count."""

_CLEAR_MARGIN = 8
"""A length of overlap is certain if it joins this many times as many rows as chance does."""

_SUCCESSORS_PER_WEAK_JOIN = 3
_SUCCESSORS_PER_STRONG_JOIN = 50
"""One in so many possible successors must be seen: by pieces that name a row, or else a pair."""

_FEWEST_JOINS = 3
"""In data too small for _EVIDENCE, half of the rows must be joined, and at least so many."""

_VALUES_AT_ONCE = 2**16
_COLUMNS_AT_ONCE = 8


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
    first = parts[0]
    count = sum(map(len, parts))
    if first.ndim not in (2, 3) or len(first) < 2 or first[0].size < 2:
        return None
    if first.ndim == 3 and first.dtype == np.uint8 and first[0].max() > 1:
        return None  # images, not one-hot letters
    # The seed of the run must not decide whether data count as windows.
    rng = np.random.default_rng(0)
    most = max(2, _MOST_VALUES // first[0].size)
    if may_vary(first):
        most = min(most, BLOCK_VALUES // first[0].size)
    share = min(count, most, _TRIED * math.sqrt(count)) / count

    def drawn(rows: int, wanted: float) -> np.ndarray:
        return np.sort(rng.choice(rows, min(rows, math.ceil(wanted)), replace=False))

    tried = np.concatenate([x[drawn(len(x), share * len(x))] for x in parts])
    before = drawn(len(first) - 1, min(most, _NEIGHBOURS))
    shortest = 1 if first.dtype == np.int64 else _SHORTEST
    compared: list[tuple[slice | int, ...]] = [(slice(None),)]
    if first.ndim == 3:
        compared.append((slice(None), 0))  # the first channel alone
    for part in compared:
        overlap = Overlap(part, _inner(tried[part].reshape(len(tried), -1)), 0, 0)
        rows = overlap.rows(first[before])
        following = overlap.rows(first[before + 1])
        overlap = overlap._replace(
            in_order=_in_order(rows, following, shortest),
            certain=_certain(overlap.rows(tried), count, shortest),
        )
        if overlap.in_order or overlap.certain:
            return overlap
    return None


def _inner(rows: np.ndarray) -> slice:
    """The columns between those that have only a mark or padding, such as [CLS] and [SEP]."""
    is_other = (rows != rows.min(axis=0)) & (rows != rows.max(axis=0))
    varied = np.flatnonzero(is_other.any(axis=0))
    if not len(varied):  # an alphabet of two letters
        varied = np.flatnonzero((rows != rows[0]).any(axis=0))
    return slice(int(varied[0]), int(varied[-1]) + 1) if len(varied) else slice(0, 1)


def _may_join(rows: np.ndarray) -> bool:
    """Whether the first values of rows recur in later columns, as they do wherever rows overlap.

    This rules out most tables of real numbers, without a step for each column.
    """
    first_values = _mixed(rows[:, 0])
    recurrences = 0
    for block in _blocks(rows):
        later_values = _mixed(block[:, 1:]).ravel()
        recurrences += int(np.count_nonzero(are_among(later_values, first_values)))
        if recurrences >= _FEWEST_JOINS:
            return True
    return False


def _in_order(rows: np.ndarray, following: np.ndarray, shortest: int) -> int:
    """The length of the overlap of most rows with their following rows; 0 if there is none.

    Chance is measured by the overlap in the other direction, and with distant rows.
    """
    count = len(rows)
    length = 0
    most_hits = 0
    both = np.concatenate([rows, following])
    if not _may_join(both):
        return 0
    ends = Edges(both, at_end=True)
    starts = Edges(both, at_end=False)
    is_new = np.not_equal(*np.split(_figures(both), 2))
    while ends.length > shortest:
        end = ends.shorten()
        start = starts.shorten()
        is_hit = end[:count] == start[count:]
        hits = np.count_nonzero(is_hit)
        if hits > most_hits and 3 * hits >= count and is_new[is_hit].mean() > _FEWEST_NEW:
            backward = np.count_nonzero(end[count:] == start[:count])
            distant = np.count_nonzero(end[:count] == np.roll(start[count:], count // 2))
            if hits >= 2 * max(backward, distant) + _EVIDENCE:
                length = ends.length
                most_hits = int(hits)
    return length


def _certain(rows: np.ndarray, count: int, shortest: int) -> int:
    """The shortest overlap that is hardly ever chance; 0 if the rows do not overlap.

    - rows: a random choice among `count` rows

    Take the pieces that occur twice among the beginnings and ends of different rows. If the rows
    are independent, at most half of them are expected to be one beginning and one end. Sparse rows
    resemble each other when shifted, so a piece must have enough information to name a row; and to
    name a pair of rows, unless most rows have a successor.
    """
    if not _may_join(rows):
        return 0
    share = len(rows) / count
    naming_bits = math.log2(len(rows)) + 2
    _, different = np.unique(_figures(rows), return_index=True)
    successors = share * len(different)
    joined, alike, crowded = _repeats_by_length(rows[different], naming_bits, shortest)
    excess = joined - _CHANCE_MARGIN * _also_for_shorter(alike)

    weak = excess[_NAMES_ROW].max()
    needed_weak = max(_EVIDENCE, successors / _SUCCESSORS_PER_WEAK_JOIN)
    # Windows with one stride stand out at one length, windows at random places in the sum.
    strong = max(excess[_NAMES_PAIR].max(), np.cumsum(excess[_NAMES_PAIR, ::-1]).max())
    needed_strong = max(_EVIDENCE, successors / _SUCCESSORS_PER_STRONG_JOIN)
    needed_if_small = max(_FEWEST_JOINS, count / 2)
    if weak < needed_weak and strong < min(needed_strong, needed_if_small):
        return 0

    chance = _also_for_shorter(alike + crowded)
    clear = np.flatnonzero(joined[_ANY] > _CLEAR_MARGIN * chance[_ANY])
    return int(clear[0] if len(clear) else excess[_NAMES_ROW].argmax())


def _repeats_by_length(rows: np.ndarray, naming_bits: float, shortest: int) -> np.ndarray:
    """The three counts of `_repeats`, each int64 [level of information, length of the pieces]."""
    bits = _information(rows)
    ends = Edges(rows, at_end=True)
    starts = Edges(rows, at_end=False)
    end_bits = bits.sum(axis=1, dtype=float)
    start_bits = end_bits.copy()
    counts = np.zeros((3, _LEVELS, rows.shape[1] + 1), np.int64)
    while ends.length > shortest:
        end_bits -= bits[:, -ends.length]
        start_bits -= bits[:, ends.length - 1]
        end = ends.shorten()
        start = starts.shorten()
        differ = end != start
        for level in range(_LEVELS):
            least = -1 if level == _ANY else level * naming_bits
            repeats = _repeats(
                end[differ & (end_bits > least)], start[differ & (start_bits > least)]
            )
            counts[:, level, ends.length] = repeats
            if not any(repeats):
                break
    return counts


def _also_for_shorter(counts: np.ndarray) -> np.ndarray:
    """What is chance for a piece is so for shorter ones. counts: [level, length]."""
    return np.maximum.accumulate(counts[:, ::-1], axis=1)[:, ::-1]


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
    is_twice = same[1:-1] & ~same[:-2] & ~same[2:]
    is_joint = change == 1
    joined = int(np.count_nonzero(is_twice & is_joint))
    alike = int(np.count_nonzero(is_twice)) - joined
    crowded = int(np.count_nonzero(is_joint)) - joined
    return joined, alike, crowded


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
        self._rows = rows
        self._at_end = at_end
        self.length = rows.shape[1]
        self.index = np.arange(len(rows))
        self.hashes = hashes(rows) if whole is None else whole
        self._ahead = np.zeros((0, len(rows)), rows.dtype)

    def keep(self, wanted: np.ndarray) -> None:
        """Look only at some rows from now on. wanted: bool, one for each entry of `index`."""
        if not wanted.all():
            self.index = self.index[wanted]
            self.hashes = self.hashes[wanted]
            self._ahead = self._ahead[:, wanted]

    def shorten(self) -> np.ndarray:
        """Make the pieces one value shorter. Returns their hashes."""
        if not len(self._ahead):
            # Reading a single column would load the same memory again and again.
            rows = self._rows if self._at_end else self._rows[:, ::-1]
            ahead = rows[:, -self.length :][self.index, :_COLUMNS_AT_ONCE]
            self._ahead = np.ascontiguousarray(ahead.T)
        column = _mixed(self._ahead[0])
        self._ahead = self._ahead[1:]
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


def are_among(sought: np.ndarray, known: np.ndarray) -> np.ndarray:
    """`numpy.isin` for hashes. A table of their first bits rules out most of them quickly."""
    width = (16 * len(known) + 1).bit_length()
    table = np.zeros(2**width, bool)
    table[(known >> (64 - width)).view(np.int64)] = True
    is_known = table[(sought >> (64 - width)).view(np.int64)]
    known = np.sort(known)
    left = sought[is_known]
    is_known[is_known] = known[np.minimum(np.searchsorted(known, left), len(known) - 1)] == left
    return is_known


def _blocks(rows: np.ndarray) -> list[np.ndarray]:
    step = max(1, _VALUES_AT_ONCE // rows.shape[1])
    return [rows[first : first + step] for first in range(0, len(rows), step)]


def _mixed(values: np.ndarray) -> np.ndarray:
    """A random-looking uint64 for each value."""
    mixed = values.view(f"u{values.itemsize}").astype(np.uint64)
    mixed += np.uint64(1)
    mixed *= np.uint64(_MIXER)
    mixed ^= mixed >> 32
    mixed *= np.uint64(_MIXER)
    return mixed
