"""A stand-in for MPI, in which one rank is real and all operations complete at once."""

import contextlib
import time
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from mpi4py import MPI

from healmpi.node import NEVER


class Stopwatch:
    """Measures the processor time of this thread."""

    def __init__(self) -> None:
        self.restart()

    def restart(self) -> None:
        self._begun = time.thread_time()

    def seconds(self) -> float:
        return time.thread_time() - self._begun

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        before = time.thread_time()
        yield
        self._begun += time.thread_time() - before


class Incoming(NamedTuple):
    """An encoded message of another rank. It also stands for the MPI.Message of a probe."""

    source: int
    data: bytes

    def Recv(self, buffer: Sequence[Any]) -> None:
        memoryview(buffer[0])[: len(self.data)] = self.data


Steps = Mapping[int, Sequence[Incoming]]
"""For each tick of a cycle in which any other rank acts: what the measured rank is sent in it."""

DONE = MPI.REQUEST_NULL


class StandIn:
    """The calls of a communicator, and of its group, that a run in lockstep makes.

    Other ranks send zeros as their models, and add nothing to a reduction.
    """

    def __init__(self, rank: int, size: int, watch: Stopwatch):
        self._rank, self._size, self._watch = rank, size, watch
        self._steps: Steps = {}
        self._incoming: deque[Incoming] = deque()
        self._next_tick = NEVER  # the proposal of the other ranks

    def expect(self, steps: Steps) -> None:
        """Take the messages of the next cycle."""
        with self._watch.paused():
            self._steps = steps

    def begin_step(self, tick: int) -> None:
        """Let the messages of this tick arrive."""
        self._incoming.extend(self._steps.get(tick, ()))
        self._next_tick = tick + 1 if tick + 1 in self._steps else NEVER

    # Communicators and groups.

    def Get_rank(self) -> int:
        return self._rank

    def Get_size(self) -> int:
        return self._size

    def Dup(self, *_: Any, **__: Any) -> StandIn:
        return self

    Split = Get_group = Incl = Create_group = Dup

    def Free(self) -> None:
        """Nothing was allocated."""

    # Messages.

    def Issend(self, *_: Any) -> MPI.Request:
        return DONE

    Isend = Issend

    def Improbe(self, source: int, tag: int, status: MPI.Status) -> Incoming | None:
        if not self._incoming:
            return None
        found = self._incoming.popleft()
        status.source, status.count = found.source, len(found.data)
        return found

    def Irecv(self, buffer: Sequence[Any], source: int) -> MPI.Request:
        with self._watch.paused():
            buffer[0].fill(0)
        return DONE

    # Collective operations.

    def Allreduce_init(self, *_: Any) -> MPI.Prequest:
        raise NotImplementedError

    def Iallreduce(self, mine: Any, result: Any, operation: MPI.Op) -> Any:
        if mine is MPI.IN_PLACE:
            return DONE
        if not isinstance(mine, list):
            result[...] = mine
            return DONE
        result[0][0] = min(mine[0][0], self._next_tick)  # the consensus that closes a step
        return self

    def Test(self) -> bool:
        """Whether the consensus is complete."""
        return not self._incoming

    def Ialltoallv(self, _: Any, received: Sequence[Any]) -> MPI.Request:
        return self.Irecv(received, MPI.ANY_SOURCE)

    Iallgatherv = Ialltoallv

    def allgather(self, value: Any) -> list[Any]:
        return [value]
