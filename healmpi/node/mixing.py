"""The base class of rules that train, send and mix in each round (docs/extending.md).

Ticks after the start of the round:

    0  train, then send to the neighbours
    1  mix what has arrived into the model

A message is mixed only in the round in which it was sent.

If messages and training take time, a node mixes as soon as it has the messages that it expects. It
never waits longer than training and sending usually take, so a dead neighbour delays a round but
does not stop it. In a run of a given duration, rounds are not bound to cycles: see synchronizers.py.

A training can be computed at any moment before its end, which depends on the number of ranks. So
while a node trains, `step_gradient` is the only method of a subclass that is called.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, ClassVar

import numpy as np

from healmpi.messages import Kind, Message, appended_ids, values_in
from healmpi.node import contents, mixing_checks, weights
from healmpi.node.contents import MIXING, Content, Sender
from healmpi.node.events import Action, GradientAt, Train, Trained
from healmpi.node.neighbours import PerNeighbour
from healmpi.node.pace import NEVER, Pace
from healmpi.node.rule import Rule, Setup
from healmpi.node.synchronizers import (
    BEGUN,
    NO_WAITING,
    NOTHING,
    ROUND_NOTICE,
    SLOTS,
    Notices,
    Synchronizer,
    Wait,
)
from healmpi.settings import Misuse, UsageError

MIX_NEEDED = "a method mix(self, received) that returns the new model"


class MixingRule(Rule):
    """A rule that trains, sends to its neighbours, and mixes what they have sent.

    A subclass defines `mix`. It may define `train`, `send`, `step_gradient`, `skips_training` and
    `late`. Its attributes are stored in checkpoints. Vectors are float32 [size] and read-only.

    waits_for_neighbours: whether, in self-timed rounds, a node mixes only messages of the same
        round. None: it does, unless it sends just its model and its senders are random
    """

    waits_for_neighbours: ClassVar[bool | None] = None
    kinds: ClassVar[tuple[Kind, ...]] = (MIXING,)
    asynchronous: ClassVar[bool] = True
    open_membership: ClassVar[bool] = True
    centres: ClassVar[bool] = True
    keeps_record: ClassVar[bool] = False
    unsaved: ClassVar[frozenset[str]] = frozenset(
        ("_peers", "_weights", "_start", "_sent", "_mixed_with", "_begun_at")
    )

    _learning_rate: Callable[[int], float] | None = None
    _steps: int = 0
    _weights: Mapping[int, int] | None = None  # those of the topology in this round
    # From the end of a training to the end of its round.
    _start: np.ndarray | None = None
    _sent: Any = None
    _mixed_with: Sequence[int] | None = None  # the senders, while `mix` runs
    # Only in self-timed rounds.
    _notices: Notices | None = None
    _sends_only_models: bool = True
    _begun_at: int | None = None  # the first tick of a round that has not been mixed yet

    def __init_subclass__(cls, **keywords: Any):
        super().__init_subclass__(**keywords)
        cls.acts_in_steps = cls.step_gradient is not MixingRule.step_gradient

    @classmethod
    def resolve(cls, settings: Any, topology: Any) -> Any:
        if cls.mix is MixingRule.mix:
            raise UsageError("rule.factory", cls.__name__, f"expected a class with {MIX_NEEDED}")
        return settings

    @classmethod
    def most_averaged(cls, settings: Any, topology: Any, senders: int) -> dict[str, int]:
        return {"average": senders + 1}

    @classmethod
    def round_time(cls, settings: Any, pace: Pace, peers: int) -> int:
        return pace.exchange(peers)

    def __init__(self, setup: Setup):
        super().__init__(setup)
        self._buffers = setup.buffers
        self._learning_rate = setup.learning_rate
        self._steps = setup.steps
        self._peers: Sequence[int] = ()
        self._received: dict[tuple[int, int], Message] = {}  # by round and source
        # Nodes that have sent something since the round began; how many messages to wait for, and
        # until when.
        self._heard: set[int] = set()
        self._enough = self._latest = 0
        # What this node has last said about itself, and what others have.
        self._as_sender = Sender.of(setup.first_cycle, receivers=0).number
        self._senders: dict[int, int] = {}
        may_wait = type(self).waits_for_neighbours is not False
        if setup.pace.self_timed and may_wait and setup.overlay.knows_senders():
            fixed_peers = () if setup.overlay.offsets else setup.overlay.peers()
            self._notices = Notices(setup.node, setup.nodes, fixed_peers)

    # What a subclass defines.

    def train(self) -> Train:
        """Return the training of this round: `Train(model)` or `Train(model, correction)`."""
        return Train(self.model)

    def send(self) -> Content | Mapping[int, Content]:
        """Return what all neighbours get, or a dict with what each of some neighbours gets.

        That is a vector, or a tuple of vectors and numbers. Vectors have any length, and hold
        float32, integers or booleans. `self.model` is the trained model.
        """
        return self.model

    def mix(self, received: dict[int, Any]) -> np.ndarray:
        """Return the new model.

        received: what neighbours have sent in this round, by ascending id; it can be empty
        """
        raise Misuse(f"{type(self).__name__} needs {MIX_NEEDED}")

    def step_gradient(self, model: np.ndarray, gradient_at: GradientAt) -> np.ndarray:
        """Return the gradient with which the optimizer takes a step of the training.

        - model: the model before this step
        - gradient_at: returns the gradient of this step's batch at any model
        """
        return gradient_at(model)

    def skips_training(self) -> bool:
        """Whether the node only sends and mixes in this round."""
        return False

    def late(self, neighbour: int, content: Any) -> None:
        """Handle a message that has missed the `mix` of its round. By default it is dropped."""

    # What a subclass uses.

    @property
    def cycle(self) -> int:
        """The number of this round, from 1. Unless rounds are self-timed, it is that of its cycle."""
        return self._round_number

    @property
    def neighbours(self) -> Sequence[int]:
        """The nodes to which this one can send in this round. Some may be dead."""
        return self._peers

    @property
    def learning_rate(self) -> float:
        """The learning rate of this round; with a schedule, the mean over its steps."""
        if self._learning_rate is None:
            raise Misuse(
                f"{type(self).__name__} reads self.learning_rate, which is unknown unless "
                "learner.optimizer trains the model"
            )
        return self._learning_rate(self._cycle)

    @property
    def steps(self) -> int:
        """The number of optimizer steps in a training of this node."""
        return self._steps

    @property
    def start(self) -> np.ndarray:
        """The model that the node had before the training of this round."""
        return self.model if self._start is None else self._start

    @property
    def sent(self) -> Any:
        """In `mix`: what `send` has returned in this round."""
        return self._sent

    @property
    def weights(self) -> dict[int, float]:
        """In `mix`: the weights of this node and of those in `received`. They add up to 1.

        They are those of the topology if it has any, and otherwise those of Metropolis-Hastings.
        The weight of a message that has not arrived stays with the node itself.
        """
        if self._mixed_with is None:
            raise Misuse(
                f"{type(self).__name__} reads self.weights outside `mix`; they depend on the "
                "messages that arrive"
            )
        whole = self._whole_weights(sorted((*self._mixed_with, self.node)))
        total = sum(whole.values())
        return {node: weight / total for node, weight in whole.items()}

    def mean(self, received: Mapping[int, Any], own: Any = None) -> Any:
        """Return the mean with `weights`, or the average that `rule.average` names.

        - received: for each of some neighbours a vector, a number, or a tuple of these. The mean of
          tuples is a tuple
        - own: the same for this node; by default what it has sent
        """
        own = self._sent if own is None else own
        if not received:
            return mixing_checks.own_content(self, own)
        by_node = dict(sorted({**received, self.node: own}.items()))
        return self._mean(by_node, self._whole_weights([*by_node]))

    # The round.

    @np.errstate(over="ignore", invalid="ignore")
    def begin(self, tick: int, cycle: int) -> list[Action]:
        self._cycle = cycle
        self.wake = NEVER
        self._pass_on_late()
        # The overlay may reach the next cycle while this round lasts.
        peers = self.overlay.peers()
        self._weights = self.overlay.weights()
        self._enough = self._expected(peers)
        self._peers = peers
        # A neighbour can be ahead of this node, so some messages may have arrived already.
        self._heard = {source for _, source in self._received}
        if self._notices:
            self._heard |= self._notices.senders()
        self._latest = tick + self.pace.lag + self.pace.exchange(len(peers))
        notices: list[Action] = []
        if synchronizer := self._synchronizer:
            self._begun_at = tick
            notices = synchronizer.notices(BEGUN, peers, self._round_number, tick)
        if self.skips_training():
            return notices + self._exchange(tick)
        return [*notices, self._training()]

    @np.errstate(over="ignore", invalid="ignore")
    def trained(self, event: Trained) -> list[Action]:
        self._start = self.model
        self._steps = event.steps
        self.model = event.model
        return self._exchange(event.tick)

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        synchronizer = self._synchronizer
        for message in messages:
            self._heard.add(message.source)
            if synchronizer:
                synchronizer.note(message, tick + self.pace.exchange(len(self.overlay.peers())))
            if message.kind != ROUND_NOTICE:
                self._received[self._round_for(message), message.source] = message
        return self._mix_early(tick)

    @np.errstate(over="ignore", invalid="ignore")
    def alarm(self, tick: int) -> list[Action]:
        """Mix, and end the round."""
        self.wake = NEVER
        self._pass_on_late()
        number = self._round_number
        messages = [self._received.pop((number, source)) for source in self._sources_now()]
        messages = [message for message in messages if self._accepts(message)]
        self._mixed_with = [message.source for message in messages]
        self.model = self._mixed(messages)
        if messages:
            has_cycles = self._synchronizer is NO_WAITING
            used = messages if has_cycles else self._with_cycles(messages)
            self.record_update(tick, self._cycle, used)
        self._start = self._sent = self._mixed_with = None  # the vectors can be large
        self._begun_at = None
        return []

    def waits_in_vain(self) -> bool:
        """Mix what has arrived if the next round is due, and nodes begin cycles at other times.

        Neighbours would otherwise skip different rounds, and might never mix again. Self-timed
        rounds are never skipped.
        """
        return self.wake != NEVER and not (self.pace.in_step or self.pace.self_timed)

    def _exchange(self, tick: int) -> list[Action]:
        """Send, and begin to wait."""
        messages = self._messages(tick)
        if isinstance(self._sent, dict) and (synchronizer := self._synchronizer):
            left_out = [peer for peer in self._peers if peer not in self._sent]
            messages += synchronizer.notices(NOTHING, left_out, self._round_number, tick)
        self.wake = max(tick + 1, self._latest)
        return messages + self._mix_early(tick)

    def _mix_early(self, tick: int) -> list[Action]:
        """Mix if there is nothing to wait for. In lockstep, nodes never mix early."""
        if self.wake == NEVER:
            return []
        if synchronizer := self._synchronizer:
            assert self._begun_at is not None
            wait = Wait(self._round_number, self._begun_at, self._enough, self._latest)
            deadline = synchronizer.deadline(wait, self.pace)
            self.wake = max(tick + 1, deadline)
            has_all = deadline <= tick
        else:
            has_all = len(self._sources_now()) >= self._enough
        return self.alarm(tick) if has_all and self.pace.hop > 1 else []

    def _sources_now(self) -> list[int]:
        """Return the nodes whose messages of this round have arrived, ascending."""
        now = self._round_number
        return sorted([source for number, source in self._received if number == now])

    def _pass_on_late(self) -> None:
        """Take the messages of earlier rounds out of `_received`, the oldest first."""
        now = self._round_number
        for key in sorted([key for key in self._received if key[0] < now]):
            message = self._received.pop(key)
            if type(self).late is not MixingRule.late and self._accepts(message):
                with mixing_checks.explained(self, "late"):
                    self.late(message.source, contents.unpacked(message))

    def _expected(self, peers: Sequence[int]) -> int:
        """Return how many messages to wait for. Neighbours that were silent are probably dead."""
        if peers != self._peers or not self._heard:
            return len(peers)
        return min(len(self._heard), len(peers))

    # Self-timed rounds.

    @property
    def _synchronizer(self) -> Synchronizer | None:
        """What keeps the rounds of the nodes together; None: their cycles do."""
        if not self.pace.self_timed:
            return None
        waits = type(self).waits_for_neighbours
        if waits is None:
            waits = not self._sends_only_models
        return self._notices or (SLOTS if waits else NO_WAITING)

    def _number_after(self, last: int, tick: int) -> int:
        synchronizer = self._synchronizer
        assert synchronizer is not None
        return synchronizer.next_round(last, tick, self.pace)

    def _round_for(self, message: Message) -> int:
        """Return the round in which a message is to be mixed."""
        if self._synchronizer is not NO_WAITING:
            return message.cycle
        is_like_model = not appended_ids(message) and len(message.payload) == len(self.model)
        if type(self).waits_for_neighbours is None and not is_like_model:
            return message.cycle
        has_mixed = self._begun_at is None
        return self._self_timed_round + 1 if has_mixed else self._self_timed_round

    def _label(self) -> int:
        """Return what the messages of this round have as their cycle."""
        return self._cycle if self._synchronizer is NO_WAITING else self._round_number

    # Weights.

    def _whole_weights(self, nodes: Sequence[int]) -> dict[int, int]:
        """Return integers for these nodes, one of which is this one."""
        if self._weights is not None:
            return weights.with_rest_for(self.node, self._weights, nodes)
        senders = {
            node: Sender(self._senders.get(node, self._as_sender))
            for node in nodes
            if node != self.node
        }
        degrees = {node: sender.receivers for node, sender in senders.items()}
        # On a directed graph, more nodes can send to this one than it sends to.
        degrees[self.node] = max(Sender(self._as_sender).receivers, len(senders))
        return weights.metropolis_hastings(self.node, degrees)

    def _mean(self, by_node: Mapping[int, Any], whole_weights: Mapping[int, int]) -> Any:
        own = by_node[self.node]
        mixing_checks.check_alike(self, by_node)
        if isinstance(own, tuple):
            return tuple(
                self._mean({node: parts[place] for node, parts in by_node.items()}, whole_weights)
                for place in range(len(own))
            )
        in_order = [whole_weights[node] for node in by_node]
        if isinstance(own, np.ndarray):
            return self.average([*by_node.values()], in_order, own=own)
        return float(np.average([*by_node.values()], weights=in_order))

    # Calls of the subclass, whose results are checked.

    def _training(self) -> Train:
        with mixing_checks.explained(self, "train"):
            training = mixing_checks.training(self, self.train())
        return training._replace(
            model=self._with_sound_buffers(training.model, ()),
            step_gradient=self._checked_step_gradient if self.acts_in_steps else None,
        )

    @np.errstate(over="ignore", invalid="ignore")
    def _checked_step_gradient(self, model: np.ndarray, gradient_at: GradientAt) -> np.ndarray:
        def checked_gradient_at(point: np.ndarray) -> np.ndarray:
            mixing_checks.check_model(self, "step_gradient passes to gradient_at", point)
            return gradient_at(point)

        with mixing_checks.explained(self, "step_gradient"):
            gradient = self.step_gradient(model, checked_gradient_at)
        mixing_checks.check_model(self, "step_gradient returns", gradient)
        return gradient

    def _messages(self, tick: int) -> list[Action]:
        with mixing_checks.explained(self, "send"):
            self._sent = mixing_checks.sent(self, self.send())
        if isinstance(self._sent, dict):
            packed = {peer: contents.packed(content) for peer, content in self._sent.items()}
        else:
            packed = dict.fromkeys(self._peers, contents.packed(self._sent))
        if self._synchronizer is NO_WAITING:
            self._sends_only_models = all(
                payload is self.model or np.array_equal(payload, self.model)
                for payload, _ in packed.values()
            )
        self._as_sender = Sender(self._as_sender).with_receivers(len(packed)).number
        label = self._label()
        return [
            Message(MIXING, self.node, peer, label, tick, payload, self._as_sender | ids)
            for peer, (payload, ids) in packed.items()
        ]

    def _accepts(self, message: Message) -> bool:
        """Note who has sent a message. Returns False if it has NaN or infinity."""
        known = self._senders.get(message.source, message.number)
        self._senders[message.source] = message.number
        if Sender(known).first_cycle != Sender(message.number).first_cycle:
            # A newcomer has taken over the id.
            for table in vars(self).values():
                if isinstance(table, PerNeighbour):
                    table.forget(message.source)
        return bool(self.average.takes(values_in(message)))

    def _mixed(self, messages: Sequence[Message]) -> np.ndarray:
        received = {message.source: contents.unpacked(message) for message in messages}
        arrived = [*received.values()]
        with mixing_checks.explained(self, "mix"):
            model = self.mix(received)
        mixing_checks.check_model(self, "mix returns", model)
        return self._with_sound_buffers(contents.read_only(model), arrived)

    def _with_sound_buffers(self, model: np.ndarray, received: Sequence[Content]) -> np.ndarray:
        """Return the model with its buffers between those of the trained models.

        Momentum or differences could make a variance of BatchNorm negative. The buffers of others
        are known only if nodes send their models.
        """
        if not self._buffers or model is self.model:
            return model
        tail = slice(len(model) - self._buffers, None)
        trained = [self.model[tail]]
        sent = self._sent.values() if isinstance(self._sent, dict) else [self._sent]
        own = [contents.first_of_shape(content, model.shape) for content in sent]
        if all(one is not None and np.array_equal(one[tail], trained[0]) for one in own):
            models = [contents.first_of_shape(content, model.shape) for content in received]
            trained += [one[tail] for one in models if one is not None]
        sound = model.copy()
        sound[tail] = model[tail].clip(np.fmin.reduce(trained), np.fmax.reduce(trained))
        sound.flags.writeable = False
        return sound
