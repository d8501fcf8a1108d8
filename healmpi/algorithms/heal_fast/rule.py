"""When a node of `heal-fast` trains and sends. All nodes are clients, and some are hubs too.

    trained     send each hub its slice of the model
    meanwhile   train on; or wait, if the answers take only a small share of a training
    answered    by all hubs, or a short while after half of them: the round has ended

Rounds follow each other, not the cycles; only a training begins at most once in a cycle. If a new
roster has few of the hubs and slices that the node waits for, it sends again at once. So does a node
that restarts in the round in which it has crashed.
"""

from __future__ import annotations

import itertools
import statistics
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, ClassVar

import numpy as np

from healmpi.algorithms.codecs.codec import NONE, codec_option
from healmpi.algorithms.heal_fast import hub, probes
from healmpi.algorithms.heal_fast.client import GlobalCopy
from healmpi.algorithms.heal_fast.hub import GLOBAL_SLICE, SLICE, SLICE_REQUEST, Hub
from healmpi.algorithms.heal_fast.probes import Probes
from healmpi.algorithms.outer_optimizers import (
    ADAM,
    RATES,
    YOGI,
    momentum_option,
    outer_option,
    rate_option,
)
from healmpi.messages import Kind, Message, message_of, to_each
from healmpi.node import NEVER, SLICES, Action, Rule, Setup, Train, Trained
from healmpi.overlay.roster.leader import UNKNOWN, Roster
from healmpi.overlay.roster.node import RosterNode
from healmpi.pace import Pace
from healmpi.settings import Section, option

GRACE = 0.5
"""After half of the slices, the wait for the others, as a share of the time for all of them."""


@dataclass(frozen=True, slots=True)
class FastSettings(Section):
    """Options of heal-fast."""

    title: ClassVar[str] = "rule"
    codec: str = codec_option()
    outer: str = outer_option()
    outer_rate: float = rate_option()
    outer_momentum: float = momentum_option()
    longest_wait: float = option(
        1.0,
        "'heal-fast': nodes wait for an average if it takes at most this many "
        "trainings. Otherwise they train on, and add their progress to it.",
        low=0.0,
    )
    keeps_slices: bool = option(
        False,
        "'heal-fast': whether hubs also average slices that continue a version unknown to them, as "
        "after a partition, and late ones after which their node has already sent the next.",
    )
    probe_share: float = option(
        probes.SHARE,
        "'heal-fast': a node measures its link with pieces of this share of a model. Real "
        "networks need larger ones, since any other delay of a piece counts as time for sending.",
        above=0.0,
        high=1.0,
    )


