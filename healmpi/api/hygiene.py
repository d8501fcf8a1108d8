"""Lets a run share a process with its caller: neither sees the global settings of the other."""

import _thread
import contextlib
import gc
import os
import signal
import sys
import threading
import traceback
from collections.abc import Iterator, Mapping
from types import FrameType

import numpy as np

from healmpi.machine import allocator, signals
from healmpi.plugins import global_generators
from healmpi.plugins.finding import search_here


@contextlib.contextmanager
def borrowed_process() -> Iterator[None]:
    """Context manager: set up this process for healmpi, and afterwards leave it as it was."""
    with contextlib.ExitStack() as undo:
        undo.callback(_set_environment, dict(os.environ))
        undo.callback(sys.path.__setitem__, slice(None), list(sys.path))
        undo.callback(gc.set_threshold, *gc.get_threshold())
        undo.enter_context(global_generators.isolated())
        if "OPENBLAS_NUM_THREADS" not in os.environ:
            undo.enter_context(_one_blas_thread())
        undo.enter_context(_torch_switches())
        search_here()
        yield


def _one_blas_thread() -> contextlib.AbstractContextManager:
    """More would compete with training, and change the bits of a long sum such as `np.dot`."""
    # This import sets a variable of the environment, which the caller must not keep.
    from threadpoolctl import ThreadpoolController

    os.environ["OPENBLAS_NUM_THREADS"] = "1"  # for an OpenBLAS that is loaded later
    return ThreadpoolController().select(internal_api="openblas").limit(limits=1)


def _set_environment(variables: Mapping[str, str]) -> None:
    for name in os.environ.keys() - variables.keys():
        del os.environ[name]
    os.environ.update(variables.items() - os.environ.items())


@contextlib.contextmanager
def _torch_switches() -> Iterator[None]:
    """Context manager: restore torch's switches, without importing it if nothing else does."""
    before = None
    if "torch" in sys.modules:
        from healmpi.learning import torch_switches

        before = torch_switches.read()
    try:
        yield
    finally:
        if switches := sys.modules.get("healmpi.learning.torch_switches"):
            switches.write(before or switches.BEFORE_ANY_RUN)


@contextlib.contextmanager
def like_a_command() -> Iterator[None]:
    """Context manager: `borrowed_process`, and the settings with which a new process computes."""
    with contextlib.ExitStack() as undo:
        undo.enter_context(borrowed_process())
        undo.callback(allocator.return_freed_memory)
        undo.enter_context(np.errstate(all="warn", under="ignore"))
        if "torch" in sys.modules:
            from healmpi.learning import torch_switches

            undo.enter_context(torch_switches.as_in_new_process())
        undo.enter_context(_careful_interrupts())
        yield


DELICATE = ("healmpi.results.writer", "weakref", "_weakrefset")
"""Modules in which an interrupt would lose the cycles being written, or Python would drop it."""

AGAIN_S = 0.01
"""An interrupt that has come in such a module is repeated after this time."""


@contextlib.contextmanager
def _careful_interrupts() -> Iterator[None]:
    """Context manager: Ctrl-C raises KeyboardInterrupt, but not inside the DELICATE modules."""
    is_usual = signal.getsignal(signal.SIGINT) is signal.default_int_handler
    if not is_usual or not signals.is_main_thread():
        yield
        return
    timers: list[threading.Timer] = []

    def interrupt(number: int, frame: FrameType | None) -> None:
        is_delicate = any(_is_delicate(caller) for caller, _ in traceback.walk_stack(frame))
        while timers:
            timers.pop().cancel()
        if not is_delicate:
            raise KeyboardInterrupt
        timers.append(threading.Timer(AGAIN_S, _thread.interrupt_main))
        timers[0].start()

    signal.signal(signal.SIGINT, interrupt)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, signal.default_int_handler)
        if timers:
            timers.pop().cancel()
            raise KeyboardInterrupt


def _is_delicate(frame: FrameType) -> bool:
    return frame.f_globals.get("__name__") in DELICATE or frame.f_code.co_name == "__del__"
