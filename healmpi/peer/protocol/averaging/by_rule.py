"""Runs the node of any rule with open membership. Its trainings are done by the user's loop.

A training lasts `learner.local_steps` steps and `clock.period_s` from the moment in which the node
asks for it. After the loop has ended, trainings change nothing. Such rules need the whole model, so it
is one fragment.
"""

import statistics
from collections.abc import Sequence

import numpy as np

from healmpi import streams
from healmpi.algorithms.averaging import Counts
from healmpi.messages import Message
from healmpi.node import (
    HUBS,
    NEVER,
    PEERS,
    Action,
    CycleStarted,
    EnterGroup,
    Node,
    Overlay,
    Setup,
    Step,
    Train,
    Trained,
)
from healmpi.node.lineage import Lineage
from healmpi.node.pace import Pace
from healmpi.peer.protocol.averaging.groups import Groups
from healmpi.peer.protocol.averaging.runner import (
    SEED_BITS,
    Arrival,
    Runner,
    RunnerContext,
    TeamPosition,
)
from healmpi.peer.protocol.membership.peer_table import Contact
from healmpi.peer.round.outliers import LEAST_WEIGHTS, distance
from healmpi.peer.shared_state import SyncRequest, Update

LAST_ROUNDS = 2
LAST_ROUNDS_WITHOUT_HUBS = 12
"""Rounds after all known peers have finished. They bring all to the same model, or near it."""

PATIENT_TRAININGS = 4
"""Trainings that a message and its answer may take, since rules answer between them."""

OUTLIER_FACTOR = 100
"""A change is left out if it is so many times the weights, and what the last average has moved.

These rules send no sizes of changes, so that move stands for those of the others.
"""