class HealFast(Rule):
    """Each hub averages one slice of all models, while the nodes train on."""

    name: ClassVar[str] = "heal-fast"
    Settings: ClassVar[type[Section]] = FastSettings
    needs: ClassVar[str] = SLICES
    kinds: ClassVar[tuple[Kind, ...]] = (*hub.KINDS, *probes.KINDS)
    ticks: ClassVar[int] = 32  # a failed pulse, an election and a round
    asynchronous: ClassVar[bool] = True
    open_membership: ClassVar[bool] = True
    sends_entries: ClassVar[bool] = True
    keeps_record: ClassVar[bool] = False
    follows_rounds: ClassVar[bool] = True
    overlay: RosterNode

    @classmethod
    def resolve(cls, settings: FastSettings, topology: Any) -> FastSettings:
        if settings.outer in (ADAM, YOGI):
            allowed = f"expected 'none', 'momentum' or 'nesterov' with rule.name = {cls.name!r}"
            raise settings.refusal("outer", f"{allowed}, in which any node can take over a slice")
        if settings.codec != NONE:
            allowed = f"expected {NONE!r} with rule.name = {cls.name!r}"
            raise settings.refusal("codec", f"{allowed}, which sends slices of models")
        return replace(settings, outer_rate=settings.outer_rate or RATES[settings.outer])

    @classmethod
    def round_time(cls, settings: FastSettings, pace: Pace, hubs: int) -> int:
        """The time for the slices is not in it, since the leader works that out."""
        return pace.work + 2 * pace.hop

    def __init__(self, setup: Setup):
        super().__init__(setup)
        size = len(setup.model)
        self._global, self._probes = (
            GlobalCopy(setup),
            Probes(setup.node, size, setup.settings.probe_share),
        )
        self._hub = Hub(setup.node, setup.settings, setup.average, size - setup.buffers)
        self.overlay.pace = setup.pace
        self._trained_in = 0  # the cycle in which the last training began
        self._is_training = False
        self._counts_training = False  # false if it began before the node became outdated
        self._begun = 0  # the tick in which the cycle began
        self._round_time = 0  # the expected length of a round, with its training
        self._answer: Message | None = None  # the last one; for its age
        self._sent = 0, setup.model  # the version that the last slices continued, and their model
        self._repeats = False  # whether they are lost, and are to be sent again
        self._is_back = False
        self._last_tick = NEVER  # the last one of a cycle in lockstep
        self._forget_round()

    def _forget_round(self) -> None:
        self._roster = Roster().as_ids()
        self._spans: dict[int, tuple[int, int]] = {}  # hub -> its slice
        self._versions: dict[int, int] = {}  # hub -> the version of its last answer
        self._grace = self._patience = 0
        self._has_progress = False
        self._awaited: set[int] = set()  # the hubs that have not answered
        self._asked = self._sent_at = 0
        # When the round ends at the latest, the node stops waiting idly, and its link is free.
        self._deadline, self._waits_until, self._free_at = NEVER, 0, 0

    def set_pace(self, pace: Pace) -> None:
        super().set_pace(pace)
        self.overlay.pace = pace
        if self._spans:
            self._set_durations()

    def _set_durations(self) -> None:
        hop, transfer = self.pace.hop, Roster.of(self._roster).transfer
        self._grace = int(GRACE * transfer) + hop
        self._round_time = self.pace.work + 2 * (transfer + hop)
        self._patience = 2 * self.pace.lag + 4 * (transfer + hop)

    def restart(self) -> None:
        self._is_training, self._is_back = False, True
        self._repeats |= bool(self._awaited)
        self._forget_round()
        self._hub.resign()
        self.overlay.restart()

    def adopt(self, model: np.ndarray, number: int) -> None:
        self.model = model
        self._global.lose(model)

    def catch_up(self, tick: int) -> list[Message]:
        """Go on receiving the global model, since hubs drop slices that continue an old version."""
        if not self._is_training or self._global.lacks is not None:
            return []
        self._assemble(tick)
        return to_each([*self._spans], SLICE_REQUEST, self.node, self._cycle, tick)

    # Events.

    def begin_cycle(self, cycle: int) -> None:
        if 0 < self._cycle < cycle - 1:  # the node was away
            self.restart()
            self._is_training = self.busy
        self._cycle = cycle

    def begin(self, tick: int, cycle: int) -> list[Action]:
        if self._is_back and tick - self._begun > self._round_time + self.pace.work:
            self._global.lose()
            self._counts_training = self._repeats = False
        self._cycle, self._begun, self._is_back = cycle, tick, False
        if self.pace.in_step:
            self._last_tick = tick + self.ticks - 1
        sent = self._probes.begin_cycle(tick, cycle, self.overlay.view)
        self.overlay.cost, self.overlay.standing = self._probes.cost, self._global.standing
        sent += self.overlay.begin_cycle(tick, cycle)
        return self._settled(tick, sent + self._requests(tick))

    def trained(self, event: Trained) -> list[Action]:
        self._is_training = False
        if self._counts_training:
            self.model, self._has_progress = event.model, True
        return self._settled(event.tick, [])

    def alarm(self, tick: int) -> list[Action]:
        return self._settled(tick, [])

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        sent: list[Message] = []
        is_routine = True
        for message in messages:
            if message.kind == SLICE:
                if not is_routine and self.overlay.roster != self._roster:
                    sent += self._take_roster(tick)  # the leader's slice comes with its roster
                self._probes.arrived(tick, len(message.payload))
                self._collect(tick, message)
            elif message.kind == GLOBAL_SLICE:
                self._probes.arrived(tick, len(message.payload))
                self._take(tick, message)
            else:
                sent += self._handle(tick, message)
                is_routine = False
        if is_routine and self._global.lacks is None:
            self.wake = min(self.wake, self._hub.wake, self._deadline)
            if tick < self.wake < self._last_tick:
                return []
        return self._settled(tick, sent)

    def _handle(self, tick: int, message: Message) -> list[Message]:
        if message.kind == SLICE_REQUEST:
            return self._hub.requested(tick, self._cycle, message.source)
        if message.kind not in probes.KINDS:
            return self.overlay.handle(tick, message)
        before, sent = self._probes.up, self._probes.handle(tick, message)
        if before == UNKNOWN != self._probes.up:
            self.overlay.cost = self._probes.cost
            sent += self.overlay.pulse(tick)
        return sent

    def _settled(self, tick: int, sent: list[Message]) -> list[Action]:
        """Do all that is due, and set `wake`. Returns `sent` and the further actions."""
        if self.overlay.wake <= tick:
            sent += self.overlay.alarm(tick)
        if self.overlay.roster != self._roster:
            sent += self._take_roster(tick)
        sent += self._end_round(tick)
        if self._spans and not self._awaited and tick >= self._free_at:
            if self._has_progress and not self._is_training:
                sent += self._send(tick) + self._end_round(tick)
            elif self._repeats:
                version, model = self._sent
                sent += self._post(tick, model, dict.fromkeys(self._spans, version))
                sent += self._end_round(tick)
        actions: list[Action] = [*sent] if tick < self._last_tick else []
        waits = bool(self._awaited) and tick < self._waits_until
        if not (self._is_training or waits) and self._may_train():
            self._trained_in, self._is_training, self._counts_training = self._cycle, True, True
            actions.append(Train(self.model))
        later = [one for one in (self._waits_until, self._free_at) if one > tick]
        wake = min(self.overlay.wake, self._hub.wake, self._deadline, *later)
        self.wake = wake if wake <= self._last_tick else NEVER
        return actions

    def _may_train(self) -> bool:
        is_current = self._global.lacks is None and not self._is_back
        return is_current and self._trained_in != self._cycle

    # The roster.

    def _take_roster(self, tick: int) -> list[Message]:
        self._roster = self.overlay.roster
        roster, before, size = Roster.of(self._roster), self._spans, len(self.model)
        ends, whole = itertools.accumulate(roster.shares, initial=0), sum(roster.shares)
        spans = itertools.pairwise(size * end // whole for end in ends)
        self._spans = {
            one: span for one, span in zip(roster.hubs, spans, strict=True) if span[0] < span[1]
        }
        same = {one for one, span in self._spans.items() if before.get(one) == span}
        if self._spans != before:
            self._assemble(tick)
            self._versions = {one: self._global.version(span) for one, span in self._spans.items()}
        self._set_durations()
        if self.node not in same or self._hub.span is None:
            self._take_slice(roster)
        self._hub.expect(tick, roster.clients, self._grace, self._patience)
        if 2 * len(self._awaited - same) > self._asked:
            self._awaited, self._deadline, self._repeats = set(), NEVER, True
        elif self._awaited:
            self._asked -= len(self._awaited - same)
            self._awaited &= same
            self._count_answers(tick)
        return self._requests(tick) if self._spans != before else []

    def _take_slice(self, roster: Roster) -> None:
        span, is_outdated = self._spans.get(self.node), self._global.lacks is not None
        # A roster can still name a node that has restarted, or whose id a newcomer has taken.
        if span is None or (is_outdated and roster.has_model):
            self._hub.resign()
            return
        if is_outdated:  # and so are all other nodes
            self.model = self._global.model
            self._global.begin_again()
        self._hub.serve(span, self._global)

    def _requests(self, tick: int) -> list[Message]:
        lacks = self._global.lacks
        if lacks is None:
            return []
        hubs = [one for one, span in self._spans.items() if lacks[slice(*span)].any()]
        others = [one for one in hubs if one != self.node]
        return to_each(others, SLICE_REQUEST, self.node, self._cycle, tick)

    # A round.

    def _send(self, tick: int) -> list[Message]:
        model = self._global.to_send(self.model)
        self._has_progress = False
        self._sent = statistics.median_low(self._versions.values()), model
        self.model = self._global.after_sending(trains_on=not self._waiting_time())
        return self._post(tick, model, self._versions)

    def _waiting_time(self) -> int:
        """How long the node waits for answers before it trains on; 0: not at all."""
        takes, work = 2 * (Roster.of(self._roster).transfer + self.pace.hop), self.pace.work
        waits = not work or takes <= self.settings.longest_wait * work
        return 3 * takes + self.pace.lag - work if waits else 0

    def _post(self, tick: int, model: np.ndarray, versions: Mapping[int, int]) -> list[Message]:
        """Begin a round with a dealt model. versions: hub -> the version that its slice continues"""
        self._repeats, self._awaited = False, set(self._spans)
        self._asked, self._sent_at = len(self._spans), tick
        self._deadline = tick + 2 * self._patience
        self._free_at = tick + (0 if self._probes.up == UNKNOWN else self._probes.up)
        self._waits_until = min(self._deadline, tick + self._waiting_time())
        hubs = [*self._spans]
        first, sent = self.rng.randrange(len(hubs)), []
        for one in hubs[first:] + hubs[:first]:
            start, stop = self._spans[one]
            number = hub.numbered(start, versions[one])
            message = message_of(
                (SLICE, self.node, one, self._cycle, tick, model[start:stop], number)
            )
            if one == self.node:
                self._collect(tick, message)
            else:
                sent.append(message)
        return sent

    def _collect(self, tick: int, message: Message) -> None:
        self._hub.collect(message)
        self._hub.expect(tick, self._roster[0], self._grace, self._patience)

    def _take(self, tick: int, answer: Message) -> None:
        start, source = hub.start_of(answer.number), answer.source
        if self._spans.get(source) != (start, start + len(answer.payload)):
            return
        self._versions[source], self._answer = hub.version_of(answer.number), answer
        self._global.add(start, self._versions[source], answer.payload)
        if source in self._awaited:
            self._awaited.remove(source)
            self._count_answers(tick)

    def _count_answers(self, tick: int) -> None:
        if 2 * len(self._awaited) <= self._asked:
            self._deadline = min(self._deadline, tick + self._grace if self._awaited else tick)

    def _end_round(self, tick: int) -> list[Message]:
        """Answer as a hub, and take the answers as a client, if it is time."""
        sent = []
        if self._hub.wake <= tick:
            for answer in self._hub.answer(tick, self._cycle, self.rng.getrandbits(32)):
                if answer.target == self.node:
                    self._take(tick, answer)
                else:
                    sent.append(answer)
        if self._deadline <= tick:
            self._awaited, self._deadline, self._waits_until = set(), NEVER, 0
            self._assemble(tick)
        if not self._is_training:
            if not self._awaited:
                self._assemble(tick)
            self.model = self._global.merged(self.model)
        return sent

    def _assemble(self, tick: int) -> None:
        was_outdated = self._global.lacks is not None
        if not self._global.assemble():
            return
        assert self._answer is not None
        self.record_update(
            tick, self._cycle, [self._answer._replace(payload=None)], self._global.model
        )
        if was_outdated:
            self.record_discarded(tick)
            self.model = self._global.model
        elif hub.is_counted(self._answer.number):
            self.record_shared(self._sent_at)
