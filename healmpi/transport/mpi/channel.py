"""A channel over MPI, see transport/membership.py:Channel.

If MPI supports it (Open MPI with ULFM), ranks can be killed. MPI reports a death once for each
communicator, to the next receive from any source.
"""

import pickle
import time
from collections.abc import Callable, Iterable
from typing import Any

import numpy as np
from mpi4py import MPI

MOST_OPEN = 256
"""Number of open sends after which completed ones are removed."""

NAP_S = 50e-6
"""How long an idle rank sleeps at a time if ranks share cores."""

DEAD: set[int] = set()
"""The ranks of this job that have died."""


class MpiChannel:
    """A channel between all ranks, on a communicator of its own. They create it together."""

    def __init__(self, shared: bool, tolerates_deaths: bool):
        self.comm = MPI.COMM_WORLD.Dup()
        self.rank, self.size = self.comm.Get_rank(), self.comm.Get_size()
        self.shared, self.tolerates_deaths, self.dead = shared, tolerates_deaths, DEAD
        self._open: list[MPI.Request] = []  # sends under way; each keeps its buffer alive
        self._status = MPI.Status()

    def send(self, rank: int, tag: int, data: bytes) -> None:
        if rank not in self.dead:
            self.start(lambda: [self.comm.Isend([data, MPI.BYTE], rank, tag)])

    def pack(self, value: Any) -> bytes:
        return pickle.dumps(value)

    def unpack(self, data: Any) -> Any:
        return pickle.loads(data)

    def flush(self) -> None:
        """MPI hands small messages over when they are sent."""

    def start(self, sends: Callable[[], Iterable[MPI.Request]]) -> None:
        """Call a function that starts sends, and keep them until they have completed."""
        self._open += self.tolerate(sends) or ()
        if len(self._open) >= MOST_OPEN:
            self.is_sending()

    def receive(self, tag: int) -> tuple[int, Any] | None:
        status = self._status
        probe = self.tolerate(lambda: self.comm.Improbe(MPI.ANY_SOURCE, tag, status))
        if probe is None:
            return None
        buffer = np.empty(status.Get_count(MPI.BYTE), np.uint8)
        # The buffer is incomplete if the sender has died in the middle of the message.
        is_whole = self.tolerate(lambda: probe.Recv([buffer, MPI.BYTE]) or True)
        return (status.Get_source(), buffer) if is_whole else None

    def is_sending(self) -> bool:
        if self._open:
            self._open = [one for one in self._open if not self.ended(one)]
        return bool(self._open)

    def rest(self, seconds: float) -> None:
        if self.shared:
            time.sleep(min(seconds, NAP_S))

    def close(self) -> None:
        if not self.dead:  # a communicator with dead ranks cannot be freed
            self.comm.Free()

    # Dead ranks.

    def ended(self, request: MPI.Request) -> bool:
        """Whether the request has completed, or failed because a rank has died."""
        return self.tolerate(request.Test) is not False

    def tolerate(self, work: Callable[[], Any]) -> Any:
        """The result of `work`, or None if it failed because a rank has died."""
        if not self.tolerates_deaths:
            return work()
        try:
            return work()
        except MPI.Exception as error:
            if error.Get_error_class() not in (
                MPI.ERR_PROC_FAILED,
                MPI.ERR_PROC_FAILED_PENDING,
                MPI.ERR_IN_STATUS,
                MPI.ERR_REVOKED,
            ):
                raise
            failed, everybody = self.comm.Get_failed(), self.comm.Get_group()
            self.dead.update(failed.Translate_ranks(range(failed.Get_size()), everybody))
            self.comm.Ack_failed()  # allows receives from any source again
            return None
