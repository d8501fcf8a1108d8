"""Gives each machine in a trace of spot machines a place: the lowest that is free when it arrives.

Source of the format: Bamboo (Thorpe et al., NSDI 2023). A lost machine never returns, so a node
stands for a place, not for a machine.
"""

import heapq
import math
from collections.abc import Iterable
from typing import NamedTuple

ADD = "add"
REMOVE = "remove"
ACTIONS = (ADD, REMOVE)


class Row(NamedTuple):
    """A machine is added or removed. where: the row's position in its file, for errors."""

    where: str
    time: float
    action: str
    name: str


class Stay(NamedTuple):
    """The time in which a machine has a place. loss: inf if it stays to the end."""

    place: int
    arrival: float
    loss: float = math.inf


def stays_of(rows: Iterable[Row]) -> list[Stay]:
    """Return the stays in the order of arrival. Raises ValueError with a sentence."""
    stays: list[Stay] = []
    running: dict[str, int] = {}  # name -> index of its stay
    free_places: list[int] = []
    latest = -math.inf
    for where, time, action, name in rows:
        if action not in ACTIONS:
            raise ValueError(f"{where}: the action is {action!r:.40}, not {ADD} or {REMOVE}")
        if time < latest:
            raise ValueError(f"{where} is earlier than the one before it; sort the rows by time")
        latest = time
        if action == ADD:
            if name in running:
                raise ValueError(f"{where}: {name!r:.40} is added while it runs")
            place = heapq.heappop(free_places) if free_places else len(running)
            running[name] = len(stays)
            stays.append(Stay(place, time))
        else:
            if name not in running:
                raise ValueError(f"{where}: {name!r:.40} is removed while it does not run")
            index = running.pop(name)
            stays[index] = stays[index]._replace(loss=time)
            heapq.heappush(free_places, stays[index].place)
    return stays
