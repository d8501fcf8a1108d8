"""A trial: the numbered round of a Peer as a rule of the benchmark, in one process and simulated time.

Messages travel by reference, and take the link for as many bytes as a Peer would send. Each lane keeps
its order, as a TCP connection does. Keeping connections alive costs nothing.
"""

from __future__ import annotations

import math
import os
from dataclasses import dataclass
from types import SimpleNamespace
from typing import ClassVar

import numpy as np

from healmpi.algorithms.codecs.changes import CODECS
from healmpi.algorithms.numbered_round import client, hub, leadership, planning, views
from healmpi.algorithms.numbered_round import messages as round_messages
from healmpi.algorithms.numbered_round.fragment import NO_MOMENTUM, Fragment, Rules
from healmpi.algorithms.numbered_round.node import Node
from healmpi.algorithms.numbered_round.outbox import Steps
from healmpi.algorithms.numbered_round.planning import Planner
from healmpi.algorithms.numbered_round.views import Profile, Speed
from healmpi.messages import Message, kind
from healmpi.network.links import Links
from healmpi.node import NEVER, SLICES, TICKS_IN_S, Overlay, Rule, Train
from healmpi.overlay.roster.topology import Rosters
from healmpi.overlay.topology import first_view
from healmpi.peer.options import Cadence
from healmpi.peer.protocol.averaging import batches
from healmpi.peer.protocol.averaging.share import Share
from healmpi.peer.protocol.averaging.sync_schedule import SyncSchedule
from healmpi.peer.protocol.layout import Layout
from healmpi.settings import Section, option

CONTROL = kind("trial_control")
DATA = kind("trial_data", carries_model=True)
LAST_ACTIVE: dict[int, int] = {}
REVIEW_TICKS = TICKS_IN_S // 4
BYTES = {"entry": 36, "member": 90}
COSTS: dict[int, float] = {}
DEBUG = os.environ.get("TRIAL_DEBUG")


def keep_order(name, tick_of, with_tick):
    original = getattr(Links, name)

    def ordered(self, tick, message):
        result = original(self, tick, message)
        last = vars(self).setdefault(f"_last_{name}", {})
        last[message[:3]] = due = max(tick_of(result), last.get(message[:3], 0))
        return with_tick(result, due)

    if not hasattr(original, "keeps_order"):
        ordered.keeps_order = True
        setattr(Links, name, ordered)


keep_order("send", lambda result: result[0], lambda result, due: (due, result[1]))
keep_order("receive", lambda result: result, lambda result, due: due)


class Parcel:
    def __init__(self, batch, scale):
        self.batch = batch
        self.words = math.ceil(sum(size_of(one, scale) for one in batch) / scale / 4)

    def __len__(self):
        return self.words


def size_of(message, scale):
    """The bytes of `encoding.encode`, with arrays as large as those of the simulated model."""
    match message:
        case round_messages.Change():
            return 100 + scale * len(message.payload)
        case round_messages.Move():
            return 70 + BYTES['entry'] * len(message.entries) + scale * len(message.payload)
        case round_messages.State():
            arrays = len(message.values) + len(message.momentum)
            return 38 * len(message.head.marks) + scale * arrays
        case round_messages.Pull():
            return 38 * len(message.head.marks)
        case round_messages.Poll():
            return 40 + 24 * len(message.positions)
        case round_messages.PollReply():
            return 20 + 24 * len(message.receipts)
        case views.View():
            return int(BYTES['member'] * len(message.members))
        case round_messages.Handover():
            return BYTES['member'] * len(message.view.members)
    return 100


class Neighbours(Overlay):
    def __init__(self, start, settings):
        self.node = start.node
        self.dials_out = start.node in start.unreachable
        known = sorted({*start.known} - start.unreachable)
        self.view = tuple(first_view(start._replace(known=known), settings.view_size))
        self.settings = settings
        self.named = ()

    def hubs(self):
        return self.named

    def is_hub(self):
        return self.node in self.named


class Connections(Rosters):
    kinds = ()

    def overlay(self, start):
        return Neighbours(start, self.settings)


@dataclass(frozen=True, slots=True)
class TrialSettings(Section):
    """Options of the trial."""

    title: ClassVar[str] = "rule"
    precision: str = option("auto", "The codec.", choices=("auto", *CODECS))
    every: int = option(1, "The least steps between rounds.", low=1)
    mu: float = option(0.0, "Nesterov's outer momentum.", low=0.0)
    megabytes: float = option(10.0, "network.model_mb", low=0.0)
    silence_s: float = option(3.0, "When a member counts as lost.", low=0.0)
    fragments: int = option(0, "Their number; 0: as in a Peer.", low=0)
    steady: bool = option(False, "Whether hubs keep their fragments when another one is lost.")
    trains_back: bool = option(False, "Whether a restarted node trains while it catches up.")
    rare_views: bool = option(False, "Whether a leader waits until its last view has been sent.")
    compact: bool = option(False, "Whether a member takes a byte in a view, and a bit in a move.")
    return_steps: float = option(0.6, "planning.RETURN_STEPS", low=0.0)


