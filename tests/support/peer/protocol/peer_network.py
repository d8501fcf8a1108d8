"""The simulated team of jobs/benchmarks/testbed, for tests and for the scripts in this folder."""

import functools
import itertools
from collections.abc import Sequence

from support import checkout  # noqa: F401
from testbed import simulated
from testbed.simulated import SIZE as SIZE
from testbed.simulated import ticks as ticks

from healmpi.peer.hub_limits import plan_for
from healmpi.peer.options import Plan
from healmpi.peer.protocol.environment import Environment
from healmpi.peer.protocol.membership.dedicated_hub import DedicatedHub
from healmpi.peer.protocol.membership.hub_bootstrap import HubBootstrap
from healmpi.peer.protocol.membership.states import MemberState
from healmpi.peer.protocol.model_info import ModelInfo
from healmpi.peer.protocol.schema import Schema
from healmpi.peer.protocol.snapshot import Snapshot
from healmpi.peer.simulation.network import SimulatedLink

BOOTSTRAP_POLL_S = 0.05


class Network(simulated.Network):
    """That team, with dedicated hubs and with members that are stopped."""

    def add_hub(
        self, number: int, through: Sequence[int] = (), saved: Snapshot | None = None
    ) -> None:
        """Start a dedicated hub. Without a checkpoint it is in `members` once it has a schema."""
        environment = self._environment(number, through, listens=True)
        if saved is None:
            accept = functools.partial(plan_for, most_values=self._size)
            bootstrap = HubBootstrap(environment, accept)
            self.at(self.now, self._await_schema, number, environment, bootstrap)
        else:
            self._start_hub(number, environment, saved.schema, self._plan, saved)

    def _await_schema(self, number: int, environment: Environment, bootstrap: HubBootstrap) -> None:
        if self.transports.get(number) is not environment.transport:
            return
        if number not in self.frozen and (accepted := bootstrap.tick(self.now)):
            self._start_hub(number, environment, *accepted, saved=None)
        else:
            again = self.now + ticks(BOOTSTRAP_POLL_S)
            self.at(again, self._await_schema, number, environment, bootstrap)

    def _start_hub(
        self,
        number: int,
        environment: Environment,
        schema: Schema,
        plan: Plan,
        saved: Snapshot | None,
    ) -> None:
        info = ModelInfo(self._layout, schema, plan.has_momentum)
        self._start(number, DedicatedHub(plan, info, saved, environment))

    def stop(self, number: int) -> None:
        """Let a member say goodbye without agreeing on a last model."""
        member = self.members[number]
        if member.state is not MemberState.LEAVING:
            member.request_stop()
            self._leave_if_due(number)


def backlog_s(link: SimulatedLink) -> float:
    """The time that the uplink needs for the slices that wait."""
    waiting = itertools.chain(*link._queues.values())
    return sum(packet.link_bytes for packet in waiting) / link.bytes_in_s
