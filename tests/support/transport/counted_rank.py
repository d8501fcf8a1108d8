"""Runs `healmpi run` on a rank, and counts what its last cycle asks of MPI.

    mpirun -n 8 python -m mpi4py counted_rank.py ARGUMENT ...

Rank k writes counts-k.json. Steps are closed as among many ranks.

calls             calls of MPI, without polls that find nothing and without local queries
collective_calls  those of collective operations
collective_bytes  the buffers and pickles that these get and return
"""

import json
import pickle
import re
import sys
from collections import Counter
from pathlib import Path

import mpi4py

mpi4py.rc.thread_level = "funneled"  # as healmpi sets it

from mpi4py import MPI  # noqa: E402

POLL = re.compile(r"im?probe|test(all|any|some)?")
COLLECTIVE = re.compile(
    r"i?(barrier|bcast|(all)?gatherv?|scatterv?|alltoall[vw]?|(all)?reduce(_scatter(_block)?)?"
    r"|(ex)?scan)(_init)?"
)
OTHER = re.compile(
    r"i?([bsr]?send|recv)(_init)?|m?probe|wait(all|any|some)?|start|cancel|free|dup"
    r"|split(_type)?|create(_group)?"
)

counts = Counter()


class Comm(MPI.Intracomm):
    pass


class Request(MPI.Request):
    pass


class Prequest(MPI.Prequest):
    """each_start: what is counted whenever the request is started."""

    each_start = None


class Message(MPI.Message):
    pass


COUNTING = {MPI.Intracomm: Comm, MPI.Request: Request, MPI.Prequest: Prequest, MPI.Message: Message}


def buffer_bytes(buffer):
    """mpi4py takes a buffer alone, or first in a list."""
    if buffer is None or buffer is MPI.IN_PLACE:
        return 0
    return memoryview(buffer[0] if isinstance(buffer, list | tuple) else buffer).nbytes


def collective_counts(name, arguments, result):
    if name.islower():
        size = len(pickle.dumps(arguments[0])) + len(pickle.dumps(result))
    else:
        size = sum(map(buffer_bytes, arguments[: 1 if "bcast" in name.lower() else 2]))
    return {"collective_calls": 1, "collective_bytes": size}


def has_found_nothing(name, result):
    if isinstance(result, tuple):
        return not result[1 if name.lower() == "testany" else 0]
    return not result


def counted(name, call):
    """Return a method that makes this call and counts it."""

    def method(*arguments, **named):
        result = call(*arguments, **named)
        if POLL.fullmatch(name.lower()) and has_found_nothing(name, result):
            return result
        if type(result) in COUNTING:
            result = COUNTING[type(result)](result)
        counts["calls"] += 1
        if name == "Start":
            counts.update(arguments[0].each_start)
        elif COLLECTIVE.fullmatch(name.lower()):
            moved = collective_counts(name, arguments[1:], result)
            if name.endswith("_init"):
                result.each_start = moved
            else:
                counts.update(moved)
        return result

    is_static = re.fullmatch(r"(wait|test)(all|any|some)", name.lower())
    return staticmethod(method) if is_static else method


def count_calls():
    """Replace mpi4py's classes, before healmpi imports them."""
    for plain, counting in COUNTING.items():
        for name in dir(plain):
            if any(kind.fullmatch(name.lower()) for kind in (POLL, COLLECTIVE, OTHER)):
                setattr(counting, name, counted(name, getattr(plain, name)))
    vars(MPI).update(COMM_WORLD=Comm(MPI.COMM_WORLD), Request=Request, Prequest=Prequest)


def write_after_each_cycle(kind):
    plain = kind.end_cycle

    def end_cycle(transport, *arguments):
        plain(transport, *arguments)
        Path(f"counts-{MPI.COMM_WORLD.rank}.json").write_text(json.dumps(counts))
        counts.clear()

    kind.end_cycle = end_cycle


def main():
    count_calls()

    import healmpi.clocks.lockstep.mpi
    import healmpi.clocks.simulated.mpi  # noqa: F401
    from healmpi.cli import dispatch
    from healmpi.transport.mpi import steps, transport

    steps.MOST_COUNTING = 0
    for kind in transport.MpiRank.__subclasses__():
        write_after_each_cycle(kind)
    return dispatch.main(["run", *sys.argv[1:]])


if __name__ == "__main__":
    sys.exit(main())
