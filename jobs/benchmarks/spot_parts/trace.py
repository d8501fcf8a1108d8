"""Reads a trace of spot machines, and scales it in time and size.

The format is that of Bamboo (Thorpe et al., NSDI 2023): rows of `milliseconds,add|remove,name`.
Each machine takes the lowest free slot. A smaller fleet has some of the slots, so its machines keep
their lifetimes, and those that were lost together still are.
"""

import math
import random
import re
from dataclasses import dataclass
from pathlib import Path

from healmpi.faults.spot_machines import Row, stays_of

ROW = re.compile(r"(\d+),(add|remove),(.+)")
MOST_DRAWS = 100


@dataclass(frozen=True, slots=True)
class Machine:
    """Numbers follow the order of arrival. Times are shares of the trace's duration."""

    number: int
    slot: int
    arrival: float
    death: float = math.inf

    @property
    def lifetime(self) -> float:
        return min(self.death, 1) - self.arrival


def read(path: Path) -> list[Machine]:
    """Return the machines in the order of arrival. Raises `ValueError` for a wrong row."""
    rows = []
    for line in path.read_text().splitlines():
        row = ROW.fullmatch(line)
        if not row:
            raise ValueError(f"the row {line[:60]!r} is not `milliseconds,add|remove,name`")
        rows.append(Row(f"the row {line!r}", int(row[1]), row[2], row[3]))
    stays = stays_of(rows)
    end_ms = rows[-1].time if rows else 0
    if not end_ms:
        raise ValueError("it has no row after the time 0")
    return [
        Machine(number, stay.place, stay.arrival / end_ms, stay.loss / end_ms)
        for number, stay in enumerate(stays)
    ]


def alive(machines: list[Machine], moment: float) -> list[Machine]:
    return [machine for machine in machines if machine.arrival <= moment < machine.death]


def _is_never_empty(machines: list[Machine]) -> bool:
    covered = 0.0
    for machine in machines:
        if machine.arrival == 0 or machine.arrival < covered:
            covered = max(covered, machine.death)
    return covered >= 1


def thinned(machines: list[Machine], processes: int, seed: int) -> list[Machine]:
    """Return the machines of at most `processes` random slots that are never all empty.

    Somebody must be left to hand the model on. Raises `ValueError` if no such slots are found.
    """
    slots = sorted({machine.slot for machine in machines})
    generator = random.Random(f"slots {seed}")
    for _ in range(MOST_DRAWS):
        chosen = generator.sample(slots, min(processes, len(slots)))
        fleet = [machine for machine in machines if machine.slot in chosen]
        if _is_never_empty(fleet):
            return fleet
    raise ValueError(f"with --processes = {processes}, there is a moment without any machine")
