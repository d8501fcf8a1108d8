"""jobs/benchmarks/testbed/supervisor.py forks real processes, and leaves none behind."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest
from testbed import supervisor as module
from testbed.launching import wait_until
from testbed.supervisor import FORK, Failure, Supervisor, run_each

# Python warns of a fork beside the threads of earlier tests. These processes take no locks.
pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")

DEADLINE_S = 120
NESTED = """
import os, signal
from testbed.supervisor import run_each

def stay(depth):
    os.write(1, b"%d\\n" % os.getpid())
    run_each(stay, [depth - 1], 120) if depth else signal.pause()

run_each(stay, [1], 120)
"""


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] not in "ZX"
    except FileNotFoundError, ProcessLookupError:
        return False


def start_staying(supervisor, name):
    """Start a process that never ends by itself, and return its number."""
    pid = FORK.RawValue("q", 0)

    def stay():
        pid.value = os.getpid()
        signal.pause()

    supervisor.start(name, stay)
    wait_until(lambda: pid.value, DEADLINE_S, "the process runs")
    return pid.value


def test_processes_run_side_by_side_and_report_in_the_order_of_their_starts():
    gate = FORK.Barrier(3, timeout=DEADLINE_S)

    def work(delay_s):
        gate.wait()
        time.sleep(delay_s)
        return delay_s, os.getpid()

    delays_s, pids = zip(*run_each(work, [0.1, 0.05, 0], DEADLINE_S), strict=True)
    assert delays_s == (0.1, 0.05, 0)
    assert len({*pids, os.getpid()}) == 4


def test_a_report_may_be_larger_than_a_pipe():
    assert run_each(bytes, [3_000_000], DEADLINE_S) == [bytes(3_000_000)]


def test_a_kill_is_no_failure_spares_the_others_and_frees_the_name():
    with Supervisor(DEADLINE_S) as supervisor:
        victim = start_staying(supervisor, "victim")
        other = start_staying(supervisor, "other")
        supervisor.kill("victim")
        assert (is_running(victim), is_running(other)) == (False, True)
        supervisor.start("victim", sum, [1, 2])
        supervisor.wait_until(supervisor.ended, "the new process has ended")
        assert supervisor.collect("victim") == 3
        assert supervisor.names == ["other"]
    assert not is_running(other)


def test_the_deadline_ends_a_wait_and_its_processes():
    began_at = time.monotonic()
    with (
        pytest.raises(Failure, match=r"Waited 0\.2 s in vain until all processes have ended"),
        Supervisor(deadline_s=0.2) as supervisor,
    ):
        pid = start_staying(supervisor, "slow")
        supervisor.collect_all()
    assert time.monotonic() - began_at >= 0.2
    assert not is_running(pid)


@pytest.mark.parametrize(
    ("fail", "code"),
    [(lambda: 1 / 0, 1), (lambda: sys.exit(3), 3), (lambda: signal.raise_signal(9), -9)],
    ids=["error", "exit", "signal"],
)
def test_the_failure_of_one_process_ends_the_wait_and_the_others(fail, code):
    with (
        pytest.raises(Failure, match=f"Process bad has ended with the code {code}"),
        Supervisor(DEADLINE_S) as supervisor,
    ):
        pid = start_staying(supervisor, "good")
        supervisor.start("bad", fail)
        supervisor.collect_all()
    assert not is_running(pid)


def test_the_others_go_on_if_a_failure_is_collected_by_itself():
    with Supervisor(DEADLINE_S) as supervisor:
        pid = start_staying(supervisor, "good")
        supervisor.start("silent", os._exit, 0)
        assert supervisor.wait_for_any() == ["silent"]
        with pytest.raises(Failure, match="Process silent has ended without a report"):
            supervisor.collect("silent")
        assert supervisor.names == ["good"]
        assert is_running(pid)


def test_an_error_of_the_caller_leaves_no_process_and_no_open_file():
    FORK.RawValue("q")  # the first one opens a file that all share
    files = set(os.listdir("/proc/self/fd"))
    with pytest.raises(KeyboardInterrupt), Supervisor() as supervisor:
        pids = [start_staying(supervisor, name) for name in range(2)]
        raise KeyboardInterrupt
    assert not any(map(is_running, pids))
    assert set(os.listdir("/proc/self/fd")) <= files


def test_the_kill_of_a_script_ends_its_processes_and_theirs():
    folder = Path(module.__file__).parents[1]
    command = [sys.executable, "-c", NESTED]
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE) as script:
        try:
            pids = [int(script.stdout.readline()) for _ in range(2)]
            assert all(map(is_running, pids))
        finally:
            script.kill()
    wait_until(lambda: not any(map(is_running, pids)), DEADLINE_S, "all have ended")