class RuleRunner(Runner):
    """See Runner. node: None while the peer is alone."""

    def __init__(self, context: RunnerContext, position: TeamPosition, now: int):
        super().__init__(context, position, context.plan.cadence.period, now)
        self._chosen = context.plan.config.chosen
        self.node: Node | None = None
        self._held = self.common[0]  # the model from which the loop continues
        self._unsent: np.ndarray | None = None  # progress for which the node has not asked yet
        self._last_move = 0.0  # of the last average that has changed `_held`
        self._last_work = self._period
        self._begun: int | None = None  # when the training began; None: there is none
        self._last_step = 0
        self._ends_at = NEVER  # when the loop gets its turn
        self._updated_in: int | None = None
        self._trainings = 0
        self._concluded_at: int | None = None  # their count when all had finished
        self._own: list[Message] = []  # messages of the node to itself
        average = self._chosen.average.at(context.node, Counts()).among_hubs
        self._groups = Groups(context.node, context.layout.size, average, self._context.send)
        self._pace = self._pace_of((), ())
        self._begin_training(now)

    @property
    def has_company(self) -> bool:
        return self.node is not None

    @property
    def is_hub(self) -> bool:
        node = self.node
        return node is not None and node.is_hub

    @property
    def view(self) -> Sequence[int]:
        return self.node.view if self.node else ()

    def set_view(self, view: Sequence[int]) -> None:
        assert self.node is not None
        self.node.overlay.set_view(view)

    # Durations.

    @property
    def patience(self) -> int:
        return PATIENT_TRAININGS * self._pace.work

    def work(self, now: int) -> int:
        if self.has_finished:
            return 0
        return max(self._last_work, 0 if self._begun is None else now - self._begun)

    def adapt(self, now: int, live: Sequence[Contact]) -> None:
        works = filter(None, (self.work(now), *(contact.work for contact in live)))
        self._pace = self._pace_of([contact.round_trip for contact in live], [*works])
        if self.node is not None:
            self.node.set_pace(self._pace)

    def _pace_of(self, round_trips: Sequence[int], works: Sequence[int]) -> Pace:
        hop = self._hop(round_trips)
        work = statistics.median_high(works or [self._period])
        # Peers begin their trainings at any time, and then need as long again.
        lag = 2 * work + 2 * hop
        pace = Pace(
            hop, model_hop=hop, gather=hop, scatter=hop, work=work, lag=lag, asynchronous=True
        )
        has_groups = self._chosen.rule.needs == HUBS
        return self._groups.paced(pace, len(round_trips)) if has_groups else pace

    @property
    def wake(self) -> int:
        if self.node is None:
            return min(self._next_cycle, self._ends_at)
        wake = min(self.node.wake, self._groups.wake, self._ends_at)
        return wake if self.node.is_stepping else min(wake, self._next_cycle)

    # Company.

    def meet(self, known: Sequence[int], now: int) -> None:
        chosen = self._chosen
        overlay = chosen.topology.open_overlay(self._start(known))
        rule = chosen.rule(self._setup(overlay))
        self.node = Node(self._context.node, overlay, rule, self._pace)
        self._updated_in = None
        self._next_cycle = now
        self.run(now, ())

    def _setup(self, overlay: Overlay) -> Setup:
        layout = self._context.layout
        node = self._context.node
        return Setup(
            node,
            self._context.plan.config.run.nodes,
            self._chosen.rule_settings,
            overlay,
            self._held,
            streams.picker(self._context.random_bits(SEED_BITS), "learning"),
            self._chosen.average.at(node, Counts()),
            pace=self._pace,
            joins=self._joins,
            buffers=layout.buffers,
            parameters=layout.parameters,
            lineage=Lineage(counts_steps=False),
        )

    def part(self, now: int) -> None:
        self.node = None
        self._joins = False
        self._train(self._held, now)

    # Events.

    def run(self, now: int, arrivals: Sequence[Arrival]) -> None:
        node = self.node
        # An overlay that waits for a silent peer can need longer than a period.
        if not (node and node.is_stepping) and self._begins_cycle(now):
            if not self._chosen.rule.follows_rounds:  # such a rule has counters of its own
                self.cycle = max(self.cycle, self.heard_cycle)
            if node is not None:
                self._carry_out(node.handle(CycleStarted(now, self.cycle)), now)
        if now >= self._ends_at:
            self._ends_at = NEVER
            if not self.has_finished:
                request = SyncRequest(self._epoch, self._serial, self._last_step)
                self._context.shared.sync_request = request
            elif node is not None and node.training:
                self._end_training(self._held, 0, now)
        received = [arrival for arrival in arrivals if isinstance(arrival, Message)]
        messages: Sequence[Message] = self._groups.take(received)
        for event in self._groups.outcomes(now):
            if node is not None:
                self._carry_out(node.handle(event), now)
        while node is not None and (messages or self._own or node.wake <= now):
            arrived = sorted((*messages, *self._own), key=lambda message: message.source)
            messages = ()
            self._own = []
            self._carry_out(node.handle(Step(now, arrived)), now)
            node.take_ages()
            if not self._own:
                break

    def trained(self, update: Update, now: int) -> None:
        super().trained(update, now)
        if not self.has_company:
            self.common[0] = update.values
            self._compare(update.values)
            self._record(is_average=False)
        if self.node is None:
            self._held = update.values
            self._begin_training(now)
            return
        if self._is_outlier(update):
            self._warn_of_outliers({self._context.node}, now)
            update = update._replace(values=self._held, base=self._held)
        change = update.change(self._context.layout.trained_in(0))
        if self.node.training:
            self._end_training(self._moved(self._held, change), update.steps, now)
        else:  # the node of a newcomer waits for the global model, or the loop has ended early
            self._unsent = change if self._unsent is None else self._moved(self._unsent, change)
            self._begun = None

    def _is_outlier(self, update: Update) -> bool:
        trained = self._context.layout.trained_in(0)
        size = distance(update.values[:trained], update.base[:trained])
        if not self._last_move or size <= OUTLIER_FACTOR * max(LEAST_WEIGHTS, self._last_move):
            return False
        return size > OUTLIER_FACTOR * float(np.linalg.norm(self._held[:trained]))

    def _moved(self, vector: np.ndarray, change: np.ndarray) -> np.ndarray:
        trained = len(vector) - self._context.layout.buffers
        moved = change.copy()
        moved[:trained] += vector[:trained]
        moved.flags.writeable = False
        return moved

    def _carry_out(self, actions: Sequence[Action], now: int) -> None:
        assert self.node is not None
        for action in actions:
            if type(action) is Message:
                if action.target == self._context.node:
                    self._own.append(action)
                else:
                    self._context.send(action)
            elif type(action) is EnterGroup:
                self._groups.enter(action, now)
            elif type(action) is Train:
                self.node.training = True
                self._train(action.model, now)

    # Trainings.

    def _train(self, model: np.ndarray, now: int) -> None:
        if self._begun is not None and model is self._held and not self.has_finished:
            return  # the loop is at it already
        rule = self.node.rule if self.node else None
        if rule is None:
            self.common[0] = model
            updated_in = None
        else:
            self.common[0], _ = rule.hand_over()
            updated_in = rule.updated_in
        is_average = updated_in not in (None, self._updated_in)
        self._updated_in = updated_in
        if is_average:
            self._count_average(now)
            trained = self._context.layout.trained_in(0)
            self._last_move = distance(model[:trained], self._held[:trained]) or self._last_move
        if self._unsent is not None:
            model = self._moved(model, self._unsent)
            self._unsent = None
        self._held = model
        self._offer(model)
        self._compare(model)
        self._record(is_average)
        self._begin_training(now)

    def _begin_training(self, now: int) -> None:
        self._begun = now
        self._last_step = self._context.shared.steps + self._context.plan.cadence.steps
        self._ends_at = now + self._period
        self._trainings += 1

    def _end_training(self, model: np.ndarray, steps: int, now: int) -> None:
        assert self.node is not None
        self._held = model
        if self._begun is not None:
            self._last_work = now - self._begun
        self._begun = None
        self._ends_at = NEVER
        self.node.training = False
        self._carry_out(self.node.handle(Trained(now, model, steps)), now)

    # The end.

    @property
    def has_delivered(self) -> bool:
        return self._waiting_since is None

    def last_values(self) -> list[np.ndarray]:
        if self.has_delivered:
            return [*self.common]
        return [self._held if self._unsent is None else self._moved(self._held, self._unsent)]

    def conclude(self, now: int) -> str:
        if self._concluded_at is None:
            self._concluded_at = self._trainings
        needed = LAST_ROUNDS_WITHOUT_HUBS if self._chosen.rule.needs == PEERS else LAST_ROUNDS
        return "the last rounds" if self._trainings > self._concluded_at + needed else ""