_USUAL_PLACES = planning._in_former_places


def _steady_hubs(self, members, step_time, before):
    """One place for each fragment, by the true rates of the links. Few fragments move."""
    able = [one for one in members if not one.dials_out] or members
    able = [one.id for one in able if one.is_current] or [one.id for one in able]
    able.sort(key=lambda one: (COSTS[one], one))
    wanted = able[: min(self.most_hubs, math.ceil(self.hub_share * len(members)))]
    places = [*before] if len(before) == self.fragments else [None] * self.fragments
    load = {one: places.count(one) for one in wanted}
    for index, holder in enumerate(places):
        best = min(load, key=lambda one: (load[one] + 1) * COSTS[one])
        if holder not in load or load[holder] * COSTS[holder] > 1.25 * (load[best] + 1) * COSTS[best]:
            if holder in load:
                load[holder] -= 1
            places[index] = best
            load[best] += 1
    return tuple(places)


def _poll_each_hub_once(self, now):
    self._polls += 1
    served = {}
    for fragment, route in zip(self._fragments, self._routes, strict=True):
        served.setdefault(route.hub, []).append(fragment.position)
    self._silent_since = {one: self._silent_since.get(one, now) for one in served}
    for one, positions in served.items():
        if one not in (None, self._own.id) and now >= self._next_polls.get(one, 0):
            self._next_polls[one] = now + self._poll_interval(one)
            if (silence := now - self._silent_since[one]) >= client.SUSPICION_TICKS:
                self.meter.note_silence(one, silence)
            view, author = self._view.number, self._own.author
            self._send(one, round_messages.Poll(self._polls, now, view, author, tuple(positions)))


def _lead_rarely(self, now):
    if now < getattr(self, "_quiet_until", 0):
        self._is_pending = True
        return
    self._is_pending = False
    number = self.view.number
    _USUAL_LEAD(self, now)
    if self.view.number != number:
        all_bytes = len(self.view.members) * size_of(self.view, 1)
        self._quiet_until = now + TICKS_IN_S // 10 + all_bytes // VIEW_BYTES_IN_TICK


def _hear_without_repeating(self, sender, heartbeat, now):
    if now < getattr(self, "_quiet_until", 0) + views.HEARTBEAT_TICKS:
        heartbeat = heartbeat._replace(view=max(heartbeat.view, self.view.number))
    _USUAL_HEARTBEAT(self, sender, heartbeat, now)


VIEW_BYTES_IN_TICK = 2
_USUAL_LEAD = leadership.Leadership._lead
_USUAL_HEARTBEAT = leadership.Leadership.on_heartbeat
_USUAL_HUBS = Planner._hubs
_USUAL_POLL = client.Client._poll


