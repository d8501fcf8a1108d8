"""When a node of `heal-fast` trains and sends in a run. exchange.py has the round itself.

    trained     send the change to the hubs
    meanwhile   train on; or wait, if the answers take only a small share of a training
    answered    continue from the global model, plus the own changes that it lacks

Rounds follow each other, not the cycles; only a training begins at most once in a cycle. If a new
roster has few of the hubs and slices that the node waits for, it sends again at once. So does a node
that restarts within a few rounds.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, ClassVar

import numpy as np

from healmpi.algorithms.averaging import is_finite
from healmpi.algorithms.codecs.codec import NONE, codec_of_values, codec_option
from healmpi.algorithms.heal.settings import BY_SAMPLES, check_samples, weighting_option
from healmpi.algorithms.heal_fast import exchange, notes
from healmpi.algorithms.heal_fast.exchange import Exchange
from healmpi.algorithms.heal_fast.hub import Waits
from healmpi.algorithms.heal_fast.slice_codec import SHRINKAGE
from healmpi.algorithms.outer_optimizers import (
    ADAM,
    RATES,
    YOGI,
    momentum_option,
    outer_option,
    rate_option,
)
from healmpi.messages import Kind, Message
from healmpi.node import NEVER, SLICES, Action, Rule, Setup, Train, Trained
from healmpi.node.pace import Pace
from healmpi.overlay.roster.leader import UNKNOWN, Roster
from healmpi.overlay.roster.node import RosterNode
from healmpi.settings import Section, option

GRACE = 0.5
"""After half of the slices, the wait for the others, as a share of the time for all of them."""

LONGEST_ABSENCE = 4
"""Rounds after which a node that returns must fetch the whole model before it trains or is a hub.

