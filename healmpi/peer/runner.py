"""Runs the node of a peer by the wall clock. Its trainings are done by the user's loop (loop.py).

Cycles are counted by each peer for itself, from the count of the peer through which it has joined.
A peer that is alone has no node: its own model is the common one, until it meets another peer.
"""

from __future__ import annotations

import logging
import secrets
import statistics
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from healmpi import streams
from healmpi.algorithms.averaging import Counts, is_finite
from healmpi.clocks import timeouts
from healmpi.config.configuration import Config
from healmpi.lineage import Lineage
from healmpi.messages import Message
from healmpi.node import HUBS, Action, CycleStarted, EnterGroup, Node, Setup, Step, Train, Trained
from healmpi.overlay.topology import Start
from healmpi.pace import Pace
from healmpi.peer.groups import Groups
from healmpi.transport.clock import TICKS_IN_S

LOG = logging.getLogger("healmpi.peer")

BEHIND = 2
"""Each time the others have made this many rounds during its training, a node catches up."""

AWAY = 2 * TICKS_IN_S
"""A peer that is this late for a cycle was frozen. Its node is told of the cycles that it missed."""


class Layout(NamedTuple):
    """How a model is laid out in a vector. See node.py:Setup."""

    size: int
    buffers: int
    parameters: Mapping[str, tuple[int, int, tuple[int, ...]]]


class Offer(NamedTuple):
    """A model from which the loop shall continue.

    - team: the team whose model it is. The loop keeps its own progress only within a team
    """

    team: int
    model: np.ndarray


