"""Marks that do not fit the times are listed. The times are those of a counted clock."""

import subprocess
import sys

import pytest
from launch import SUPPORT

TESTS = """
import pytest, slow_marks
spent_s = []
slow_marks.processor_time_s = lambda: sum(spent_s)

@pytest.fixture(scope="module")
def costly(): spent_s.append(9)

@pytest.mark.parametrize("case", range(3))
def test_long_in_the_sum(case): spent_s.append(1)

@pytest.mark.slow_but_first
@pytest.mark.parametrize("time_s", [1, 5, 5])
def test_long_but_first(time_s): spent_s.append(time_s)

@pytest.mark.slow
def test_quick(): spent_s.append(0.25)

@pytest.mark.slow
@pytest.mark.parametrize("case", range(3))
def test_waiting(case): pass

@pytest.mark.slow
def test_skipped(): pytest.skip()

@pytest.mark.slow
def test_first_user(costly): pass

@pytest.mark.slow
def test_second_user(costly): pass

@pytest.mark.mpi
def test_on_ranks(): spent_s.append(7)
"""

WALL_TIMES = """
import pytest

@pytest.hookimpl(tryfirst=True)
def pytest_runtest_logreport(report):
    report.duration = 0.5 if "waiting" in report.nodeid and report.when == "call" else 0.0
"""


@pytest.mark.slow
def test_the_marks_that_do_not_fit_are_listed_from_a_worker(tmp_path):
    (tmp_path / "pytest.ini").write_text(f"[pytest]\npythonpath = '{SUPPORT}'\n")
    (tmp_path / "test_a.py").write_text(TESTS)
    (tmp_path / "conftest.py").write_text(WALL_TIMES)
    options = "-p", "slow_marks", "-n", "1", "--slow-marks", "--processor-times=times"
    command = [sys.executable, "-m", "pytest", "--basetemp=temporary", *options]
    printed = subprocess.check_output(command, cwd=tmp_path, text=True, timeout=280)
    assert [line for line in printed.splitlines() if line.startswith(("add", "remove"))] == [
        "add slow:      3.0 s test_a.py::test_long_in_the_sum",
        "remove slow:   0.2 s test_a.py::test_quick",
    ]
    assert (tmp_path / "times").read_text().startswith("11.00 test_a.py::test_long_but_first\n")
