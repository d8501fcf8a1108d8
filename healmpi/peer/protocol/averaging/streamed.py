"""Connects a peer's loop to the streamed round, in which each step counts once, with its share.

peer/round has the round. runner_fragment.py has the states of a fragment, sync_schedule.py says when
the loop submits it, and share.py with which share.
"""

import zlib
from collections.abc import Sequence

import numpy as np

from healmpi.algorithms.averaging import Counts
from healmpi.algorithms.codecs.changes import BFLOAT16, packed_bytes, widened
from healmpi.algorithms.heal.settings import BY_SAMPLES
from healmpi.config.waits import TICKS_IN_MS, given_slack
from healmpi.messages import Message
from healmpi.node import NEVER
from healmpi.peer.failure_times import SUSPICION_TICKS
from healmpi.peer.options import Plan
from healmpi.peer.protocol.averaging.batches import batches_of
from healmpi.peer.protocol.averaging.hub_election import HubElection, pace_for
from healmpi.peer.protocol.averaging.link_alerts import LinkAlerts
from healmpi.peer.protocol.averaging.runner import (
    Arrival,
    Delivery,
    Runner,
    RunnerContext,
    TeamPosition,
)
from healmpi.peer.protocol.averaging.runner_fragment import Event, RunnerFragment, State
from healmpi.peer.protocol.averaging.share import Share
from healmpi.peer.protocol.averaging.step_tuning import StepTuning
from healmpi.peer.protocol.averaging.sync_schedule import SyncSchedule
from healmpi.peer.protocol.layout import Layout
from healmpi.peer.protocol.membership.peer_table import Contact
from healmpi.peer.protocol.snapshot import Snapshot
from healmpi.peer.round import events
from healmpi.peer.round import messages as round_messages
from healmpi.peer.round.fragment import NO_MOMENTUM, Fragment, Rules
from healmpi.peer.round.heads import NO_HEAD, Head
from healmpi.peer.round.leadership import pause_after
from healmpi.peer.round.newcomer import Newcomer
from healmpi.peer.round.node import RoundNode
from healmpi.peer.round.outbox import Steps
from healmpi.peer.round.planning import SLOW_STEP_FACTOR, Planner
from healmpi.peer.round.views import Profile
from healmpi.peer.shared_state import Freshness, Reset, SyncRequest, Update
from healmpi.transport.clock import TICKS_IN_S

CYCLE_TICKS = TICKS_IN_S // 4

LONGEST_ROUND_TICKS = 600 * TICKS_IN_S
"""A change that is still under way lengthens the waits of its member, up to this time."""

AUTHOR_BITS = 44

SPARE_BYTES = 2**24
"""However small a model is, its recent moves may take so much memory, and so may its changes."""

LEAST_TRAINING_MS = 1
"""With these milliseconds, an empty change counts as a step and takes its turn."""

COSTLY_WAIT_STEPS = 0.25
"""A loop does not try to wait if its link and the slowest awaited peer would take so long."""


