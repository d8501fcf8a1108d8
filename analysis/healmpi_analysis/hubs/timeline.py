"""Read which nodes of a run were hubs or dead, and choose the runs that show this best.

A hub is a live node that considers itself a hub or server at the end of a cycle. Tables are read in
blocks of cycles, so that no complete table of nodes and cycles is in memory.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from healmpi_analysis.records import CHURN, Record
from healmpi_analysis.recovery import RESTART
from healmpi_analysis.source import Source, open_source
from healmpi_analysis.verdicts import all_hubs_died


class Block(NamedTuple):
    """The nodes in consecutive cycles. All tables are bool [cycles, nodes].

    - start: row of the first cycle in the file
    - hub, alive: at the end of the cycle
    - was_hub: at the end of the cycle before
    - crashed, restarted, replaced: in this cycle
    """

    start: int
    hub: np.ndarray
    alive: np.ndarray
    was_hub: np.ndarray
    crashed: np.ndarray
    restarted: np.ndarray
    replaced: np.ndarray


def blocks(source: Source) -> Iterator[Block]:
    """Yield all cycles of a run."""
    last: list[np.ndarray] = []
    for start, stop in source.blocks(("alive", "is_hub", "incarnation")):
        alive, hub = (source.read(name, start, stop) != 0 for name in ("alive", "is_hub"))
        incarnation = source.read("incarnation", start, stop)
        tables = hub & alive, alive, incarnation
        last = last or _at_first(source, alive[0])
        was_hub, was_alive, earlier = (
            np.vstack([row, table[:-1]]) for row, table in zip(last, tables, strict=True)
        )
        last = [table[-1] for table in tables]
        if source.facts.config.get("compute", {}).get("availability", "always") == "always":
            # These tables also show the nodes of a rank that died unplanned, unlike the faults.
            anew = alive & was_alive & (incarnation > earlier)
            events = [was_alive & ~alive, alive & ~was_alive, anew]
        else:
            # An absent node is not alive either, but it has not crashed.
            events = _logged(source, source.cycles[start:stop])
        yield Block(start, tables[0], alive, was_hub, *events)


def _logged(source: Source, cycles: np.ndarray) -> list[np.ndarray]:
    """Return the crashes, restarts and replacements among the faults, each bool [cycles, nodes]."""
    faults, nodes = source.faults(), source.facts.nodes
    faults = faults[faults["cycle"].isin(cycles) & faults["node"].between(0, nodes - 1)]
    found = np.zeros((3, len(cycles), nodes), bool)
    for table, kind in zip(found, ("crash", RESTART, CHURN), strict=True):
        mine = faults[faults["kind"] == kind]
        table[np.searchsorted(cycles, mine["cycle"]), mine["node"].to_numpy(int)] = True
    return list(found)


def _at_first(source: Source, alive: np.ndarray) -> list[np.ndarray]:
    """Return hub, alive and incarnation before the first cycle. alive: at its end.

    The nodes of a lost rank are never alive in the file, but they did not crash.
    """
    crashed = _logged(source, source.cycles[:1])[0][0]
    return [np.zeros_like(alive), alive | crashed, np.zeros(len(alive), np.int32)]


@dataclass(frozen=True, slots=True)
class Timeline:
    """What happened to the hubs of a run.

    - cycles_as_hub: int [nodes]
    - hubs_crashed, crashed: int [cycles], the number of hubs and of all nodes that crashed
    - row: index of the first cycle in which the largest share of the hubs crashed; None if none did
    - before, victims: ids of the hubs before that cycle, and of those that crashed in it
    """

    cycles_as_hub: np.ndarray
    hubs_crashed: np.ndarray
    crashed: np.ndarray
    row: int | None
    before: tuple[int, ...] = ()
    victims: tuple[int, ...] = ()


def timeline_of(run: Record) -> Timeline:
    """Read the timeline of a run. Raises AnalysisError."""
    as_hub = np.zeros(run.facts.nodes, np.int64)
    hubs_crashed, crashed = np.zeros((2, len(run.cycles)), np.int64)
    worst, row, before, victims = 0.0, None, (), ()
    with open_source(run.path) as source:
        for block in blocks(source):
            rows = slice(block.start, block.start + len(block.hub))
            hit = block.was_hub & block.crashed
            as_hub += block.hub.sum(axis=0)
            hubs_crashed[rows], crashed[rows] = hit.sum(axis=1), block.crashed.sum(axis=1)
            shares = hubs_crashed[rows] / np.maximum(1, block.was_hub.sum(axis=1))
            # What follows a crash in the last two cycles cannot be seen, so any other is preferred.
            shares[max(0, len(crashed) - 2 - block.start) :] /= 2 * len(as_hub)
            if shares.max() > worst:
                at = int(shares.argmax())
                worst, row = shares[at], block.start + at
                before, victims = ids(block.was_hub[at]), ids(hit[at])
    return Timeline(as_hub, hubs_crashed, crashed, row, before, victims)


def ids(which: np.ndarray) -> tuple:
    """Return the ids of the selected nodes. which: bool [nodes]."""
    return tuple(np.flatnonzero(which).tolist())


def hubs_at(run: Record, row: int) -> tuple[int, ...]:
    """Return the ids of the hubs in the cycle with this index. Raises AnalysisError."""
    with open_source(run.path) as source:
        alive, hub = (source.read(name, row, row + 1)[0] != 0 for name in ("alive", "is_hub"))
    return ids(alive & hub)


def has_hubs(run: Record) -> bool:
    return bool(run.series["hubs"].any())


def dullness(run: Record) -> tuple[bool, ...]:
    """Sort key that puts the most telling runs first: those in which hubs die and return."""
    hit = run.faults[run.faults["was_hub"]]
    return (
        not has_hubs(run),
        not (hit["kind"] == "crash").any(),
        not all_hubs_died(run),
        hit.empty,
        not run.series["hubs"].iloc[-1:].any(),
    )
