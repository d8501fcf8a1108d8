"""A node: an overlay and a learning rule behind one call, `handle(event) -> actions`.

A node decides, and its host acts. Nothing here sends, trains, waits or reads a clock, so the same
protocol code runs in a test, in one process or over MPI. Time is measured in ticks, and `Pace` says
how many of them a message takes: in lockstep, what is sent in tick t arrives in t + 1. The host
announces the tick in which a cycle starts:

    start .. start + overlay.ticks * hop      the step of the overlay, at its `offsets`
    after that                                the round of the rule, which uses the new view

In each tick messages are delivered before deadlines are handled, so a message that arrives on
the deadline counts.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, ClassVar, NamedTuple, cast

import numpy as np

from healmpi.messages import MODEL, Kind, Message
from healmpi.node.capacities import UNLIMITED, Capacities
from healmpi.node.lineage import Lineage
from healmpi.node.pace import LOCKSTEP, Pace
from healmpi.settings import Misuse, NoSettings, Section
from healmpi.state import Stateful

TICKS_IN_S = 1_000_000
"""Ticks in a second, in simulated and real time."""

NEVER = 2**62
"""A tick that is never reached."""


# Events, which the host passes to a node.


class CycleStarted(NamedTuple):
    """A cycle begins at this tick.

    - learn: False in a warm-up cycle, in which only the overlay runs
    - stepped: the overlay has already made its step (Topology.advance_all), so the round begins
    """

    tick: int
    cycle: int
    learn: bool = True
    stepped: bool = False


class Step(NamedTuple):
    """A tick, with the messages that have arrived, by ascending source."""

    tick: int
    messages: Sequence[Message]


class Trained(NamedTuple):
    """Local training has ended.

    - model: the trained model, float32 [size]
    - steps: number of optimizer steps
    """

    tick: int
    model: np.ndarray
    steps: int = 0


class GroupAveraged(NamedTuple):
    """A hub group has averaged.

    - vector: the average, float32 [size]; None: no member had a model
    - members: number of members
    - refused: number of members whose models were rejected
    - packed: that of the members' `EnterGroup`
    """

    tick: int
    epoch: int
    vector: np.ndarray | None
    members: int = 0
    refused: int = 0
    packed: int = 0


class GroupAbandoned(NamedTuple):
    """A hub group was abandoned, because a member did not take part.

    Members that failed to enter the group also get this event.
    """

    tick: int
    epoch: int


Event = CycleStarted | Step | Trained | GroupAveraged | GroupAbandoned


# Actions, which a node returns. The host sends each `Message` among them.


class Train(NamedTuple):
    """Train a model on the node's own shard.

    - model: float32 [size]
    - correction: added to each gradient, float32 [size], or None; ignored for buffers
    - poison: how to alter the samples, see learning/poisoning.py; '': not at all
    """

    model: np.ndarray
    correction: np.ndarray | None = None
    poison: str = ""


class EnterGroup(NamedTuple):
    """Average with a hub group.

    - epoch: id of the group
    - members: ascending ids; vectors are added in this order
    - weights: one for each member
    - vector: float32 [size]
    - reused: the same members averaged successfully in the previous cycle
    - checked: begin only when all members have entered
    - packed: floats that a vector takes on links and in counters, if the rule has rounded it and
      will round the average; otherwise 0. The same for all members
    """

    epoch: int
    members: tuple[int, ...]
    weights: tuple[int, ...]
    vector: np.ndarray
    reused: bool
    checked: bool = False
    packed: int = 0


class GroupReport(NamedTuple):
    """The outcome of an attempt to average among hubs, for /groups in the results."""

    attempt: int
    epoch: int
    coordinator: int
    outcome: str
    reused: bool
    weight: int
    members: tuple[int, ...]


Action = Message | Train | EnterGroup | GroupReport


# The parts of a node. Custom overlays and rules derive from these classes (docs/extending.md).

PEERS, HUBS, SLICES, TREES, ALONE = "peers", "hubs", "slices", "trees", "alone"
"""What a rule needs from a topology.

