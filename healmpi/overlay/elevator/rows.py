"""Sampling and counting in tables of ids that have a row for each node. -1 means no id."""

from collections.abc import Callable

import numpy as np

from healmpi import streams

PADDING = np.iinfo(np.int64).max

At = Callable[[np.ndarray, np.ndarray], np.ndarray]
"""Maps rows and positions, both int64 [any], to the ids there in the rows' lists: int32 [any]."""


def sample_rows(
    keys: np.ndarray,
    tries: int,
    totals: np.ndarray,
    ids_at: At,
    excluded: np.ndarray,
    wanted: np.ndarray,
) -> np.ndarray:
    """Run `sampling.sample` for each row. Returns int32 [rows, max(wanted)], padded with -1.

    - keys: random keys, uint64 [rows]
    - tries: number of random places to try
    - totals: lengths of the lists
    - ids_at: returns ids of the lists
    - excluded: ids to exclude, int32 [rows, any]
    - wanted: number of ids for each row
    """
    sampled, rest = _in_one_step(keys, totals, ids_at, excluded, wanted)
    if rest.size:
        slow = _one_by_one(
            keys[rest],
            tries,
            totals[rest],
            lambda rows, places: ids_at(rest[rows], places),
            excluded[rest],
            wanted[rest],
        )
        sampled[rest, : slow.shape[1]] = slow
    return sampled


def _random_places(keys: np.ndarray, numbers: np.ndarray, totals: np.ndarray) -> np.ndarray:
    """Return random places in lists of these lengths: int64."""
    numbers = streams.words(keys, numbers) >> np.uint64(32)
    return (numbers * totals.astype(np.uint64) >> np.uint64(32)).astype(np.int64)


