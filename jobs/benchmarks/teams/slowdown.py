"""Measures what a step costs in a team of two processes that compute all the time, without faults."""

from __future__ import annotations

import time
from pathlib import Path
from typing import NamedTuple

from teams.programs import Program
from teams.team import Team, Work

# name -> (work, measured steps of each process). With 0 local steps, healmpi chooses.
CASES = {
    "small": (Work(2, (32,), 1000), 6000),
    "large": (Work(2, (2048, 1024), 20), 160),
    "large-rarely": (Work(2, (2048, 1024), 200), 400),
    "large-default": (Work(2, (2048, 1024), 0), 400),
}


class Cost(NamedTuple):
    """Time and averages for each step of a process."""

    wall_s: float
    processor_s: float
    averages: float


def cost(program: Program, work: Work, steps: int, log: Path) -> Cost:
    with Team(program, work, log) as team:

        def totals() -> tuple[int, Cost]:
            used = Cost(time.monotonic() * work.size, team.processor_s(), team.averages.sum())
            return team.steps.sum(), used

        team.assemble()
        first, before = totals()
        team.wait_until(lambda: team.steps.sum() >= first + steps * work.size, "all have finished")
        last, after = totals()
    assert not team.crashes, f"a process has crashed, see {log}"
    return Cost(*((end - start) / (last - first) for start, end in zip(before, after, strict=True)))
