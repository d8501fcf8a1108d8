"""The crashes and restarts that come from a trace, or from the generator of bursts.

Both give outages of nodes on the time axis of their entry: seconds, or cycles, since cycle 1 began.
They depend on the seed and the number of nodes, but not on the period, the algorithm or the ranks.

In a trace, a machine that is down when the window begins crashes at once. After the window only
repairs go on. Each node gets a random machine. If there are more nodes than machines, each machine
has equally many nodes, give or take one, and these fail together. Only numbers in a column `node`
are node ids instead, if they are below `run.nodes` and `machines` is not set.

In bursts with the mean time m between faults, a fault comes together with the one before with
probability p = `burst_share`, and otherwise after a Weibull time with the mean m / (1 - p). The
defaults are fitted to InfiniteHBD's 584 faults in 348 days, where m is 14.2 hours:

                                        the trace   100,000 drawn faults   exponential times
    % of gaps within a minute           13.6        13.6                   0.1
    % of gaps within an hour            27.3        28.4                   6.8
    % of gaps within a day              82.2        82.1                   81.6
    hours of a repair, 10th percentile  0.23        0.24
    hours of a repair, median           20.4        20.4
    hours of a repair, 90th percentile  324         351
"""

import heapq
import math
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from healmpi import streams
from healmpi.faults import entries_in_seconds, guessed_columns, trace_columns, trace_files
from healmpi.faults.kinds import CHECKED, NO_END, Trace
from healmpi.faults.trace_files import Outage
from healmpi.plugins.finding import Source, file_source
from healmpi.settings import UsageError

NEVER = 1e12
"""A repair after this time is never reached."""

PathOf = Callable[[str], Path]


class Down(NamedTuple):
    """A time in which a node is down. end: inf if it is never repaired."""

    start: float
    end: float
    node: int


def span(event: Any) -> tuple[float, float]:
    """Return the first and last time at which a fault of an entry can begin."""
    if entries_in_seconds.is_timed(event):
        return event.at_s, event.until_s or math.inf
    return event.cycle - 1, event.last_cycle - 1 if event.last_cycle else math.inf


# Traces.


class Window(NamedTuple):
    """The part of a trace that an entry replays.

    - outages: by start, at their times in the run; there is at least one
    - machines: all that the trace names, also outside the window
    - ids: the node id of each of these machines; empty unless the trace names nodes by numbers
    """

    outages: list[Outage]
    machines: list[str]
    ids: dict[str, int]


def _file_of(event: Any, path_of: PathOf) -> Path:
    """Return the file of a trace. The user's file goes before an included trace of that name.

    Raises UsageError.
    """
    path = path_of(event.file)
    if path.is_file():
        # Checked here too, since the file is hashed before it is read.
        if path.stat().st_size > trace_files.LARGEST_MB * 10**6:
            allowed = "keep only the part that you need"
            raise event.refusal("file", f"it has more than {trace_files.LARGEST_MB} MB; {allowed}")
        return path
    if event.file in trace_files.SHIPPED:
        return trace_files.SHIPPED[event.file]
    why = "it is a folder" if path.is_dir() else "there is no such file"
    allowed = f"expected a file or an included trace: {', '.join(trace_files.SHIPPED)}"
    raise event.refusal("file", f"{why}; {allowed}")


def sources(events: Sequence[Any], path_of: PathOf) -> Source | None:
    """Return the files and hashes of a plan's traces; None if it has none. Raises UsageError."""
    traces = [event for event in events if event.kind == Trace.name]
    files = [file_source(_file_of(event, path_of)) for event in traces]
    names, digests = ", ".join(one.file for one in files), " ".join(one.sha256 for one in files)
    return Source(names, digests) if files else None


def in_window(event: Any, path_of: PathOf, tables: str = CHECKED) -> Window:
    """Return the window of a trace. tables: `faults.tables`. Raises UsageError."""
    path = _file_of(event, path_of)
    find_columns = trace_columns.by_names if tables == CHECKED else guessed_columns.of_trace
    try:
        recording = trace_files.read(path, find_columns)
    except ValueError as error:
        raise event.refusal("file", str(error)) from None
    if not recording.outages:
        raise event.refusal("file", "it contains no fault")
    every = [one._replace(start=max(one.start, recording.first_time)) for one in recording.outages]
    machines = sorted({one.machine for one in every})
    if 0 < event.machines < len(machines):
        allowed = f"expected 0, or at least the {len(machines)} machines that the trace names"
        raise event.refusal("machines", allowed)
    whole = every[0].start, max(one.end if one.end < math.inf else one.start for one in every)
    begin, end = event.window or whole
    first, last = span(event)

    def scaled(time: float) -> float:
        if time <= begin or time == math.inf:
            return first if time <= begin else time
        return first + (time - begin) / (end - begin) * (last - first)

    found = [
        Outage(scaled(one.start), scaled(one.end), one.machine)
        for one in every
        if begin <= one.start <= end or one.start < begin < one.end
    ]
    if not found:
        allowed = (
            f"no machine is down then; the trace lasts from {whole[0]:.12g} to {whole[1]:.12g}"
        )
        raise event.refusal("window", allowed, list(event.window))
    return Window(found, machines, _ids(machines, tables) if recording.names_nodes else {})


