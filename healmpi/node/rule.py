"""The base class of learning rules, shipped and custom (docs/extending.md)."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, ClassVar, NamedTuple

import numpy as np

from healmpi.messages import MODEL, Kind, Message
from healmpi.node.capacities import UNLIMITED, Capacities
from healmpi.node.events import (
    Action,
    GroupAbandoned,
    GroupAveraged,
    Trained,
)
from healmpi.node.lineage import Lineage
from healmpi.node.numbers import NumberRecorder
from healmpi.node.overlay import Overlay
from healmpi.node.pace import LOCKSTEP, NEVER, Pace
from healmpi.settings import Misuse, NoSettings, Section

PEERS, HUBS, SLICES, TREES, ALONE = "peers", "hubs", "slices", "trees", "alone"
"""What a rule needs from a topology.

These are neighbours, hubs or servers, hubs for slices of the model, two trees, or only its overlay.
"""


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
    - steps: number of optimizer steps in a training of the node; 0: unknown
    - server_draws: whether only the drawn clients get the global model, see `Rule.drawn_rounds`
    - has_ledger: whether nodes sign their models and check each other's averages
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
    steps: int = 0
    server_draws: bool = False
    has_ledger: bool = False


class DrawnRounds(NamedTuple):
    """What a rule needs for rounds in which only the drawn clients get the server's model.

    - kinds: further kinds of messages
    - ticks: by how many ticks a round is longer
    - by_server: whether the server begins each round. Then only one round's models are under way,
      and a newcomer gets the global model when it needs it. Otherwise drawn clients request it
    """

    kinds: tuple[Kind, ...]
    ticks: int
    by_server: bool


class Rule(NumberRecorder):
    """The learning round of one node: when it trains, and which models it averages.

    Class attributes:

    - name: name of a shipped rule
    - Settings: its options
    - needs: what it needs from a topology
    - learns: False if nothing is learnt
    - kinds: kinds of all messages that it sends
    - recorded_numbers: names of the numbers that it passes to `record_number`
    - message_vectors: names of the vectors in a message, each as long as the model, which is first
    - most_receivers: number of peers to which a node sends its model in a round; 0: its `fanout`,
      or its whole view. In a run of `run.cycles`, the default period allows for them
    - trains_without_sending: some nodes send nothing in a round, so no link limits their rounds
    - ticks: length of a round, unless it depends on options (`round_ticks`)
    - asynchronous: it also works if messages take any time and nodes begin cycles at any time
    - open_membership: it also works if nodes with any ids come and go, as in `healmpi.Peer` and
      under true churn
    - sends_updates: it sends updates instead of whole models
    - sends_entries: a message has only some entries of a model
    - sends_slices: these entries are a slice that one node averages for all
    - centres: it passes its own model to averages, so it can use `centred` ones
    - common_model: its nodes continue from a common global model, so `rule.codec` can be 'topk',
      and 'int4' and 'int2' pack changes. Hubs send that model in a kind with `serves=CLIENTS`,
      after they have returned a `GroupReport`, and all vectors that nodes send have its size
    - packs_itself: it applies `rule.codec` to what it sends, so its messages are not packed again
    - keeps_record: it has a `record`; otherwise each average is audited when it is computed
    - all_reduces: all nodes average in one hub group
    - follows_rounds: its rounds are not bound to cycles. `begin_cycle` is called, and so is `begin`
      even if the last round continues
    - needs_sgd: it is refused unless the optimizer is SGD without momentum
    - acts_in_steps: its trainings have a `step_gradient`, so nodes are trained one after another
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
    - server_draws: see `Setup`. A message can then start a training, if `may_train` allows it
    - record: what the node did in a round, for the audit (algorithms/records.py), or None
    - uploads_until: in self-timed rounds, the tick by which its messages so far have left the node
    """

    name: ClassVar[str] = ""
    Settings: ClassVar[type[Section]] = NoSettings
    needs: ClassVar[str] = PEERS
    learns: ClassVar[bool] = True
    kinds: ClassVar[tuple[Kind, ...]] = (MODEL,)
    message_vectors: ClassVar[tuple[str, ...]] = ("model",)
    most_receivers: ClassVar[int] = 0
    trains_without_sending: ClassVar[bool] = False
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
    needs_sgd: ClassVar[bool] = False
    acts_in_steps: ClassVar[bool] = False
    peak_models: ClassVar[float] = 3
    direct: ClassVar[bool] = False
    unsaved: ClassVar[frozenset[str]] = frozenset(("overlay", "pace", "record", "model_ages"))
    not_owned: ClassVar[frozenset[str]] = unsaved
    model: np.ndarray
    wake: int = NEVER
    trains_as_hub: bool = False
    busy: bool = False
    server_draws: bool = False
    has_trained: bool = True  # in this cycle; kept only with `server_draws`
    updated_in: int | None = None
    record: Any = None
    uploads_until: int = 0
    _participants: Any = None
    _lineage: Lineage | None = None
    _cycle: int = 0
    _self_timed_round: int = 0  # the number of the present or last one; 0: there was none

    def __init__(self, setup: Setup):
        self.node = setup.node
        self.settings = setup.settings
        self.overlay = setup.overlay
        self.model = setup.model
        self.rng, self.average, self.pace = setup.rng, setup.average, setup.pace
        if setup.draw is not None:
            self._participants = setup.draw
        if setup.server_draws:
            self.server_draws = True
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
    def needs_guidance(cls, settings: Any) -> bool:
        """Whether its clients choose hubs by what these report, see `Overlay.known_hubs`."""
        return False

    @classmethod
    def weighs_clients(cls) -> bool:
        """Whether its clients send their losses and more, from which hubs compute their weights."""
        return False

    @classmethod
    def drawn_rounds(cls, topology: Any) -> DrawnRounds | None:
        """Return what `rule.server_draws` needs on a topology with servers; None: it has no effect."""
        return None

    @classmethod
    def round_ticks(cls, settings: Any) -> int:
        """Return the number of ticks from the start of a round to its last messages."""
        return cls.ticks

    @classmethod
    def round_time(cls, settings: Any, pace: Pace, partners: int, /) -> int:
        """Return the usual length of a round in ticks, or 0 if no node waits for others.

        In a run of `run.cycles` a cycle is at least as long. With hubs, nodes can drift apart by
        this much.

        partners: the intended number of hubs; without hubs, the largest number of a node's peers
        """
        return 0

    def set_pace(self, pace: Pace) -> None:
        """Use other durations from now on. In real time they follow the speed of the network."""
        self.pace = pace

    def begin_cycle(self, cycle: int) -> None:
        """Note that a cycle has begun, before the overlay's step.

        Called only with `follows_rounds` or `server_draws`.
        """

    def number_round(self, tick: int) -> int:
        """Number the self-timed round that is about to begin. Only the node calls this."""
        self._self_timed_round = self._number_after(self._self_timed_round, tick)
        return self._self_timed_round

    def _number_after(self, last: int, tick: int) -> int:
        return last + 1

    @property
    def _round_number(self) -> int:
        """The number of the present round. Unless rounds are self-timed, it is that of its cycle."""
        return self._self_timed_round or self._cycle

    def _with_cycles(self, messages: Iterable[Message]) -> Iterable[Message]:
        """Return messages that have the numbers of rounds with cycles instead, for their ages."""
        lead = self._cycle - self._round_number
        return [one._replace(cycle=one.cycle + lead) for one in messages] if lead else messages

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

    def base_of_updates(self) -> np.ndarray | None:
        """Return the model to which the node adds an update that it sends, for attacks on updates.

        None: the model with which the training began.
        """
        return None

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

    def may_train(self) -> bool:
        """With `server_draws`: whether a training can begin now. A node trains once in a cycle."""
        return not (self.busy or self.has_trained)

    def note_training(self) -> None:
        """With `server_draws`: note that a training begins."""
        self.busy = True
        self.has_trained = True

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
        self.end_numbers_of_training()
        if self.server_draws:
            self.busy = False
        return self.trained(event)

    def record_shared(self, tick: int) -> None:
        """Record that the node's model of this tick has entered a common one without a message."""
        if self._lineage is not None:
            self._lineage.shared(tick)

    def record_discarded(self, tick: int) -> None:
        """Record that what the node sends from now on contains none of its trainings so far."""
        if self._lineage is not None:
            self._lineage.discarded(tick)

    def record_sent_apart(self, tick: int, with_earlier: bool = False) -> None:
        """Record that only the model of this tick has the last training, see `Lineage.sent_apart`."""
        if self._lineage is not None:
            self._lineage.sent_apart(tick, with_earlier)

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