class StreamedRunner(Runner):
    """See Runner. node: the peer in the round; while it is alone, it is its own hub."""

    def __init__(self, context: RunnerContext, position: TeamPosition, now: int):
        assert context.plan.streamed is not None
        super().__init__(context, position, CYCLE_TICKS, now)
        self._streamed = context.plan.streamed
        self._shared = context.shared
        self._indices = range(len(self.common))
        profile = Profile(
            id=context.node,
            author=context.random_bits(AUTHOR_BITS),
            joined=position.cycle,
            dials_out=context.dials_out,
            is_dedicated=context.is_dedicated,
            is_current=not self._joins,
            waits=context.shared.waits,
        )
        fragments = position.pulled or _fragments(context, self.common, self.momentum)
        self.node = RoundNode(profile, fragments, _planner(context.plan, context.layout), now)
        by_samples = self._streamed.settings.weighting == BY_SAMPLES
        self._share = Share(
            context.shared, by_samples, len(self.common), now, is_late=self.round > 0
        )
        self._schedule = SyncSchedule(
            context.plan.cadence, len(self.common), now, context.shared.steps
        )
        self._tuning = StepTuning(context, position)
        self._alerts = LinkAlerts(context, now)
        self._election: HubElection | None = None
        self._neighbours: Sequence[int] = ()
        self._hop_ticks = self._hop([])
        self._is_closing = False
        self._next_turn = NEVER
        self.heard_at = now
        self._cpu_ticks = context.cpu_ticks()
        self._left_out: set[int] = set()  # the members whose steps were, in this tick
        self._digests: dict[int, int] = {}  # by the id of a head
        self._records = [RunnerFragment() for _ in self._indices]

    @property
    def has_company(self) -> bool:
        return bool(self._neighbours)

    @property
    def is_ready(self) -> bool:
        return self.node.is_current

    @property
    def is_hub(self) -> bool:
        return not self.node.is_alone and self._context.node in self.node.view.hubs

    @property
    def leads(self) -> bool:
        return not self.node.is_alone and self.node.view.leader == self._context.node

    @property
    def view(self) -> Sequence[int]:
        return self._election.node.view if self._election else self._neighbours

    @property
    def model(self) -> list[np.ndarray]:
        pairs = zip(self._records, self.common, strict=True)
        return [values if record.kept is None else record.kept for record, values in pairs]

    def expect_newcomer(self, now: int) -> None:
        if self.node.is_absent:
            self.node.end_absence()
            self.run(now, ())

    def has_member(self, member: int) -> bool:
        return member in self.node.view.authors

    def serve(self, newcomer: int, messages: Sequence[round_messages.Message]) -> None:
        for message in messages:
            self.node.serve(newcomer, message)

    @property
    def head_ids(self) -> list[int]:
        return [self.node.head_of(index).id for index in self._indices]

    def set_view(self, view: Sequence[int]) -> None:
        self._neighbours = view or self._neighbours
        if self._election is not None:
            self._election.node.overlay.set_view(view)

    # Durations.

    @property
    def patience(self) -> int:
        opened = [record.opened_at for record in self._records if record.state is State.OPEN]
        oldest = min(opened, default=self._next_cycle)
        longest = max(self._next_cycle - oldest, 2 * self.node.link_speed.lag)
        return self._hop_ticks + min(longest, LONGEST_ROUND_TICKS)

    def work(self, now: int) -> int:
        return self._share.step_time if self._share.weight else 0

    def adapt(self, now: int, live: Sequence[Contact]) -> None:
        round_trips = {contact.id: contact.round_trip for contact in live if contact.round_trip}
        self._hop_ticks = self._hop([*round_trips.values()])
        self.node.note_round_trips(round_trips)
        if self._election is not None:
            self._election.node.set_pace(pace_for(self._hop_ticks))

    @property
    def wake(self) -> int:
        election = self._election.node.wake if self._election else NEVER
        return min(self._next_cycle, self._next_turn, self.node.wake, election)

    # Company.

    def set_live(self, live: Sequence[Contact], now: int) -> None:
        super().set_live(live, now)
        self.node.set_live([contact.id for contact in live], now)
        self._next_turn = now

    def meet(self, known: Sequence[int], now: int) -> None:
        self._neighbours = known[: self._context.plan.config.chosen.topology.view_size]
        if self._streamed.elevator is not None and not self._context.dials_out:
            overlay = self._streamed.elevator.open_overlay(self._start(known))
            pace = pace_for(self._hop_ticks)
            self._election = HubElection(self._context.node, overlay, pace, self._context.send)

    def part(self, now: int) -> None:
        self._neighbours = ()
        self._election = None
        self.node.give_up_on_others(now)
        self.run(now, ())

    # From the loop.

    @property
    def takes_bfloat16(self) -> bool:
        return not (self.node.is_alone or self._context.event_log)

    def trained(self, update: Update, now: int) -> None:
        super().trained(update, now)
        index = update.fragment
        record = self._records[index]
        is_empty = update.is_empty(self._context.layout.trained_in(index))
        self._is_closing |= update.is_last
        self._share.submitted(now, index, is_empty)
        self._schedule.submitted(now, update)
        self._tuning.note(update, self.common)
        record.is_called = False
        if self.has_finished:
            self._share.finish()
        if index == 0:
            self._note_cost()
        self._withdraw_offer(update)
        match self.node.take_steps(index, self._steps_in(update, is_empty), now):
            case [events.TrainedAlone()]:
                self.common[index], _ = self.node.vectors_of(index)
                self._share.sealed(index)
                self._log_alone(index, update.values)
            case [events.Queued(are_kept=are_kept)]:
                self._note_queued(update, are_kept, now)
            case _:
                self._waiting_since = None
        if update.is_awaited:
            record.advance(Event.OUTDATED)

    def _steps_in(self, update: Update, is_empty: bool) -> Steps:
        training_ms = update.steps * max(1, self._share.step_time // TICKS_IN_MS)
        if is_empty and not self._share.weight:  # a loop that only evaluates has no part in a merge
            training_ms = LEAST_TRAINING_MS if update.is_awaited else 0
        # Before it has a weight, a loop may wait for another fragment while hubs wait for this one.
        takes_part = bool(self._share.weight) or update.is_awaited
        is_expected = takes_part and bool(update.steps or update.is_last)
        return Steps(
            values=update.values,
            base=update.base,
            training_ms=training_ms,
            is_last=update.is_last,
            steps=update.steps,
            norm=update.norm,
            is_empty=is_empty,
            is_needed=is_expected or not is_empty,
            begin_at_head=self._records[update.fragment].state is State.OFFERED,
        )

    def _note_queued(self, update: Update, is_kept: bool, now: int) -> None:
        record = self._records[update.fragment]
        if record.state is not State.OPEN:
            record.opened_at = now
            record.open_steps = update.steps
        record.advance(Event.QUEUED)
        if is_kept:
            record.kept = update.values
        if self.node.is_absent:
            self._log_alone(update.fragment, update.values)

    def _withdraw_offer(self, update: Update) -> None:
        """An update outdates its fragment's offer, which would keep an old head in memory."""
        shared = self._shared
        index = update.fragment
        if shared.offers[index] is not shared.taken[index]:  # the loop has not seen that offer
            self._records[index].advance(Event.OUTDATED)
        outdated = shared.offers[index]._replace(model=update.values)
        shared.offers[index] = outdated
        shared.taken[index] = outdated

    def _log_alone(self, index: int, values: np.ndarray) -> None:
        self._compare(values, index)
        if index == self._indices[-1]:
            self._record(is_average=False)

    def _note_cost(self) -> None:
        before = self._cpu_ticks
        self._cpu_ticks = self._context.cpu_ticks()
        if not self.node.is_alone and self._schedule.interval:
            self._schedule.note_cost(self._cpu_ticks - before)

    # Each tick.

    def run(self, now: int, arrivals: Sequence[Arrival]) -> None:
        self._elect(now, [arrival for arrival in arrivals if isinstance(arrival, Message)])
        for arrival in arrivals:
            if isinstance(arrival, Delivery):
                for message in arrival.messages:
                    self._handle(self.node.receive(arrival.sender, message, now), now)
        self._review_profile(now)
        self._tuning.follow(self.node, self._schedule, self.round)
        self._seal(now)
        while self._shared.gradients:
            self.node.send_gradient(*self._shared.gradients.popitem())
        self._handle(self.node.run(now), now)
        while self._seal(now):  # as a hub, it may answer its own changes and so make room for more
            self._handle(self.node.run(now), now)
        self._follow_heads(now)
        if self._left_out:
            self._follow_outliers(now)
        if self._shared.waits or self._shared.is_waiting:  # it goes on once it has the offers
            self._request_turn(now)
            self._make_offers()
        else:
            self._make_offers()
            self._request_turn(now)

    def _handle(self, happened: Sequence[events.Event], now: int) -> None:
        outgoing = []
        for event in happened:
            match event:
                case events.Outgoing():
                    outgoing.append(event)
                case events.NewHead(index, is_average):
                    self._records[index].has_new_head = True
                    self._records[index].is_averaged |= is_average
                case events.Called(index):
                    self._records[index].is_called = True
                case events.GradientWanted() | events.Corrected():
                    self._tuning.note_hub(event)
                case events.LeftOut(member):
                    self._left_out.add(member)
                case events.Cut() | events.RoundingKept():
                    self._alerts.warn_of(event, now)
        for receiver, batch in batches_of(outgoing, self._context.layout.scale):
            self._context.send_batch(receiver, batch)

    def _elect(self, now: int, arrived: Sequence[Message]) -> None:
        """Count the cycles, and run Elevator if it elects the hubs."""
        begins_cycle = self._begins_cycle(now)
        if begins_cycle:
            self.cycle = max(self.cycle, self.heard_cycle)
            self._shared.freshness = self._freshness(now)
            self._alerts.review(self.node, now)
        if self._election is not None:
            self._election.run(now, self.cycle if begins_cycle else None, arrived)

    def _review_profile(self, now: int) -> None:
        node = self.node
        share = self._share
        is_flushing = self._shared.flushed is not None and not self._shared.flushed.is_set()
        is_leaving = self._is_closing or self.has_finished or is_flushing
        owes = any(map(node.owes, self._indices))
        share.review(now, owes, node.view.total_weight, self._hop_ticks + pause_after(node.view))
        self._shared.share = 1.0 if node.is_alone else share.current
        speed = node.link_speed._replace(step_time=share.step_time, period=self._schedule.period)
        profile = node.profile._replace(
            is_elected=self._election.is_elected if self._election else self._streamed.all_are_hubs,
            is_current=node.is_current,
            weight=share.weight,
            is_stepping=share.is_stepping(now) or (self._shared.waits and owes),
            is_leaving=is_leaving,
            speed=speed,
        )
        node.set_profile(self._tuning.completed(profile), now)

    def _seal(self, now: int) -> bool:
        """Returns whether any change has left."""
        sealed = self.node.seal(self._share_of, now)
        for index, is_probe in sealed:
            if not is_probe:
                self._share.sealed(index)
        return bool(sealed)

    def _share_of(self, index: int) -> float:
        return 1.0 if self.node.is_alone else self._share.of_unsealed(index)

    def _follow_heads(self, now: int) -> None:
        for index, record in enumerate(self._records):
            if record.has_new_head:
                self._follow_head(index, now)
        if all(record.is_averaged for record in self._records):
            for record in self._records:
                record.is_averaged = False
            self._count_average(now)
            if not self.has_finished:
                self._record(is_average=True)

    def _follow_head(self, index: int, now: int) -> None:
        record = self._records[index]
        record.has_new_head = False
        self.common[index], momentum = self.node.vectors_of(index)
        if self.momentum:
            self.momentum[index] = momentum
        self.heard_at = now
        if record.state is not State.OPEN:
            record.advance(Event.OUTDATED)
            self._schedule.missed(index, now)
        elif not self.node.owes(index):
            record.advance(Event.ANSWERED)
            record.kept = None
            shared = self._shared
            self._schedule.answered(index, now, shared.steps, record.open_steps, shared.is_waiting)
            if not self.has_finished:
                self._compare(self.common[index], index)

    def _follow_outliers(self, now: int) -> None:
        """Warn of the members whose steps are left out. If this is one, reset its loop."""
        if self._context.node in self._left_out and not self._is_closing:
            self._shared.reset = Reset(self._epoch, tuple(self.common))
        self._warn_of_outliers(self._left_out, now)
        self._left_out.clear()

    def _freshness(self, now: int) -> Freshness:
        if self.node.is_alone or not (self._share.weight and self._schedule.interval):
            return Freshness()
        pace = self.node.view.pace
        age = 0.0 if self._shared.waits else self._schedule.age
        interval = self._schedule.interval
        waits = [
            self._schedule.steps_since_submission(index, self._shared.steps)
            for index, record in enumerate(self._records)
            if record.state is State.OPEN and now >= record.opened_at + SUSPICION_TICKS
        ]
        if (worst := max(waits, default=0)) > interval + age:
            return Freshness(worst, age, pace.codec, "link")
        return Freshness(interval, age, pace.codec, self._limit())

    def _limit(self) -> str:
        view = self.node.view
        if self._context.node in view.slow:
            return "link"
        if view.pace.limit:
            return view.pace.limit
        if self.node.window < len(self.common):
            return "link"
        awaited = [other.speed.step_time for other in view.members if other.id in view.awaited]
        return (
            "peers" if max(awaited, default=0) > SLOW_STEP_FACTOR**2 * self._share.step_time else ""
        )

    # To the loop.

    def _make_offers(self) -> None:
        """Offer the heads that contain all updates. The loop has those that they lack."""
        due = [index for index, record in enumerate(self._records) if record.state is State.DUE]
        for index in due:
            self._records[index].advance(Event.OFFERED)
            self._offer(self.common[index], index)
        if due:
            self._shared.has_offered.set()
        if self._shared.waits and self.node.is_absent:
            self._release_loop()

    def _release_loop(self) -> None:
        """No average will come soon, so a loop that waits for one gets its own values back."""
        for index, offer in enumerate(self._shared.offers):
            if offer.serial != self._serials[index]:
                is_bfloat16 = offer.model.dtype == BFLOAT16
                self._offer(widened(offer.model) if is_bfloat16 else offer.model, index)
                self._shared.has_offered.set()

    def _request_turn(self, now: int) -> None:
        node = self.node
        shared = self._shared
        self._next_turn = NEVER
        window = node.window
        shared.portion = window
        if self.has_finished or (self._is_closing and node.has_unsent_steps):
            return
        is_idle = node.is_alone or bool(self._serial and not self._share.weight)
        pause = None if is_idle else node.view.pace.pause
        order = self._schedule.in_order(node.by_turn(), is_idle)
        waits = shared.waits and not is_idle
        called = [index for index, record in enumerate(self._records) if record.is_called]
        if waits:
            turn = self._schedule.turn(order, called, 0, now, shared.steps)
            turn = turn._replace(fragments=tuple(order))
        else:
            free = [index for index in order if node.is_absent or not node.owes(index)]
            room = max(0, window - (len(order) - len(free)))
            turn = self._schedule.turn(free[:room], called, pause, now, shared.steps)
        self._next_turn = turn.wake
        is_whole = len(turn.fragments) == len(order) and not is_idle
        step_time = self._share.step_time if is_whole and self._may_wait() else 0
        shared.sync_request = SyncRequest(
            self._epoch, self._serial, turn.step, turn.fragments, waits, step_time
        )

    def _may_wait(self) -> bool:
        """Whether the loop's next average should come soon, and have the steps of other peers."""
        view = self.node.view
        if not (self._shared.chooses_wait and self._share.current) or view.pace.limit:
            return False
        if self._context.node not in view.awaited or len(view.awaited) < 2:
            return False
        link = self.node.link_speed
        model_bytes = len(self.common) * packed_bytes(view.pace.codec, self._context.layout.longest)
        transfer = TICKS_IN_S * model_bytes / link.rate if link.rate else 0
        slowest = max(other.speed.step_time for other in view.members if other.id in view.awaited)
        step_time = self._share.step_time
        wait = link.round_trip + transfer + max(0, slowest - step_time)
        return wait < COSTLY_WAIT_STEPS * step_time

    # The end.

    @property
    def hubs(self) -> Sequence[int]:
        return [hub for hub in self.node.view.hubs if hub != self._context.node]

    @property
    def clients(self) -> Sequence[int]:
        view = self.node.view
        members = view.members if self.is_hub else ()
        return [member.id for member in members if member.id not in view.hubs]

    @property
    def has_delivered(self) -> bool:
        return all(map(self.node.has_delivered, self._indices))

    @property
    def is_catching_up(self) -> bool:
        return any(member.is_behind for member in self.node.view.members)

    @property
    def is_rounded(self) -> bool:
        return self.node.is_rounded

    @property
    def versions(self) -> list[int]:
        return [self.node.head_of(index).number for index in self._indices]

    def conclude(self, now: int) -> str:
        if not self.has_delivered or self.node.has_strangers or self.is_rounded:
            return ""
        known = self._digests
        self._digests = {
            head_id: known.get(head_id) or zlib.crc32(values.data)
            for head_id, values in zip(self.head_ids, self.common, strict=True)
        }
        return f"{zlib.crc32(repr(self._digests).encode()):08x}"

    def last_values(self) -> list[np.ndarray]:
        return [*map(self.node.expected_values, self._indices)]

    def offer_last(self) -> None:
        for index, record in enumerate(self._records):
            if self.has_company or record.state is not State.OFFERED:
                self._offer(self.node.expected_values(index), index)
            self._compare(self._shared.offers[index].model, index)
        self._record(self.has_delivered and not self.node.is_alone)


def newcomer_for(context: RunnerContext, start: Snapshot | None) -> Newcomer:
    """One that pulls a team's model. start: its own state, from which the way may be shorter."""
    layout = context.layout
    saved_ids: Sequence[int | None] = [None] * len(layout.fragments)
    if start is None:
        values = [np.zeros(stop - begin, np.float32) for begin, stop in layout.fragments]
        fragments = _fragments(
            context, values, values if context.plan.has_momentum else (), NO_HEAD
        )
    else:
        fragments = _fragments(context, start.fragments, start.momentum, NO_HEAD)
        has_ids = len(start.head_ids) == len(fragments)
        saved_ids = start.head_ids if has_ids else [NO_HEAD.id] * len(fragments)
    return Newcomer(fragments, saved_ids, layout.scale)


def _fragments(
    context: RunnerContext,
    values: Sequence[np.ndarray],
    momentum: Sequence[np.ndarray],
    head: Head | None = None,
) -> list[Fragment]:
    assert context.plan.streamed is not None
    layout = context.layout
    rules = Rules(
        average=context.plan.config.chosen.average.at(context.node, Counts()),
        outer=context.plan.streamed.settings,
        random_bits=context.random_bits,
        spare_bytes=int(SPARE_BYTES / layout.scale / len(values)),
    )
    momentum = momentum or [NO_MOMENTUM] * len(values)
    return [
        Fragment(
            index, values[index], momentum[index], layout.trained_in(index), rules, head, precise
        )
        for index, precise in enumerate(layout.precise_places())
    ]


def _planner(plan: Plan, layout: Layout) -> Planner:
    assert plan.streamed is not None
    hubs = plan.streamed.hubs
    return Planner(
        fragments=len(layout.fragments),
        fragment_values=layout.longest,
        most_bytes=layout.window_bytes,
        codec=plan.streamed.codec,
        steps=plan.cadence.steps,
        period=plan.cadence.period,
        is_fixed=plan.cadence.is_fixed,
        slack=given_slack(plan.config.clock),
        most_hubs=hubs.most_hubs,
        hub_share=hubs.hub_share,
        by_capacity=hubs.by_capacity,
        scale=layout.scale,
    )
