"""The records of one rank, and its piece of the trace.

A rank does one thing at a time, so a record says only what it does from a moment on. Slices that
are made of such marks can neither overlap nor leave a gap. A piece has a line of JSON for each batch
of records. Times are nanoseconds of the rank's `perf_counter`.

The time for `transfer` is added up, and drawn as one bar at the end of each `wait`. The results read
the clock separately, so they can count a preemption for another phase. Steps that a run in one process
computes without messages have no arrows.
"""

import bisect
import json
from collections.abc import Iterable, Sequence
from pathlib import Path
from time import perf_counter_ns
from typing import Any

from healmpi.messages import LOST, Message
from healmpi.node import EnterGroup, GroupAveraged
from healmpi.results.rows import FaultRow
from healmpi.runs.trace.request import Request
from healmpi.transport.interface import Outcome

ACTIVITIES = (
    ("harness", "harness"),
    ("close the tick", "harness"),
    ("write rows", "harness"),
    ("checkpoint", "harness"),
    ("wait for a helper", "harness"),
    ("handle messages", "messaging"),
    ("transfer", "messaging"),
    ("wait", "wait"),
    ("train", "train"),
    ("create hub group", "group"),
    ("average in hub group", "group"),
    ("abandon hub group", "group"),
    ("evaluation", "evaluation"),
    ("pause", "pause"),
    ("evaluation", "pause"),
)
"""Name and category of each activity. The categories are the phases of the results, and 'pause'."""

(
    HARNESS, CLOSE, WRITE, CHECKPOINT, HELPED, HANDLE, TRANSFER, WAIT, TRAIN, CREATE, AVERAGE,
    ABANDON, EVALUATION, PAUSE, DEFERRED,
) = range(len(ACTIVITIES))  # fmt: skip

ARROWS_OF_RANK, ARROWS_OF_ALL = 10_000, 200_000
"""Most messages that are recorded as sent, and as received. Joining keeps them in memory."""

BATCH = 5_000
"""Number of marks that a rank keeps before it writes them."""

SHOWN = 16
"""Most nodes that the arguments of an event list."""

Mark = tuple[int, int, int, Any]
"""Time, activity, tick, and further arguments or None."""


