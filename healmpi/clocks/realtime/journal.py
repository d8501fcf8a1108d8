"""The journal of a rank in real time: which events its nodes received, and when.

A node is a function of its events, so this suffices to compute the run again (replay.py). Models
and the contents of messages are not stored. The journal is written to a memory-mapped file, which
takes a microsecond for each event and survives the death of the process.

The file consists of int64 numbers in chunks. Each event is

    length | code | node | tick | ...

A length of 0 marks the end, and NEXT the end of a chunk.
"""

import functools
import hashlib
import json
import mmap
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from healmpi.files.nesting import parse_json
from healmpi.messages import KIND_OF, named
from healmpi.node import CycleStarted, Event, GroupAbandoned, GroupAveraged, Step, Uploading
from healmpi.node.pace import Pace

CHUNK = 2**20
"""Length of a chunk, in int64 values."""

NEXT = -1
"""In place of a length: the journal continues in the next chunk."""

HEAD, OF_MESSAGE = 4, 5
"""Number of int64 values before the details of an event, and for each message in the details."""


class Code(IntEnum):
    """Kinds of entries. The comments list the details that follow the tick."""

    BEGUN = 1  # a cycle began: cycle, whether the node learns in it
    RECEIVED = 2  # messages arrived; of each: source, cycle, tick, number_of(kind), number
    TRAINED = 3  # the node received the result of its training: no details
    WORKED = 4  # a training was computed: incarnation, cycle
    AVERAGED = 5  # the hub group averaged: epoch
    ABANDONED = 6  # the hub group abandoned its reduction: epoch
    REPLACED = 7  # a newcomer replaced the node: cycle, and `KnownIds.as_numbers`
    EVALUATED = 8  # the current model was kept for evaluation: cycle
    DIED = 9  # the rank was killed with all its nodes: no details
    PACED = 10  # the node's timeouts were adapted to the network: the fields of Pace
    RETURNED = 11  # the node's rank is back after its death: its incarnation and id by then
    RESTARTED = 12  # the node restarted: cycle, whether it asks, and if so `KnownIds.as_numbers`
    UPLOADING = 13  # the node's link is busy with what it has sent: for how many ticks
    SERVED = 14  # its server's model was evaluated instead of the one that was kept: cycle


@functools.cache
def number_of(kind: int) -> int:
    """The number of a message kind in journals. It depends only on the name.

    The kind's own number depends on the order in which modules are imported. That order can differ
    in the process that resumes a run.
    """
    return int.from_bytes(hashlib.sha256(KIND_OF[kind].name.encode()).digest()[:7], "little")


class Entry(NamedTuple):
    """An event of a node.

    more: the details, see Code
    """

    code: Code
    node: int
    tick: int
    more: list[int]


