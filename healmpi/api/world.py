"""The ranks of a script. They meet in the first call, and stay together until the script ends."""

import atexit
import contextlib
import os
import sys

from healmpi.engine.guard import RunFailed
from healmpi.job import process
from healmpi.job.ranks import Ranks
from healmpi.machine.launchers import given_rank, is_started_by_hand
from healmpi.settings import UsageError
from healmpi.transport.interface import StepTimeout

WORLDS = ("auto", "local", "mpi")

_ranks: Ranks | None = None
"""The ranks of MPI, once they have met."""

_trouble = ""
"""Why the ranks cannot work together any more; '' if they can."""

_must_abort = False
"""Whether other ranks may be waiting for this one in the middle of a call."""


def rank() -> int:
    """Return the MPI rank of this process, or 0 if it runs alone.

    Under `mpirun` every rank executes the whole script. To print or save once, write
    `if healmpi.rank() == 0:`. All ranks must call `run`, so keep that outside.
    """
    if _ranks is not None:
        return _ranks.rank
    return 0 if is_started_by_hand() else given_rank() or 0


def ranks_of(world: str) -> Ranks:
    """The ranks that make this call together. Raises UsageError and RunFailed."""
    global _ranks
    if world not in WORLDS:
        raise UsageError("world", world, f"expected one of {', '.join(map(repr, WORLDS))}")
    is_launched = given_rank() is not None and not is_started_by_hand()
    if world == "local" or (world == "auto" and not is_launched):
        return Ranks()
    if _ranks is None:
        _ranks = process.mpi_ranks()
        atexit.register(_leave, _ranks)
    if _trouble or _meet(_ranks, is_ending=False):
        raise RunFailed(_trouble)
    return _ranks


def _meet(ranks: Ranks, is_ending: bool) -> str:
    """Tell the others whether this rank begins a call or ends. Returns the trouble."""
    global _trouble
    answers = ranks.allgather(ranks.rank if is_ending else None)
    ended = [number for number in answers if number is not None]
    if ended:
        _trouble = f"rank {ended[0]} has ended its script; all ranks must call `run` together"
    elif ranks.dead:
        _trouble = f"rank {ranks.dead[0]} has died; start the script again for further runs"
    return _trouble


def give_up(error: BaseException) -> None:
    """Note that this rank alone has left a call. The job is aborted when the script ends."""
    global _trouble, _must_abort
    _trouble = f"rank {rank()} has left an earlier run with {type(error).__name__}, so the ranks are out of step"
    _must_abort = True


def _leave(ranks: Ranks) -> None:
    """At exit: let no rank wait for this one. mpi4py finalizes MPI afterwards."""
    job = ranks.job
    assert job is not None
    if sys.modules["mpi4py.MPI"].Is_finalized():
        return
    is_failing = _must_abort or hasattr(sys, "last_value")  # set by an uncaught exception
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError, ValueError):
            stream.flush()
    if ranks.dead:  # MPI_Finalize sometimes waits for dead ranks
        os._exit(process.FAULT if is_failing else process.VALID)
    if is_failing and ranks.size > 1:
        if _must_abort:
            process.say(_trouble)
        job.abort(process.FAULT)
    elif not _trouble:
        with contextlib.suppress(StepTimeout):  # the others have work of their own
            _meet(ranks, is_ending=True)
