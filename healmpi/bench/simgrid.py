"""Turns a pattern (pattern.py) into a time-independent trace for the replay of SimGrid's SMPI.

The trace has the ticks that `healmpi pattern` replays. In each, a rank starts all its transfers,
waits for them and closes the tick (transport/mpi/steps.py). The format has no synchronous send, so
an acknowledgement is a message of its own. Creating a communicator is left out.
"""

import itertools
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from healmpi.bench.pattern import AVERAGED, Row
from healmpi.messages import HEADER_BYTES
from healmpi.transport.placement import placed

MOST_REPORTING = 32
"""Up to this number of ranks, all report to each other to close a tick. More use a consensus."""

REPORT_BYTES, PROPOSAL_BYTES, ACKNOWLEDGEMENT_BYTES = 16, 8, 1


class Transfer(NamedTuple):
    """What one rank sends to another."""

    source: int
    target: int
    bytes: int


@dataclass
class _Tick:
    """What happens in a tick.

    - messages: what healmpi sends, which costs processor time and may be acknowledged
    - slices: what MPI sends within the collectives of hub groups
    - reduced: bytes of each vector that SMPI's own allreduce sums up
    """

    trains: bool = False
    messages: list[Transfer] = field(default_factory=list)
    slices: list[Transfer] = field(default_factory=list)
    reduced: list[int] = field(default_factory=list)


class Trace:
    """The trace of a pattern on some ranks, which host blocks of nodes.

    - training_s: time that each node trains in each cycle, from cycle 1 on
    - message_s: processor time that a message costs its sender, and again its receiver
    - collective: whether a group that spans all ranks averages with SMPI's allreduce
      (Rabenseifner's), which has 2 log n messages per rank instead of 2 (n - 1)
    """

    def __init__(
        self,
        nodes: int,
        ranks: int,
        training_s: float = 0.0,
        message_s: float = 0.0,
        collective: bool = False,
    ):
        self.ranks, self._rank_of = ranks, placed(nodes, ranks).rank_of
        self._hosted = Counter(self._rank_of)
        self._training_s, self._message_s, self._collective = training_s, message_s, collective

    def options(self) -> list[str]:
        """The options of smpirun: its algorithms, and links that have just their stated speed."""
        chosen = ["network/model:CM02", "network/crosstraffic:0", "network/TCP-gamma:0"]
        if self._collective:
            chosen += ["smpi/allreduce:rab_rdb", "smpi/barrier:ompi_recursivedoubling"]
        else:
            chosen += ["smpi/allreduce:rdb"]
        return [f"--cfg={one}" for one in chosen]

    def transfers_of(self, row: Row) -> int:
        """The number of messages and slices between ranks that a row stands for."""
        ranks = len({self._rank_of[node] for node in row.members or (row.source, row.target)})
        if not row.members:
            return ranks - 1
        notices = 0 if row.kind == AVERAGED else ranks - 1
        if self._collective and ranks == self.ranks:
            return notices
        return notices + ranks * (ranks - 1) * (2 if row.kind == AVERAGED else 1)

    def lines(self, rows: Iterable[Row]) -> Iterator[str]:
        """The actions of all ranks, tick by tick. One file for all needs no limit of open files."""
        yield from self._on_all("init")
        for tick in self._ticks(rows):
            yield from self._actions(tick)
        yield from self._on_all("finalize")

    def _ticks(self, rows: Iterable[Row]) -> Iterator[_Tick]:
        """The ticks in which something is sent or arrives. Ranks skip all others."""
        coming: defaultdict[int, _Tick] = defaultdict(_Tick)
        cycle = 0
        for number, of_tick in itertools.groupby(rows, lambda row: row.tick):
            yield from [coming.pop(one) for one in sorted(coming) if one < number]
            now, following = coming[number], coming[number + 1]
            for row in of_tick:
                if row.cycle > cycle:
                    cycle, now.trains = row.cycle, True
                if row.members:
                    self._add_group(row, now, gathers=False)
                    if row.kind == AVERAGED:
                        self._add_group(row, following, gathers=True)
                        coming.setdefault(number + 2, _Tick())
                elif (source := self._rank_of[row.source]) != (target := self._rank_of[row.target]):
                    now.messages.append(Transfer(source, target, row.bytes))
        yield from [coming[one] for one in sorted(coming)]

    def _add_group(self, row: Row, tick: _Tick, gathers: bool) -> None:
        """Add a half of a reduction (transport/mpi/hub_groups.py).

        If it is abandoned, the rank of its first member tells the others, as in a replay.
        """
        members = Counter(self._rank_of[node] for node in row.members)
        count = len(members)
        if row.kind != AVERAGED:
            first, *others = members
            tick.messages += [Transfer(first, other, HEADER_BYTES) for other in others]
        if self._collective and count == self.ranks:
            if gathers:
                tick.reduced.append(row.bytes)
            return
        bounds = [index * (row.bytes // 4) // count * 4 for index in range(count + 1)]
        share = {rank: bounds[index + 1] - bounds[index] for index, rank in enumerate(members)}
        for source, target in itertools.permutations(members, 2):
            if size := share[source] if gathers else members[source] * share[target]:
                tick.slices.append(Transfer(source, target, size))

    def _actions(self, tick: _Tick) -> Iterator[str]:
        if tick.trains:
            yield from _busy(self._hosted, self._training_s)
        sent = Counter(one.source for one in tick.messages)
        received = Counter(one.target for one in tick.messages)
        reports = self.ranks <= MOST_REPORTING
        pairs = itertools.permutations(range(self.ranks), 2) if reports else ()
        yield from _busy(sent, self._message_s)
        yield from _exchange(
            [*tick.messages, *tick.slices, *(Transfer(*pair, REPORT_BYTES) for pair in pairs)]
        )
        for size in tick.reduced:
            yield from self._on_all(f"allreduce {size} 0")
        yield from _busy(received, self._message_s)
        if not reports:
            yield from self.consensus(tick.messages)

    def consensus(self, messages: list[Transfer]) -> Iterator[str]:
        """The actions with which many ranks close a tick that has these messages."""
        back = dict.fromkeys((one.target, one.source) for one in messages)
        yield from _exchange([Transfer(*pair, ACKNOWLEDGEMENT_BYTES) for pair in back])
        # SMPI has one algorithm for all sizes. Its barrier has the steps of a small allreduce.
        closing = "barrier" if self._collective else f"allreduce {PROPOSAL_BYTES} 0"
        yield from self._on_all(closing)

    def _on_all(self, action: str) -> Iterator[str]:
        return (f"{rank} {action}\n" for rank in range(self.ranks))


def _busy(counts: Counter[int], each_s: float) -> Iterator[str]:
    """Each rank takes this time as often as it is counted."""
    return (f"{rank} sleep {count * each_s:.9g}\n" for rank, count in counts.items() if each_s)


def _exchange(transfers: list[Transfer]) -> Iterator[str]:
    """All transfers start together, and their ranks wait for them."""
    for tag, (source, target, size) in enumerate(transfers):
        yield f"{target} irecv {source} {tag} {size}\n{source} isend {target} {tag} {size}\n"
    # SMPI's waitall takes the square of the number of requests, and a hub has thousands.
    for tag, (source, target, _) in enumerate(transfers):
        yield f"{target} wait {source} {target} {tag}\n{source} wait {source} {target} {tag}\n"
