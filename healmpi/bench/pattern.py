"""The communication of a run without its contents: who sends how much to whom, and in which tick.

A `Tap` records it, a csv file stores it (docs/formats.md), and `Player` replays it through the
transport of a run. So the replay has the same MPI calls as a run, but needs no torch.
"""

import hashlib
import time
from collections import Counter, defaultdict
from collections.abc import Container, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from healmpi.messages import (
    GROUP_REDUCTION,
    HEADER_BYTES,
    LONGEST_NAME,
    MODEL,
    Commitment,
    Message,
    numbered,
)
from healmpi.node import NEVER, Action, EnterGroup, GroupAveraged
from healmpi.settings import UsageError
from healmpi.transport.interface import TickEnd, Transport
from healmpi.transport.placement import placed

FIRST_LINE = "# healmpi-pattern 1, nodes: "
COLUMNS = "cycle,tick,kind,source,target,bytes,group,members"

AVERAGED, ABANDONED = GROUP_REDUCTION.name, "group_abandoned"
"""The kinds of rows that stand for a hub group."""

GROUP_TICKS = 2
"""Duration of a reduction, see clocks/lockstep/hub_groups.py."""

MOST_NODES, MOST_BYTES, MOST_TICKS = 1_000_000, 2**32, 2**40

SHIFTS = 251
"""A message begins at one of this many positions of a common vector, so that contents differ."""


class Row(NamedTuple):
    """A message, or an attempt of a hub group to average.

    - source, target: nodes; -1 for a group
    - bytes: size of the message with its header, or of each member's vector
    - group, members: number of the group and its ascending nodes; -1 and empty for a message
    """

    cycle: int
    tick: int
    kind: str
    source: int
    target: int
    bytes: int
    group: int = -1
    members: tuple[int, ...] = ()


# Recording.


class Tap:
    """A `Transport` around one in lockstep, which records what the nodes of this rank send.

    - vector_bytes: size of the vectors that hubs average
    - cycle: the first cycle
    """

    direct = False  # the fast paths send no messages

    def __init__(self, transport: Transport, vector_bytes: int, cycle: int):
        self._transport, self._vector_bytes, self._cycle = transport, vector_bytes, cycle
        self._messages: list[Row] = []
        # The groups that nodes have entered, with the epoch as their number; the open ones by node.
        self._groups: list[Row] = []
        self._open: dict[int, int] = {}

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)

    def act(self, node: int, tick: int, actions: list[Action]) -> list[Action]:
        for one in actions:
            if type(one) is Message:
                size = HEADER_BYTES + (0 if one.payload is None else 4 * len(one.payload))
                kind = numbered(one.kind).name
                self._messages.append(Row(self._cycle, tick, kind, node, one.target, size))
            elif type(one) is EnterGroup:
                group = 4 * one.packed or self._vector_bytes, one.epoch, one.members
                self._open[node] = len(self._groups)
                self._groups.append(Row(self._cycle, tick, ABANDONED, -1, -1, *group))
        return self._transport.act(node, tick, actions)

    def advance(self, tick: int, wake: int, end: int = NEVER) -> TickEnd:
        closed = self._transport.advance(tick, wake, end)
        for node, event in closed.outcomes:
            place = self._open.pop(node, None)
            if place is not None and isinstance(event, GroupAveraged):
                self._groups[place] = self._groups[place]._replace(kind=AVERAGED)
        return closed

    def end_cycle(self, tick: int = NEVER) -> None:
        self._cycle += 1
        self._transport.end_cycle(tick)

    def rows(self) -> list[Row]:
        """What was recorded. A group has a row for each member that entered it."""
        return self._messages + self._groups