def most_arrows(ranks: int) -> int:
    """The number of messages that a rank records as sent, and as received."""
    return min(ARROWS_OF_RANK, ARROWS_OF_ALL // ranks)


class Timeline:
    """Records what a rank does, from the start of this cycle on.

    - rank_of: node -> rank
    - is_mortal: whether each cycle is written at once, since the rank may die while others go on

    - marks: those of the current cycle; the last one says what the rank is doing
    - tick: the latest tick that the rank has seen
    - draws: whether messages are recorded now; those that are under way at the limit still arrive
    - full_in: the cycle in which the limit of arrows was reached; None: it was not
    - error: why the piece is incomplete; '' if it is not
    """

    def __init__(
        self,
        request: Request,
        piece: Path,
        cycle: int,
        ranks: int,
        rank_of: Sequence[int],
        is_mortal: bool,
    ):
        self._request, self._piece, self._rank_of = request, piece, rank_of
        self._is_mortal, self.tick, self.error = is_mortal, 0, ""
        self._room = dict.fromkeys(("sent", "arrived"), most_arrows(ranks))
        self.full_in: int | None = None
        # epoch -> when the first node of this rank entered the group, and what is known about it
        self._open: dict[int, tuple[int, dict[str, Any]]] = {}
        self._batch, self._kept = _empty(), 0
        self.marks: list[Mark] = []
        self._begin(cycle, perf_counter_ns())

    def _begin(self, cycle: int, now: int) -> None:
        self._cycle, self._begun = cycle, now
        self._is_on = self._request.first <= cycle <= self._request.last and not self.error
        self.draws = self._is_on and self._may_draw(cycle)
        self.marks[:] = [(now, HARNESS, self.tick, None)]

    def _may_draw(self, cycle: int) -> bool:
        return self.full_in is None or cycle <= self.full_in + 1

    def mark(self, activity: int, details: Any = None) -> None:
        """The rank does this from now on."""
        self.marks.append((perf_counter_ns(), activity, self.tick, details))

    def messages(self, how: str, among: Iterable[Any], now: int) -> None:
        """Record the messages among these actions. how: 'sent' or 'arrived'."""
        found = [one[:5] for one in among if type(one) is Message and one[5] is not LOST]
        if len(found) > self._room[how]:
            del found[self._room[how] :]
            self.full_in = self._cycle if self.full_in is None else self.full_in
            self.draws = any(room for other, room in self._room.items() if other != how)
        self._room[how] -= len(found)
        if found:
            self._batch[how].append((now, found))

    # Hub groups. Those of a rank can overlap, and last longer than a cycle.

    def enters(self, group: EnterGroup) -> None:
        """A node of this rank enters a group."""
        if self._is_on and group.epoch not in self._open:
            known = {"cycle": self._cycle, "epoch": group.epoch, "new": not group.reused}
            self._open[group.epoch] = perf_counter_ns(), known | listed(group.members)

    def leaves(self, outcomes: Iterable[Outcome], now: int) -> None:
        """Nodes of this rank learn what has become of their groups."""
        for _, event in outcomes:
            outcome = "abandoned"
            if isinstance(event, GroupAveraged):
                outcome = "empty" if event.vector is None else "averaged"
            self._end_group(event.epoch, now, outcome)

    def fill_with_group_work(self, begun: int, ended: int) -> None:
        """Stretch the latest work for a group over all of this time, which has just ended."""
        marks = self.marks
        afterwards = marks[-1][1:]
        first = bisect.bisect_left(marks, begun, key=lambda mark: mark[0])
        work = [mark for mark in marks[first:] if mark[1] in (CREATE, AVERAGE, ABANDON)]
        work = work or [(begun, AVERAGE, self.tick, None)]
        marks[first:] = [(begun, *work[0][1:]), *work[1:], (ended, *afterwards)]

    def _end_group(self, epoch: int, now: int, outcome: str) -> None:
        if epoch in self._open:
            begun, known = self._open.pop(epoch)
            self._batch["groups"].append((begun, now, known | {"outcome": outcome}))

    # Cycles.

    def end_cycle(self, faults: Sequence[FaultRow]) -> None:
        """End the cycle where the results do: before its rows are written."""
        now = perf_counter_ns()
        if self._is_on and faults:
            self._place(faults, now)
        self._end(f"cycle {self._cycle}", now, self._cycle == self._request.last)
        self._begin(self._cycle + 1, now)
        if self._is_mortal or self._kept >= BATCH:
            self._write()

    def close(self) -> None:
        """Write all that is left."""
        self._end("end of the run", perf_counter_ns(), True)
        self._write()

    def _end(self, name: str, now: int, is_last: bool) -> None:
        if self._is_on:
            self._keep([*self.marks, (now, HARNESS, self.tick, None)])
            self._batch["cycles"].append((self._begun, now, name))
            for epoch in list(self._open) if is_last else ():
                self._end_group(epoch, now, "unknown")

    def _place(self, faults: Sequence[FaultRow], end: int) -> None:
        """Record each fault at the start of its tick, on the rank of its node."""
        alike: dict[tuple[int, int, str, str], list[int]] = {}
        for one in faults:
            rank = self._rank_of[max(0, one.node)]
            alike.setdefault((one.tick, rank, one.kind, one.detail), []).append(one.node)
        for (tick, rank, kind, detail), nodes in alike.items():
            now = next((mark[0] for mark in self.marks if mark[2] >= tick >= 0), end)
            about = listed([node for node in nodes if node >= 0])
            known = {"cycle": self._cycle, "detail": detail} | about
            self._batch["faults"].append((now, rank, kind, known))

    # The piece.

    def spill(self) -> None:
        """Write the marks so far, in the middle of a long cycle."""
        if self._is_on:
            self._keep(self.marks[:])
        del self.marks[:-1]
        self._write()

    def _keep(self, marks: list[Mark]) -> None:
        self._batch["marks"].append(marks)
        self._kept += len(marks)

    def _write(self) -> None:
        batch, self._batch, self._kept = self._batch, _empty(), 0
        if self.error or not any(batch.values()):
            return
        line = json.dumps(batch, separators=(",", ":"), check_circular=False, default=int)
        try:
            with self._piece.open("a", encoding="ascii") as file:
                file.write(line + "\n")
        except OSError as error:
            # The run is worth more than its trace. The error is reported at its end.
            self.error = f"{self._piece} cannot be written ({error.strerror or error})"


def listed(nodes: Sequence[int]) -> dict[str, Any]:
    """Nodes as arguments of an event."""
    if len(nodes) <= SHOWN:
        return {"nodes": nodes}
    return {"nodes": nodes[:SHOWN], "further nodes": len(nodes) - SHOWN}


def _empty() -> dict[str, list[Any]]:
    return {name: [] for name in ("marks", "cycles", "sent", "arrived", "groups", "faults")}
