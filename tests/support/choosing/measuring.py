"""Measures each case and each shared fixture, and renews their entries in the file of durations.

Processor time includes the processes that a test starts and waits for. An import counts for the test
that needs it first. No test fails because of its time.
"""

from __future__ import annotations

import os
from collections.abc import Generator
from pathlib import Path
from time import monotonic, process_time  # by name, since tests may patch the module

import pytest
from support.choosing import durations
from support.choosing.durations import FIXTURE, Duration, Key, key_of
from testbed import launching


def clocks() -> Duration:
    """The wall clock, and the processor time of this process with the ended ones that it has started."""
    times = os.times()
    others_s = times.children_user + times.children_system + launching.forked_time_s()
    return Duration(monotonic(), process_time() + others_s)


class Stopwatch:
    """Adds `laps` to each report, since xdist runs tests in other processes.

    A lap has the name of a shared fixture, or '' for the case, then its wall and processor time.
    """

    def __init__(self) -> None:
        self._begin = clocks()
        self._laps: list[tuple[str, float, float]] = []

    def _end_lap(self, fixture: str = "") -> None:
        now = clocks()
        wall_s = now.wall_s - self._begin.wall_s
        processor_s = now.processor_s - self._begin.processor_s
        self._laps.append((fixture, wall_s, processor_s))
        self._begin = now

    def pytest_runtest_logstart(self) -> None:
        self._begin = clocks()

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, request: pytest.FixtureRequest) -> Generator:
        if request.scope != "module" or hasattr(request, "param"):
            return (yield)
        self._end_lap()
        value = yield
        self._end_lap(request.fixturename)
        return value

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator:
        report = yield
        self._end_lap()
        report.laps = self._laps
        self._laps = []
        return report


class Renewal:
    """Sums the laps, and writes the file. A case that is skipped or fails keeps its former entry."""

    def __init__(self, path: Path):
        self._path = path
        self._measured: dict[Key, Duration] = {}
        self._cut_short: set[Key] = set()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        case = key_of(report.nodeid)
        if not report.passed:
            self._cut_short.add(case)
        for fixture, wall_s, processor_s in getattr(report, "laps", ()):  # none after a crash
            key = Key(case.file, FIXTURE + fixture) if fixture else case
            before = self._measured.get(key, Duration(0, 0))
            self._measured[key] = Duration(before.wall_s + wall_s, before.processor_s + processor_s)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        root = session.config.rootpath
        stored = durations.read(self._path)
        renewed_files = set()
        if _has_run_whole_files(session):
            renewed_files = {key.file for key in self._measured}
            renewed_files -= {key.file for key in self._cut_short}
        kept = {
            key: duration
            for key, duration in stored.items()
            if key.file not in renewed_files and (root / key.file).exists()
        }
        for key in self._cut_short & kept.keys():
            self._measured.pop(key, None)
        durations.write(self._path, kept | self._measured)


def _has_run_whole_files(session: pytest.Session) -> bool:
    """If so, the entries of these files that were not measured belong to no test."""
    config = session.config
    filters = "keyword", "markexpr", "deselect", "lf", "tier"
    is_filtered = any(config.getoption(name, None) for name in filters)
    names_cases = any("::" in argument for argument in config.args)
    return session.exitstatus == pytest.ExitCode.OK and not (is_filtered or names_cases)