def _in_one_step(
    keys: np.ndarray, totals: np.ndarray, ids_at: At, excluded: np.ndarray, wanted: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """For all rows at once, pick the ids at the first random places of each row's list.

    Returns these ids and the rows that failed. A row fails if a picked id is repeated or excluded,
    or if its list is too short. With many nodes this is rare.
    """
    most = int(wanted.max(initial=0))
    rows = np.arange(len(keys))
    sampled = np.full((len(keys), most), -1, np.int32)
    good = wanted < totals
    able = rows[good]
    if able.size and most:
        places = _random_places(keys[able][:, None], np.arange(most), totals[able][:, None])
        ids = ids_at(np.repeat(able, most), places.ravel()).reshape(places.shape)
        ids[np.arange(most) >= wanted[able][:, None]] = -1
        ordered = np.sort(ids, axis=1)
        fresh = ~((ordered[:, 1:] == ordered[:, :-1]) & (ordered[:, 1:] >= 0)).any(axis=1)
        for column in excluded[able].T:
            fresh &= ~((ids == column[:, None]) & (ids >= 0)).any(axis=1)
        sampled[able[fresh]] = ids[fresh]
        good[able] = fresh
    return sampled, np.flatnonzero(~good & (wanted > 0) & (totals > 0))


def _one_by_one(
    keys: np.ndarray,
    tries: int,
    totals: np.ndarray,
    ids_at: At,
    excluded: np.ndarray,
    wanted: np.ndarray,
) -> np.ndarray:
    """Do what `sample_rows` does, place by place, for rows that want ids and have lists."""
    sampled = np.full((len(keys), int(wanted.max())), -1, np.int32)
    have = np.zeros(len(keys), np.int64)
    last = np.full(len(keys), -1)

    def take(rows: np.ndarray) -> np.ndarray:
        """Take the ids at the current places. Returns the rows that need more."""
        ids = ids_at(rows, last[rows])
        is_excluded = (excluded[rows] == ids[:, None]).any(axis=1)
        is_repeated = (sampled[rows] == ids[:, None]).any(axis=1)
        fresh = ~(is_excluded | is_repeated)
        successful = rows[fresh]
        sampled[successful, have[successful]] = ids[fresh]
        have[successful] += 1
        return rows[have[rows] < wanted[rows]]

    drawing = np.flatnonzero(wanted < totals)
    for number in range(tries):
        if not drawing.size:
            break
        last[drawing] = _random_places(keys[drawing], np.array([number]), totals[drawing])
        drawing = take(drawing)
    waiting = np.flatnonzero(have < wanted)
    step = 0
    while waiting.size:
        step += 1
        last[waiting] = (last[waiting] + 1) % totals[waiting]
        waiting = take(waiting)
        waiting = waiting[totals[waiting] > step]
    return sampled


def distinct_ids(ids: np.ndarray) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return row, id and count of each distinct id in each row, ascending.

    ids: int32 [rows, width], each row ascending.
    """
    width = ids.shape[1]
    starts = np.ones(ids.shape, bool)
    np.not_equal(ids[:, 1:], ids[:, :-1], out=starts[:, 1:])
    places = np.flatnonzero(starts)
    counts = np.diff(places, append=ids.size)
    distinct = ids.ravel()[places]
    known = distinct >= 0
    return places[known] // width, distinct[known], counts[known]


def table(rows: np.ndarray, values: np.ndarray, count: int, missing: int) -> np.ndarray:
    """Return values as a table with `count` rows, padded with `missing`. rows: ascending."""
    counts = np.bincount(rows, minlength=count)
    padded = np.full((count, int(counts.max(initial=0))), missing, values.dtype)
    padded[rows, np.arange(len(rows)) - (np.cumsum(counts) - counts)[rows]] = values
    return padded


def most_frequent_ids(ids: np.ndarray, count: int, without: np.ndarray) -> np.ndarray:
    """Return the `count` most frequent ids of each row: int32 [rows, count].

    Ties go to the smaller id.

    - ids: ascending in each row
    - without: ids to ignore, int32 [rows, any]
    """
    most = count + without.shape[1]
    scores = _scores(ids, most)
    if most < scores.shape[1]:
        scores = np.partition(scores, most, axis=1)[:, :most]
    best = (scores & 0xFFFFFFFF).astype(np.int32)
    for column in without.T:
        scores[best == column[:, None]] = PADDING
    scores.sort(axis=1)
    frequent = np.full((len(ids), count), -1, np.int32)
    scores = scores[:, :count]
    frequent[:, : scores.shape[1]] = np.where(scores == PADDING, -1, scores & 0xFFFFFFFF)
    return frequent


def _scores(ids: np.ndarray, most: int) -> np.ndarray:
    """Return a score for each id in each row: the more frequent the id, the smaller its score.

    The result is int64 [rows, any], with the id in the lower 32 bits, padded with PADDING. Each row
    has at least its `most` most frequent ids. In the first cycles most ids occur once in a row, and
    only the smallest of these are needed.
    """
    width = ids.shape[1]
    same = np.zeros((len(ids), width + 1), bool)  # whether an id equals the one before
    np.equal(ids[:, 1:], ids[:, :-1], out=same[:, 1:-1])
    same[:, 1:-1] &= ids[:, 1:] >= 0
    begins = np.flatnonzero(~same[:, :-1] & same[:, 1:])
    ends = np.flatnonzero(same[:, :-1] & ~same[:, 1:])
    rows = begins // width
    repeated = ids.ravel()[begins]
    scores = table(rows, (width - (ends - begins + 1)) << 32 | repeated, len(ids), PADDING)
    short = np.flatnonzero(np.bincount(rows, minlength=len(ids)) < most)
    if not short.size:
        return scores
    # Add the smallest ids that occur once.
    for first in (min(4 * most, width), width):
        once = (ids[short, :first] >= 0) & ~same[short, :first] & ~same[short, 1 : first + 1]
        if first == width or (once.sum(axis=1) >= most).all():
            break
    single = np.full((len(ids), once.shape[1]), PADDING)
    single[short] = np.where(once, (width - 1) << 32 | ids[short, :first].astype(np.int64), PADDING)
    return np.concatenate((scores, single), axis=1)


def pushed_left(ids: np.ndarray, width: int) -> np.ndarray:
    """Close the gaps (-1) in each row by moving its ids left. Returns int32 [rows, width]."""
    gaps = ids < 0
    torn = np.flatnonzero((gaps[:, :-1] & ~gaps[:, 1:]).any(axis=1))
    if torn.size:
        ids[torn] = np.take_along_axis(
            ids[torn], np.argsort(gaps[torn], axis=1, kind="stable"), axis=1
        )
    if ids.shape[1] < width:
        ids = np.pad(ids, ((0, 0), (0, width - ids.shape[1])), constant_values=-1)
    return ids[:, :width]


def peers_of(keys: np.ndarray, block: np.ndarray) -> np.ndarray:
    """Return the peers of consecutive nodes: int32 [block, any], padded with -1.

    keys: node << 32 | peer, ascending.
    """
    begin, end = np.searchsorted(keys, (block[0] << 32, block[-1] + 1 << 32))
    rows = (keys[begin:end] >> 32) - block[0]
    peers = (keys[begin:end] & 0xFFFFFFFF).astype(np.int32)
    return table(rows, peers, len(block), missing=-1)


def is_in_view(views: np.ndarray, nodes: np.ndarray, peers: np.ndarray) -> np.ndarray:
    """Whether the view of each node contains its peer."""
    return (views[nodes] == peers[:, None]).any(axis=1)


def is_among(keys: np.ndarray, wanted: np.ndarray) -> np.ndarray:
    """Whether each wanted key is one of `keys`, which are ascending."""
    return np.searchsorted(keys, wanted, "right") > np.searchsorted(keys, wanted, "left")


def preceded_by(first: np.ndarray, ids: np.ndarray) -> np.ndarray:
    """Put other ids at the beginning of each row. Rows keep their width, and repeat no id."""
    rest = ids.copy()
    for column in first.T:
        rest[rest == column[:, None]] = -1
    return pushed_left(np.hstack((first, rest)), ids.shape[1])