These are neighbours, hubs or servers, hubs for slices of the model, two trees, or only its overlay.
"""


class Overlay(Stateful):
    """The overlay of one node: its view of other nodes, updated by messages.

    - view: ids that the node knows
    - offsets: ticks after the start of a cycle in which `advance` must be called
    - ticks: length of the step in a cycle
    - kinds: kinds of messages for the overlay
    - head_start: by how many messages' latencies a hub ends the step before its clients

    By default an overlay sends nothing and has no hubs.
    """

    __slots__ = ()

    offsets: ClassVar[Sequence[int]] = ()
    ticks: ClassVar[int] = 0
    kinds: ClassVar[frozenset[Kind]] = frozenset()
    head_start: ClassVar[int] = 0
    view: tuple[int, ...]

    def advance(self, offset: int, tick: int, cycle: int) -> list[Message]:
        """Act at one of `offsets`. Returns the messages to send."""
        return []

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Message]:
        """Handle the messages of a tick, by ascending source. Returns the messages to send."""
        return []

    def has_all(self) -> bool:
        """Whether all messages that the overlay needs for its next offset have arrived.

        If messages take longer than a tick, the node then moves on to the next offset immediately.
        """
        return False

    def set_view(self, view: Sequence[int]) -> None:
        """Take a view in which live nodes replace dead ones. Only `healmpi.Peer` calls this."""
        self.view = tuple(view)  # type: ignore[misc]  # subclasses have the slot

    def set_byzantine(self, byzantine: bool) -> None:
        """Called when a Byzantine behaviour starts (True) or stops (False) altering messages.

        The node continues to run the protocol, but without steps that only honest nodes take,
        such as Lift.
        """
        self.lie(byzantine)

    def lie(self, lies: bool) -> None:
        """The earlier name of `set_byzantine`; custom overlays may define it."""

    def hubs(self) -> tuple[int, ...]:
        """Return the ids that the node considers hubs or servers, its own included if it is one."""
        return ()

    def confirmed_hubs(self) -> tuple[int, ...]:
        """The hubs or servers that a client sends its model to; see `elevator.confirms_hubs`."""
        return self.hubs()

    def is_hub(self) -> bool:
        """Whether the node considers itself a hub or server."""
        return False

    def has_replaced(self, servers: Collection[int]) -> bool:
        """Whether another server has taken the place of these, so that no answer will come."""
        return False

    def followers(self) -> int:
        """Return the number of clients if this node is a fixed server, otherwise 0."""
        return 0

    def peers(self) -> tuple[int, ...]:
        """Return the ids that the node can exchange models with, without itself."""
        return self.view

    def weights(self) -> Mapping[int, int] | None:
        """Return the weights in this cycle's average, by id, the node's own included.

        They are integers, for the rule `dsgd`. None: the links have no weights.
        """
        return None

    def trees(self) -> Sequence[Sequence[int]]:
        """Return the node's neighbours in two fixed spanning trees, if the topology has TREES."""
        return ()


