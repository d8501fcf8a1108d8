"""Averaging with hubs, in which each step of the loop counts once, with the peer's share.

The round is that of `heal-fast` (algorithms/heal_fast/exchange.py). Here the loop trains all the
time, sync_schedule.py says when it hands over, and share.py with which share. A peer without an
open round asks its hubs for new versions, so it follows the team even if its loop does nothing.

Each fragment has such a round of its own, and all follow one roster. A fragment is sent or fetched
only while few others are under way (`Layout.window`), so a slow link fills no queue.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Sequence

import numpy as np

from healmpi.algorithms.heal.settings import BY_SAMPLES
from healmpi.algorithms.heal_fast.exchange import Exchange
from healmpi.algorithms.heal_fast.hub import Waits
from healmpi.algorithms.heal_fast.probes import PeerProbes
from healmpi.messages import to_each
from healmpi.node import NEVER
from healmpi.overlay.roster.follower import Follower
from healmpi.overlay.roster.leader import DEDICATED, ELECTED, OUTDATED, UNREACHABLE, Roster
from healmpi.overlay.roster.node import Claim, RosterNode
from healmpi.peer.options import CALL
from healmpi.peer.protocol.averaging.durations import LONGEST_ROUND_TICKS, Durations
from healmpi.peer.protocol.averaging.fragment import Fragment
from healmpi.peer.protocol.averaging.hub_election import HubElection
from healmpi.peer.protocol.averaging.runner import Arrival, Runner, RunnerContext, TeamPosition
from healmpi.peer.protocol.averaging.share import Share
from healmpi.peer.protocol.averaging.sync_schedule import SyncSchedule
from healmpi.peer.protocol.membership.peer_table import Contact
from healmpi.peer.shared_state import Update
from healmpi.transport.clock import TICKS_IN_S

LONGEST_CYCLE_TICKS = TICKS_IN_S // 4
"""Peers report to the leader at least this often, however long their rounds are."""

TICKS_FOR_VALUE = 16
"""The time that a value is allowed until a link is measured: 2 Mbit/s."""

REFETCH_AFTER_TICKS = 2 * TICKS_IN_S
"""If the last models still differ after this time and `patience`, a peer fetches all of its own."""

ISOLATED_AFTER_TICKS = 4 * LONGEST_CYCLE_TICKS
"""A hub that has heard nobody for this time averages only with itself, which is no round."""

SAMPLE_STRIDE = 1024
"""Every so many values show at a glance that a change is not empty."""


class ExactRunner(Runner):
    """See Runner. It has no fragments while it is alone; the first one runs the overlay."""

    def __init__(self, around: RunnerContext, standing: TeamPosition, now: int):
        cadence = around.plan.cadence
        exact = around.plan.exact
        assert exact is not None
        super().__init__(around, standing, min(cadence.period or NEVER, LONGEST_CYCLE_TICKS), now)
        self._exact = exact
        self._window = around.layout.window
        self._share = self._new_share(now)
        self._schedule = SyncSchedule(cadence, around.layout, now, around.shared.steps)
        self._has_trained_alone = False
        self._fragments: list[Fragment] = []
        self._overlay: RosterNode | None = None
        self._election: HubElection | None = None
        self._durations = Durations()
        self._claim: Claim | None = None  # of its leader
        self._contact_at = now  # when any other peer was last heard
        self._forget_rounds()
        self.adapt(now, ())

    def _new_share(self, now: int) -> Share:
        by_samples = self._exact.settings.weighting == BY_SAMPLES
        return Share(self._around.shared, by_samples, len(self.common), now)

    def _forget_rounds(self) -> None:
        self._open: set[Fragment] = set()  # those that wait for answers
        self._effort: int | None = None  # see RunnerContext; its value when the open round began
        self._has_average = False  # whether the open round has brought one
        self._answer_time = 0  # of the last fragment
        self._insists_at = NEVER
        self._digest = ""

    @property
    def has_company(self) -> bool:
        return bool(self._fragments)

    @property
    def is_ready(self) -> bool:
        return not self._joins or (self.has_company and not self._is_outdated)

    @property
    def _is_outdated(self) -> bool:
        return any(fragment.is_outdated for fragment in self._fragments)

    @property
    def is_hub(self) -> bool:
        overlay = self._overlay
        if overlay is not None and self._exact.elevator is not None:
            return self._around.node in Roster.of(overlay.roster).hubs
        return overlay is not None and overlay.is_hub()

    @property
    def leads(self) -> bool:
        if not self.has_company or self._claim is None:
            return False
        _, leader = self._claim
        return leader == self._around.node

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
        usual = self._fragments[0].exchange.waits.patience if self._fragments else 0
        moments = (fragment.opened_at or 0 for fragment in self._open)
        open_for = self._next_cycle - min(moments, default=self._next_cycle)
        return max(usual, 2 * self._answer_time, min(open_for, LONGEST_ROUND_TICKS))

    def work(self, now: int) -> int:
        cadence = self._around.plan.cadence
        if not self._share.weight:
            return 0
        if cadence.is_fixed:  # nobody is called, so a hub waits for half a training
            return max(cadence.period, cadence.steps * self._share.step_time) // 2
        return self._share.step_time

    @property
    def lag(self) -> int:
        return max((fragment.exchange.lag for fragment in self._fragments), default=0)

    def _waits(self, roster: tuple[int, ...]) -> Waits:
        return self._durations.waits(roster, is_streamed=len(self.common) > 1)

    def adapt(self, now: int, live: Sequence[Contact]) -> None:
        round_trips = [contact.round_trip for contact in live]
        lags = [self.lag, *(contact.lag for contact in live)]
        works = self._works(now, live)
        self._durations = Durations.measured(self._hop(round_trips), works, round_trips, lags)
        if self._election is not None:
            self._election.node.set_pace(self._durations.pace)
        if self._overlay is not None:
            self._overlay.pace = self._durations.pace
            waits = self._waits(self._overlay.roster)
            for fragment in self._fragments:
                fragment.exchange.waits = waits

    @property
    def wake(self) -> int:
        moments = [self._next_cycle, *(fragment.wake for fragment in self._fragments)]
        sync_request = self._around.shared.sync_request
        is_given = (
            sync_request is not None
            and sync_request.serial == self._serial
            and sync_request.step == self._next_step
        )
        if not is_given and self._upcoming():
            moments.append(self._opens_at())
        if self._election is not None:
            moments.append(self._election.node.wake)
        return min(moments)

    # Company.

    def meet(self, known: Sequence[int], now: int) -> None:
        exact = self._exact
        pace = self._durations.pace
        duty = self._around.duty
        kind = Follower if duty == UNREACHABLE else RosterNode
        overlay = kind(self._start(known), exact.rosters.settings)
        self._overlay = overlay
        overlay.duty = duty
        overlay.pace = pace
        overlay.weight = 0
        self._fragments = [self._fragment(index, overlay, now) for index in range(len(self.common))]
        self._fragments[0].exchange.probes = self._probes()
        if exact.elevator is not None and duty != UNREACHABLE:
            electing = exact.elevator.open_overlay(self._start(known))
            self._election = HubElection(self._around.node, electing, pace, self._send)
        self._share = self._new_share(now)
        self._next_cycle = now
        self.run(now, ())

    def _fragment(self, index: int, overlay: RosterNode, now: int) -> Fragment:
        values = self.common[index]
        setup = self._setup(self._exact.settings, overlay, values, overlay.pace, index)
        exchange = Exchange(setup, is_strict=True)
        exchange.waits = self._waits(exchange.roster)
        if exchange.copy.coast is not None:
            exchange.copy.inherit(self.momentum[index])
            self.momentum[index] = exchange.copy.coast
        exchange.keeps_own = self._has_trained_alone
        if self._has_trained_alone:  # its model goes to the hubs with its next change
            trained = self._around.layout.trained_in(index)
            nothing = np.zeros(len(values), np.float32)
            nothing[trained:] = values[trained:]
            nothing.flags.writeable = False
            exchange.add(nothing)
        return Fragment(index, self._around.node, exchange, self._joins, now)

    def _probes(self) -> PeerProbes:
        """They find the time for a window, since a hub must allow for all that is under way."""
        size = self._window * self._around.layout.longest
        share = self._exact.settings.probe_share / self._window
        probes = PeerProbes(self._around.node, size, share)
        probes.patience += size * TICKS_FOR_VALUE // self._period
        return probes

    def part(self, now: int) -> None:
        for fragment in self._fragments:
            fragment.exchange.assemble()
            self.common[fragment.index] = fragment.exchange.expected()
            self._offer(self.common[fragment.index], fragment.index)
        self._has_trained_alone = any(fragment.has_undelivered for fragment in self._fragments)
        self._fragments = []
        self._overlay = None
        self._election = None
        self._around.shared.awaits_step = False
        self._joins = False
        self._forget_rounds()

    # Events.

    def trained(self, update: Update, now: int) -> None:
        super().trained(update, now)
        index = update.fragment
        trained = self._around.layout.trained_in(index)
        change = update.change(trained)
        is_empty = not (change[:trained:SAMPLE_STRIDE].any() or change[:trained].any())
        self._share.submitted(now, index, is_empty)
        calls = self._schedule.submitted(now, update)
        if self.has_finished:
            self._share.finish()
        if not self._fragments:
            self._has_trained_alone |= not is_empty
            return
        fragment = self._fragments[index]
        fragment.wake = now
        fragment.submitted_step = update.step
        fragment.position = self._schedule.position
        if not is_empty or (update.steps and self._share.weight):
            fragment.exchange.add(change)
            fragment.owes = True
            if calls and not self.has_finished:
                self._call(now, {*self.view, *self.hubs, *self._relayed}, fragment.position)
        else:
            self._waiting_since = None
        # An offer may have crossed this update.
        shared = self._around.shared
        fragment.is_offered &= shared.offers[index] is shared.taken[index]

    def _call(self, now: int, peers: Iterable[int], position: int) -> None:
        node = self._around.node
        for message in to_each({*peers} - {node}, CALL, node, self.cycle, now):
            self._around.send(message, position)

    @property
    def _relayed(self) -> set[int]:
        """Peers that only dial out get their calls through the first hub."""
        first = next(iter(self._fragments[0].exchange.spans), None)
        return {*self.callers} if first == self._around.node else set()

    def run(self, now: int, arrivals: Sequence[Arrival]) -> None:
        begins_cycle = self._begins_cycle(now)
        if self._fragments:
            arrivals = self._elect(now, begins_cycle, arrivals)
            if begins_cycle:
                self._begin_cycle(now)
            self._receive(now, arrivals)
            self._exchange(now)
            if begins_cycle:
                self._follow_team(now)
            self._post()
        self._around.shared.portion = self._portion
        if now >= self._opens_at() and (upcoming := self._upcoming()):
            self._request_sync(self._next_step, upcoming)

    def _elect(
        self, now: int, begins_cycle: bool, arrivals: Sequence[Arrival]
    ) -> Sequence[Arrival]:
        """Run Elevator, if it elects the hubs. Returns the messages that are not for it."""
        if self._exact.elevator is None:
            return arrivals
        kinds = self._exact.elevator.kinds
        if begins_cycle:
            self.cycle = max(self.cycle, self.heard_cycle)
        if self._election is not None:
            own = [message for _, message in arrivals if message.kind in kinds]
            self._election.run(now, self.cycle if begins_cycle else None, own)
        return [(position, message) for position, message in arrivals if message.kind not in kinds]

    def _begin_cycle(self, now: int) -> None:
        for fragment in self._fragments:
            fragment.exchange.note_cycle(now, self.cycle)
        standing = min(fragment.exchange.copy.standing for fragment in self._fragments)
        is_elected = self._election.is_elected if self._election else self._exact.all_are_hubs
        is_elected |= self._election is not None and self._around.duty == DEDICATED
        first = self._fragments[0]
        first.exchange.report(now, ELECTED if is_elected and standing != OUTDATED else standing)
        first.wake = now

    def _receive(self, now: int, arrivals: Sequence[Arrival]) -> None:
        count = len(self._fragments)
        for position, message in arrivals:
            self._contact_at = now
            self._schedule.hear(position)
            if message.kind != CALL:
                self._fragments[position % count].receive(now, message, position)
                continue
            self._call(now, self._relayed - {message.source}, position)
            if self._schedule.is_new(position, is_open=bool(self._open)):
                self._schedule.call()

    def _exchange(self, now: int) -> None:
        """Do what is due in all fragments."""
        self._take_roster(now)
        for fragment in self._due(now):
            self._settle(fragment, now)
            fragment.review(now)  # finds what must be sent again
        self._take_roster(now)  # in place of those that have just been fetched
        self._review_share(now)
        for fragment in self._fragments:
            has_sent = self._send_fragment(fragment, now)
            fragment.hurry(now, self._schedule.passed)
            if has_sent or fragment.wake <= now or fragment.is_answered:
                self._settle(fragment, now)
                fragment.review(now)  # sets deadlines for what has just been sent
        self._fragments[0].review(now)  # the overlay may have a new deadline
        self._end_round(now)

    def _due(self, now: int) -> list[Fragment]:
        return [fragment for fragment in self._fragments if fragment.wake <= now]

    def _take_roster(self, now: int) -> None:
        """A fragment that is outdated fetches its values as soon as it knows the hubs."""
        assert self._overlay is not None
        self._fragments[0].exchange.has_new_roster(now)
        roster = self._overlay.roster
        behind = [fragment for fragment in self._fragments if fragment.exchange.roster != roster]
        if not behind:
            return
        waits = self._waits(roster)
        fetching = [fragment for fragment in self._fragments if fragment.is_outdated]
        waiting = fetching[self._window :]
        for fragment in behind:
            if fragment not in waiting:
                fragment.exchange.waits = waits
                fragment.take_roster(now)

    def _review_share(self, now: int) -> None:
        overlay = self._overlay
        assert overlay is not None
        owes = any(fragment.owes for fragment in self._fragments)
        if overlay.claim != self._claim:
            self._claim = overlay.claim
            self._share.leader_changed(now, self._durations.hop)
        self._share.review(now, owes, Roster.of(overlay.roster).weight, self._durations.hop)
        if overlay.weight != self._share.weight:
            overlay.weight = self._share.weight
            self._fragments[0].exchange.outgoing += overlay.pulse(now)

    def _post(self) -> None:
        for fragment in self._fragments:
            outgoing = fragment.exchange.outgoing
            fragment.exchange.outgoing = []
            for message in outgoing:
                self._around.send(message, fragment.position)

    # The loop's turns.

    @property
    def _portion(self) -> int:
        return self._schedule.portion(self._share.step_time, self._answer_time)

    def _upcoming(self) -> tuple[int, ...]:
        """The fragments that the loop may hand over next."""
        if self.has_finished:
            return ()
        wanted = self._schedule.upcoming(self._portion)
        if not self._fragments:
            return tuple(wanted)
        if not (self._schedule.is_under_way or all(map(self._may_send, self._open))):
            return ()
        held = self._open | {fragment for fragment in self._fragments if fragment.has_unsent}
        upcoming = []
        for fragment in self._fragments[wanted.start : wanted.stop]:
            held.add(fragment)
            if len(held) > self._window or fragment.has_unsent or not self._may_send(fragment):
                break
            upcoming.append(fragment.index)
        return tuple(upcoming)

    def _opens_at(self) -> int:
        """A peer that has nobody to average with, or nothing to add, hands over less often."""
        if self._schedule.is_under_way:
            return 0
        is_averaging = self._fragments and (self._share.weight or not self._serial)
        return self._schedule.opens_at if is_averaging else self._schedule.opens_when_idle

    @property
    def _next_step(self) -> int:
        return 0 if self._schedule.is_under_way else self._schedule.step

    # A round.

    def _may_send(self, fragment: Fragment) -> bool:
        """On a fast link a second change may follow at the next step.

        A hub waits up to a step for the last peer, so the first one would otherwise miss a round.
        """
        exchange = fragment.exchange
        if not exchange.awaited:
            return True
        step_time = self._share.step_time
        is_fast = self._durations.latency + self._durations.lag < step_time // 2
        return (
            is_fast and exchange.outbox.uncounted < 2 and self._schedule.takes_each_step(step_time)
        )

    def _send_fragment(self, fragment: Fragment, now: int) -> bool:
        """Returns whether it has sent anything."""
        exchange = fragment.exchange
        if not (fragment.has_unsent or exchange.must_repeat):
            return False
        has_room = fragment in self._open or len(self._open) < self._window
        if not (has_room and exchange.spans) or fragment.is_outdated:
            return False
        last = exchange.outbox.last
        is_due = fragment.has_unsent and (self.has_finished or self._may_send(fragment))
        share = self._share.of_unsealed(fragment.index) if is_due else 0.0
        effort = self._around.effort()
        if not (share or exchange.must_repeat) or not exchange.send(now, share):
            return False
        if exchange.outbox.last != last:
            self._share.sealed(fragment.index)
        if fragment not in self._open:
            self._open.add(fragment)
            fragment.opened_at = now
        if self._effort is None:
            self._effort = effort
            self._has_average = False
        return True

    def _settle(self, fragment: Fragment, now: int) -> None:
        fragment.settle(now)
        index = fragment.index
        self.common[index] = fragment.common
        if not (fragment.is_offered or fragment.is_outdated or self.has_finished):
            fragment.is_offered = True
            self._offer(fragment.exchange.expected(), index)
        if fragment.is_answered:
            self._answer_time = now - (fragment.opened_at or 0)
            self._schedule.note_lateness(self._around.shared.steps - fragment.submitted_step)
            self._open.remove(fragment)
            fragment.opened_at = None
            if self._window < len(self._fragments):
                fragment.exchange.outbox.pack_counted()
            if not self.has_finished:
                self._compare(self._around.shared.offers[index].model, index)

    def _end_round(self, now: int) -> None:
        if all(fragment.has_average for fragment in self._fragments):
            if now < self._contact_at + ISOLATED_AFTER_TICKS + 2 * self._durations.hop:
                self._count_average(now)
                self._has_average = True
            for fragment in self._fragments:
                fragment.has_average = False
        if self._effort is None or self._open or self._schedule.is_under_way:
            return
        self._schedule.answered(
            now, self._around.shared.steps, self._around.effort() - self._effort
        )
        self._effort = None
        if not self.has_finished:
            self._record(self._has_average)

    def _follow_team(self, now: int) -> None:
        """Ask for new versions. While a loop trains, many fragments get theirs in their turns."""
        if now >= self._insists_at:
            self._insists_at = NEVER
            for fragment in self._fragments:
                fragment.insists = True
        takes_turns = len(self._fragments) > 1 and self._share.weight and not self.has_finished
        silent = [
            fragment
            for fragment in self._fragments
            if fragment.exchange.spans
            and not fragment.exchange.awaited
            and now >= fragment.heard_at + self._period // 2
            and (fragment.is_outdated or not takes_turns)
        ]
        room = self._window - sum(fragment.is_busy for fragment in self._fragments)
        for fragment in sorted(silent, key=lambda fragment: fragment.asked_at):
            if fragment.is_busy or room > 0:
                if not fragment.is_busy:
                    room -= 1
                fragment.follow(now)

    # The end.

    @property
    def hubs(self) -> Sequence[int]:
        spans = self._fragments[0].exchange.spans if self._fragments else {}
        return [hub for hub in spans if hub != self._around.node]

    @property
    def has_delivered(self) -> bool:
        is_pending = any(fragment.has_undelivered for fragment in self._fragments)
        return not (is_pending or self._is_outdated)

    @property
    def heard_at(self) -> int:
        return max((fragment.heard_at for fragment in self._fragments), default=0)

    @property
    def versions(self) -> list[int]:
        return [
            fragment.exchange.copy.version(span)
            for fragment in self._fragments
            for span in fragment.exchange.spans.values()
        ]

    def conclude(self, now: int) -> str:
        if not self.has_delivered:
            return ""
        digests = [fragment.digest for fragment in self._fragments]
        digests = digests or [zlib.crc32(values.data) for values in self.common]
        digest = f"{zlib.crc32(repr(digests).encode()):08x}"
        if digest != self._digest or self._insists_at == NEVER:
            passing = self.patience * len(self.common) // self._window
            self._insists_at = now + REFETCH_AFTER_TICKS + passing
        self._digest = digest
        return digest

    def last_values(self) -> list[np.ndarray]:
        return [fragment.exchange.expected() for fragment in self._fragments] or [*self.common]

    def offer_last(self) -> None:
        current = [fragment for fragment in self._fragments if not fragment.is_outdated]
        for fragment in current:
            values = fragment.exchange.expected()
            self._offer(values, fragment.index)
            self._compare(values, fragment.index)
        if current:
            self._record(self.has_delivered)