def merged(of_ranks: Iterable[Sequence[Row]]) -> list[Row]:
    """Join the rows of all taps, in an order that does not depend on the number of ranks.

    Each attempt of a group keeps one row, and groups are numbered from 0.
    """
    rows = [row for some in of_ranks for row in some]
    groups = sorted({row for row in rows if row.members})
    numbers: dict[tuple[int, tuple[int, ...]], int] = {}
    found = [row for row in rows if not row.members]
    for row in groups:
        found.append(row._replace(group=numbers.setdefault((row.group, row.members), len(numbers))))
    return sorted(found, key=lambda row: (row.tick, row.source))


# The file.


def lines(nodes: int, rows: Iterable[Row]) -> Iterator[bytes]:
    """The lines of a pattern file."""
    yield f"{FIRST_LINE}{nodes}\n{COLUMNS}\n".encode()
    for cycle, tick, kind, source, target, size, group, members in rows:
        if members:
            yield f"{cycle},{tick},{kind},,,{size},{group},{' '.join(map(str, members))}\n".encode()
        else:
            yield f"{cycle},{tick},{kind},{source},{target},{size},,\n".encode()


def read(path: Path) -> tuple[int, Iterator[Row]]:
    """The number of nodes of a pattern file, and its rows. Both raise UsageError."""
    made = "expected a file from `healmpi pattern record OUT.h5 -o FILE.csv`"
    if not path.is_file():
        raise UsageError("FILE.csv", str(path), f"{made}; there is no such file")
    with path.open(encoding="ascii", errors="replace") as file:
        first, columns = file.readline(100).strip(), file.readline(100).strip()
    nodes = first.removeprefix(FIRST_LINE)
    if nodes == first or columns != COLUMNS or not nodes.isdecimal():
        raise UsageError("FILE.csv", str(path), f"{made}, which begins with '{FIRST_LINE}N'")
    if not 1 <= int(nodes) <= MOST_NODES:
        raise UsageError(f"{path}, line 1: nodes", int(nodes), f"expected 1 to {MOST_NODES}")
    return int(nodes), (row for row in _rows(path, int(nodes), ()) if row is not None)


def read_share(path: Path, rank: int, ranks: int) -> tuple[int, Iterator[Row | None]]:
    """Like `read`, but most messages between the nodes of other ranks are None, and not checked.

    Parsing all rows would take a rank far longer than sending its own. Each row is checked by at
    least one rank, and an error names the first bad line of the file.
    """
    nodes, every = read(path)
    others = {str(node) for node, at in enumerate(placed(nodes, ranks).rank_of) if at != rank}

    def rows() -> Iterator[Row | None]:
        try:
            yield from _rows(path, nodes, others)
        except UsageError:
            for _ in every:  # raises the first error
                pass
            raise

    return nodes, rows()