def _ids(machines: Sequence[str], tables: str) -> dict[str, int]:
    """Return the number that each machine's name is; nothing unless all names are numbers."""
    ids = {}
    for machine in machines:
        node = trace_files.node_id(machine)
        is_plain = machine.isascii() and machine.isdecimal()
        if node is None or not (is_plain or tables == CHECKED):
            return {}
        ids[machine] = node
    return ids


def nodes_of(
    window: Window, total: int, nodes: int, rng: streams.Picker, tables: str = CHECKED
) -> dict[str, Sequence[int]]:
    """Return the nodes of each machine that a trace names. Raises UsageError.

    - total: number of machines that were observed; 0: only those named
    - tables: `faults.tables`; unless they are checked, no machine has more than one node
    """
    named = len(window.machines)
    if window.ids and not total:
        highest = max(window.ids.values())
        if highest < nodes:
            return {machine: [node] for machine, node in window.ids.items()}
        # As ids they would hit a few nodes, and as machines all of them.
        if named < nodes and tables == CHECKED:
            why = f"the trace names the node {highest}, but the run has only nodes 0 to {nodes - 1}"
            allowed = f"if its numbers are machines, set how many were observed, at least {named}"
            raise UsageError("faults.plan.machines", total, f"{why}; {allowed}")

    total = total or named
    if tables != CHECKED:
        total = max(total, nodes)
    places = rng.sample(range(total), named)
    order: Sequence[int] = range(nodes)
    if nodes > total:
        order = rng.sample(order, nodes)
    pairs = zip(window.machines, places, strict=True)
    return {machine: order[place::total] for machine, place in pairs}


def traced(
    event: Any, nodes: int, rng: streams.Picker, path_of: PathOf, tables: str
) -> Iterator[Down]:
    """Yield the outages of an entry of the kind `trace`, by start. Raises UsageError."""
    window = in_window(event, path_of, tables)
    nodes_by_machine = nodes_of(window, event.machines, nodes, rng, tables)
    return (
        Down(outage.start, outage.end, node)
        for outage in window.outages
        for node in nodes_by_machine[outage.machine]
    )


# Bursts.


def generated(event: Any, nodes: int, rng: streams.Picker) -> Iterator[Down]:
    """Yield the outages of an entry of the kind `bursts`, by start.

    A fault comes together with the one before it, or after a time with a Weibull distribution.
    Repairs take times with a Weibull distribution, too. A fault hits a node that is not down.
    """
    mean, (now, last) = event.mtbf_s or event.mtbf_cycles, span(event)
    gap = mean / (1 - event.burst_share) / math.gamma(1 + 1 / event.gap_shape)
    repair = mean * event.repair_ratio / math.log(2) ** (1 / event.repair_shape)
    working, broken = list(range(nodes)), list[tuple[float, int]]()
    now += rng.weibullvariate(gap, event.gap_shape)
    while now <= min(last, NEVER):
        while broken and broken[0][0] <= now:
            working.append(heapq.heappop(broken)[1])
        if not working:  # no fault is possible before the next repair
            now = broken[0][0] + rng.weibullvariate(gap, event.gap_shape)
            continue
        place = rng.randrange(len(working))
        working[place], working[-1] = working[-1], working[place]
        end = now + rng.weibullvariate(repair, event.repair_shape) if repair else math.inf
        heapq.heappush(broken, (end, working[-1]))
        yield Down(now, end, working.pop())
        if rng.random() >= event.burst_share:
            now += rng.weibullvariate(gap, event.gap_shape)


# Cycles.


def of_entry(
    event: Any, index: int, seed: int, nodes: int, path_of: PathOf, tables: str = CHECKED
) -> Iterator[Down]:
    """Yield the outages of a trace or of bursts, by start. Raises UsageError.

    - index: position of the entry in the plan
    - tables: `faults.tables`
    """
    rng = streams.picker(seed, "outages", index)
    if event.kind == Trace.name:
        return traced(event, nodes, rng, path_of, tables)
    return generated(event, nodes, rng)


class Outages:
    """The outages of an entry, cycle by cycle.

    It needs no checkpoint: after a resume it passes over the cycles before.

    - coming: the outages, see `of_entry`
    - cycle_s: seconds from the beginning of a cycle to the beginning of the next
    """

    def __init__(self, event: Any, coming: Iterator[Down], cycle_s: float):
        self._coming = coming
        self._period = cycle_s if entries_in_seconds.is_timed(event) else 1.0
        self._next = next(self._coming, None)
        self._cycle, self._found = -math.inf, dict[int, int]()

    def crashes(self, cycle: int) -> dict[int, int]:
        """Return for each node that crashes in a cycle after how many cycles it restarts; 0: never.

        A node is down for at least one cycle, so that a long period cannot skip a fault.
        """
        assert cycle >= self._cycle, "cycles are asked for in ascending order"
        if cycle > self._cycle:
            ends: dict[int, float] = {}
            while self._next and (first := self._cycle_of(self._next.start)) <= cycle:
                if first == cycle:
                    ends[self._next.node] = self._next.end
                self._next = next(self._coming, None)
            self._cycle = cycle
            self._found = {
                node: min(NO_END, max(1, self._cycle_of(end) - cycle)) if end < NEVER else 0
                for node, end in sorted(ends.items())
            }
        return self._found

    def _cycle_of(self, time: float) -> int:
        return entries_in_seconds.cycle_of(time, self._period)