class Setup(NamedTuple):
    """What a rule is created with.

    - node: id of the node
    - nodes: number of nodes in the run
    - settings: the options of the rule, resolved
    - overlay: the node's overlay
    - model: initial model, float32 [size]
    - rng: random.Random, this node's stream for learning
    - average: algorithms.averaging.Average, how models are averaged
    - samples: size of the node's shard
    - rate: the learning rate if each step is exactly -rate * gradient, otherwise 0.0
    - pace: how long messages and trainings take
    - draw: algorithms.participation.Draw, which nodes take part in a round; None: all
    - shared: whether all nodes have begun the run with this model
    - first_cycle: the first cycle in which it can learn
    - joins: whether the node joins a run that is under way, and may fetch a model before it trains
    - buffers: number of values at the end of a model that are not trained, see
      learning.learner.Learner
    - seed: seed of the run, for random numbers that all nodes share (streams.py)
    - learning_rate: returns the mean learning rate of the node's steps in a cycle; None if the task
      has its own optimizer
    - parameters: for each name of a parameter or buffer, in the order of the model: start, stop and
      shape, so that the tensor is model[start:stop].reshape(shape). Frozen parameters are not in
      the model. All nodes share this table
    - lineage: receives what the rule records about its averages; None: nobody does
    - capacities: the true rates of all links, and who accepts no connections
    - id_limit: all ids are below it. Under true churn it is larger than `nodes`; 0: the same
    """

    node: int
    nodes: int
    settings: Any
    overlay: Overlay
    model: np.ndarray
    rng: Any
    average: Any
    samples: int = 1
    rate: float = 0.0
    pace: Pace = LOCKSTEP
    draw: Any = None
    shared: bool = False
    joins: bool = False
    buffers: int = 0
    seed: int = 0
    learning_rate: Callable[[int], float] | None = None
    parameters: Mapping[str, tuple[int, int, tuple[int, ...]]] = {}
    lineage: Lineage | None = None
    capacities: Capacities = UNLIMITED
    id_limit: int = 0
    first_cycle: int = 1


