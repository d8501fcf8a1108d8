"""A seeded team of the streamed round's nodes, on simulated links. Times are ticks.

round_record.py asserts invariants 1 to 5, and this file the others:

6. No change is sealed beyond the window. Within a view, a link has at most one copy of a change,
   and of each fragment one state, one shortcut and six moves from its hub: three, and three more after a loss.
7. Once faults have ended and are detected, each member gets a new step of each trainer within the
   time of suspicion and three rounds. When all stop, they have the same heads, with all their steps.
"""

from __future__ import annotations

import collections
import heapq
import itertools
import random
from types import SimpleNamespace

import numpy as np
from support.peer.round.round_record import Record, RecordedFragment

from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.codecs.changes import packed_bytes
from healmpi.peer.round.events import Outgoing
from healmpi.peer.round.fragment import NO_MOMENTUM, Rules
from healmpi.peer.round.messages import Change, Control, Move, Shortcut, State
from healmpi.peer.round.node import RoundNode
from healmpi.peer.round.outbox import Steps
from healmpi.peer.round.planning import Planner
from healmpi.peer.round.views import Profile
from healmpi.transport.clock import TICKS_IN_S

MS = TICKS_IN_S // 1000
SUSPICION = 3000 * MS
ABSENCE = 60_000 * MS
POLL = 500 * MS
BLOCK = 256
WHOLE_LIFE = 200  # more changes than a member makes
MOST_EVENTS_OF_A_MEMBER = 20_000
CODECS = (*["none"] * 6, None, "bf16", "int8", "int4", "int2", "int2")
NESTEROV = SimpleNamespace(outer="nesterov", outer_rate=0.7, outer_momentum=0.5)


