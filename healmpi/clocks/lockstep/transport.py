"""The transport of lockstep in one process. It passes messages by reference.

It is the reference for the transport over MPI (mpi.py): the same configuration and seed give the
same bits in both.
"""

from collections import defaultdict

from healmpi.algorithms.averaging import Average
from healmpi.clocks.lockstep.clock import Lockstep
from healmpi.clocks.lockstep.hub_groups import LockstepGroups
from healmpi.messages import Message
from healmpi.node import NEVER, Action, EnterGroup
from healmpi.transport.interface import FAILED, TickEnd, source_of
from healmpi.transport.local import SingleProcess


class LocalTransport(SingleProcess):
    """The transport in lockstep.

    - model_size: number of floats in a model
    - direct: see Transport
    """

    clock = Lockstep()

    def __init__(self, model_size: int, average: Average, direct: bool = True):
        super().__init__(average)
        self.direct = direct
        # Messages for nodes of this rank. All are due in the next tick.
        self._inbox: defaultdict[int, list[Message]] = defaultdict(list)
        self.hub_groups = LockstepGroups(0, model_size, lambda node: 0, self._backend)

    def act(self, node: int, tick: int, actions: list[Action]) -> list[Action]:
        inbox, rest = self._inbox, []
        for action in actions:
            if type(action) is Message:
                inbox[action[2]].append(action)
            elif type(action) is EnterGroup:
                self.hub_groups.enter(node, action, tick)
            else:
                rest.append(action)
        return rest

    def advance(self, tick: int, wake: int, end: int = NEVER) -> TickEnd:
        inbox, self._inbox = self._inbox, defaultdict(list)
        for messages in inbox.values():
            messages.sort(key=source_of)
        self.hub_groups.begin_close()
        following = wake if wake == FAILED or not (inbox or self.hub_groups.busy()) else tick + 1
        return TickEnd(following, self.hub_groups.end_close(following, ()), inbox)
