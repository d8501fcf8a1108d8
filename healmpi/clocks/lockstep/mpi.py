"""The transport of lockstep over MPI.

A tick is a step in which each rank sends its messages and receives all that were sent to it
(transport/mpi/steps.py).
"""

from collections import defaultdict
from typing import Any

from healmpi.algorithms.averaging import Average
from healmpi.clocks.lockstep.clock import Lockstep
from healmpi.clocks.lockstep.hub_groups import LockstepGroups, Notice
from healmpi.messages import Message
from healmpi.node import NEVER, Action, EnterGroup
from healmpi.transport.interface import FAILED, TickEnd, source_of
from healmpi.transport.mpi.transport import MPI, MpiRank
from healmpi.transport.placement import Placement
from healmpi.transport.wire import NOTICE


class MpiTransport(MpiRank):
    """The transport in lockstep. model_size: number of floats in a model; the rest: see MpiRank."""

    clock = Lockstep()

    def __init__(
        self,
        nodes: int | Placement,
        model_size: int,
        average: Average,
        timeout_s: float,
        wire_checks: bool = False,
        comm: MPI.Intracomm | None = None,
    ):
        super().__init__(nodes, self._put, average, timeout_s, wire_checks, comm)
        # Messages for nodes of this rank. All are due in the next tick.
        self._inbox: defaultdict[int, list[Message]] = defaultdict(list)
        self.hub_groups = LockstepGroups(
            self.rank, model_size, self._rank_of.__getitem__, self._backend
        )

    def _needs_notices(self) -> bool:
        return self.hub_groups.busy()

    def act(self, node: int, tick: int, actions: list[Action]) -> list[Action]:
        due, rest = tick + 1, []
        for action in actions:
            if type(action) is Message:
                rank = self._rank_of[action[2]]
                if rank == self.rank:
                    self._inbox[action[2]].append(action)
                else:
                    self._earliest_sent = due
                    self._steps.send(rank, due, action)
            elif type(action) is EnterGroup:
                self.hub_groups.enter(node, action, tick)
            else:
                rest.append(action)
        return rest

    def _put(self, due: int, message: Message) -> None:
        self._inbox[message.target].append(message)

    def advance(self, tick: int, wake: int, end: int = NEVER) -> TickEnd:
        groups = self.hub_groups
        busy = groups.busy()
        for notice in groups.begin_close() if busy else ():
            message = Message(
                NOTICE,
                self.rank,
                notice.rank,
                int(notice.complete),
                tick,
                notice.refused or None,
                notice.epoch,
            )
            self._steps.send(notice.rank, tick + 1, message)
        # What is sent in a tick, on any rank, is due in the next one.
        earliest = tick + 1 if busy or self._inbox else self._earliest_sent
        following = self._exchange(FAILED if wake == FAILED else min(wake, earliest))
        inbox, self._inbox = self._inbox, defaultdict(list)
        for messages in inbox.values():
            messages.sort(key=source_of)
        if not busy and not self._steps.notices:
            return TickEnd(following, [], inbox)
        notices = [
            Notice(one.source, one.number, bool(one.cycle), one.payload or ())
            for one in self._steps.take_notices()
        ]
        return TickEnd(following, groups.end_close(following, notices), inbox)

    def resume(self, state: Any) -> None:
        super().resume(state)
        self._backend.resumed = True