class Member:
    """One life of a node, with its training loop and its link.

    - transfer, download: the times of a fragment in float32 on its uplink and its downlink
    - detection: how long its failure detector takes
    - sides: the open partitions that have cut it off
    - backlog: the events that wait while it is frozen; None if it is not
    """

    def __init__(self, team, id, kind, donor):
        rng = team.rng
        self.team = team
        self.id = id
        self.dials_out = kind == "dials out"
        self.weight = 0 if kind in ("evaluator", "hub") else rng.choice((1, 1, 1, 3))
        self.step_time = rng.choice((600, 800, 800, 1500)) * MS * team.slowness
        self.delay = rng.choice((1, 1, 10, 60)) * MS
        self.transfer = rng.choice((0, 10, 100, 600)) * MS // (team.size * len(team.records))
        self.download = self.transfer if id % 2 else 0
        self.detection = rng.choice((20, 500, 3000)) * MS
        self.sides = frozenset()
        self.backlog = None
        self.live = set()
        self.is_dead = False
        self.has_stopped = False
        self.leaves = False
        self.link_free_at = 0
        self.downlink_free_at = 0
        self.downloads = collections.deque()
        self.wake = None
        self.fragments = [self._fragment(index, donor) for index in range(len(team.records))]
        self.models = [fragment.values for fragment in self.fragments]
        profile = Profile(
            id=id,
            author=rng.getrandbits(44),
            joined=team.now // (250 * MS),
            dials_out=self.dials_out,
            is_dedicated=kind == "hub",
            is_current=donor is None,
            waits=team.waits,
            scales=team.scales,
        )
        self.node = RoundNode(profile, self.fragments, team.planner, team.now)

    def _fragment(self, index, donor):
        team = self.team
        values = np.zeros(2 * team.width + 1, np.float32)
        momentum = values if team.rules.outer else NO_MOMENTUM
        fragment = RecordedFragment(team.records[index], index, values, momentum, team.rules, None)
        if donor is not None:
            theirs = donor.fragments[index]
            is_rounded = team.rounds and not theirs.is_rounded
            fragment.install(theirs.rounded_state if is_rounded else theirs.state)
        return fragment

    @property
    def owes(self):
        return any(map(self.node.owes, range(len(self.fragments))))

    @property
    def has_delivered(self):
        return all(map(self.node.has_delivered, range(len(self.fragments))))

    def step(self):
        team = self.team
        if self.has_stopped or not self.weight:
            return
        team.after(round(self.step_time * team.rng.uniform(0.8, 1)), self, self.step)
        waits = team.waits and self.owes and not self.node.is_absent
        if self.node.is_current and not waits:
            self._train()

    def stop(self):
        has_last_step = self.weight and self.node.is_current and not self.has_stopped
        self.has_stopped = True
        if has_last_step:
            self._train()

    def _train(self):
        team = self.team
        places = slice(next(team.steps) % team.width, 2 * team.width, team.width)
        for index, fragment in enumerate(self.fragments):
            base = self.models[index] if self.node.owes(index) else fragment.values
            values = self.models[index] = base.copy()
            values[places] += 1
            values[-1] = team.rng.random()
            fragment.unsealed[places] += 1
            steps = Steps(values, base, self.step_time // MS, self.has_stopped)
            self.node.take_steps(index, steps, team.now)

    def set_live(self, live):
        if live != self.live:
            self.live = live
            self.node.set_live(live, self.team.now)

    def hear(self, sender, messages=()):
        if sender.id not in self.live:
            self.set_live(self.live | {sender.id})
            if not self.team.connects(self, sender):
                self.team.after(self.detection, self, self.detect)
        for message in messages:
            self.node.receive(sender.id, message, self.team.now)

    def detect(self):
        """Notice losses, and connect to a few members. One is the next in a ring of listeners."""
        team = self.team
        reached = [other for other in team.members.values() if team.connects(self, other)]
        listeners = [other for other in reached if not other.dials_out]
        listeners.sort(key=lambda other: (other.id < self.id, other.id))
        greeted = listeners[:1] + team.rng.sample(listeners, min(2, len(listeners)))
        self.set_live({other.id for other in reached if other.id in self.live or other in greeted})
        for other in greeted:
            if self.id not in other.live:
                team.after(self.delay, other, other.hear, self)
        if not self.live and team.rng.random() < 0.3:
            self.node.give_up_on_others(team.now)

    def run(self):
        """What follows each event, in the order of StreamedRunner."""
        team = self.team
        node = self.node
        self._review_profile()
        self._seal()
        self._run_node()
        while self._seal():
            self._run_node()
        for fragment, box in zip(self.fragments, node._outboxes, strict=True):
            is_kept = box.sealed or fragment.content.has(fragment.own)
            assert is_kept, "4: a change is dropped too early"
        if self.has_stopped:
            self._check_delivery()
        if self.leaves and self.has_delivered:
            team.kill(self)
        elif (wake := node.wake) != self.wake:
            assert wake > team.now, "7: a node never sleeps"
            self.wake = wake
            team.after(wake - team.now, self, None)

    def _run_node(self):
        happened = self.node.run(self.team.now)
        self.team.send(self, [event for event in happened if isinstance(event, Outgoing)])

    def _review_profile(self):
        node = self.node
        is_stepping = bool(self.weight) and node.is_current and not self.has_stopped
        profile = node.profile._replace(
            is_current=node.is_current,
            weight=self.weight if is_stepping or self.owes else 0,
            is_stepping=is_stepping,
            is_leaving=self.has_stopped,
            speed=node.link_speed._replace(step_time=self.step_time, round_trip=2 * self.delay),
        )
        node.set_profile(profile, self.team.now)

    def _share(self, index):
        others = sum(other.weight for other in self.node.view.members if other.id != self.id)
        return self.weight / (self.weight + others)

    def _seal(self):
        if not self.node.seal(self._share, self.team.now):
            return False
        under_way = sum(not fragment.content.has(fragment.own) for fragment in self.fragments)
        assert under_way <= self.node.window, "6: more changes than the window"
        return True

    def _check_delivery(self):
        for index, fragment in enumerate(self.fragments):
            if self.node.has_delivered(index) and not self.node.is_alone:
                copies = (other.fragments[index] for other in self.team.lives if other is not self)
                is_copied = any(copy.content.has(fragment.own) for copy in copies)
                assert is_copied, "4: a member may leave with the only copy of a change"


class Team:
    """members: the living, by id. lives: the dead too. broken: pairs of ids without a connection.

    - rounds: newcomers begin with rounded values
    """

    def __init__(self, rng: random.Random, size: int, scales: bool = False, fragments: int = 0):
        self.rng = rng
        self.size = size
        self.width = BLOCK * (4 if fragments else 1 + size // 10)
        self.slowness = 1
        self.rounds = False
        self.waits = rng.random() < 0.15
        fragments = fragments or rng.choice((1, 2, 2, 3, 5) if size < 10 else (1, 2))
        self.fragment_bytes = 4 * (2 * self.width + 1)
        self.planner = Planner(
            fragments=fragments,
            fragment_values=2 * self.width + 1,
            most_bytes=rng.choice((1, 2, 8, 8)) * max(1, fragments // 4) * self.fragment_bytes,
            codec=rng.choice(CODECS),
            steps=rng.choice((1, 1, 1, 2)),
            most_hubs=rng.choice((1, 2, 64, 64)),
        )
        outer = NESTEROV if rng.random() < 0.1 else None
        self.scales = scales and outer is None
        history_bytes = rng.choice((0, 4, WHOLE_LIFE, WHOLE_LIFE)) * self.fragment_bytes
        self.rules = Rules(Mean(), outer, rng.getrandbits, history_bytes)
        is_exact = self.planner.codec == "none" and outer is None
        self.records = [Record(is_exact) for _ in range(fragments)]
        self.now = 0
        self.members = {}
        self.lives = []
        self.broken = []
        self.loss = 0.0
        self.steps = itertools.count()
        self._events = []
        self._order = itertools.count()
        self._lane_free_at = collections.Counter()
        self._under_way = collections.Counter()

    @property
    def merges(self):
        return sum(record.merges for record in self.records)

    @property
    def model_transfer(self):
        """The `transfer` with which a link needs a second for the model in the team's codec."""
        size = packed_bytes(self.planner.codec or "none", self.planner.fragment_values)
        return 1000 * MS * self.fragment_bytes // (size * len(self.records))

    # Members.

    def start(self, id, kind):
        donors = [member for member in self.members.values() if member.node.is_current]
        member = Member(self, id, kind, self.rng.choice(donors) if donors else None)
        self.members[id] = member
        self.lives.append(member)
        self.after(0, member, member.detect)
        self.after(self.rng.randrange(member.step_time), member, member.step)

    def kill(self, member):
        member.is_dead = True
        del self.members[member.id]
        self.alert_detectors()

    def thaw(self, member):
        backlog = member.backlog or ()
        member.backlog = None
        for action, arguments in backlog:
            self.after(0, member, action, *arguments)

    def alert_detectors(self):
        for member in self.members.values():
            self.after(member.detection, member, member.detect)

    def await_detection(self):
        self.alert_detectors()
        self.run(max(member.detection for member in self.members.values()))

    # Links.

    def _has_path(self, first, second):
        if first.sides != second.sides or (first.dials_out and second.dials_out):
            return False
        return {first.id, second.id} not in self.broken

    def connects(self, member, other):
        answers = other is not member and not other.is_dead and other.backlog is None
        return answers and self._has_path(member, other)

    def send(self, sender, outgoing):
        lanes = {}
        for id, message in outgoing:
            receiver = self.members.get(id)
            if receiver and self._has_path(sender, receiver) and self.rng.random() >= self.loss:
                lanes.setdefault((receiver, isinstance(message, Control)), []).append(message)
        for (receiver, is_control), batch in lanes.items():
            leaves_at = self.now
            if not is_control:
                duration = sender.transfer * sum(map(_bytes_of, batch)) // self.fragment_bytes
                leaves_at = sender.link_free_at = max(self.now, sender.link_free_at) + duration
            delay = round((sender.delay + receiver.delay) * self.rng.uniform(0.5, 1))
            lane = sender, receiver, is_control
            arrives_at = self._lane_free_at[lane] = max(self._lane_free_at[lane], leaves_at + delay)
            loads = [self._load(sender, receiver, message) for message in filter(_bytes_of, batch)]
            arrive = self._deliver if is_control else self._download
            self.after(arrives_at - self.now, receiver, arrive, sender, receiver, batch, loads)

    def _download(self, sender, receiver, batch, loads):
        duration = receiver.download * sum(map(_bytes_of, batch)) // self.fragment_bytes
        if not duration and not receiver.downloads:
            self._deliver(sender, receiver, batch, loads)
            return
        receiver.downloads.append((sender, receiver, batch, loads))
        receiver.downlink_free_at = max(self.now, receiver.downlink_free_at) + duration
        wait = receiver.downlink_free_at - self.now
        self.after(wait, receiver, lambda: self._deliver(*receiver.downloads.popleft()))

    def _load(self, sender, receiver, message):
        """Count a message with values among those of its kind that are under way."""
        views = sender.node.view, receiver.node.view
        subject = id(message.payload) if type(message) is Change else message.fragment
        load = sender, receiver, type(message), subject, *(view.number for view in views)
        self._under_way[load] += 1
        most = 1
        if type(message) is Move:
            most = 6 if sender.node.view.hub_of(subject) == sender.id else 32
        assert self._under_way[load] <= most, f"6: {type(message).__name__}s pile up on a link"
        return load

    def _deliver(self, sender, receiver, batch, loads):
        for load in loads:
            self._under_way[load] -= 1
        is_cut_short = sender.is_dead and self.rng.random() < 0.5
        has_successor = self.members.get(sender.id, sender) is not sender
        if self._has_path(sender, receiver) and not (is_cut_short or has_successor):
            receiver.hear(sender, batch)

    # Time.

    def after(self, delay, member, action, *arguments):
        """Plan an event of a member, or with None of the network. No action: its node wakes."""
        order = next(self._order)
        minutes = 1 + self.now // (60_000 * MS)
        assert order < MOST_EVENTS_OF_A_MEMBER * len(self.lives) * minutes, "6: a storm of messages"
        heapq.heappush(self._events, (self.now + delay, order, member, action, arguments))

    def run(self, duration):
        end = self.now + duration
        while self._events and self._events[0][0] <= end:
            self.now, _, member, action, arguments = heapq.heappop(self._events)
            if member is None:
                action(*arguments)
                self.alert_detectors()
            elif member.backlog is not None:
                member.backlog.append((action, arguments))
            elif not member.is_dead and (action or member.wake <= self.now):
                if action:
                    action(*arguments)
                member.run()
        self.now = end

    def round_time(self, members):
        """The slowest step and a poll, and then the slowest way there and back, for each window."""
        step = max(member.step_time for member in members)
        way = max(
            4 * member.delay + len(members) * (member.transfer + member.download)
            for member in members
        )
        windows = -(-len(self.records) // self.planner.most_window(self.planner.codec or "none"))
        return windows * (step + POLL) + len(self.records) * way

    def _expect(self, condition, complaint, members):
        deadline = self.now + SUSPICION + 3 * self.round_time(members)
        while not condition():
            assert self.now < deadline, complaint
            self.run(100 * MS)

    def expect_recovery(self):
        self.await_detection()
        deadline = self.now + (ABSENCE if len(self.members) == 1 else 0) + 3 * SUSPICION
        while any(member.node._absence.keeps_steps for member in self.members.values()):
            assert self.now < deadline, "7: a member keeps its steps for too long"
            self.run(100 * MS)
        if len(self.members) > 1:
            self.expect_average()
        self.expect_agreement()
        self.expect_all_steps()

    def expect_average(self, group=None, complaint="7: no average in time"):
        members = group or self.members.values()
        sealed_before = [record.changes for record in self.records]

        def has_averaged():
            trainers = [member for member in members if member.weight and not member.has_stopped]
            return all(
                (member.fragments[index].content.changes & trainer.fragments[index].own) >> before
                for index, before in enumerate(sealed_before)
                for member in members
                for trainer in trainers
            )

        self._expect(has_averaged, complaint, members)

    def expect_agreement(self):
        members = self.members.values()
        for member in members:
            self.after(self.rng.randrange(member.step_time), member, member.stop)

        def agrees():
            heads = {tuple(fragment.head.id for fragment in member.fragments) for member in members}
            return len(heads) == 1 and all(
                member.has_stopped
                and member.has_delivered
                and not member.node.is_rounded
                and member.node.view.authors.keys() == self.members.keys()
                for member in members
            )

        self._expect(agrees, "7: no agreement in time", members)

    def expect_all_steps(self):
        for member in self.members.values():
            for fragment in member.fragments:
                assert not fragment.unsealed.any(), "4: steps are never sent"


def _bytes_of(message):
    if type(message) is State:
        return len(message.values)
    return len(message.payload) if type(message) in (Change, Move, Shortcut) else 0