def digest(path: Path) -> str:
    """16 hexadecimal digits that identify the content of a file."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()[:16]


def _rows(path: Path, nodes: int, others: Container[str]) -> Iterator[Row | None]:
    """The rows of a file. A message among the nodes `others` is None, unless it begins a tick."""
    when = "\n"  # the cycle and tick of the last parsed line, as they are written there
    last, groups = Row(-(2**31), 0, "", 0, 0, 0), dict[int, Row]()
    any_group: Row | None = None
    with path.open(encoding="ascii", errors="replace") as file:
        for number, line in enumerate(file, 1):
            if number <= 2 or not line.strip():
                continue
            cells = line.split(",", 5)
            if (
                len(cells) > 5
                and cells[3] in others
                and cells[4] in others
                and line.startswith(when)
                and cells[2] not in (AVERAGED, ABANDONED)
            ):
                yield None
                continue
            try:
                row = _row(line.strip(), nodes, last)
                if row.members:
                    _check_group(row, groups.get(row.group), any_group or row)
                    groups[row.group] = any_group = row
            except UsageError as error:
                name, *rest = error.args
                raise UsageError(f"{path}, line {number}: {name}", *rest) from None
            last, when = row, f"{cells[0]},{cells[1]},"
            yield row


def _row(line: str, nodes: int, last: Row) -> Row:
    """Parse a line. last: the row before it. Raises UsageError."""
    cells = line.split(",")
    if len(cells) != len(Row._fields):
        raise UsageError("the row", line[:80], f"expected the columns {COLUMNS}")
    cycle, tick, kind, source, target, size, group, members = cells
    when = (
        _number("cycle", cycle, last.cycle, 2**31 - 1),
        _number("tick", tick, last.tick, MOST_TICKS),
    )
    if not kind.isidentifier() or len(kind) > LONGEST_NAME:
        raise UsageError("kind", kind[:80], f"expected a name of at most {LONGEST_NAME} characters")
    is_group = kind in (AVERAGED, ABANDONED)
    count = _number("bytes", size, 4 if is_group else HEADER_BYTES, MOST_BYTES)
    if count % 4:
        raise UsageError("bytes", count, "expected a multiple of 4")
    if not is_group:
        ends = _number("source", source, 0, nodes - 1), _number("target", target, 0, nodes - 1)
        return Row(*when, kind, *ends, count)
    ids = tuple(_number("members", one, 0, nodes - 1) for one in members.split(" "))
    if list(ids) != sorted(set(ids)):
        raise UsageError("members", members[:80], "expected different nodes in ascending order")
    return Row(*when, kind, -1, -1, count, _number("group", group, 0, 2**31 - 1), ids)


def _number(name: str, text: str, low: int, high: int) -> int:
    if len(text) < 20 and text.removeprefix("-").isdecimal() and low <= int(text) <= high:
        return int(text)
    raise UsageError(name, text[:80], f"expected a whole number from {low} to {high}")


def _check_group(row: Row, before: Row | None, other: Row) -> None:
    """Raise UsageError for a group that the transport cannot average.

    - before: the last row of the same group
    - other: a row of any group
    """
    if row.bytes != other.bytes:
        raise UsageError("bytes", row.bytes, f"expected the same in all groups: {other.bytes}")
    if before is not None and row.members != before.members:
        raise UsageError("group", row.group, "expected a new number, since the members differ")
    if before is not None and row.tick < before.tick + GROUP_TICKS:
        allowed = f"at least {before.tick + GROUP_TICKS}, since the group is still averaging"
        raise UsageError("tick", row.tick, allowed)


# The replay.


class Player:
    """One rank's part of a pattern. Messages between two nodes of one rank are left out.

    rows: as from `read` or `read_share`

    - counts: kind -> rows whose source or first member is on this rank
    - crossing: kind -> those of them that involve two ranks or more
    - moved: kind -> their bytes that travel between ranks
    - cycles: tick -> cycle, for the ticks that have rows
    - groups: the numbers of all groups
    - vector_size: number of floats that a group averages
    """

    def __init__(self, nodes: int, rows: Iterable[Row | None], rank: int, ranks: int):
        self._rank, self._rank_of = rank, placed(nodes, ranks).rank_of
        self.counts, self.crossing, self.moved = Counter[str](), Counter[str](), Counter[str]()
        self.cycles: dict[int, int] = {}
        self.groups: set[int] = set()
        self.vector_size = 0
        self._begins: defaultdict[int, list[tuple[int, Row]]] = defaultdict(list)
        self._arrives: dict[int, Row] = {}
        self._group_ticks: set[int] = set()
        self._averages = longest = 0  # averages that the nodes of this rank must get
        for index, row in enumerate(rows):
            if row is not None:
                self._add(index, row)
                longest = max(longest, row.bytes // 4)
        # Small whole numbers, so that the average of equal vectors is exact.
        self._values = np.resize(np.arange(SHIFTS, dtype=np.float32), longest + SHIFTS)

    def _add(self, index: int, row: Row) -> None:
        self.cycles[row.tick] = row.cycle
        places = [self._rank_of[node] for node in row.members or (row.source, row.target)]
        ranks = len(set(places))
        if places[0] == self._rank:
            self._count(row, ranks)
        if row.members:
            self.groups.add(row.group)
            self._group_ticks.add(row.tick)
            self.vector_size = row.bytes // 4
            if row.kind == AVERAGED:
                self._averages += places.count(self._rank)
            if self._rank in places:
                self._begins[row.tick].append((index, row))
        elif ranks > 1:
            if places[0] == self._rank:
                self._begins[row.tick].append((index, row))
            if places[1] == self._rank:
                self._arrives[index] = row

    def _count(self, row: Row, ranks: int) -> None:
        """Count a row that involves this many ranks."""
        self.counts[row.kind] += 1
        self.crossing[row.kind] += ranks > 1
        # The vectors of a group are scattered. Then each rank gets the others' averages.
        self.moved[row.kind] += row.bytes * len(row.members) * (ranks - 1) // ranks
        if row.kind != ABANDONED:
            self.moved[row.kind] += row.bytes * (ranks - 1)

    def play(self, transport: Transport, checks: bool) -> tuple[float, int]:
        """Replay the pattern on all ranks together, and finish the transport. Raises StepTimeout.

        - checks: whether to compare every byte that arrives

        Returns the seconds that it took, and the number of messages and averages that were wrong or
        missing on this rank.
        """
        ticks = iter(self.cycles)
        tick = wake = next(ticks, NEVER)
        cycle, busy_until, arrived, wrong = self.cycles.get(tick), 0, 0, 0
        transport.allreduce()
        begun = time.perf_counter()
        while tick < NEVER:
            if tick == wake:
                # Ending a cycle frees the communicators of groups that are no longer used.
                if self.cycles[tick] != cycle and tick >= busy_until:
                    cycle = self.cycles[tick]
                    transport.end_cycle(tick)
                if tick in self._group_ticks:
                    busy_until = tick + GROUP_TICKS
                for index, row in self._begins.get(tick, ()):
                    self._begin(transport, index, row)
                wake = next(ticks, NEVER)
            tick, outcomes, inbox = transport.advance(tick, wake)
            averages = [event.vector for _, event in outcomes if isinstance(event, GroupAveraged)]
            arrived += len(averages) + sum(map(len, inbox.values()))
            if checks:
                wrong += self._wrong(averages, inbox.values())
        seconds = time.perf_counter() - begun
        transport.finish()
        return seconds, wrong + abs(len(self._arrives) + self._averages - arrived)

    def _begin(self, transport: Transport, index: int, row: Row) -> None:
        """Send a message, or let the members on this rank enter their group."""
        if not row.members:
            payload = self._payload(index, row) if row.bytes > HEADER_BYTES else None
            message = Message(MODEL, row.source, row.target, row.cycle, row.tick, payload, index)
            transport.act(row.source, row.tick, [message])
            return
        group = row.group, row.members, (1,) * len(row.members)
        for node in row.members:
            if self._rank_of[node] != self._rank:
                continue
            if row.kind == ABANDONED and node == row.members[0]:
                transport.hub_groups.absent(node, Commitment(*group, reused=False))
            else:
                vector = self._values[: self.vector_size]
                transport.act(node, row.tick, [EnterGroup(*group, vector, reused=False)])

    def _payload(self, index: int, row: Row) -> np.ndarray:
        return self._values[index % SHIFTS :][: (row.bytes - HEADER_BYTES) // 4]

    def _wrong(self, averages: Sequence[Any], inboxes: Iterable[Sequence[Message]]) -> int:
        """Count the averages and messages that differ from what was sent."""
        wrong = sum(not np.array_equal(one, self._values[: self.vector_size]) for one in averages)
        for one in (one for messages in inboxes for one in messages):
            row = self._arrives.get(one.number)
            payload = () if one.payload is None else one.payload
            wrong += (
                row is None
                or (one.source, one.target, one.tick) != (row.source, row.target, row.tick)
                or not np.array_equal(payload, self._payload(one.number, row))
            )
        return wrong
