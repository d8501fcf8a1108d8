"""Set-up for all tests: signals, the choice by cost, hypothesis."""

import contextlib
import gc
import os
import signal
import sys

import pytest
from hypothesis import settings
from testbed import launching

from healmpi.plugins.finding import PREFIX

pytest_plugins = ["support.choosing.plugin", "support.choosing.both_ends"]
pytest.register_assert_rewrite("support.peer.launch.script_checks")

for number in (signal.SIGINT, signal.SIGHUP):
    # A shell ignores these signals in background jobs, and processes started by tests would inherit
    # that.
    if signal.getsignal(number) is signal.SIG_IGN:
        signal.signal(
            number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL
        )


@pytest.fixture(autouse=True)
def _signal_handlers():
    """Restore the signal handlers after a test, so that the next one does not depend on it."""
    handlers = {number: signal.getsignal(number) for number in signal.Signals}
    yield
    for number, handler in handlers.items():
        if handler is not None and signal.getsignal(number) != handler:
            signal.signal(number, handler)


@pytest.fixture(autouse=True)
def _data_not_yet_named():
    """A process names the same data only once. Let each test see that line, as a new one would."""
    if preparation := sys.modules.get("healmpi.runs.preparation"):
        preparation._printed = ""


@pytest.fixture(autouse=True)
def _first_stage():
    """Let each test count its trainings from 0, as a new process would."""
    if numbering := sys.modules.get("healmpi.peer.stages.numbering"):
        numbering.forget()
    yield
    if interlude := sys.modules.get("healmpi.peer.stages.interlude"):
        interlude.stop_serving()


@pytest.fixture(autouse=True)
def _gpu(request):
    """Without a GPU, give a test that needs one a stand-in, also in the ranks that it starts."""
    with contextlib.ExitStack() as undo:
        if request.node.get_closest_marker("gpu"):
            import torch
            from support.learning import gpu_stand_in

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


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Keep the garbage collector from searching the objects of all imported modules again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_unconfigure():
    """triton would report its frozen objects as leaks."""
    gc.unfreeze()


def pytest_runtest_setup(item):
    """Decide whether the processes of a test are forked by a server (launch.py) or new."""
    new = item.get_closest_marker("new_processes") or os.environ.get("HEALMPI_NEW_PROCESSES")
    launching.forked = not new


settings.register_profile(
    "healmpi", deadline=None, print_blob=True, derandomize=True, max_examples=40
)
settings.load_profile("healmpi")
