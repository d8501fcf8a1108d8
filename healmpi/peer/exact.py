"""Averaging with hubs, in which each step of the loop counts once, with the peer's share.

The round is that of `heal-fast` (algorithms/heal_fast/exchange.py). Here the loop trains all the
time, turns.py says when it hands over, and share.py with which share. A peer without an open round
asks its hubs for new versions, so it follows the team even if its loop does nothing.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from typing import cast

import numpy as np

from healmpi.algorithms.heal.settings import BY_SAMPLES
from healmpi.algorithms.heal_fast.exchange import Exchange
from healmpi.algorithms.heal_fast.notes import FIRST_VERSION
from healmpi.messages import Message, to_each
from healmpi.node import NEVER
from healmpi.overlay.roster.leader import Roster
from healmpi.overlay.roster.node import Claim, RosterNode
from healmpi.peer.desk import Handover
from healmpi.peer.directory import Contact
from healmpi.peer.durations import LONGEST_ROUND, Durations
from healmpi.peer.election import Election
from healmpi.peer.options import CALL, PING, PONG
from healmpi.peer.repair import Repair
from healmpi.peer.runner import Runner, Standing, Surroundings
from healmpi.peer.share import Share
from healmpi.peer.turns import Turns
from healmpi.transport.clock import TICKS_IN_S

LONGEST_CYCLE = TICKS_IN_S // 4
"""Peers report to the leader at least this often, however long their rounds are."""

TICKS_FOR_VALUE = 16
"""The time that a value is allowed until a link is measured: 2 Mbit/s."""

INSISTING = 2 * TICKS_IN_S
"""If the last models still differ after this time and `patience`, a peer fetches all of its own."""


class ExactRunner(Runner):
    """See Runner."""

    def __init__(self, around: Surroundings, standing: Standing, now: int):
        cadence = around.plan.cadence
        exact = around.plan.exact
        assert exact is not None
        super().__init__(around, standing, min(cadence.period or NEVER, LONGEST_CYCLE), now)
        self._exact = exact
        self._share = Share(around.desk, exact.settings.weighting == BY_SAMPLES, now)
        self._turns = Turns(cadence, now, around.desk.steps)
        self._has_trained_alone = False
        self._exchange: Exchange | None = None
        self._overlay: RosterNode | None = None
        self._election: Election | None = None
        self._repair: Repair | None = None
        self._durations = Durations()
        self._claim: Claim | None = None  # of its leader
        self._forget_rounds(now)
        self.adapt(now, ())

    def _forget_rounds(self, now: int) -> None:
        self._opened_at: int | None = None  # of the open round
        self._effort = 0  # see Surroundings; its value then
        self._round_time = 0
        self._assemble_at = NEVER
        self._heard_at = now  # when the global model last changed
        self._version = 0  # its oldest slice then
        self._is_offered = True  # whether the loop has been offered that model
        self._digest = ""
        self._insists_at = NEVER

    @property
    def common(self) -> np.ndarray:
        exchange = self._exchange
        return self._common if exchange is None else exchange.copy.model

    @property
    def has_company(self) -> bool:
        return self._exchange is not None

    @property
    def is_ready(self) -> bool:
        exchange = self._exchange
        return not self._joins or (exchange is not None and not exchange.copy.is_outdated)

    @property
    def is_hub(self) -> bool:
        overlay = self._overlay
        if overlay is not None and self._exact.elevator is not None:
            return self._around.node in Roster.of(overlay.roster).hubs
        return overlay is not None and overlay.is_hub()

    @property
    def view(self) -> Sequence[int]:
        if self._election is not None:
            return self._election.node.view
        return self._overlay.view if self._overlay else ()

    def set_view(self, view: Sequence[int]) -> None:
        assert self._overlay is not None
        self._overlay.set_view([node for node in view if node != self._around.node] or view)
        if self._election is not None:
            self._election.node.overlay.set_view(view)

    # Durations.

    @property
    def patience(self) -> int:
        usual = self._exchange.waits.patience if self._exchange else 0
        open_for = 0 if self._opened_at is None else self._next_cycle - self._opened_at
        return max(usual, 2 * self._round_time, min(open_for, LONGEST_ROUND))

    def work(self, now: int) -> int:
        cadence = self._around.plan.cadence
        if not self._share.weight:
            return 0
        if cadence.is_fixed:  # nobody is called, so a hub waits for half a training
            return max(cadence.period, cadence.steps * self._share.step_time) // 2
        return self._share.step_time

    @property
    def lag(self) -> int:
        return self._exchange.lag if self._exchange else 0

    def adapt(self, now: int, live: Sequence[Contact]) -> None:
        round_trips = [contact.round_trip for contact in live]
        lags = [self.lag, *(contact.lag for contact in live)]
        works = self._works(now, live)
        self._durations = Durations.measured(self._hop(round_trips), works, round_trips, lags)
        if self._election is not None:
            self._election.node.set_pace(self._durations.pace)
        if self._exchange is not None and self._overlay is not None:
            self._overlay.pace = self._durations.pace
            self._exchange.waits = self._durations.waits(self._exchange.roster)

    @property
    def wake(self) -> int:
        moments = [self._next_cycle, self._assemble_at]
        turn = self._around.desk.turn
        if self._may_hand_over() and (
            turn is None or turn[1:3] != (self._serial, self._turns.step)
        ):
            moments.append(self._opens_at())
        if self._exchange is not None and self._repair is not None:
            moments += self._exchange.wake, self._repair.wake
        if self._election is not None:
            moments.append(self._election.node.wake)
        return min(moments)

    # Company.

    def meet(self, known: Sequence[int], now: int) -> None:
        exact = self._exact
        around = self._around
        pace = self._durations.pace
        self._overlay = cast(RosterNode, self._overlay_of(exact.rosters, known))
        self._overlay.pace = pace
        self._overlay.weight = 0
        setup = self._setup(exact.settings, self._overlay, self._common, pace)
        exchange = Exchange(setup, is_strict=True)
        exchange.waits = self._durations.waits(exchange.roster)
        exchange.probes.patience += around.layout.size * TICKS_FOR_VALUE // self._period
        exchange.keeps_own = self._has_trained_alone
        if self._has_trained_alone:  # its model goes to the hubs with its next change
            exchange.add(self._without_change(self._common))
        if exact.elevator is not None:
            overlay = self._overlay_of(exact.elevator, known)
            self._election = Election(around.node, overlay, pace, around.send)
        self._share = Share(around.desk, exact.settings.weighting == BY_SAMPLES, now)
        self._repair = Repair(around.node, exchange)
        self._exchange = exchange
        self._next_cycle = now
        self.run(now, ())

    def _without_change(self, model: np.ndarray) -> np.ndarray:
        change = model.copy()
        change[: len(model) - self._around.layout.buffers] = 0
        return change

    def part(self, now: int) -> None:
        exchange = self._exchange
        assert exchange is not None
        exchange.assemble()
        outbox = exchange.outbox
        self._has_trained_alone = outbox.unsent is not None or outbox.uncounted > 0
        self._common = exchange.expected()
        self._offer(self._common)
        self._exchange = self._overlay = self._election = self._repair = None
        self._around.desk.awaits_step = False
        self._joins = False
        self._forget_rounds(now)

    # Events.

    def trained(self, handover: Handover, now: int) -> None:
        super().trained(handover, now)
        is_empty = not handover.change[: len(handover.change) - self._around.layout.buffers].any()
        self._share.handed_over(now, is_empty)
        calls = self._turns.handed_over(now, handover)
        if self._exchange is None:
            self._has_trained_alone |= not is_empty
        elif not is_empty or (handover.steps and self._share.weight):
            self._exchange.add(handover.change)
            if calls and not self.has_finished:
                self._call(now)
        else:
            self._waiting_since = None
        if self.has_finished:
            self._share.finish()
        # An offer may have crossed this hand-over.
        offer = self._around.desk.offer
        self._is_offered &= offer is not None and offer is self._around.desk.taken

    def _call(self, now: int) -> None:
        assert self._exchange is not None
        node = self._around.node
        others = {*self.view, *self._exchange.spans} - {node}
        self._exchange.outgoing += to_each(others, CALL, node, self.cycle, now)

    def run(self, now: int, messages: Sequence[Message]) -> None:
        begins_cycle = self._begins_cycle(now)
        if (exchange := self._exchange) is not None and self._repair is not None:
            messages = self._elect(now, begins_cycle, messages)
            if begins_cycle:
                exchange.begin_cycle(now, self.cycle)
            self._receive(exchange, now, messages)
            self._review_share(exchange, now)
            self._repair.run(now)  # finds what must be sent again
            self._send(exchange, now)
            self._end_round(exchange, now)
            self._repair.run(now)  # sets deadlines for what has just been sent
            if begins_cycle:
                self._follow_team(exchange, now)
            outgoing, exchange.outgoing = exchange.outgoing, []
            for message in outgoing:
                self._around.send(message)
        if self._may_hand_over() and now >= self._opens_at():
            self._give_turn(self._turns.step, self._turns.kept if self._exchange else 1.0)

    def _elect(
        self, now: int, begins_cycle: bool, messages: Sequence[Message]
    ) -> Sequence[Message]:
        """Run Elevator, if it elects the hubs. Returns the messages that are not for it."""
        if self._election is None or self._exchange is None:
            return messages
        kinds = self._election.node.overlay.kinds
        if begins_cycle:
            self.cycle = max(self.cycle, self.heard_cycle)
            self._exchange.is_elected = self._election.is_elected
        own = [message for message in messages if message.kind in kinds]
        self._election.run(now, self.cycle if begins_cycle else None, own)
        return [message for message in messages if message.kind not in kinds]

    def _receive(self, exchange: Exchange, now: int, messages: Sequence[Message]) -> None:
        assert self._overlay is not None and self._repair is not None
        for message in messages:
            if message.kind in (PING, PONG):
                self._repair.receive(now, message)
            elif message.kind != CALL:
                exchange.receive(now, message)
            elif self._opened_at is None:  # or it is for the round in which the peer is already
                self._turns.call()
        if exchange.has_new_roster(now):
            exchange.waits = self._durations.waits(self._overlay.roster)
            exchange.take_roster(now)
        self._end_round(exchange, now)

    def _review_share(self, exchange: Exchange, now: int) -> None:
        overlay = self._overlay
        assert overlay is not None
        owes = exchange.outbox.unsent is not None or (not exchange.awaited and exchange.is_apart)
        if overlay.claim != self._claim:
            self._claim = overlay.claim
            self._share.leader_changed(now, self._durations.hop)
        self._share.review(now, owes, Roster.of(exchange.roster).weight, self._durations.hop)
        if overlay.weight != self._share.weight:
            overlay.weight = self._share.weight
            exchange.outgoing += overlay.pulse(now)

    # A round.

    def _may_hand_over(self) -> bool:
        exchange = self._exchange
        if self.has_finished or exchange is None:
            return not self.has_finished
        return exchange.outbox.unsent is None and self._may_send(exchange)

    def _may_send(self, exchange: Exchange) -> bool:
        """On a fast link a second change may follow at the next step.

        A hub waits up to a step for the last peer, so the first one would otherwise miss a round.
        """
        if not exchange.awaited:
            return True
        step_time = self._share.step_time
        is_fast = self._durations.latency + self._durations.lag < step_time // 2
        return is_fast and exchange.outbox.uncounted < 2 and self._turns.takes_each_step(step_time)

    def _opens_at(self) -> int:
        """A peer that has nobody to average with, or nothing to add, hands over less often."""
        is_averaging = self._exchange is not None and (self._share.weight or not self._serial)
        return self._turns.opens_at if is_averaging else self._turns.opens_when_idle

    def _send(self, exchange: Exchange, now: int) -> None:
        if not exchange.spans or exchange.copy.is_outdated:
            return
        last = exchange.outbox.last
        is_due = exchange.outbox.unsent is not None and (
            self.has_finished or self._may_send(exchange)
        )
        share = self._share.of_unsealed if is_due else 0.0
        effort = self._around.effort()
        if not (share or exchange.must_repeat) or not exchange.send(now, share):
            return
        if exchange.outbox.last != last:
            self._share.sealed()
        if self._opened_at is None:
            self._opened_at = now
            self._effort = effort

    def _end_round(self, exchange: Exchange, now: int) -> None:
        exchange.settle(now)
        if exchange.arrivals >= len(exchange.spans) or now >= self._assemble_at:
            exchange.assemble()
        if exchange.arrivals and not exchange.awaited:  # of a round of others
            self._assemble_at = min(self._assemble_at, now + exchange.waits.grace)
        else:
            self._assemble_at = NEVER
        is_average = exchange.news is not None and self._take_news(exchange, now)
        has_ended = self._opened_at is not None and not (exchange.awaited or exchange.must_repeat)
        if not (self._is_offered or exchange.copy.is_outdated or self.has_finished):
            self._is_offered = True
            model = exchange.expected()
            self._offer(model)
            if has_ended:
                self._record(model, is_average)
        if has_ended and self._opened_at is not None:
            self._round_time = now - self._opened_at
            self._opened_at = None
            cost = self._around.effort() - self._effort
            self._turns.answered(now, self._around.desk.steps, cost)

    def _take_news(self, exchange: Exchange, now: int) -> bool:
        """Returns whether all of the global model has a new average."""
        exchange.news = None
        self._is_offered = False
        self._digest = ""
        self._heard_at = now
        before = self._version
        self._version = exchange.copy.version((0, self._around.layout.size))
        is_first = before == 0 and (self._joins or self._version == FIRST_VERSION)
        is_average = self._version > before and not is_first
        if is_average:
            self._count_average()
        return is_average

    def _follow_team(self, exchange: Exchange, now: int) -> None:
        """Ask for new versions, unless they come anyway."""
        if exchange.awaited or now < self._heard_at + self._period // 2:
            return
        insists = now >= self._insists_at
        if insists:
            self._insists_at = NEVER
        hubs = [hub for hub in exchange.spans if not exchange.awaited_of(hub)]
        exchange.request(now, hubs, insists)

    # The end.

    @property
    def hubs(self) -> Sequence[int]:
        spans = self._exchange.spans if self._exchange else {}
        return [hub for hub in spans if hub != self._around.node]

    @property
    def has_delivered(self) -> bool:
        exchange = self._exchange
        if exchange is None:
            return True
        is_pending = exchange.outbox.unsent is not None or exchange.outbox.uncounted > 0
        return not (is_pending or exchange.copy.is_outdated)

    @property
    def heard_at(self) -> int:
        return self._heard_at

    def conclude(self, now: int) -> str:
        if not self.has_delivered:
            return ""
        if not self._digest or self._insists_at == NEVER:
            self._insists_at = now + INSISTING + self.patience
        if not self._digest:
            model = self._common if self._exchange is None else self._exchange.copy.dealt
            self._digest = f"{zlib.crc32(model.data):08x}"
        return self._digest

    def offer_last(self) -> None:
        if self._exchange is not None and not self._exchange.copy.is_outdated:
            model = self._exchange.expected()
            self._offer(model)
            self._record(model, self.has_delivered)
