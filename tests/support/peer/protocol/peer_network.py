"""A simulated team (healmpi/peer/simulation) with a default training, and ways to wait for it."""

import functools
import itertools
from collections.abc import Callable, Sequence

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
from healmpi.peer.simulation.network import ticks as ticks
from healmpi.peer.simulation.team import SimulatedTeam

SIZE = 300
BOOTSTRAP_POLL_S = 0.05


class Network(SimulatedTeam):
    """By default each peer trains by pulling its own value of the model towards `target`."""

    def __init__(
        self, options: dict | None = None, seed: int = 0, size: int = SIZE, fragments: int = 1
    ):
        super().__init__(options or {}, seed, size, fragments, learn=self._pull)
        self.target = 1

    def _pull(self, number: int) -> None:
        model = self.models[number]
        model[number] += 0.2 * (self.target - model[number])

    def until(self, holds: Callable[[], object], what: str, seconds: float = 120) -> None:
        deadline = self.now + ticks(seconds)
        while not holds():
            assert self.now < deadline, f"not within {seconds} s: {what}"
            self.run(0.2)

    def close_all(self, linger_s: float = 60) -> None:
        for number in self.loops.keys() - self.closing:
            self.close(number, linger_s)
        self.until(lambda: not self.loops, "all have left", linger_s + 600)

    def until_mixed(self, *groups: Sequence[int], seconds: int = 120) -> None:
        """Run until all in each group have taken in new steps of each other. Default: all."""

        def have_mixed() -> bool:
            return all(
                (self.target * self.models[number][[*group]] > 0.1).all()
                for group in groups or [self.loops]
                for number in group
            )

        for _ in range(2):  # a value may have the first sign by chance
            self.target = -self.target
            self.until(have_mixed, "the peers mix", seconds)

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
