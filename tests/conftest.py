"""Set-up for all tests: signals, order of test files, hypothesis."""

import contextlib
import gc
import os
import signal
import sys

import pytest
from hypothesis import settings
from testbed import launching

from healmpi.plugins.finding import PREFIX

pytest_plugins = ["slow_marks"]

for number in (signal.SIGINT, signal.SIGHUP):
    # A shell ignores these signals in background jobs, and processes started by tests would inherit
    # that.
    if signal.getsignal(number) is signal.SIG_IGN:
        signal.signal(
            number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL
        )

LONGEST_FIRST = (
    *(
        "slurm",
        "bits_on_any_ranks",
        "hosts",
        "tcp",
        "example_under_faults",
        "behind_firewalls",
        "lost_ranks",
        "checkpoint",
        "realtime",
        "suite",
        "ledger",
        "part_integrity",
        "report_page",
    ),
    *("extending", "integrity", "simulated_time", "cli", "reading_damaged_files"),
    *("paper_elevator", "byzantine_hubs", "model_attacks", "participation", "robust"),
    *("slow_and_many_links", "tuning"),
)
"""Long test files start first, so that none of them is left for the end. Slurm's tests mostly wait,
so the ranks of `transport` can use both cores.
"""


@pytest.fixture(autouse=True)
def _gpu(request):
    """Without a GPU, give a test that needs one a stand-in, also in the ranks that it starts."""
    with contextlib.ExitStack() as undo:
        if request.node.get_closest_marker("gpu"):
            import gpu_stand_in
            import torch

            if not torch.cuda.is_available():
                patch = undo.enter_context(pytest.MonkeyPatch.context())
                patch.setattr(launching, "program", [gpu_stand_in.__file__])
                undo.enter_context(gpu_stand_in.active())
        yield


@pytest.fixture
def here(tmp_path, monkeypatch):
    """Create an empty folder that is both the current and the home folder. Unload custom modules
    after the test.
    """
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(sys, "path", list(sys.path))
    known = set(sys.modules)
    yield tmp_path
    for name in set(sys.modules) - known:
        if name.startswith(PREFIX):
            del sys.modules[name]


def pytest_collection_modifyitems(items):
    """Run the longest test files first and keep the order of the others."""
    places = {f"test_{name}.py": place for place, name in enumerate(LONGEST_FIRST)}
    items.sort(key=lambda item: places.get(item.path.name, len(places)))


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Keep the garbage collector from searching the objects of all imported modules again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_runtest_setup(item):
    """Decide whether the processes of a test are forked by a server (launch.py) or new."""
    new = item.get_closest_marker("new_processes") or os.environ.get("HEALMPI_NEW_PROCESSES")
    launching.forked = not new


settings.register_profile(
    "healmpi", deadline=None, print_blob=True, derandomize=True, max_examples=40
)
settings.load_profile("healmpi")
