"""Measures the processor time of each test function, and lists the marks `slow` that do not fit.

    bash jobs/test.sh all --slow-marks [--processor-times=FILE]

The time of a function is that of all its parameters, and of the processes that they start and wait
for. A shared fixture counts for the test that uses it first, and so does an import. All tests that
use a slow fixture keep their mark, as do those that wait long. Only a time far from one second is
listed, since times vary. No test fails because of its time.

The mark `slow_but_first` makes all cases of a function slow except the first.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Generator
from pathlib import Path

import pytest
from testbed import launching

QUICK_BELOW_S = 0.5
SLOW_ABOVE_S = 2.0
LONG_WAIT_S = 1.0

DECIDING_MARKS = {"mpi", "slurm", "hosts", "smoke"}
"""With one of these marks, `slow` does not decide whether a test is among the short tests."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--slow-marks",
        action="store_true",
        help="list the test functions whose mark `slow` does not fit their processor time",
    )
    parser.addoption(
        "--processor-times",
        metavar="FILE",
        type=Path,
        help="write the processor seconds of each test function to this file, longest first",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "slow_but_first: slow, except with its first parameters")
    if config.option.slow_marks or config.option.processor_times:
        config.pluginmanager.register(Measurement())


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem() -> Generator:
    cases = yield
    if isinstance(cases, list):
        for case in cases[1:]:
            if case.get_closest_marker("slow_but_first"):
                case.add_marker("slow")
    return cases


def processor_time_s() -> float:
    """Return the time of this process, and of the ended processes that it has started."""
    times = os.times()
    own_s = times.user + times.system
    return own_s + times.children_user + times.children_system + launching.forked_time_s()


class Measurement:
    """Sums the times by function. Reports carry them, since xdist runs tests in other processes."""

    def __init__(self) -> None:
        self._counted_s = 0.0
        self._all_s: Counter[str] = Counter()
        self._marked_s: Counter[str] = Counter()
        self._unmarked_s: Counter[str] = Counter()
        self._wall_s: Counter[str] = Counter()
        self._keeping_mark: set[str] = set()
        self._slow_fixtures: set[tuple[Path, str]] = set()

    def pytest_collection_finish(self) -> None:
        self._counted_s = processor_time_s()

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, request: pytest.FixtureRequest) -> Generator:
        begin_s = processor_time_s()
        value = yield
        if request.scope == "module" and processor_time_s() - begin_s > QUICK_BELOW_S:
            self._slow_fixtures.add((request.path, request.fixturename))
        return value

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator:
        report = yield
        now_s = processor_time_s()
        report.processor_s = now_s - self._counted_s
        report.marks = [mark.name for mark in item.iter_markers()]
        report.has_slow_fixture = any(
            (item.path, name) in self._slow_fixtures for name in item.fixturenames
        )
        self._counted_s = now_s
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        function = report.nodeid.partition("[")[0]
        if not hasattr(report, "processor_s"):
            return  # xdist reports that a worker has crashed
        self._wall_s[function] += report.duration
        if report.has_slow_fixture or not report.passed or self._wall_s[function] > LONG_WAIT_S:
            self._keeping_mark.add(function)
        self._all_s[function] += report.processor_s
        if DECIDING_MARKS.isdisjoint(report.marks):
            sums = self._marked_s if "slow" in report.marks else self._unmarked_s
            sums[function] += report.processor_s

    def pytest_terminal_summary(self, terminalreporter, config: pytest.Config) -> None:
        terminalreporter.section(f"{self._all_s.total():.0f} s of processor time")
        if config.option.processor_times:
            lines = [f"{time_s:.2f} {name}\n" for name, time_s in self._all_s.most_common()]
            config.option.processor_times.write_text("".join(lines))
        if not config.option.slow_marks:
            return
        for function, time_s in self._unmarked_s.most_common():
            if time_s > SLOW_ABOVE_S:
                terminalreporter.line(f"add slow:    {time_s:5.1f} s {function}")
        for function, time_s in self._marked_s.items():
            if time_s < QUICK_BELOW_S and function not in self._keeping_mark:
                terminalreporter.line(f"remove slow: {time_s:5.1f} s {function}")
