"""Divides the cases by their measured cost. Each lies in exactly one of these parts:

    short    new and quick cases, those marked `smoke`, and one of each promise
    always   what each gate adds: cases marked `gate`, and one of each cheap test that has none yet
    shares   all others, in parts of about equal cost. A commit's gate runs one of them

Cases marked `only_in_all` lie in none: no tier runs them.

A cost is the time for which a case takes up one core.
"""

from __future__ import annotations

import math
import zlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from support.choosing.durations import Duration, Key

QUICK_S = 0.1
QUICK_FIXTURES_S = 0.5
CHEAP_S = 3.0
CHEAP_FIXTURES_S = 15.0
"""The most that a case may cost, and the fixtures that it shares with others."""

SHARE_S = 800.0
"""What is left of half an hour on two cores."""

CORES_FOR_WORKER = 2 / 3
"""A case that only waits still blocks one of three workers on two cores."""

OUTSIDE_MARKS = frozenset({"mpi", "slurm", "hosts"})
"""Such a case is never quick: a short time would only mean that it was skipped."""


class Case(NamedTuple):
    """fixtures: those of them that have a stored duration."""

    key: Key
    fixtures: frozenset[Key] = frozenset()
    marks: frozenset[str] = frozenset()
    is_promised: bool = False


class Tiers:
    """The parts above, as sets of cases."""

    def __init__(self, cases: Sequence[Case], durations: Mapping[Key, Duration]):
        self._durations = durations
        cases = [case for case in cases if "only_in_all" not in case.marks]
        self.short = set(filter(self._is_quick, cases))
        self.short |= {case for case in cases if "smoke" in case.marks}
        self.short |= {test[0] for test in _tests_without(self.short, cases) if test[0].is_promised}

        self.always = {case for case in cases if "gate" in case.marks} - self.short
        for test in _tests_without(self.short | self.always, cases):
            cheapest = min(test, key=lambda case: self.cost_s([case]))
            if self._fits(cheapest, CHEAP_S, CHEAP_FIXTURES_S):
                self.always.add(cheapest)

        chosen = self.short | self.always
        self.shares = self._shares_of([case for case in cases if case not in chosen])

    def turn_of(self, commit: str) -> int:
        """The index of a commit's share."""
        return zlib.crc32(commit.encode()) % len(self.shares)

    def cost_s(self, cases: Iterable[Case]) -> float:
        """That of these cases together, in which each fixture counts once."""
        return self._sum_s({key for case in cases for key in (case.key, *case.fixtures)})

    def _sum_s(self, keys: Iterable[Key]) -> float:
        known = (self._durations[key] for key in keys if key in self._durations)
        return math.fsum(
            max(processor_s, CORES_FOR_WORKER * wall_s) for wall_s, processor_s in known
        )

    def _fits(self, case: Case, own_s: float, fixtures_s: float) -> bool:
        return self._sum_s([case.key]) <= own_s and self._sum_s(case.fixtures) <= fixtures_s

    def _is_quick(self, case: Case) -> bool:
        if case.key not in self._durations:
            return True
        return case.marks.isdisjoint(OUTSIDE_MARKS) and self._fits(case, QUICK_S, QUICK_FIXTURES_S)

    def _shares_of(self, cases: list[Case]) -> list[set[Case]]:
        """Each share has files of many folders. Cases of a file stay together, for its fixtures."""
        total_s = self.cost_s(cases)
        count = max(1, round(total_s / SHARE_S))
        shares: list[set[Case]] = [set() for _ in range(count)]
        counted: set[Key] = set()
        spent_s = 0.0
        for case in sorted(cases, key=lambda case: zlib.crc32(case.key.file.encode())):
            index = int(count * spent_s / total_s) if spent_s < total_s else -1
            shares[index].add(case)
            spent_s += self._sum_s({case.key, *case.fixtures} - counted)
            counted |= case.fixtures
        return shares


def _tests_without(chosen: set[Case], cases: Iterable[Case]) -> Iterator[list[Case]]:
    """The cases of each function of which none is chosen."""
    tests = defaultdict(list)
    for case in cases:
        tests[case.key.file, case.key.name].append(case)
    return filter(chosen.isdisjoint, tests.values())
