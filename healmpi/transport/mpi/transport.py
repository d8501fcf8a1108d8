"""What transports over MPI share: each rank hosts some of the nodes, and they exchange messages.

Lockstep and simulated time exchange them in steps, in which each rank sends its messages and
receives all that were sent to it (steps.py).

One separate communicator serves `allreduce` and the gathering of results, another the creation of
hub groups. A waiting rank yields its core and soon sleeps. If there are more ranks than cores, it
would otherwise take the core from ranks that train.

The functions of this module implement transport/interface.py:Job for MPI.
"""

import functools
import os
import socket
import sys
import zlib
from collections.abc import Callable, Iterable
from typing import Any

import mpi4py
import numpy as np

# Only one thread calls MPI. Without this setting MPI would use locks in each call.
mpi4py.rc.thread_level = "funneled"
# MPICH busy-waits even if ranks share a core. These settings prevent that, which makes 4 ranks on 2
# cores 80 times faster, and do no harm if each rank has its own core.
os.environ.setdefault("MPIR_CVAR_CH4_PROGRESS_THROTTLE", "true")
os.environ.setdefault("MPIR_CVAR_CH4_PROGRESS_THROTTLE_NO_PROGRESS_COUNT", "1")

from mpi4py import MPI  # noqa: E402

from healmpi.algorithms.averaging import Average  # noqa: E402
from healmpi.machine import cores  # noqa: E402
from healmpi.messages import Message  # noqa: E402
from healmpi.node import NEVER  # noqa: E402
from healmpi.transport.backoff import Backoff  # noqa: E402
from healmpi.transport.interface import (  # noqa: E402
    LONGEST_WAIT_S,
    Facts,
    Seconds,
    StepTimeout,
    TransportBase,
    WireFault,
    nothing,
)
from healmpi.transport.membership import Membership  # noqa: E402
from healmpi.transport.mpi import agreement  # noqa: E402
from healmpi.transport.mpi.channel import DEAD, MpiChannel  # noqa: E402
from healmpi.transport.mpi.hub_groups import MpiGroupBackend  # noqa: E402
from healmpi.transport.mpi.sparse import SparseExchange  # noqa: E402
from healmpi.transport.mpi.steps import OPEN_MPI, Steps  # noqa: E402
from healmpi.transport.placement import Placement, placed  # noqa: E402
from healmpi.transport.wire_checks import WireChecks  # noqa: E402

WORLD = "mpi"