def set_constants(settings, scale):
    planning.FIRST_WINDOW_BYTES = 2**15 / scale
    planning.LEAST_WINDOW_BYTES = 2**14 / scale
    planning.CHEAP_BYTES_IN_S = 10**7 / scale
    planning.RETURN_STEPS = settings.return_steps
    client.PULLED_BYTES = int(2**21 / scale)
    batches.BATCH_BYTES = 2**18 / scale
    batches.ENTRY_BYTES = 64 / scale
    silence = round(settings.silence_s * TICKS_IN_S)
    for module in client, hub, leadership:
        module.SUSPICION_TICKS = silence
        module.HEARTBEAT_TICKS = min(TICKS_IN_S // 2, silence // 3)
    if settings.rare_views:
        leadership.Leadership._lead = _lead_rarely
        leadership.Leadership.on_heartbeat = _hear_without_repeating
    if settings.compact:
        BYTES.update(entry=1 / 8, member=1)
    Planner._hubs = _steady_hubs if settings.steady else _USUAL_HUBS
    client.Client._poll = _poll_each_hub_once if settings.steady else _USUAL_POLL


class Numbered(Rule):
    """Each training is one step of a Peer's loop."""

    Settings = TrialSettings
    needs = SLICES
    kinds = (CONTROL, DATA)
    asynchronous = open_membership = sends_entries = sends_slices = True
    packs_itself = follows_rounds = True
    keeps_record = False

    def __init__(self, setup):
        super().__init__(setup)
        settings = setup.settings
        size = len(setup.model)
        self._scale = settings.megabytes * 1e6 / 4 / size
        set_constants(settings, self._scale)
        simulated = Layout.of(round(size * self._scale), 0, {})
        self._layout = Layout.of(size, 0, {}, settings.fragments or len(simulated.fragments))
        self._spans = self._layout.fragments
        self._is_founder = not setup.joins
        links = setup.capacities
        COSTS[setup.node] = max(way[setup.node] for way in (links.up, links.down) if way)
        self._heads = None
        self._member = None
        self._is_training = False
        self._last_tick = 0
        if not setup.joins and not setup.node and not LAST_ACTIVE.get(-1):
            LAST_ACTIVE.clear()

    def restart(self):
        if self._member is not None:
            self._heads = [(one.values, one.momentum, one.head) for one in self._member.fragments]
        self._member = None
        self._is_founder = False
        self._is_training = False
        self.overlay.named = ()

    def adopt(self, model, number):
        self.model = model

    def _begin_life(self, now):
        settings = self.settings
        chosen = self.overlay.settings
        count = len(self._spans)
        outer = SimpleNamespace(outer="nesterov", outer_rate=0.7, outer_momentum=settings.mu)
        rules = Rules(self.average, outer, self.rng.getrandbits, int(2**24 / self._scale / count))
        self._had_heads = self._heads is not None
        heads = self._heads or [
            (self.model[a:b], np.zeros(b - a, np.float32) if settings.mu else NO_MOMENTUM, None)
            for a, b in self._spans
        ]
        fragments = [
            Fragment(index, values, momentum, len(values), rules, head)
            for index, (values, momentum, head) in enumerate(heads)
        ]
        planner = Planner(
            fragments=count,
            fragment_values=self._layout.longest,
            most_bytes=4 * len(self.model),
            codec=None if settings.precision == "auto" else settings.precision,
            steps=settings.every,
            most_hubs=chosen.most_hubs,
            hub_share=chosen.hub_share,
        )
        profile = Profile(
            id=self.node,
            author=self.rng.getrandbits(44),
            joined=0 if self._is_founder else self._cycle,
            dials_out=self.overlay.dials_out,
            is_current=False,
        )
        self._member = Node(profile, fragments, planner, now)
        self._loop = SimpleNamespace(steps=0, samples=0, waits=False, awaits_step=False)
        self._share = Share(self._loop, False, count, now)
        self._schedule = SyncSchedule(Cadence(settings.every, 0, False), count, now, 0)
        self._bases = [fragment.values for fragment in fragments]
        self._submitted = [0] * count
        self._open = {}
        self._contacts = set(self.overlay.view)
        self._live = set()
        self._review_at = now
        self._seen_view = None
        self.model = np.concatenate(self._bases)

    def begin_cycle(self, cycle):
        self._cycle = cycle

    def begin(self, tick, cycle):
        if self._member is None:
            self._begin_life(tick)
        return self._run(tick)

    def alarm(self, tick):
        return self._run(tick)

    def receive(self, tick, messages):
        if self._member is None:
            return []
        for message in messages:
            self._contacts.add(message.source)
            if message.source not in self._live:
                self._live.add(message.source)
                self._member.leadership.set_live(self._live, tick)
            for one in message.payload.batch:
                self._member.receive(message.source, one, tick)
        member = self._member
        if member.view is not self._seen_view or member.leadership._has_news:
            return self._run(tick)
        outgoing = member.run(tick)
        if member.renewed:
            while self._seal(tick):
                outgoing += member.run(tick)
            self._follow_heads(tick)
        self.wake = max(tick + 1, min(member.wake, self._review_at))
        return self._messages(tick, outgoing)

    def trained(self, event):
        """As in `Loop.step`: load the offers, and submit the fragments that are due."""
        self._is_training = False
        member, now = self._member, event.tick
        model = event.model.copy()
        self._take_offers(model)
        is_idle = member.is_alone or not member.view.number
        order = self._schedule.in_order(member.by_turn(), is_idle)
        free = [index for index in order if member.outboxes[index].is_empty]
        room = max(0, member.window - (len(order) - len(free)))
        pause = None if is_idle else member.view.pace.pause
        turn = self._schedule.turn(free[:room], member.called, pause, now, self._loop.steps)
        self._loop.steps += 1
        step = self._loop.steps
        for index in turn.fragments if turn.step <= step else ():
            values = model[slice(*self._spans[index])].copy()
            steps = step - self._submitted[index]
            self._submitted[index] = step
            self._share.submitted(now, index, False)
            self._schedule.submitted(now, SimpleNamespace(fragment=index, step=step, cost=0))
            member.called.discard(index)
            effort = steps * max(1, self._share.step_time // 1000)
            norm = math.sqrt(np.vdot(values, values))
            member.outboxes[index].add(Steps(values, self._bases[index], effort, False, steps, norm))
            self._bases[index] = values
            self._open.setdefault(index, steps)
        self._share._active_at = now
        self._share._has_changed = True
        self.model = model
        return self._run(now)

    def _take_offers(self, model):
        for index, fragment in enumerate(self._member.fragments):
            if self._member.outboxes[index].is_empty and fragment.values is not self._bases[index]:
                model[slice(*self._spans[index])] += fragment.values - self._bases[index]
                self._bases[index] = fragment.values

    def _run(self, now):
        member = self._member
        if member is None:
            self.wake = NEVER
            return []
        LAST_ACTIVE[self.node] = now
        if now >= self._review_at:
            self._review_at = now + REVIEW_TICKS
            self._review_contacts(now)
            member.leadership._has_news |= getattr(member.leadership, "_is_pending", False)
        self._review_profile(now)
        self._seal(now)
        outgoing = member.run(now)
        while self._seal(now):
            outgoing += member.run(now)
        actions = self._messages(now, outgoing)
        self._follow_heads(now)
        may_train = self._is_founder or member.is_current
        if not self._is_training and (may_train or (self.settings.trains_back and self._had_heads)):
            self.model = self.model.copy()
            self._take_offers(self.model)
            self._is_training = True
            actions.append(Train(self.model))
        view = self._seen_view = member.view
        self.overlay.named = tuple(dict.fromkeys((*view.hubs, view.leader))) if view.hubs else ()
        self.wake = max(now + 1, min(member.wake, self._review_at))
        if DEBUG and self.node == int(DEBUG) and now // TICKS_IN_S != self._last_tick // TICKS_IN_S:
            numbers = [fragment.head.number for fragment in member.fragments]
            print(
                f"{now / 1e6:.1f} view {view.number} n={len(view.members)} hubs={len({*view.hubs})}",
                f"awaited={len(view.awaited)} {tuple(view.pace)} w={member.window}",
                f"heads {min(numbers)}-{max(numbers)} steps={self._loop.steps}",
                f"interval={self._schedule.interval:.1f} age={self._schedule.age:.1f}",
                f"share={self._share.current:.3f} cur={member.is_current}",
            )
        self._last_tick = now
        return actions

    def _review_contacts(self, now):
        oldest = now - round(self.settings.silence_s * TICKS_IN_S)
        live = {one for one in self._contacts if oldest <= LAST_ACTIVE.get(one, -NEVER) <= now}
        if live != self._live:
            self._live = live
            self._member.leadership.set_live(live, now)
        self._member.client.meter.note_round_trips(dict.fromkeys(live, 4 * self.pace.hop // 3))

    def _review_profile(self, now):
        member, share = self._member, self._share
        owes = not all(box.is_empty for box in member.outboxes)
        share.review(now, owes, member.view.total_weight, self.pace.hop + TICKS_IN_S // 10)
        meter = member.client.meter
        profile = member.leadership.profile._replace(
            is_current=self._is_founder or member.is_current,
            weight=share.weight,
            is_stepping=share.is_stepping(now),
            speed=Speed(share.step_time, meter.round_trip, meter.lag, meter.rate, 0),
        )
        member.leadership.set_profile(profile)
        member.follow_view(now)

    def _seal(self, now):
        sealed = self._member.seal(self._share.of_unsealed, now)
        if not self._member.outliers.is_in_doubt:
            for index in sealed:
                self._share.sealed(index)
        return bool(sealed)

    def _messages(self, now, outgoing):
        """A Peer serves its connections side by side. Here each node begins with another one."""
        if not outgoing:
            return []
        found = [*batches.batches_of(outgoing)]
        receivers = sorted({receiver for receiver, _ in found})
        self.rng.shuffle(receivers)
        places = {receiver: place for place, receiver in enumerate(receivers)}
        found.sort(key=lambda pair: places[pair[0]])
        messages = []
        for receiver, batch in found:
            lane = CONTROL if isinstance(batch[0], round_messages.Control) else DATA
            parcel = Parcel(batch, self._scale)
            messages.append(Message(lane, self.node, receiver, self._cycle, now, parcel))
        return messages

    def _follow_heads(self, now):
        member = self._member
        for index in sorted(member.renewed):
            if index not in self._open:
                self._schedule.missed(index, now)
            elif member.outboxes[index].is_empty:
                self._schedule.answered(index, now, self._loop.steps, self._open.pop(index))
        if member.averaged:
            model = np.concatenate([fragment.values for fragment in member.fragments])
            self.record_update(now, self._cycle, [], model)
        member.renewed.clear()
        member.averaged.clear()
        member.outliers.left_out.clear()
