"""Peers on a simulated network. Each has its real member and loop, but no thread."""

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import numpy as np
import torch

from healmpi.peer.options import plan_of
from healmpi.peer.protocol.environment import Environment
from healmpi.peer.protocol.layout import Layout
from healmpi.peer.protocol.membership.member import Member
from healmpi.peer.protocol.membership.states import MemberState
from healmpi.peer.protocol.snapshot import Snapshot
from healmpi.peer.shared_state import SharedState
from healmpi.peer.simulation.network import SimulatedLink, SimulatedNetwork, ticks
from healmpi.peer.training.initial_state import model_info_of, state_of
from healmpi.peer.training.loop import NS_IN_S, Loop
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.transport.clock import TICKS_IN_S

SHORTEST_SLEEP_TICKS = 100
"""Time passes even if a member asks for its next tick at once."""

FIRST_STEP_S = 0.01
WAITING_POLL_S = 0.01
SHORT_WAIT_POLL_STEPS = 0.01

IDLE_POLL_S = 0.1
"""How often a frozen member or a paused loop looks whether it may go on."""


class SimulatedTeam(SimulatedNetwork):
    """A team whose model is one vector. Members are known by their numbers.

    - options: the tables of a Peer's options
    - size, fragments: of the model. A quarter of the fragments may be under way
    - learn: makes a step of the peer with this number, and may return its number of samples
    - models: the arrays that `learn` changes
    - step_s: the mean time of each peer's steps; None: its loop pauses
    - jitter: a step takes up to this part more or less
    - evaluators: the peers whose loops make steps without learning
    - cpu_s_for_byte: the processor time that members count for each byte that they move
    - wake_ticks: members wake only at multiples of this, and so handle several messages at once
    - ended: for each peer that has closed, what its model lacks
    """

    _transport_type: type[SimulatedLink] = SimulatedLink

    def __init__(
        self,
        options: Mapping[str, Any],
        seed: int,
        size: int,
        fragments: int,
        learn: Callable[[int], int | None],
    ):
        super().__init__(seed)
        self._plan = plan_of(options, None)
        self._layout = Layout.of(size, 0, {}, fragments)._replace(window=math.ceil(fragments / 4))
        self._size = size
        self.learn = learn
        self.members: dict[int, Member] = {}
        self.loops: dict[int, Loop] = {}
        self.models: dict[int, np.ndarray] = {}
        self.step_s: dict[int, float | None] = {}
        self.jitter = 0.2
        self.evaluators: set[int] = set()
        self.cpu_s_for_byte = 0.0
        self.wake_ticks = 1
        self.closing: set[int] = set()
        self.ended: dict[int, str] = {}
        self._next_ticks: dict[int, int] = {}
        self._started_at: dict[int, int] = {}

    def run(self, seconds: float) -> None:
        with np.errstate(over="ignore", invalid="ignore"):  # as in the background thread
            super().run(seconds)

    # Starting.

    def add(
        self,
        number: int,
        through: Sequence[int] = (),
        step_s: float | None = 0.1,
        start: float | np.ndarray = 0,
        listens: bool = True,
        progress: int = 0,
        saved: Snapshot | None = None,
        waits: bool | None = False,
    ) -> None:
        """Start a peer.

        - through: its seeds
        - start, progress: its model's values, or one for all, and the steps that these have had
        - listens: false if it only dials out
        - saved: the checkpoint from which it continues
        - waits: as `wait` in Peer
        """
        environment = self._environment(number, through, listens)
        environment.shared.waits = waits is True
        environment.shared.chooses_wait = waits is None
        model = self._new_model(number, start)
        info = model_info_of(model, self._plan)._replace(layout=self._layout)
        member = Member(self._plan, info, saved or state_of(model, info, progress), environment)
        wake = self.transports[number].wake
        self.loops[number] = Loop(model, self._layout, member.shared, wake, None, self._clock_ns)
        self.step_s[number] = step_s
        self._start(number, member)
        self.at(self.now + ticks(FIRST_STEP_S), self._step, number, member)

    def _clock_ns(self) -> int:
        return self.now * NS_IN_S // TICKS_IN_S

    def _new_model(self, number: int, start: float | np.ndarray) -> BorrowedModel:
        values = torch.nn.Parameter(torch.empty(self._size).copy_(torch.as_tensor(start)))
        model = BorrowedModel(torch.nn.ParameterDict({"counts": values}))
        model.close()  # there is no optimizer to watch
        self.models[number] = values.detach().numpy()
        return model

    def _environment(self, number: int, seeds: Sequence[int], listens: bool) -> Environment:
        def wake() -> None:
            self._schedule_tick(number, self.now)

        return Environment(
            transport=self._transport_type(self, number, seeds, listens, wake),
            shared=SharedState(),
            rng=self.rng,
            wall_ticks=self.wall_ticks,
            cpu_ticks=lambda moved: ticks(moved * self.cpu_s_for_byte),
        )

    def _start(self, number: int, member: Member) -> None:
        self.members[number] = member
        self._started_at[number] = self.now
        self._next_ticks.pop(number, None)
        self._schedule_tick(number, self.now)

    # Ending.

    def saved(self, number: int) -> Snapshot:
        """What a checkpoint of a member would have now."""
        return self.members[number].replica.snapshot()

    def close(self, number: int, linger_s: float) -> None:
        """End a loop, as `Peer.close` does. The peer is in `ended` once it has left."""
        self.closing.add(number)
        self.loops[number].submit_last(linger_s)

    def kill(self, number: int) -> None:
        """End a process at once. What it has sent and has not arrived is lost."""
        self.transports[number].is_killed = True
        self._remove(number)

    def _leave_if_due(self, number: int) -> None:
        member = self.members[number]
        if member.may_leave():
            member.leave()
            member.close()
            self._remove(number)

    def _remove(self, number: int) -> None:
        del self.transports[number]
        self.members.pop(number, None)
        self.loops.pop(number, None)
        self.closing.discard(number)
        self.frozen.discard(number)

    # What the two threads of a real peer do.

    def _schedule_tick(self, number: int, tick: int) -> None:
        tick += -tick % self.wake_ticks
        if tick < self._next_ticks.get(number, math.inf):
            self._next_ticks[number] = tick
            self.at(tick, self._tick, number)

    def _tick(self, number: int) -> None:
        if self._next_ticks.get(number) != self.now:  # an earlier tick has replaced this one
            return
        del self._next_ticks[number]
        if number in self.frozen:
            self._schedule_tick(number, self.now + ticks(IDLE_POLL_S))
        elif member := self.members.get(number):
            started_at = self._started_at[number]
            wake = started_at + member.tick(self.now - started_at)
            self._schedule_tick(number, max(wake, self.now + SHORTEST_SLEEP_TICKS))
            if member.state is MemberState.FINISHED:
                self.ended[number] = self.loops[number].take_last()
                member.request_stop()
            if member.state is MemberState.LEAVING:
                self._leave_if_due(number)

    def _step(self, number: int, member: Member) -> None:
        if self.members.get(number) is not member or number in self.closing:
            return
        loop = self.loops[number]
        step_s = self.step_s[number]
        if not loop.is_in_team:
            if member.shared.has_joined.is_set():
                loop.join(0)
        elif loop.is_waiting:
            loop.load_awaited()
        elif step_s is not None and number not in self.frozen:
            samples = None if number in self.evaluators else self.learn(number)
            loop.step(samples or 0)
        duration_s = (step_s or IDLE_POLL_S) * self.rng.uniform(1 - self.jitter, 1 + self.jitter)
        if loop.is_waiting:
            is_short = member.shared.chooses_wait
            duration_s = SHORT_WAIT_POLL_STEPS * duration_s if is_short else WAITING_POLL_S
        self.at(self.now + ticks(duration_s), self._step, number, member)
