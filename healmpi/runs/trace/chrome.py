"""Joins the pieces of all ranks into a file of the Chrome trace format, a batch at a time.

Each rank is a process with one thread. Its id is the rank plus 1, since viewers take 0 for the
kernel. Times are microseconds since the start of the run.

`otherData.clock_error_us` bounds the error between the ranks' clocks. Perfetto 52 reads these files.
"""

import functools
import itertools
import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from healmpi.config.sections import LOCKSTEP, REALTIME
from healmpi.files.atomic import write_whole
from healmpi.files.nesting import parse_json
from healmpi.runs.trace.alignment import Anchor, converter
from healmpi.runs.trace.timeline import ACTIVITIES
from healmpi.transport.clock import TICKS_IN_S

Ends = list[tuple[int, int, list[list[int]]]]
"""Ends of arrows: time, process, and the first five fields of each message."""


@dataclass(frozen=True, slots=True)
class Head:
    """What a file next to a piece says about it.

    - launch: Unix time in nanoseconds at which the ranks began; a resumed run has several
    - start, end: Anchors; the same one twice until the rank has ended
    - kinds: number of a kind of message, as a text -> its name
    """

    rank: int
    title: str
    launch: int
    start: Sequence[int]
    end: Sequence[int]
    kinds: dict[str, str]
    piece: str

    def write(self, folder: Path) -> None:
        """Raises OSError."""
        write_whole(folder / f"{self.piece}.json", json.dumps(asdict(self)).encode())


def heads_in(folder: Path, run_id: str) -> list[Head]:
    """The heads of the pieces of a run, by launch and rank. Raises OSError."""
    found = [Head(**parse_json(path.read_bytes())) for path in folder.glob(f"{run_id}-*.json")]
    return sorted(found, key=lambda head: (head.launch, head.rank))


class Joiner:
    """Turns pieces into events.

    - clock: the `clock.kind` of the run
    - dead: the ranks that have died since the last launch
    """

    def __init__(self, folder: Path, heads: Sequence[Head], clock: str, dead: Sequence[int]):
        self._folder, self._heads, self._dead = folder, heads, dead
        self._time = {LOCKSTEP: "tick", REALTIME: "run_s"}.get(clock, "simulated_s")
        self._ids = itertools.count(1)

    def write(self, path: Path, about: dict[str, Any]) -> None:
        """Write the trace. about: facts about the run. Raises OSError."""
        write_whole(path, (text.encode() for text in self._texts(about)))

    def _texts(self, about: dict[str, Any]) -> Iterator[str]:
        # Each event but the first begins with the comma that separates it from the one before.
        names = "".join(map(_names, {head.rank: head for head in self._heads}.values()))
        yield f'{{"traceEvents":[{names[1:]}'
        for _, launched in itertools.groupby(self._heads, lambda head: head.launch):
            heads, sent, arrived = list(launched), Ends(), Ends()
            for head in heads:
                yield from self._piece(head, sent, arrived)
            yield from self._arrows(sent, arrived, heads[0].kinds)
        yield f'\n],"displayTimeUnit":"ms","otherData":{json.dumps(about)}}}\n'

    def _piece(self, head: Head, sent: Ends, arrived: Ends) -> Iterator[str]:
        at = converter(Anchor(*head.start), Anchor(*head.end), self._heads[0].launch)
        process, last = head.rank + 1, None
        with (self._folder / head.piece).open("rb") as file:
            for line in file:
                if not line.endswith(b"\n"):  # the rank died while it wrote
                    break
                batch = parse_json(line)
                for begun, last, name in batch["cycles"]:
                    length = (at(last) - at(begun)) / 1000
                    yield _event("X", name, "cycle", process, at(begun), dur=length)
                for marks in batch["marks"]:
                    yield self._slices(marks, at, process)
                for begun, ended, known in batch["groups"]:
                    yield self._group(at(begun), at(ended), known, process)
                for now, rank, kind, known in batch["faults"]:
                    yield _event("i", kind, "fault", rank + 1, at(now), s="p", args=known)
                sent += [(at(now), process, many) for now, many in batch["sent"]]
                arrived += [(at(now), process, many) for now, many in batch["arrived"]]
        if head.rank in self._dead and head.launch == self._heads[-1].launch and last is not None:
            yield _event("i", "rank died after this", "fault", process, at(last), s="p")

    def _slices(self, marks: list[list[Any]], at: Callable[[int], int], process: int) -> str:
        starts, found = _starts(process), []
        name, in_ticks, begun = self._time, self._time == "tick", at(marks[0][0])
        for (_, activity, tick, details), following in itertools.pairwise(marks):
            ended = at(following[0])
            if ended > begun:
                more = f",{json.dumps(details)[1:-1]}" if details else ""
                found.append(
                    f'{starts[activity]}{begun / 1000:.3f},"dur":{(ended - begun) / 1000:.3f},'
                    f'"args":{{"{name}":{tick if in_ticks else tick / TICKS_IN_S}{more}}}}}'
                )
            begun = ended
        return "".join(found)

    def _group(self, begun: int, ended: int, known: dict[str, Any], process: int) -> str:
        name, which = "new hub group" if known["new"] else "hub group", {"local": next(self._ids)}
        start = _event("b", name, "hub group", process, begun, id2=which, args=known)
        return start + _event("e", name, "hub group", process, ended, id2=which)

    def _arrows(self, sent: Ends, arrived: Ends, kinds: dict[str, str]) -> Iterator[str]:
        """An arrow for each message of which both ends were recorded."""
        starts: dict[tuple[int, ...], list[tuple[int, int]]] = {}
        for now, process, many in reversed(sent):
            for message in many:
                starts.setdefault(tuple(message), []).append((now, process))
        for now, process, many in arrived:
            for message in many:
                if waiting := starts.get(tuple(message)):
                    (begun, sender), (kind, source, target, _, _) = waiting.pop(), message
                    same = f'"name":"{kinds[str(kind)]}","cat":"message","id":{next(self._ids)}'
                    # The clocks of two hosts can differ by more than a message takes.
                    yield (
                        f',\n{{"ph":"s",{same},"pid":{sender},"tid":{sender},'
                        f'"ts":{begun / 1000:.3f},"args":{{"from":{source},"to":{target}}}}},\n'
                        f'{{"ph":"f","bp":"e",{same},"pid":{process},"tid":{process},'
                        f'"ts":{max(now, begun) / 1000:.3f}}}'
                    )


@functools.lru_cache(maxsize=1)
def _starts(process: int) -> list[str]:
    """For each activity, the text of its slices up to their time."""
    return [
        f',\n{{"ph":"X","name":"{name}","cat":"{category}","pid":{process},"tid":{process},"ts":'
        for name, category in ACTIVITIES
    ]


def _names(head: Head) -> str:
    """Perfetto appends the id to each name, so no name ends with a number."""
    process = head.rank + 1
    return (
        _event("M", "process_name", "", process, 0, args={"name": head.title})
        + _event("M", "process_sort_index", "", process, 0, args={"sort_index": head.rank})
        + _event("M", "thread_name", "", process, 0, args={"name": f"(rank {head.rank})"})
    )


def _event(kind: str, name: str, category: str, process: int, now: int, **more: Any) -> str:
    event = {"ph": kind, "name": name, "cat": category, "pid": process, "tid": process}
    return ",\n" + json.dumps(event | {"ts": now / 1000} | more)
