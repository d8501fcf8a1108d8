"""Deaths and silences of ranks: what each rank has observed, and what follows from all of it.

The moment of an unplanned death is not known. So `noticed_ms` and `healed_ms` count from the rank's
last message, which is up to 0.1 s earlier.
"""

import statistics
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from healmpi.state import record


@record
@dataclass(slots=True)
class Observations:
    """What one rank has observed of the others. Times are ticks.

    - heard: rank -> when something last arrived from it
    - noticed: rank -> when this rank learned of its death
    - silent: rank -> length and beginning of its longest silence that has ended
    - averages: for each average of a hub on this rank, its time and the ranks that took part
    """

    heard: dict[int, int] = field(default_factory=dict)
    noticed: dict[int, int] = field(default_factory=dict)
    silent: dict[int, tuple[int, int]] = field(default_factory=dict)
    averages: list[tuple[int, frozenset[int]]] = field(default_factory=list)


class Death(NamedTuple):
    """The course of a rank's death, in ticks.

    - died: when it died, or when it was last heard
    - noticed: when the last of the survivors learned of it
    - healed: when hubs first averaged without the ranks that had died; None if they never did
    """

    died: int
    noticed: int
    healed: int | None


def deaths(observed: Mapping[int, Observations], known: Mapping[int, int]) -> dict[int, Death]:
    """The ranks that died during the run.

    - observed: the observations of each survivor
    - known: rank -> time of its death, if the fault plan has killed it
    """
    survivors = observed.values()
    died = {
        rank: known.get(rank) or max(one.heard.get(rank, 0) for one in survivors)
        for rank in {rank for one in survivors for rank in one.noticed}
    }
    healthy = [
        tick
        for one in survivors
        for tick, ranks in one.averages
        if not any(died.get(rank, tick) < tick for rank in ranks)
    ]
    return {
        rank: Death(
            tick,
            max(tick, *(one.noticed.get(rank, 0) for one in survivors)),
            min((later for later in healthy if later > tick), default=None),
        )
        for rank, tick in died.items()
    }


def silence(observed: Mapping[int, Observations], rank: int) -> tuple[int, int]:
    """Length and beginning of a rank's longest silence; the length is 0 if there was none.

    The median of the others' views counts, since a single one may have a fault of its own.
    """
    views = [one.silent.get(rank, (0, 0)) for other, one in observed.items() if other != rank]
    return statistics.median_low(views) if views else (0, 0)


def unheard(observed: Mapping[int, Observations], rank: int, length: int, since: int) -> list[int]:
    """The ranks that a silent rank did not hear in turn. Nothing shows which side had the fault."""
    own = sorted(observed[rank].silent.items())
    return [other for other, (its, begun) in own if begun < since + length and since < begun + its]
