"""Keeps overlapping windows of one text on one side of a split. Uses only numpy.

With a random split a model would be tested on text that it was trained on. So the windows are
joined to their texts again, by the greedy algorithm for a short common superstring. The test part
is the end of each long text and some short texts; training samples that reach into it are left out.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

import numpy as np

from healmpi.datasets.census import rows_by_owner
from healmpi.datasets.lazy_rows import Samples, can_be_held, may_vary, selected
from healmpi.datasets.ranks import Peers
from healmpi.datasets.splits.overlap import Edges, Overlap, are_among, hashes, overlap_of
from healmpi.settings import UsageError, plural

_LONG = 4
"""A text is split if it is this many times as long as a window. A shorter one stays whole."""

_NEGLIGIBLE = 0.01
"""Share of the test samples that may overlap training samples because texts repeat a passage."""

_SCRAP = 0.1
"""Share of the training samples that is too little to keep of a text that repeats itself."""

_REPEATS = (
    "the samples are windows of a text that repeats itself, so test samples overlap training "
    "samples; the scores do not show how well a model predicts new text"
)

_LONGEST_LAZY = 2**14
"""Most values of a lazy sample in which overlaps are sought. That takes a step for each value."""

_UNCHECKED = (
    f"samples of more than {_LONGEST_LAZY} values are not checked for overlaps; if training and "
    "test samples are overlapping windows of one series, the scores are too good"
)


class Parts(NamedTuple):
    """Which samples are used for training and for the test, and what to tell the user.

    - train, test: indices of samples; both None: the split stays as it is
    """

    train: np.ndarray | None = None
    test: np.ndarray | None = None
    note: str = ""


def split_windows(
    name: str,
    x: Samples,
    owners: np.ndarray | None,
    tested: Callable[[int], int],
    order: np.ndarray,
) -> Parts:
    """Split samples if they are overlapping windows. Raises UsageError if their text is too short.

    - name: name of the data set
    - owners: int64 [samples]; None: unknown
    - tested: how many of so many samples are test samples
    - order: a random permutation of the samples
    """
    if _are_too_long(x):
        return Parts(note=_UNCHECKED)
    if (overlap := overlap_of(x)) is None:
        return Parts()
    if not can_be_held(x):
        raise UsageError(
            "data.dataset",
            name,
            f"the {len(x)} samples are overlapping windows, and too many to be split without "
            "overlap; split the series before you cut it into windows, and give a test part",
        )
    texts = _Texts(overlap, x[:])
    if texts.is_periodic:
        return Parts(note=_REPEATS)
    is_test, is_left = _held_out(texts, owners, tested, order)
    if texts.has_copies and (~is_left).sum() <= _SCRAP * (~is_test).sum():
        return Parts(note=_REPEATS)
    if is_left.all():
        raise UsageError(
            "data.dataset",
            name,
            f"the {len(x)} samples are overlapping windows of a text that is too short to be split: "
            "each of them overlaps a held-out sample; use a longer text, shorter windows, or a "
            "smaller data.test_fraction or data.validation_fraction",
        )
    note = (
        "the samples are overlapping windows, so the held-out samples are the ends of texts or "
        f"whole texts{_left_out(int((is_left & ~is_test).sum()))}"
    )
    return Parts(np.flatnonzero(~is_left), np.flatnonzero(is_test), note)


def _held_out(
    texts: _Texts, owners: np.ndarray | None, tested: Callable[[int], int], order: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """The test samples, and the samples that are lost to training with them. Both are bool."""
    nobody = np.zeros(len(order), np.int64)
    is_test = texts.ends(nobody if owners is None else owners, tested, order)
    is_left = texts.touching(is_test)
    if owners is None:
        return is_test, is_left
    # An owner whose text is too short for both parts keeps it for training.
    is_short = is_test & ~np.isin(owners, owners[~is_left])
    if is_short.any():
        is_test &= ~is_short
        is_left = texts.touching(is_test)
    if not is_test.any():
        # Then some owners give up their text: the same ones with any seed.
        is_test = texts.ends(nobody, tested, np.arange(len(order)))
        is_left = texts.touching(is_test)
    return is_test, is_left


def refuse_windows(peers: Peers, x: Samples, owners: np.ndarray, names: Sequence[str]) -> None:
    """Raise UsageError if an owner's samples are windows. To join them, a rank would need all."""
    own = (
        names[owner]
        for owner, rows in rows_by_owner(owners)
        if not _are_too_long(x) and overlap_of(selected(x, rows)) is not None
    )
    if with_windows := peers.union("checks", own):
        raise UsageError(
            "data.local",
            True,
            f"the samples of {', '.join(with_windows)} are overlapping windows, so they cannot be split "
            "at random; give each owner a training file and a test file, or set data.test_file, "
            "and leave data.validation_fraction at 0",
        )


