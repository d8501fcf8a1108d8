"""Counts what a process asks of MPI, and the work that it does in between.

`install` replaces mpi4py's communicators, requests and messages by subclasses that count. The
program under test knows nothing of this, so any version of it can be measured.

| count | meaning |
|---|---|
| calls | calls of MPI, without empty polls and without local queries such as Get_rank |
| empty_polls | tests and probes that found nothing; they only measure waiting |
| messages | messages from one rank to another that were received |
| bytes | size of the buffers and pickles that were handed to MPI or received from it |
| collective_calls, collective_bytes | the share of collective operations in calls and bytes |
| own_s | processor time outside MPI, without that between an empty poll and the next poll |
| lines | lines of Python that were executed in that time, while `count_lines` is on |
| all_s | all processor time of the thread: with MPI, waiting and this meter |
"""

from __future__ import annotations

import functools
import pickle
import re
import sys
from collections import Counter
from collections.abc import Callable
from time import thread_time
from types import FrameType
from typing import Any

import mpi4py

mpi4py.rc.thread_level = "funneled"  # as healmpi sets it

from mpi4py import MPI  # noqa: E402

SEND = re.compile(r"i?[bsr]?send(_init)?")
RECEIVE = re.compile(r"i?recv(_init)?")
POLL = re.compile(r"im?probe|test(all|any|some)?")
COLLECTIVE = re.compile(
    r"i?(barrier|bcast|(all)?gatherv?|scatterv?|alltoall[vw]?|(all)?reduce(_scatter(_block)?)?"
    r"|(ex)?scan)(_init)?"
)
OTHER = re.compile(
    r"m?probe|wait(all|any|some)?|start(all)?|cancel|free|dup|split(_type)?|create(_group)?"
)


class Meter:
    """The counts of this process since the last `take`."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self.is_inside = False  # whether a counted call is running
        self._lines, self._found_nothing = 0, False
        self._begun = self._left = thread_time()

    def take(self) -> dict[str, float]:
        """Return the counts, and begin new ones."""
        self.enter(is_poll=False)
        taken = {**self.counts, "all_s": thread_time() - self._begun}
        self.counts.clear()
        self.leave(found_nothing=False)
        self._begun = self._left
        return taken

    def count_lines(self, on: bool) -> None:
        """Count the lines of functions that are called from now on. This distorts the times."""
        sys.settrace(self._on_call if on else None)

    def _on_call(self, frame: FrameType, event: str, argument: Any) -> Any:
        return None if self.is_inside or frame.f_code.co_filename == __file__ else self._on_line

    def _on_line(self, frame: FrameType, event: str, argument: Any) -> Any:
        self._lines += event == "line"
        return self._on_line

    def enter(self, is_poll: bool) -> None:
        """A call begins. What the program has done since the last one was work, or waiting."""
        now, self.is_inside = thread_time(), True
        if not (is_poll and self._found_nothing):
            self.counts["own_s"] += now - self._left
            self.counts["lines"] += self._lines

    def leave(self, found_nothing: bool) -> None:
        self._lines, self._found_nothing, self.is_inside = 0, found_nothing, False
        self._left = thread_time()


METER = Meter()


class Comm(MPI.Intracomm):
    pass


class Request(MPI.Request):
    pass


class Prequest(MPI.Prequest):
    """each_start: what is counted whenever the request is started."""

    each_start: Counter[str]


class Message(MPI.Message):
    """size: bytes of the message, as its probe has found them."""

    size: int


COUNTING = {MPI.Intracomm: Comm, MPI.Request: Request, MPI.Prequest: Prequest, MPI.Message: Message}


def install() -> Meter:
    """Begin to count. Call this before the program imports anything that uses MPI."""
    for plain, counting in COUNTING.items():
        for name in dir(plain):
            if any(
                kind.fullmatch(name.lower()) for kind in (SEND, RECEIVE, POLL, COLLECTIVE, OTHER)
            ):
                setattr(counting, name, _counted(name, getattr(plain, name)))
    vars(MPI).update(COMM_WORLD=Comm(MPI.COMM_WORLD), Request=Request, Prequest=Prequest)
    return METER


def _counted(name: str, call: Callable[..., Any]) -> Any:
    """Return a method that makes this call and counts it."""
    is_poll = bool(POLL.fullmatch(name.lower()))
    matches = name.lower() in ("improbe", "mprobe")
    own_status = MPI.Status()

    def counted(*arguments: Any, **named: Any) -> Any:
        if METER.is_inside:  # mpi4py calls one of its own methods
            return call(*arguments, **named)
        METER.enter(is_poll)
        is_empty = False
        try:
            if matches:
                status = arguments[3] if arguments[3:] else named.setdefault("status", own_status)
            result = call(*arguments, **named)
            is_empty = is_poll and _is_empty(name, result)
            if is_empty:
                METER.counts["empty_polls"] += 1
                return result
            if type(result) in COUNTING:
                result = COUNTING[type(result)](result)
            if matches:
                result.size = status.Get_count(MPI.BYTE)
            _count(name, arguments, named, result)
            return result
        finally:
            METER.leave(is_empty)

    is_static = name.lower().endswith(("all", "any", "some")) and "allto" not in name.lower()
    return staticmethod(counted) if is_static else counted


def _is_empty(name: str, result: Any) -> bool:
    """Whether the result of a poll says that nothing has happened."""
    if isinstance(result, tuple):
        return not result[1 if name.lower() == "testany" else 0]
    return not result


def _count(name: str, arguments: tuple[Any, ...], named: dict[str, Any], result: Any) -> None:
    """Count a call that has returned. arguments: the object, then those of the method."""
    METER.counts["calls"] += 1
    if name in ("Start", "Startall"):
        for request in arguments[0] if name == "Startall" else arguments[:1]:
            METER.counts.update(request.each_start)
        return
    kind, moved = _kind(name), Counter[str]()
    if kind is None:
        return
    if isinstance(arguments[0], Message):
        moved["bytes"] = arguments[0].size
    else:
        data = [*arguments[1 : 3 if kind is COLLECTIVE and "bcast" not in name.lower() else 2]]
        data += [value for key, value in named.items() if key.endswith(("buf", "obj"))]
        if name.islower():
            sent = [] if kind is RECEIVE else data[:1]
            moved["bytes"] = sum(map(_pickled_bytes, [*sent, result]))
        else:
            moved["bytes"] = sum(map(_buffer_bytes, data))
    if kind is COLLECTIVE:
        moved.update(collective_calls=1, collective_bytes=moved["bytes"])
    elif kind is RECEIVE:
        moved["messages"] = 1
    if name.endswith("_init"):
        result.each_start = moved
    else:
        METER.counts.update(moved)


@functools.cache
def _kind(name: str) -> re.Pattern[str] | None:
    return next((one for one in (SEND, RECEIVE, COLLECTIVE) if one.fullmatch(name.lower())), None)


def _pickled_bytes(value: Any) -> int:
    if value is None or isinstance(value, Request):
        return 0
    return len(pickle.dumps(value, pickle.HIGHEST_PROTOCOL))


def _buffer_bytes(buffer: Any) -> int:
    """Size of a buffer as mpi4py takes it: alone, or in a list with counts and a type."""
    if buffer is None or buffer is MPI.IN_PLACE:
        return 0
    if not isinstance(buffer, list | tuple):
        return memoryview(buffer).nbytes
    if len(buffer) < 3:
        return _buffer_bytes(buffer[0])
    counts = buffer[1][0] if isinstance(buffer[1], tuple) else buffer[1]
    return int(sum(counts) if hasattr(counts, "__len__") else counts) * buffer[-1].Get_size()