class MpiRank(TransportBase):
    """Base class of the MPI transports in lockstep and in simulated time.

    - nodes: their placement, or their number if it is the usual one
    - put: receives each message for a node of this rank, with the tick in which it is due
    - average: how hubs average
    - timeout_s: maximum wait for a step to close
    - wire_checks: whether everything that MPI transfers gets a checksum
    - comm: communicator of the ranks that host the nodes; None for all ranks

    stays_awake: see Backoff
    """

    direct = False
    stays_awake = False

    def __init__(
        self,
        nodes: int | Placement,
        put: Callable[[int, Message], None],
        average: Average,
        timeout_s: float,
        wire_checks: bool,
        comm: MPI.Intracomm | None,
    ):
        super().__init__(average)
        comm = comm or MPI.COMM_WORLD
        self._harness, self._groups_parent = comm.Dup(), comm.Dup()
        self.rank, self.size = comm.Get_rank(), comm.Get_size()
        self.seconds, self.facts = Seconds(), Facts()
        self.idle_work: Callable[[], bool] = nothing
        self.idle_ranks: Any = None
        self._rank_of = placed(nodes, self.size).rank_of
        self._sparse = SparseExchange(self._harness, self._rank_of)
        checks = WireChecks(self.rank, self.facts) if wire_checks else None
        self._backend = MpiGroupBackend(
            self._groups_parent, self.facts, self._average, self._patience, checks
        )
        self._timeout_s, self._shared = timeout_s, cores_are_shared(comm)
        self._steps = Steps(
            comm,
            put,
            self._check_lost,
            self._patience,
            checks,
            self.seconds,
            self.facts,
            lambda: self.idle_work(),
        )
        # Earliest due tick of the messages sent to other ranks since the last exchange.
        self._earliest_sent = NEVER

    def _check_lost(self) -> None:
        """Called when a damaged message was dropped.

        Raises WireFault if it may have been a notice without which a reduction cannot complete.
        """
        if self._needs_notices():
            raise WireFault(
                f"{self.facts.faults[-1]}, while a hub group was averaging: the run cannot continue"
            )

    def _needs_notices(self) -> bool:
        raise NotImplementedError

    def _exchange(self, proposal: int) -> int:
        """Receive everything that was sent to this rank, on all ranks together.

        Each rank proposes a next tick. Returns the earliest proposal.
        """
        following = self._steps.close(proposal)
        self._earliest_sent = NEVER
        return following

    def _patience(self) -> Backoff:
        return Backoff(self._shared, self._timeout_s, self.rank, self.stays_awake)

    # Communication outside of the protocol.

    def allreduce(self, decision: int = 0) -> int:
        mine = np.array([decision], np.int64)
        return int(agreement.reduced(self._harness, mine, MPI.MAX, self._patience())[0])

    def totals(self, values: np.ndarray) -> np.ndarray:
        return agreement.reduced(self._harness, values, MPI.SUM, self._patience())

    def deliver(self, pairs: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
        return self._sparse.deliver(pairs, self._patience())

    def gather(self, value: Any) -> list[Any] | None:
        return self._harness.gather(value, root=0)

    def allgather(self, value: Any) -> list[Any]:
        return self._harness.allgather(value)

    def add_up(self, values: np.ndarray) -> np.ndarray:
        # It ends because it follows `allreduce`, in which all ranks have met.
        total = np.empty_like(values)
        self._harness.Allreduce(values, total, MPI.SUM)
        return total

    def finish(self) -> None:
        # Each step has received all that was sent, so only hub groups can have open operations.
        self._backend.close()
        self._steps.finish()
        self._sparse.close()
        self.allreduce()
        for comm in (self._harness, self._groups_parent):
            comm.Free()


def cores_are_shared(comm: MPI.Intracomm) -> bool:
    """Whether the ranks of `comm` on this machine outnumber the cores that they may use.

    Containers on one machine share its cores, although MPI takes them for different hosts.
    """
    ranks, there = _ranks_and_cores(comm.Split(zlib.crc32(cores.machine().encode()) >> 1))
    return ranks > there


def ranks_and_cores() -> tuple[int, int]:
    """Number of ranks on this host, and of cores that they may use. All ranks call this together."""
    return _ranks_and_cores(MPI.COMM_WORLD.Split_type(MPI.COMM_TYPE_SHARED))


def _ranks_and_cores(local: MPI.Comm) -> tuple[int, int]:
    masks = local.allgather(sorted(cores.GIVEN))
    local.Free()
    return len(masks), len({core for mask in masks for core in mask})


def mpi_version() -> str:
    """Name and version of the MPI library in one line."""
    return MPI.Get_library_version().split(",")[0].split("\n")[0].strip()


def abort(code: int) -> None:
    """End the whole job immediately."""
    # All ranks notice a death and end by themselves. If they called Abort, mpirun could hang, or
    # return 0.
    if unexpected_deaths():
        os._exit(code)
    MPI.COMM_WORLD.Abort(code)


def local_rank() -> int:
    """This process's rank among those on its machine. Called on all ranks together."""
    local = MPI.COMM_WORLD.Split_type(MPI.COMM_TYPE_SHARED)
    rank = local.Get_rank()
    local.Free()
    return rank


def place() -> tuple[int, int]:
    """This process's rank and the number of ranks."""
    return MPI.COMM_WORLD.Get_rank(), MPI.COMM_WORLD.Get_size()


def roll_call(timeout_s: float) -> str:
    """Exchange a first message between rank 0 and each other rank.

    Returns '' if this succeeds, and otherwise says who cannot reach whom. Ranks that cannot reach
    each other cannot agree on one message, so each reports for itself.
    """
    world, (rank, size) = MPI.COMM_WORLD, place()
    peers, patience = [0] if rank else range(1, size), Backoff(True, timeout_s, rank)
    calls = {peer: world.Irecv(bytearray(1), peer) for peer in peers}
    sends = [world.Isend(b"?", 0)] if rank else []
    try:
        while calls:
            for peer in [peer for peer, call in calls.items() if call.Test()]:
                del calls[peer]
                sends += [] if rank else [world.Isend(b"!", peer)]
            patience.rest()
        while not MPI.Request.Testall(sends):
            patience.rest()
    except StepTimeout:
        missing = ", ".join(map(str, [*(calls or peers)][:10]))
        return f"rank {rank} on {socket.gethostname()} cannot reach rank {missing} within {timeout_s:.0f} s"
    return ""


_survivors: Membership | None = None
"""Replaces MPI's collective operations once ranks can be killed, since these would fail."""


def channel() -> MpiChannel:
    """Create a channel, for a run in real time."""
    global _survivors
    if tolerates_deaths() and _survivors is None:
        _survivors = Membership(MpiChannel(True, True), LONGEST_WAIT_S)
    return MpiChannel(_world_shares_cores(), tolerates_deaths())


@functools.cache
def _world_shares_cores() -> bool:
    return cores_are_shared(MPI.COMM_WORLD)


def allgather(value: Any) -> list[Any]:
    """Gather the values of all ranks on every rank, outside of a run. Raises StepTimeout."""
    if _survivors is not None:
        return _survivors.allgather(value)
    has_values = agreement.largest(value is not None)
    # Most calls only confirm that no rank has an error. On a slow network each trip counts.
    return MPI.COMM_WORLD.allgather(value) if has_values else [None] * place()[1]


FAULT_TOLERANCE = "OMPI_MCA_mpi_ft_enable"
"""The variable that `mpirun --with-ft ulfm` sets to 1."""


def tolerates_deaths() -> bool:
    """Whether a rank can be killed while the others continue.

    Open MPI supports this only if it was started by `mpirun --with-ft ulfm`.
    """
    return OPEN_MPI and os.environ.get(FAULT_TOLERANCE) == "1"


def first() -> int:
    """The lowest live rank, which prints the output and writes the results."""
    return 0 if _survivors is None else _survivors.first


def dead() -> set[int]:
    """The ranks that have died."""
    return DEAD


def unexpected_deaths() -> list[int]:
    """The ranks that MPI knows to be dead, and without which the job has not learned to continue."""
    if not tolerates_deaths():
        return []
    failed, everybody = MPI.COMM_WORLD.Get_failed(), MPI.COMM_WORLD.Get_group()
    return sorted({*failed.Translate_ranks(range(failed.Get_size()), everybody)} - DEAD)


def are_back(needs_all: bool) -> bool:
    """A dead rank cannot return to a job of MPI."""
    return False


def leave(code: int) -> None:
    """Leave MPI. A non-zero exit code of this process then no longer aborts the job.

    code: if a rank was killed, the process exits here, with this exit code
    """
    if DEAD:
        # MPI_Finalize sometimes waits for dead ranks.
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(code)
    MPI.COMM_WORLD.Barrier()
    MPI.Finalize()