def check_parts(train: Samples, test: Samples) -> Parts:
    """Compare the training samples with test samples that the user has chosen.

    Training samples that overlap test samples are left out. Raises ValueError if most do.
    """
    if _are_too_long(train):
        return Parts(note=_UNCHECKED)
    if (overlap := overlap_of(train, test)) is None:
        return Parts()
    if not can_be_held(train, test):
        return Parts(
            note="the samples are overlapping windows, and too many to be compared; if test "
            "samples overlap training samples, the scores are too good"
        )
    texts = _Texts(overlap, np.concatenate([train[:], test[:]]))
    if texts.is_periodic:
        return Parts(note=_REPEATS)
    is_test = np.arange(len(train) + len(test)) >= len(train)
    if not overlap.certain and texts.has_gaps(len(train), len(test)):
        return Parts(
            note="the samples are overlapping windows, and many of them are missing from the "
            "training part; if those are the test samples, the scores are too good"
        )
    seen = int(texts.near(~is_test, texts.width - 1)[is_test].sum())
    what = f"{seen} of the {len(test)} test samples overlap training samples"
    if seen <= _NEGLIGIBLE * len(test):
        return Parts(note=what if seen else "")
    kept = np.flatnonzero(~texts.near(is_test, texts.width - 1))
    if 2 * len(kept) >= len(train):
        return Parts(kept, np.arange(len(test)), what + _left_out(len(train) - len(kept)))
    if texts.has_copies:
        return Parts(note=_REPEATS)
    raise ValueError(
        f"{what}, since they are windows of the same text; split the text before you cut it into "
        "windows, or give all samples as one part, which healmpi splits without overlap"
    )


def _are_too_long(x: Samples) -> bool:
    """Whether samples could be windows, but are too long to find out."""
    return may_vary(x) and x.ndim in (2, 3) and x.size > _LONGEST_LAZY * len(x)


def _left_out(count: int) -> str:
    return f"; left out: {plural(count, 'training sample')} with text of them" if count else ""