class Rule(Stateful):
    """The learning round of one node: when it trains, and which models it averages.

    Class attributes:

    - name: name of a shipped rule
    - Settings: its options
    - needs: what it needs from a topology
    - learns: False if nothing is learnt
    - kinds: kinds of all messages that it sends
    - message_vectors: names of the vectors in a message, each as long as the model, which is first
    - ticks: length of a round, unless it depends on options (`round_ticks`)
    - asynchronous: it also works if messages take any time and nodes begin cycles at any time
    - open_membership: it also works if nodes with any ids come and go, as in `healmpi.Peer` and
      with `faults.churn_ids = "new"`
    - sends_updates: it sends updates instead of whole models
    - sends_entries: a message has only some entries of a model
    - sends_slices: these entries are a slice that one node averages for all
    - centres: it passes its own model to averages, so it can use `centred` ones
    - common_model: its nodes continue from a common global model, so `rule.codec` can be 'topk',
      and 'int4' and 'int2' pack changes. Hubs send that model in a kind with `serves=CLIENTS`,
      after they have returned a `GroupReport`, and all vectors that nodes send have its size
    - packs_itself: it applies `rule.codec` to what it sends, so its messages are not packed again
    - keeps_record: it has a `record`; otherwise each average is audited when it is computed
    - all_reduces: all nodes average in one hub group. It implies `follows_rounds`
    - follows_rounds: its rounds are not bound to cycles. `begin_cycle` is called, and so is `begin`
      even if the last round continues
    - peak_models: the models that a run holds for each node at its peak, for the estimate of
      memory. Measured with 32 nodes in one process, in lockstep, from cycle 2 on
    - direct: if one process hosts all nodes, the rule's rounds may run without a transport
      (clocks/lockstep/direct_rounds.py). The rule must only send and train, and if nothing takes
      time, all nodes must end a round in the same tick. Custom rules always exchange real messages

    Attributes:

    - model: float32 [size]; it is replaced, never changed in place
    - wake: the next tick in which it must be called
    - updated_in: the last cycle in which it used models of others
    - trains_as_hub: a hub can begin a round while its last training continues; `busy` is then True
    - record: what the node did in a round, for the audit (algorithms/records.py), or None
    """

    name: ClassVar[str] = ""
    Settings: ClassVar[type[Section]] = NoSettings
    needs: ClassVar[str] = PEERS
    learns: ClassVar[bool] = True
    kinds: ClassVar[tuple[Kind, ...]] = (MODEL,)
    message_vectors: ClassVar[tuple[str, ...]] = ("model",)
    ticks: ClassVar[int] = 1
    asynchronous: ClassVar[bool] = False
    open_membership: ClassVar[bool] = False
    sends_updates: ClassVar[bool] = False
    sends_entries: ClassVar[bool] = False
    sends_slices: ClassVar[bool] = False
    centres: ClassVar[bool] = False
    common_model: ClassVar[bool] = False
    packs_itself: ClassVar[bool] = False
    keeps_record: ClassVar[bool] = True
    all_reduces: ClassVar[bool] = False
    follows_rounds: ClassVar[bool] = False
    peak_models: ClassVar[float] = 3
    direct: ClassVar[bool] = False
    unsaved: ClassVar[frozenset[str]] = frozenset(("overlay", "pace", "record", "model_ages"))
    not_owned: ClassVar[frozenset[str]] = unsaved
    model: np.ndarray
    wake: int = NEVER
    trains_as_hub: bool = False
    busy: bool = False
    updated_in: int | None = None
    record: Any = None
    _participants: Any = None
    _lineage: Lineage | None = None
    _cycle: int = 0

    def __init__(self, setup: Setup):
        self.node = setup.node
        self.settings = setup.settings
        self.overlay = setup.overlay
        self.model = setup.model
        self.rng, self.average, self.pace = setup.rng, setup.average, setup.pace
        if setup.draw is not None:
            self._participants = setup.draw
        if setup.lineage is not None:
            self._lineage = setup.lineage
        # For each used model, its age in ticks and in cycles. Emptied by `Node.take_ages`.
        self.model_ages: list[tuple[int, int]] = []

    @classmethod
    def resolve(cls, settings: Any, topology: Any) -> Any:
        """Return the settings with automatic values replaced. Raises UsageError.

        topology: overlay.topology.Topology.
        """
        return settings

    @classmethod
    def check_learner(cls, settings: Any, rate: float | None) -> None:
        """Raise UsageError if the rule cannot be used with this learner.

        rate: the learning rate if each step is exactly -rate * gradient, otherwise None.
        """

    @classmethod
    def vector_size(cls, settings: Any, model_size: int) -> int:
        """Return the number of floats in the vectors that nodes send and hubs average.

        `pace.model_hop` and the default period allow for that many.
        """
        return len(cls.message_vectors) * model_size

    @classmethod
    def check_samples(cls, settings: Any, samples: int) -> None:
        """Raise UsageError if the rule does not support this total number of training samples."""

    @classmethod
    def most_averaged(cls, settings: Any, topology: Any, senders: int) -> dict[str, int]:
        """Return the largest number of models in an average, for each option that selects one.

        An example is {"average": 5}. Robust averages that need more models are rejected. Options
        that are missing from the result have no effect.

        senders: largest number of nodes that send to the same node.
        """
        return {"average": topology.nodes}

    @classmethod
    def fetches_model(cls, settings: Any) -> bool:
        """Whether a node that joins (`Setup.joins`) gets a model from others before it trains."""
        return False

    @classmethod
    def round_ticks(cls, settings: Any) -> int:
        """Return the number of ticks from the start of a round to its last messages."""
        return cls.ticks

    @classmethod
    def round_time(cls, settings: Any, pace: Pace, hubs: int) -> int:
        """Return the usual length of a round in ticks, or 0 if no node waits for others.

        Nodes that wait for each other can drift apart by this much.

        hubs: intended number of hubs.
        """
        return 0

    @classmethod
    def least_period(cls, pace: Pace, peers: int) -> int:
        """Return how many ticks a round needs before the next one should begin.

        It is part of the default of `clock.period_s`. 0: the next round need not wait for this one.
        peers: largest number of nodes that a node sends to.
        """
        return 0

    def set_pace(self, pace: Pace) -> None:
        """Use other durations from now on. In real time they follow the speed of the network."""
        self.pace = pace

    def begin_cycle(self, cycle: int) -> None:
        """Note that a cycle has begun, before the overlay's step. Only with `follows_rounds`."""

    def begin(self, tick: int, cycle: int) -> list[Action]:
        """Start a round."""
        raise NotImplementedError

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        """Handle the messages of a tick, by ascending source."""
        return []

    def alarm(self, tick: int) -> list[Action]:
        """Handle the deadline `wake`."""
        return []

    def waits_in_vain(self) -> bool:
        """Whether to handle the deadline `wake` now, so that the next round is not skipped.

        Asked before each round in simulated and real time.
        """
        return False

    def trained(self, event: Trained) -> list[Action]:
        """Handle the end of a training that was started with `Train`."""
        return []

    def averaged(self, event: GroupAveraged) -> list[Action]:
        """Handle the average of a hub group that was entered with `EnterGroup`."""
        return []

    def abandoned(self, event: GroupAbandoned) -> list[Action]:
        """Handle the end of an abandoned hub group."""
        return []

    def restart(self) -> None:
        """Drop what is out of date when the node restarts from its state after a crash.

        The round that was under way has ended, and `unsaved` attributes have their initial values.
        """

    def hand_over(self) -> tuple[np.ndarray, int]:
        """Return a model for a node that has lost its state, and a number for its `adopt`."""
        if self._lineage is None:
            return self.model, 0
        return self._lineage.averaged_model(self.model, self.updated_in), 0

    def adopt(self, model: np.ndarray, number: int) -> None:
        """Begin with what another node has handed over, instead of the initial model."""
        self.model = model

    def joined(self, **vectors: np.ndarray) -> np.ndarray:
        """Return the read-only payload for all `message_vectors`, each float32 [size]."""
        shapes = {name: np.shape(vector) for name, vector in vectors.items()}
        if shapes != dict.fromkeys(self.message_vectors, self.model.shape):
            raise Misuse(
                f"node {self.node} joins vectors of the shapes {shapes}; expected those in "
                f"`message_vectors`, {self.message_vectors}, each of length {len(self.model)}"
            )
        payload = np.concatenate([vectors[name] for name in self.message_vectors])
        payload.flags.writeable = False
        return payload

    def vectors_of(self, payload: np.ndarray) -> dict[str, np.ndarray]:
        """Return the vectors in a payload of `joined`, or in an average of such, by name."""
        names = self.message_vectors
        return dict(zip(names, payload.reshape(len(names), len(self.model)), strict=True))

    def takes_part(self, cycle: int) -> bool:
        """Whether the node trains and sends its model in this cycle (`rule.participation`).

        The result has no meaning for hubs and servers.
        """
        return self._participants is None or self._participants.takes_part(
            self.node, cycle, self.known_hubs()
        )

    def known_hubs(self) -> Sequence[int]:
        """Return the hubs or servers that the node knows, if the rule uses any."""
        return self.overlay.hubs() if self.needs == HUBS else ()

    def is_current(self, message: Message) -> bool:
        """Whether a message counts in this cycle. Without common cycles all messages do."""
        return self.pace.asynchronous or message.cycle == self._cycle

    def end_training(self, event: Trained) -> list[Action]:
        """Record the end of a training, and call `trained`. Only the host calls this."""
        if self._lineage is not None:
            self._lineage.trained(self.model, self.updated_in, event.tick, event.steps)
        return self.trained(event)

    def record_shared(self, tick: int) -> None:
        """Record that the node's model of this tick has entered a common one without a message."""
        if self._lineage is not None:
            self._lineage.shared(tick)

    def record_discarded(self, tick: int) -> None:
        """Record that what the node sends from now on contains none of its trainings so far."""
        if self._lineage is not None:
            self._lineage.discarded(tick)

    def record_update(
        self, tick: int, cycle: int, messages: Iterable[Message], model: np.ndarray | None = None
    ) -> None:
        """Record that the node has merged models of other nodes into its own.

        - messages: the messages that carried these models
        - model: the averaged model, float32 [size]. None: the one that the node holds after this
          event, until its next training ends
        """
        self.updated_in, messages = cycle, tuple(messages)
        if self._lineage is not None:
            self._lineage.updated(tick, cycle, messages, model)
        if self.pace.asynchronous:
            self.model_ages += [(tick - one.tick, cycle - one.cycle) for one in messages]