class Journal:
    """The journal of one rank.

    - path: its file
    - most: maximum size in bytes. When it is reached, recording stops and `full` becomes True.
    """

    def __init__(self, path: Path, most: int, goes_on: bool = False):
        """Open the file. Raises OSError.

        goes_on: keep the existing content; `restore` then determines how much of it is valid
        """
        path.parent.mkdir(exist_ok=True)
        self._file = path.open("r+b" if goes_on and path.exists() else "w+b")
        self._most, self.full = -(-most // (8 * CHUNK)), False
        self._numbers: Any = []
        self._chunks, self._place = 0, CHUNK

    def state(self) -> tuple[int, int]:
        """The current length, for a checkpoint."""
        return self._chunks, self._place

    def restore(self, state: tuple[int, int]) -> None:
        """Continue from what `state` returned; later entries are removed. Raises OSError."""
        self._chunks, self._place = state
        self._file.truncate(8 * CHUNK * self._chunks)
        if self._chunks:
            self._open_last()
            self._numbers[self._place :] = 0

    def event(self, node: int, event: Event) -> None:
        """Record an event that a node received."""
        if isinstance(event, Step):
            more = [
                value
                for one in event.messages
                for value in (one.source, one.cycle, one.tick, number_of(one.kind), one.number)
            ]
            self.put(Code.RECEIVED, node, event.tick, more)
        elif isinstance(event, CycleStarted):
            self.put(Code.BEGUN, node, event.tick, (event.cycle, int(event.learn)))
        elif isinstance(event, Uploading):
            self.put(Code.UPLOADING, node, event.tick, (event.ticks,))
        elif isinstance(event, GroupAveraged):
            self.put(Code.AVERAGED, node, event.tick, (event.epoch,))
        elif isinstance(event, GroupAbandoned):
            self.put(Code.ABANDONED, node, event.tick, (event.epoch,))
        else:
            self.put(Code.TRAINED, node, event.tick)

    def copy(self, others: Iterable[Entry], kinds: Mapping[int, str]) -> None:
        """Record entries of another journal. kinds: the names of its message kinds, by number."""
        for code, node, tick, more in others:
            if code is Code.RECEIVED:
                more[3::OF_MESSAGE] = [number_of(named(kinds[one])) for one in more[3::OF_MESSAGE]]
            self.put(code, node, tick, more)

    def put(self, code: Code, node: int, tick: int, more: Iterable[int] = ()) -> None:
        """Record an entry.

        more: its details, see Code
        """
        if self.full:
            return
        values = [code, node, tick, *more]
        length, place = len(values) + 1, self._place
        if place + length >= CHUNK:
            if not self._turn(length):
                return
            place = 0
        self._numbers[place + 1 : place + length] = values
        # The length is written last, so an incomplete event does not count.
        self._numbers[place] = length
        self._place = place + length

    def _turn(self, length: int) -> bool:
        """Begin a new chunk. Returns False if there is no room for it."""
        size = 8 * CHUNK
        try:
            if self._chunks >= self._most or length >= CHUNK:
                raise OSError
            # Reserve the space: writing to mapped memory on a full disk would kill the process.
            os.posix_fallocate(self._file.fileno(), size * self._chunks, size)
        except OSError:
            self.full = True
            return False
        if self._place < CHUNK:
            self._numbers[self._place] = NEXT
        self._chunks += 1
        self._open_last()
        return True

    def _open_last(self) -> None:
        chunk = mmap.mmap(self._file.fileno(), 8 * CHUNK, offset=8 * CHUNK * (self._chunks - 1))
        self._numbers = np.frombuffer(chunk, np.int64)

    def close(self) -> None:
        """Close the file. Later entries are ignored."""
        self._numbers, self._place, self.full = [], CHUNK, True
        self._file.close()


def entries(path: Path, length: tuple[int, int] | None = None) -> Iterator[Entry]:
    """The entries of a rank's journal, in order. Raises OSError.

    length: where they end, as `Journal.state` returned it; None: all entries
    """
    numbers = np.fromfile(
        path, np.int64, -1 if length is None else (length[0] - 1) * CHUNK + length[1]
    )
    for start in range(0, len(numbers), CHUNK):
        chunk = numbers[start : start + CHUNK].data
        place = 0
        while place < len(chunk) and (size := chunk[place]) >= HEAD:
            code, node, tick = chunk[place + 1 : place + HEAD]
            yield Entry(Code(code), node, tick, chunk[place + HEAD : place + size].tolist())
            place += size


def pace_of(values: Sequence[Any]) -> Pace:
    """The pace in a PACED entry or in head.json. Fields that an earlier version lacked get defaults."""
    pace = Pace(*values)
    return pace._replace(asynchronous=bool(pace.asynchronous), hubs_change=bool(pace.hubs_change))


def length_of(path: Path) -> tuple[int, int]:
    """What `Journal.state` would return after the last entry of this file. Raises OSError."""
    chunks = path.stat().st_size // (8 * CHUNK)
    if not chunks:
        return 0, CHUNK
    numbers, place = np.fromfile(path, np.int64, CHUNK, offset=8 * CHUNK * (chunks - 1)), 0
    while place < CHUNK and numbers[place] >= HEAD:
        place += int(numbers[place])
    return chunks, place


# The part that all ranks share.


def write_head(folder: Path, config_json: str, run_id: str, pace: Pace) -> None:
    """Write head.json, which describes the run. Raises OSError."""
    folder.mkdir(exist_ok=True)
    kinds = {number_of(number): kind.name for number, kind in KIND_OF.items()}
    head = {
        "run_id": run_id,
        "config": parse_json(config_json),
        "pace": tuple(pace),
        "kinds": kinds,
    }
    (folder / "head.json").write_text(json.dumps(head), encoding="utf-8")


def kinds_in(folder: Path) -> dict[int, str]:
    """The names of the message kinds in these journals, by number. Raises OSError."""
    try:
        kinds = parse_json((folder / "head.json").read_text(encoding="utf-8"))["kinds"]
        return {int(number): name for number, name in kinds.items()}
    except ValueError, LookupError, TypeError, AttributeError:
        raise OSError(f"{folder / 'head.json'} is damaged") from None