class _Texts:
    """The texts that windows were cut from.

    - width: number of values in a window
    - has_copies: whether most windows occur several times
    - is_periodic: whether they also come from a text without beginning and end
    """

    def __init__(self, overlap: Overlap, x: np.ndarray):
        self._overlap = overlap
        self._rows = overlap.rows(x)
        self.width = self._rows.shape[1]
        self._whole = hashes(self._rows)
        # For each window: the one before it (itself if there is none), and the distance to that.
        self._before = np.arange(len(x))
        self._step = np.zeros(len(x), np.int64)
        self._is_last = np.ones(len(x), bool)
        self._join()
        self.has_copies = 2 * np.count_nonzero(np.diff(np.sort(self._whole))) < len(x)
        self._first, self._place, in_circles = self._places()
        self.is_periodic = self.has_copies and 2 * in_circles > len(x)

    def _join(self) -> None:
        """Link neighbours in the file, then copies, then the other windows with most in common."""
        rows = self._rows
        in_order = self._overlap.in_order
        certain = self._overlap.certain
        if in_order:
            before = np.flatnonzero(hashes(rows[:-1, -in_order:]) == hashes(rows[1:, :in_order]))
            self._link(before, before + 1, in_order)
        if not certain:
            return
        every = np.arange(len(rows))
        single = np.flatnonzero(self._is_last & (self._before == every))
        single = single[np.argsort(self._whole[single], kind="stable")]
        same = np.flatnonzero(np.diff(self._whole[single]) == 0)
        self._link(single[same], single[same + 1], self.width)
        ends = Edges(rows, at_end=True, whole=self._whole)
        starts = Edges(rows, at_end=False, whole=self._whole)
        while ends.length > certain:
            ends.keep(self._is_last[ends.index])
            starts.keep(self._before[starts.index] == starts.index)
            left, right = _pairs(ends.shorten(), starts.shorten())
            self._link(ends.index[left], starts.index[right], ends.length)

    def _link(self, before: np.ndarray, behind: np.ndarray, shared: int) -> None:
        differ = before != behind
        before = before[differ]
        behind = behind[differ]
        self._before[behind] = before
        self._step[behind] = self.width - shared
        self._is_last[before] = False

    def _places(self) -> tuple[np.ndarray, np.ndarray, int]:
        """The first window of each window's text, the distance to it, and the number in circles.

        A circle is opened at its window with the lowest index.
        """
        every = np.arange(len(self._before))
        first = self._before
        place = self._step
        lowest = every
        for _ in range(len(every).bit_length()):  # each turn doubles the number of links followed
            place = place + place[first]
            lowest = np.minimum(lowest, lowest[first])
            first = first[first]
        in_circle = self._before[first] != first
        if not in_circle.any():
            return first, place, 0
        opened = np.flatnonzero(in_circle & (lowest == every))
        self._before[opened] = opened
        self._step[opened] = 0
        first, place, _ = self._places()
        return first, place, int(in_circle.sum())

    def has_gaps(self, count: int, missing: int) -> bool:
        """Whether the first `count` windows are in about as many pieces as windows are missing."""
        return 2 * int(self._is_last[:count].sum()) > missing

    def ends(
        self, owners: np.ndarray, tested: Callable[[int], int], order: np.ndarray
    ) -> np.ndarray:
        """The test samples, bool: the last ones of each long text and of each owner's short texts.

        - order: a permutation of all windows; that of their first windows is the order of texts
        """
        lengths = np.zeros(len(owners), np.int64)
        np.maximum.at(lengths, self._first, self._place + self.width)
        text = np.where(lengths[self._first] >= _LONG * self.width, self._first, -1)
        line = np.lexsort((self._place, order[self._first], text, owners))
        is_end = (np.diff(text[line]) != 0) | (np.diff(owners[line]) != 0)
        ends = np.append(np.flatnonzero(is_end) + 1, len(line))
        sizes = np.diff(ends, prepend=0)
        is_test = np.zeros(len(line), bool)
        is_test[line] = np.arange(len(line)) >= np.repeat(ends - [*map(tested, sizes)], sizes)
        return is_test

    def near(self, chosen: np.ndarray, reach: int) -> np.ndarray:
        """The windows that begin at most `reach` values from a chosen one of their text: bool."""
        keys = self._first * (self._place.max() + reach + 1) + self._place
        known = np.append(np.sort(keys[chosen]), np.iinfo(np.int64).max)
        return known[np.searchsorted(known, keys - reach)] <= keys + reach

    def touching(self, chosen: np.ndarray) -> np.ndarray:
        """The chosen windows, and all that have values or the next value in common with them.

        The contents are compared too, since a text that repeats a passage can be joined wrongly.
        """
        touches = self.near(chosen, self.width)
        if not self._overlap.certain:
            return touches
        touches |= are_among(self._whole, self._whole[chosen])
        for at_end in (True, False):
            mine = Edges(self._rows, at_end, self._whole)
            theirs = Edges(self._rows, not at_end, self._whole)
            mine.keep(~touches)
            theirs.keep(chosen)
            while mine.length > self._overlap.certain:
                touches[mine.index[are_among(mine.shorten(), theirs.shorten())]] = True
        return touches


def _pairs(left: np.ndarray, right: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Indices of equal hashes in both arrays. Each entry is in at most one pair."""
    shared = np.flatnonzero(are_among(left, right))
    if not len(shared):
        return shared, shared
    shared = shared[np.argsort(left[shared], kind="stable")]
    order = np.argsort(right, kind="stable")
    left = left[shared]
    right = right[order]
    # The n-th of equal hashes on the left gets the n-th on the right.
    places = np.searchsorted(right, left) + np.arange(len(left)) - np.searchsorted(left, left)
    fits = places < np.searchsorted(right, left, "right")
    return shared[fits], order[places[fits]]