class Runner:
    """The node of one peer in one team. Times are ticks.

    - send, offer: take a message for another peer, and a model for the loop
    - model, cycle, round: where the team stands

    - held: the model from which the loop continues
    - common: the last common model
    - round: the number of the training that is under way
    - heard_round, heard_cycle: the largest ones of other peers
    """

    def __init__(
        self,
        config: Config,
        layout: Layout,
        identity: int,
        send: Callable[[Message], None],
        offer: Callable[[np.ndarray], None],
        start: tuple[np.ndarray, int, int],
        now: int,
    ):
        self._config, self._layout, self._id = config, layout, identity
        self._send, self._offer = send, offer
        self.held, self.cycle, self.round = start
        self.common, self.heard_round, self.heard_cycle = self.held, 0, 0
        self.node: Node | None = None
        self._joins = self.cycle > 0  # a founder begins at 0
        self._unsent: np.ndarray | None = None  # progress for which the node has not asked yet
        self._caught_up = 0  # the round of the others when the node last did so
        self._has_diverged = False
        self._period = round(TICKS_IN_S * config.clock.period_s)
        self._next_cycle, self._last_work = now, self._period
        self._begun: int | None = now  # when the training began; None: there is none
        self._own: list[Message] = []  # messages of the node to itself
        average = config.chosen.average.at(identity, Counts()).among_hubs
        self._groups = Groups(identity, layout.size, average, send)
        self.pace = self._pace_of((), ())
        offer(self.held)

    # Durations.

    def work(self, now: int) -> int:
        """How long a training takes here."""
        return max(self._last_work, 0 if self._begun is None else now - self._begun)

    def adapt(self, round_trips: Sequence[int], works: Sequence[int]) -> None:
        """Let the node wait as long as the live peers need."""
        self.pace = self._pace_of(round_trips, works)
        if self.node is not None:
            self.node.set_pace(self.pace)

    def _pace_of(self, round_trips: Sequence[int], works: Sequence[int]) -> Pace:
        slack = round(1000 * self._config.clock.slack_ms)
        hop = slack + timeouts.way_of(max(round_trips, default=0))
        work = statistics.median_high(works or [self._period])
        # Peers begin their trainings at any time, and then need as long again.
        pace = Pace(hop, hop, hop, hop, work, 2 * work + 2 * hop, asynchronous=True)
        has_groups = self._config.chosen.rule.needs == HUBS
        return self._groups.paced(pace, len(round_trips)) if has_groups else pace

    @property
    def wake(self) -> int:
        """When `run` must be called even if nothing arrives."""
        if self.node is None:
            return self._next_cycle
        wake = min(self.node.wake, self._groups.wake)
        return wake if self.node.is_stepping else min(wake, self._next_cycle)

    # Company.

    def meet(self, known: Sequence[int], now: int) -> None:
        """Create the node, since there are other peers."""
        chosen, layout, seed = self._config.chosen, self._layout, secrets.randbits(31)
        start = Start(self._id, sorted(known), self.cycle + 1, streams.picker(seed, "overlay"))
        overlay = chosen.topology.open_overlay(start)
        setup = Setup(
            self._id,
            self._config.run.nodes,
            chosen.rule_settings,
            overlay,
            self.held,
            streams.picker(seed, "learning"),
            chosen.average.at(self._id, Counts()),
            pace=self.pace,
            joins=self._joins,
            buffers=layout.buffers,
            parameters=layout.parameters,
            lineage=Lineage(counts_steps=False),
        )
        self.node, self._next_cycle = Node(self._id, overlay, chosen.rule(setup), self.pace), now
        self.run(now, ())

    def part(self, now: int) -> None:
        """Drop the node, since no other peer is left."""
        self.node, self._joins = None, False
        self._train(self.held, now)

    # Events.

    def run(self, now: int, messages: Sequence[Message]) -> None:
        """Begin a cycle if it is time, and let the node handle messages and deadlines."""
        node = self.node
        # An overlay that waits for a silent peer can need longer than a period.
        if (late := now - self._next_cycle) >= 0 and not (node and node.is_stepping):
            self.cycle += 1 + (max(1, late // self._period) if late > AWAY else 0)
            if not self._config.chosen.rule.follows_rounds:  # such a rule has counters of its own
                self.cycle = max(self.cycle, self.heard_cycle)
            self._next_cycle = now + self._period - (late if late < self._period / 2 else 0)
            if node is not None:
                self._carry_out(node.handle(CycleStarted(now, self.cycle)), now)
        if node and node.rule and self.heard_round >= max(self.round, self._caught_up) + BEHIND:
            self._caught_up = self.heard_round
            self._carry_out(node.rule.catch_up(now), now)
        messages = self._groups.take(messages)
        for event in self._groups.outcomes(now):
            if node is not None:
                self._carry_out(node.handle(event), now)
        while node is not None and (messages or self._own or node.wake <= now):
            arrived = sorted((*messages, *self._own), key=lambda one: one.source)
            messages, self._own = (), []
            self._carry_out(node.handle(Step(now, arrived)), now)
            node.take_ages()
            if not self._own:
                break

    def trained(self, model: np.ndarray, steps: int, now: int) -> None:
        """The loop has made its steps."""
        model = self._usable(model)
        node, before, self.held = self.node, self.held, model
        if self._begun is None:
            return
        self._last_work, self._begun = now - self._begun, None
        if node is None:
            self._train(model, now)
        elif node.training:
            node.training = False
            self._carry_out(node.handle(Trained(now, model, steps)), now)
        else:  # a newcomer's node still waits for the global model
            self.held, self._unsent = before, model - before
            self._unsent[len(model) - self._layout.buffers :] = 0

    def _usable(self, model: np.ndarray) -> np.ndarray:
        """The trained model; if the training has diverged, the one with which it began."""
        has_diverged = not is_finite(model) and is_finite(self.held)
        if has_diverged and not self._has_diverged:
            LOG.warning(
                "this peer's model is not finite, so it is reset to the last average; "
                "if the optimizer's state is not finite either, restart the peer"
            )
        self._has_diverged = has_diverged
        return self.held if has_diverged else model

    def _carry_out(self, actions: Sequence[Action], now: int) -> None:
        assert self.node is not None
        for action in actions:
            if type(action) is Message:
                (self._own.append if action.target == self._id else self._send)(action)
            elif type(action) is EnterGroup:
                self._groups.enter(action, now)
            elif type(action) is Train:
                self.node.training = True
                self._train(action.model, now)

    def _train(self, model: np.ndarray, now: int) -> None:
        if self._begun is not None and model is self.held:
            return  # the loop is at it already
        rule = self.node and self.node.rule
        self.common = rule.hand_over()[0] if rule else model
        self.round = max(self.round + 1, self.heard_round)
        if self._unsent is not None:
            model, self._unsent = model + self._unsent, None
        self.held, self._begun = model, now
        self._offer(model)
