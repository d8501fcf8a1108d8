"""The marks of all clients as the ids of a receipt.

A client numbers the changes that it hands over. Its *marks* for a slice say, piece by piece, the
number up to which a version contains them. There are several pieces only after slices have moved.

Any copy of a version can become that of a new hub, so each receipt has the marks of all clients:

    few     rows of client, start, stop and number
    many    PACKED, then a block for each piece: start, stop, the highest number, the count of
            clients, the gaps between them, and by how much their numbers are lower

Both lists are in a Rice code. Numbers differ by less than the cycles of the run (see outbox.py), so
a client takes two bits if all keep pace, and one more whenever their mean lag doubles.
"""

import functools
import itertools
from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import NamedTuple

import numpy as np

from healmpi.algorithms.heal_fast.piecewise import Piece, Span

Marks = tuple[Piece, ...]

MOST_ROWS = 64
"""The marks of more clients are packed, since their rows would outweigh the slices."""

ROW = 4
"""Number of ids in each row."""

PACKED = -1
"""The first id of packed marks. No client has it."""

UNPACKED_RECEIPTS = 1024
"""So many stay unpacked, since all clients in a process get the same ones."""


class Block(NamedTuple):
    """The marks in one piece. clients, numbers: int32 [count], by ascending client."""

    start: int
    stop: int
    clients: np.ndarray
    numbers: np.ndarray


def ids_of(marks: Mapping[int, Marks]) -> tuple[int, ...]:
    """marks: by client."""
    if len(marks) > MOST_ROWS:
        return _packed(marks)
    rows = ((client, *piece) for client, pieces in marks.items() for piece in pieces)
    return tuple(itertools.chain.from_iterable(rows))


def marks_in(ids: tuple[int, ...]) -> dict[int, Marks]:
    """By client. Packing loses their order, so those with the lowest numbers then come first."""
    marks: dict[int, Marks] = {}
    for client, start, stop, number in _rows_in(ids):
        marks[client] = (*marks.get(client, ()), (start, stop, number))
    if not _is_packed(ids):
        return marks
    clients = sorted(marks, key=lambda client: max(number for *_, number in marks[client]))
    return {client: marks[client] for client in clients}


def marks_of(client: int, ids: tuple[int, ...]) -> Marks:
    """`marks_in(ids).get(client, ())`, without reading the marks of all others."""
    marks: Marks = ()
    if _is_packed(ids):
        for start, stop, clients, numbers in _blocks_in(ids):
            place = clients.searchsorted(client)
            if place < len(clients) and clients[place] == client:
                marks += ((start, stop, int(numbers[place])),)
        return marks
    named = ids[::ROW]
    if client in named:
        first = ROW * named.index(client)
        for row in range(first, first + ROW * named.count(client), ROW):
            _, start, stop, number = ids[row : row + ROW]
            marks += ((start, stop, number),)
    return marks


def _is_packed(ids: tuple[int, ...]) -> bool:
    return ids[:1] == (PACKED,)


def _rows_in(ids: tuple[int, ...]) -> list[tuple[int, ...]]:
    if not _is_packed(ids):
        return [ids[row : row + ROW] for row in range(0, len(ids), ROW)]
    return [
        (client, start, stop, number)
        for start, stop, clients, numbers in _blocks_in(ids)
        for client, number in zip(clients.tolist(), numbers.tolist(), strict=True)
    ]


def _packed(marks: Mapping[int, Marks]) -> tuple[int, ...]:
    by_span: dict[Span, dict[int, int]] = defaultdict(dict)
    for client in sorted(marks):
        for start, stop, number in marks[client]:
            by_span[start, stop][client] = number
    ids = [PACKED]
    for span, numbers in sorted(by_span.items()):
        highest = max(numbers.values())
        gaps = np.diff([-1, *numbers]) - 1
        lags = highest - np.array([*numbers.values()])
        ids += *span, highest, len(numbers), *_rice_code(gaps), *_rice_code(lags)
    return tuple(ids)


@functools.lru_cache(UNPACKED_RECEIPTS)
def _blocks_in(ids: tuple[int, ...]) -> tuple[Block, ...]:
    unread = iter(ids[1:])
    blocks = []
    for start in unread:
        stop, highest, count = itertools.islice(unread, 3)
        gaps = _read_rice_code(unread, count)
        lags = _read_rice_code(unread, count)
        clients = np.cumsum(gaps + 1) - 1
        numbers = highest - lags
        blocks.append(Block(start, stop, clients.astype(np.int32), numbers.astype(np.int32)))
    return tuple(blocks)


def _rice_code(values: np.ndarray) -> list[int]:
    """Width, length, and then in words the low bits of all values and their high parts in unary.

    values: int64 [count], at least 0
    """
    mean = int(values.sum()) // len(values)
    width = max(0, mean.bit_length() - 1)
    low_bits = values[:, np.newaxis] >> np.arange(width) & 1
    ends = low_bits.size + np.cumsum((values >> width) + 1) - 1
    length = int(ends[-1]) // 32 + 1
    bits = np.zeros(32 * length, bool)
    bits[: low_bits.size] = low_bits.ravel()
    bits[ends] = True
    return [width, length, *np.packbits(bits).view("<i4").tolist()]


def _read_rice_code(unread: Iterator[int], count: int) -> np.ndarray:
    """The values of the next `_rice_code`: int64 [count]."""
    width, length = itertools.islice(unread, 2)
    words = np.fromiter(unread, "<i4", length)
    bits = np.unpackbits(words.view(np.uint8))
    low_bits = bits[: count * width].reshape(count, width)
    ends = np.flatnonzero(bits[count * width :])
    high_parts = np.diff(ends, prepend=-1) - 1
    return (high_parts << width) + low_bits @ (1 << np.arange(width))
