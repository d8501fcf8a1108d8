"""What the other ranks of class C send to one rank, once the lowest ids are the hubs."""

from collections.abc import Iterable, Iterator

import numpy as np
from class_c_parts.clients import hub_of_each_client
from class_c_parts.communicator import Incoming, Steps

from healmpi.algorithms.averaging import note_finite
from healmpi.algorithms.heal.agreement import CONTINUES, GROUP_COMMIT, GROUP_PROMISE, GROUP_PROPOSE
from healmpi.algorithms.heal.roles import GLOBAL_MODEL
from healmpi.clocks.period import lockstep_cycle
from healmpi.config.configuration import Config
from healmpi.messages import MODEL, Kind, Message
from healmpi.overlay.elevator.guidance import Guidance
from healmpi.overlay.elevator.node import (
    BACKWARD_REPLY,
    BACKWARD_REQUEST,
    CACHE_REPLY,
    CACHE_REQUEST,
)
from healmpi.transport import wire

COORDINATOR = 0

Sent = tuple[Kind, int, np.ndarray | tuple[int, ...] | None, int]
"""Kind, source, payload and number of a message."""


class OtherRanks:
    """All nodes but that of `rank`. floats: the size of a model."""

    def __init__(self, config: Config, rank: int, floats: int):
        self._config, self._rank = config, rank
        self._everybody = tuple(range(config.run.nodes))
        self._hubs = self._everybody[: config.hubs_wanted]
        self._hub_of = hub_of_each_client(config.run.nodes, config.hubs_wanted)
        self._model = np.zeros(floats, np.float32)
        self._average = np.zeros(floats, np.float32)
        note_finite(self._average)
        self._cycle = -config.run.warmup_cycles
        self._tick = 0  # the first of the next cycle

    def next_cycle(self) -> Steps:
        """Return the messages of the next cycle."""
        self._cycle += 1
        chosen, first, learns = self._config.chosen, self._tick, self._cycle >= 1
        self._tick += lockstep_cycle(chosen, learns)
        ticks: list[Iterable[Sent]] = [()] * chosen.overlay_ticks
        if not (learns and self._config.run.overlay_rests):
            ticks = [*self._overlay_step()]
        ticks += self._round() if learns else [()]
        return {
            tick: [self._encoded(sent, tick) for sent in of_tick]
            for tick, of_tick in enumerate(ticks, first)
        }

    def _encoded(self, sent: Sent, tick: int) -> Incoming:
        kind, source, payload, number = sent
        message = Message(kind, source, self._rank, self._cycle, tick, payload, number)
        if kind.carries_model:
            return Incoming(source, wire.announce([(tick + 1, message)]))
        return Incoming(source, wire.encode(message, tick + 1))

    def _without_rank(self, nodes: Iterable[int]) -> list[int]:
        return [node for node in nodes if node != self._rank]

    def _overlay_step(self) -> Iterator[Iterable[Sent]]:
        """Yield the messages of each tick of Elevator."""
        others = self._without_rank(self._everybody)
        yield [(CACHE_REQUEST, node, None, 0) for node in others]
        yield ((CACHE_REPLY, node, self._view_of(node), 0) for node in others)
        yield [(BACKWARD_REQUEST, node, None, 0) for node in others if self._rank in self._hubs]
        guidance = Guidance(COORDINATOR)
        guidance.askers = set(self._everybody)
        guidance.line_up(self._hubs, is_hub=True)
        report = guidance.report_to(self._rank)
        askers = self._everybody[1:][-self._config.elevator.backward_limit :]
        yield [(BACKWARD_REPLY, hub, askers, report) for hub in self._without_rank(self._hubs)]

    def _view_of(self, node: int) -> tuple[int, ...]:
        """A client's view lacks the client itself, and a hub's view lacks some client."""
        missing = len(self._hubs) + node if node < len(self._hubs) else node
        return self._everybody[:missing] + self._everybody[missing + 1 :]

    def _round(self) -> list[Iterable[Sent]]:
        """Return the messages of each tick of HEAL."""
        is_coordinator = self._rank == COORDINATOR
        is_member = self._rank in self._hubs and not is_coordinator
        is_reused = self._cycle > 1
        clients = [client for client, hub in self._hub_of.items() if hub == self._rank]
        promising = self._without_rank(self._hubs) if is_coordinator else []
        group = self._hubs + (1,) * len(self._hubs)
        answering = [self._hub_of[self._rank]] if self._rank in self._hub_of else []
        return [
            [(MODEL, client, self._model, 0) for client in clients],
            [(GROUP_PROPOSE, COORDINATOR, None, 0)] if is_member else [],
            [(GROUP_PROMISE, hub, CONTINUES if is_reused else None, 1) for hub in promising],
            [(GROUP_COMMIT, COORDINATOR, group, int(is_reused))] if is_member else [],
            [],  # the hubs exchange slices
            [],  # they gather the averaged slices
            [(GLOBAL_MODEL, hub, self._average, 0) for hub in answering],
            [],
        ]