class Node(Stateful):
    """A participant of the learning algorithm.

    - id: its place in the run. Under true churn its overlay and rule have another id, see
      faults/node_ids.py
    - wake: the next tick in which it must be called even if nothing arrives
    - training: it is training. The host sets this if training takes time.
    """

    __slots__ = (
        "_cycle",
        "_learns",
        "_offset",
        "_pace",
        "_round",
        "_step_at",
        "id",
        "overlay",
        "rule",
        "training",
        "wake",
    )

    unsaved: ClassVar[frozenset[str]] = frozenset(
        ("_learns", "_offset", "_pace", "_round", "_step_at", "training")
    )
    not_owned: ClassVar[frozenset[str]] = frozenset(("_pace",))

    def __init__(self, node: int, overlay: Overlay, rule: Rule | None, pace: Pace = LOCKSTEP):
        self.id, self.overlay, self.rule, self._pace = node, overlay, rule, pace
        self.wake, self._cycle = NEVER, 0
        # Index of the overlay's next offset, and the latest tick for it. Before the first cycle
        # there is none.
        self._offset = len(overlay.offsets)
        self._step_at = NEVER
        # The tick in which the next round starts, once the overlay has made its step.
        self._round = NEVER
        self._learns = False  # whether there is a round in this cycle
        self.training = False

    # Properties for the host.

    @property
    def view(self) -> tuple[int, ...]:
        """The ids that the node knows."""
        return self.overlay.view

    @property
    def is_hub(self) -> bool:
        """Whether the node considers itself a hub or server."""
        return self.overlay.is_hub()

    @property
    def model(self) -> np.ndarray | None:
        """The model, float32 [size]; None if nothing is learnt."""
        return None if self.rule is None else self.rule.model

    @property
    def updated_in(self) -> int | None:
        """The last cycle in which the node used models of others."""
        return None if self.rule is None else self.rule.updated_in

    @property
    def cycle(self) -> int:
        """The cycle that began last."""
        return self._cycle

    @property
    def is_idle(self) -> bool:
        """Whether the node has nothing to do until its next cycle or message."""
        return self.wake == NEVER and not self.training

    @property
    def is_stepping(self) -> bool:
        """Whether the overlay has not ended the step of this cycle."""
        return self._step_at != NEVER

    def set_pace(self, pace: Pace) -> None:
        """Use other durations for the deadlines that are set from now on."""
        self._pace = pace
        if self.rule is not None:
            self.rule.set_pace(pace)

    def restart(self) -> None:
        """End the round in which the node has crashed. Called after `restore`."""
        self.wake = NEVER
        if self.rule is not None:
            self.rule.wake = NEVER
            self.rule.restart()

    def take_ages(self) -> list[tuple[int, int]]:
        """Return the ages, in ticks and cycles, of the models used since the last call.

        The list is empty in lockstep.
        """
        ages: list[tuple[int, int]] = []
        if self.rule is not None and self._pace.asynchronous:
            ages, self.rule.model_ages = self.rule.model_ages, ages
        return ages

    def skip_to_round(self, tick: int, cycle: int) -> Rule:
        """Begin a cycle in which the host calls the rule itself. Returns the rule.

        An overlay step that takes no ticks is made now. Any other must have been made already.
        """
        self._cycle, self._learns, overlay = cycle, True, self.overlay
        if overlay.offsets and not overlay.ticks:
            overlay.advance(0, tick, cycle)
        assert self.rule is not None
        return self.rule

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        """Handle messages that arrive before `wake`.

        Equivalent to `handle` with a `Step`, but twice as fast for a single message, the usual
        case.
        """
        if len(messages) > 1 or self.rule is None:
            return self._step(Step(tick, messages))
        if messages[0][0] in self.overlay.kinds:
            actions: list[Action] = [*self.overlay.receive(tick, messages)]
            return actions if actions or not self._can_continue() else self._step(Step(tick, ()))
        actions = self.rule.receive(tick, messages)
        self._set_wake()
        return actions + self._step(Step(tick, ())) if self.wake <= tick else actions

    def handle(self, event: Event) -> list[Action]:
        """Handle an event, and return the node's actions. Ticks must not decrease."""
        kind = type(event)
        if kind is Step:
            return self._step(cast(Step, event))
        if kind is CycleStarted:
            return self._begin(cast(CycleStarted, event))
        rule: Any = self.rule
        actions = {
            Trained: rule.end_training,
            GroupAveraged: rule.averaged,
            GroupAbandoned: rule.abandoned,
        }[kind](event)
        self._set_wake()
        return actions

    def _begin(self, event: CycleStarted) -> list[Action]:
        tick, self._cycle, learn, stepped = event
        offsets, self._learns = self.overlay.offsets, learn and self.rule is not None
        self._offset, self._step_at, self._round = len(offsets), NEVER, NEVER
        rule = self.rule
        if learn and rule is not None and (rule.follows_rounds or rule.all_reduces):
            rule.busy = self.training
            rule.begin_cycle(self._cycle)
        if offsets and not stepped:
            self._offset, self._step_at = 0, tick + offsets[0] * self._pace.hop
        elif self._learns:
            self._round = tick
        return self._step(Step(tick, ()))

    def _step(self, event: Step) -> list[Action]:
        tick, messages = event
        overlay, rule = self.overlay, self.rule
        actions: list[Action] = []

        # Deliver messages to the overlay and to the rule.
        if messages:
            kinds = overlay.kinds
            mine = [message for message in messages if message.kind in kinds]
            if mine:
                actions += overlay.receive(tick, mine)
            if rule is not None and len(mine) < len(messages):
                actions += rule.receive(
                    tick, [message for message in messages if message.kind not in kinds]
                )

        # Then handle what is due: the overlay's next step, the start of the round,
        # the rule's deadlines.
        if tick >= self._step_at or (self._step_at != NEVER and self._can_continue()):
            actions += self._advance_overlay(tick)
        if rule is not None:
            if self._pace.asynchronous:
                actions += self._run_rule(rule, tick)
            elif tick == self._round:
                self._round = NEVER
                actions += rule.begin(tick, self._cycle)
            elif tick >= rule.wake:
                actions += rule.alarm(tick)
        self._set_wake()
        return actions

    def _run_rule(self, rule: Rule, tick: int) -> list[Action]:
        """Handle the rule's deadline and the start of a round, when there are no common cycles.

        A round can then last longer than a cycle, in which case the next round is skipped.
        """
        actions = rule.alarm(tick) if tick >= rule.wake else []
        if tick < self._round:
            return actions
        self._round = NEVER
        if rule.waits_in_vain():
            actions = actions + rule.alarm(tick)
        rule.busy = self.training
        if not (rule.follows_rounds or rule.all_reduces) and (
            (self.training and not (rule.trains_as_hub and self.is_hub))
            or rule.wake != NEVER
            or any(type(one) is Train for one in actions)
        ):
            return actions
        return actions + rule.begin(tick, self._cycle)

    def _can_continue(self) -> bool:
        """Whether the overlay can take its next step early, because it waits for nothing.

        Never in lockstep.
        """
        return self._pace.hop > 1 and self._offset > 0 and self.overlay.has_all()

    def _advance_overlay(self, tick: int) -> list[Message]:
        """Call the overlay at its next offset, then schedule another offset or the round."""
        overlay, hop = self.overlay, self._pace.hop
        offsets, now = overlay.offsets, self._offset
        actions = overlay.advance(offsets[now], tick, self._cycle)
        self._offset += 1
        if self._offset < len(offsets):
            self._step_at = tick + (offsets[self._offset] - offsets[now]) * hop
            return actions + self._advance_overlay(tick) if self._can_continue() else actions
        self._step_at = NEVER
        if self._learns:
            self._round = tick + (overlay.ticks - offsets[now]) * hop
        return actions

    def _set_wake(self) -> None:
        wake = self._step_at if self._step_at < self._round else self._round
        if self.rule is not None and self.rule.wake < wake:
            wake = self.rule.wake
        self.wake = wake