If all fast nodes did that at once, they would wait for the links of the slow ones.
"""

MEETING_CYCLES = 3
"""In the first cycles of a run, the leader may not have heard of all nodes yet."""


@dataclass(frozen=True, slots=True)
class FastSettings(Section):
    """Options of heal-fast."""

    title: ClassVar[str] = "rule"
    codec: str = codec_option()
    weighting: str = weighting_option()
    outer: str = outer_option()
    outer_rate: float = rate_option()
    outer_momentum: float = momentum_option()
    longest_wait: float = option(
        1.0,
        "'heal-fast': nodes wait for an average if it takes at most this many "
        "trainings. Otherwise they train on, and add their progress to it.",
        low=0.0,
    )
    exact_copies: bool = option(
        True,
        "'heal-fast' with a codec: whether all nodes have the bits of their hubs, for which those "
        "that missed a version get float32. Otherwise hubs always send rounded values, which is "
        "faster under frequent faults. Only a hub then has its slice in full precision.",
    )
    probe_share: float = option(
        0.0,
        "'heal-fast': a node measures its link with pieces of this share of a model. 0 selects "
        "1/64, and 1/4 in real time.",
        low=0.0,
        high=1.0,
    )


class HealFast(Rule):
    """Each hub averages one slice of all models, while the nodes train on."""

    name: ClassVar[str] = "heal-fast"
    peak_models: ClassVar[float] = 8
    Settings: ClassVar[type[Section]] = FastSettings
    needs: ClassVar[str] = SLICES
    kinds: ClassVar[tuple[Kind, ...]] = exchange.KINDS
    ticks: ClassVar[int] = 32  # a failed pulse, an election and a round
    asynchronous: ClassVar[bool] = True
    open_membership: ClassVar[bool] = True
    sends_entries: ClassVar[bool] = True
    sends_slices: ClassVar[bool] = True
    packs_itself: ClassVar[bool] = True
    keeps_record: ClassVar[bool] = False
    follows_rounds: ClassVar[bool] = True
    unsaved: ClassVar[frozenset[str]] = frozenset(("_nodes",))
    not_owned: ClassVar[frozenset[str]] = unsaved
    overlay: RosterNode

    @classmethod
    def fetches_model(cls, settings: Any) -> bool:
        return True

    @classmethod
    def resolve(cls, settings: FastSettings, topology: Any) -> FastSettings:
        if settings.outer in (ADAM, YOGI):
            allowed = f"expected 'none', 'momentum' or 'nesterov' with rule.name = {cls.name!r}"
            raise settings.refusal("outer", f"{allowed}, in which any node can take over a slice")
        if settings.codec not in SHRINKAGE:
            allowed = (
                f"expected 'none', 'bf16', 'int8', 'int4' or 'int2' with rule.name = {cls.name!r}"
            )
            raise settings.refusal("codec", f"{allowed}, which sends slices of models")
        return replace(settings, outer_rate=settings.outer_rate or RATES[settings.outer])

    check_samples = staticmethod(check_samples)

    @classmethod
    def round_time(cls, settings: FastSettings, pace: Pace, hubs: int) -> int:
        """The time for the slices is not in it, since the leader works that out."""
        return pace.work + 2 * pace.hop

    def __init__(self, setup: Setup):
        super().__init__(setup)
        self._exchange = Exchange(setup)
        self.overlay.pace = setup.pace
        self.overlay.weight = setup.samples if setup.settings.weighting == BY_SAMPLES else 1
        self._nodes = setup.nodes
        self._trained_in = 0  # the cycle in which the last training began
        self._is_training = False
        self._counts_training = False  # false if it began before the node became outdated
        self._is_outdated = setup.joins
        self._is_behind = False  # whether `model` lacks news of the global model
        self._begun = 0  # the tick in which the cycle began
        self._round_time = 0  # the expected length of a round, with its training
        self._is_back = False
        self._last_tick = NEVER  # the last one of a cycle in lockstep
        self._waits_until = 0  # when the node stops waiting idly
        self._free_at = 0  # when its link has carried the last slices

    def set_pace(self, pace: Pace) -> None:
        super().set_pace(pace)
        self.overlay.pace = pace
        if self._exchange.spans:
            self._set_durations(self._exchange.roster)

    def _set_durations(self, roster: tuple[int, ...]) -> None:
        hop = self.pace.hop
        transfer = Roster.of(roster).transfer
        patience = 2 * self.pace.lag + 4 * (transfer + hop)
        if not self.settings.exact_copies and self.settings.codec != NONE:  # all answers are packed
            patience = self.pace.lag + 2 * (self._packed(transfer) + hop)
        grace = int(GRACE * self._packed(transfer)) + hop
        self._exchange.waits = Waits(hop, grace, patience)
        self._round_time = self.pace.work + 2 * (self._packed(transfer) + hop)

    def _packed(self, ticks: int) -> int:
        """The mean time for packed parts and answers. Links are measured with float32."""
        codec = self.settings.codec
        answer_codec = codec if self.settings.exact_copies else codec_of_values(codec)
        return (ticks // SHRINKAGE[codec] + ticks // SHRINKAGE[answer_codec]) // 2

    def restart(self) -> None:
        self._is_training = False
        self._is_back = True
        self._waits_until = self._free_at = 0
        self._exchange.restart()
        self.overlay.restart()

    def adopt(self, model: np.ndarray, number: int) -> None:
        self.model = model
        self._lose(model)

    def _lose(self, instead: np.ndarray | None = None) -> None:
        self._exchange.lose(instead)
        self._is_outdated = True
        self._counts_training = False

    # Events.

    def begin_cycle(self, cycle: int) -> None:
        if 0 < self._cycle < cycle - 1:  # the node was away
            self.restart()
            self._is_training = self.busy
        self._cycle = cycle

    def begin(self, tick: int, cycle: int) -> list[Action]:
        if self._is_back and tick - self._begun > LONGEST_ABSENCE * self._round_time:
            self._lose()
        self._cycle = cycle
        self._begun = tick
        self._is_back = False
        if self.pace.in_step:
            self._last_tick = tick + self.ticks - 1
        self._exchange.begin_cycle(tick, cycle)
        self._exchange.request_lacking(tick)
        return self._settled(tick)

    def trained(self, event: Trained) -> list[Action]:
        self._is_training = False
        if self._counts_training:
            trained = self._exchange.copy.trained
            change = event.model.copy()
            change[:trained] -= self.model[:trained]
            if is_finite(change):
                self._exchange.add(change)
                self.model = event.model
            else:
                self.average.note(refused=1, averaged=0)
        return self._settled(event.tick)

    def alarm(self, tick: int) -> list[Action]:
        return self._settled(tick)

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        exchange = self._exchange
        for message in messages:
            exchange.receive(tick, message)
        is_routine = all(message.kind in notes.KINDS for message in messages)
        if is_routine and not (exchange.outgoing or self._is_outdated):
            self.wake = min(self.wake, exchange.wake)
            if tick < self.wake < self._last_tick:
                return []
        return self._settled(tick)

    def _settled(self, tick: int) -> list[Action]:
        """Do all that is due, and set `wake`."""
        exchange = self._exchange
        if exchange.has_new_roster(tick):
            self._set_durations(self.overlay.roster)
            exchange.take_roster(tick)
        self._end_round(tick)
        if exchange.spans and not exchange.awaited and tick >= self._free_at:
            has_progress = exchange.outbox.unsent is not None and not self._is_training
            if has_progress or exchange.must_repeat:
                self._send(tick, has_progress)
                self._end_round(tick)
        actions: list[Action] = [*exchange.outgoing] if tick < self._last_tick else []
        exchange.outgoing = []
        waits = bool(exchange.awaited) and tick < self._waits_until
        if not (self._is_training or waits) and self._may_train():
            self._trained_in = self._cycle
            self._is_training = self._counts_training = True
            actions.append(Train(self.model))
        later = [moment for moment in (self._waits_until, self._free_at) if moment > tick]
        wake = min([exchange.wake, *later])
        self.wake = wake if wake <= self._last_tick else NEVER
        return actions

    def _may_train(self) -> bool:
        return not (self._is_outdated or self._is_back) and self._trained_in != self._cycle

    # A round.

    def _send(self, tick: int, has_progress: bool) -> None:
        exchange = self._exchange
        deadline = tick + 2 * exchange.waits.patience
        if exchange.send(tick, self._share() if has_progress else 0.0, deadline):
            uplink = exchange.probes.up
            self._free_at = tick + (0 if uplink == UNKNOWN else self._packed(uplink))
            self._waits_until = min(deadline, tick + self._waiting_time())
            if exchange.copy.coast is not None:
                self._is_behind = True

    def _share(self) -> float:
        """The node's part of all weights; 0: it is not known yet, so the change must wait."""
        roster = Roster.of(self._exchange.roster)
        weight = self.overlay.weight
        may_lack_nodes = self._cycle <= MEETING_CYCLES and not self.pace.in_step
        if may_lack_nodes and roster.clients < self._nodes:
            return 0.0 if self.settings.weighting == BY_SAMPLES else 1 / self._nodes
        return weight / max(1, weight, roster.weight)

    def _waiting_time(self) -> int:
        """How long the node waits for answers before it trains on; 0: not at all."""
        transfer = Roster.of(self._exchange.roster).transfer
        round_trip = 2 * (self._packed(transfer) + self.pace.hop)
        work = self.pace.work
        waits = not work or round_trip <= self.settings.longest_wait * work
        return 3 * round_trip + self.pace.lag - work if waits else 0

    def _end_round(self, tick: int) -> None:
        """Take what the hubs have answered, if it is time."""
        exchange = self._exchange
        exchange.settle(tick)
        if not exchange.awaited:
            self._waits_until = 0
            if not self._is_training:
                exchange.assemble()
        if exchange.news is not None:
            self.record_update(tick, self._cycle, [exchange.news], exchange.copy.model)
            exchange.news = None
            self._is_behind = True
        if exchange.shared_at is not None:
            self.record_shared(exchange.shared_at)
            exchange.shared_at = None
        if self._is_outdated and not exchange.copy.is_outdated:
            self._is_outdated = False
            self.record_discarded(tick)
            self.model = exchange.copy.model
        if self._is_behind and not (self._is_training or self._is_outdated):
            self._is_behind = False
            self.model = exchange.expected()
