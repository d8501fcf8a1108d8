"""The central rule: hubs or servers average the models of their clients, then among themselves.

Used by HEAL (arXiv 2605.27475), by FedAvg (McMahan et al. 2017), which has one fixed server, and by
Gaia (Hsieh et al. 2017), which has several. The overlay decides which nodes are hubs. In ticks
after the start of the round:

    client                                    hub
    0           train, MODEL to s hubs        collect models
    d           wait                          average them; then average with the other hubs
    ...                                       GLOBAL_MODEL to the clients
    last        average the answers; if there are none, keep the local model

s is `fanout`, d is `delta_ticks`. Some options change these steps:

- `weighting`: HEAL weights all models equally, FedAvg weights each by its share of the training
  samples. With 'samples' a message carries the size of the sender's shard.
- `participation`: a client that does not take part sends no model, but requests the
  global one (participation.py).
- `newcomers_ask`: a node that joins during the run requests the global model before it trains.
- `hubs_train`: a hub trains while it collects, and adds its own model. If its model is late, it
  counts in the next round, like a late model of a client.
- `hub_exchange`: hubs average in a group, or send each other their averages:
  `agreement.HubAveraging`.
- `control_variates`: SCAFFOLD, see `ControlVariates`.
- `outer`: a hub takes a step of an outer optimizer from the last global model towards the average
  of its clients' models (outer_optimizers.py), before it averages with the other hubs. Members of a group thus
  end with the same model, whatever models and momentum they started with.

`Central.collecting_time` is how long a hub waits for its clients. If messages take longer than a
tick, the hub stops waiting as soon as the usual number of models has arrived (`quorum`). A later
model counts in the next round or is dropped (`late`). A client that is still waiting for its answer
when the next cycle begins misses that round.
"""

from __future__ import annotations

import copy
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Any, ClassVar, NamedTuple

import numpy as np

from healmpi.algorithms.heal import agreement
from healmpi.algorithms.heal.agreement import (
    ATTEMPT_TICKS,
    Agreement,
    HubAveraging,
    Used,
    attempt_time,
)
from healmpi.algorithms.heal.exchange import EXCHANGE_TICKS, HUB_AVERAGE, HubExchange
from healmpi.algorithms.outer_optimizers import (
    NONE,
    RATES,
    correction_option,
    decay_option,
    initial_option,
    momentum_option,
    outer_of,
    outer_option,
    rate_option,
    tau_option,
)
from healmpi.algorithms.participation import (
    MODEL_REQUEST,
    check_fanout,
    fanout_option,
    participation_option,
)
from healmpi.algorithms.records import CentralRecord
from healmpi.messages import (
    CLIENTS,
    GROUP_REDUCTION,
    MODEL,
    Kind,
    Message,
    kind,
    message_of,
    to_each,
)
from healmpi.node import (
    HUBS,
    NEVER,
    Action,
    GroupAbandoned,
    GroupAveraged,
    Rule,
    Setup,
    Train,
    Trained,
)
from healmpi.pace import LOCKSTEP, Pace
from healmpi.settings import Section, option
from healmpi.state import Stateful

GLOBAL_MODEL = kind("global_model", carries_model=True, serves=CLIENTS)
"""The global model of a hub or server, for a client."""

BACK = -1
"""The number of an empty GLOBAL_MODEL by which a server that has restarted calls its clients."""

DEFAULT_ATTEMPTS, MOST_ATTEMPTS = 3, 100

BY_HUBS, BY_MODELS, BY_SAMPLES = "hubs", "models", "samples"

GROUP, P2P = "group", "p2p"
"""How hubs average among themselves, see `agreement.HubAveraging`."""

BY_NODES = "nodes"
"""Who remembers the outer momentum: all nodes. With `BY_HUBS` only hubs do."""

NEXT, DROP = "next", "drop"
"""What happens to a model that arrives too late."""

MOST_REQUESTS = 5
"""Rounds after which a newcomer trains even if it has received no global model."""

NOTHING: tuple[int, frozenset[int]] = (0, frozenset())

HEAVIEST = 2**31 - 1
"""Largest weight in a message between hubs, where weights are sent as 32-bit numbers."""


@dataclass(frozen=True, slots=True)
class CentralSettings(Section):
    """Options of the central rule."""

    title: ClassVar[str] = "rule"
    fanout: int = fanout_option()
    weighting: str = option(
        BY_HUBS,
        "How hubs weight their averages. 'hubs': all models and all hub averages count equally, "
        "as in HEAL. 'models': a hub's average is weighted by its number of models. 'samples': "
        "models and hub averages are weighted by their number of training samples, as in FedAvg.",
        choices=(BY_HUBS, BY_MODELS, BY_SAMPLES),
    )
    delta_ticks: int = option(
        1,
        "delta: number of ticks that a hub waits for models after the overlay step. In simulated and "
        "real time, a tick stands for the time that models need to arrive; training time is added.",
        low=1,
        high=10_000,
    )
    group_attempts: int = option(
        0,
        "Attempts per cycle to form a hub group and average in it. 0 selects 3, or the number of "
        "servers if that is larger.",
        low=0,
        high=MOST_ATTEMPTS,
    )
    hubs_train: bool = option(
        False,
        "Whether hubs and servers also train, and include their own model in the "
        "average. In the publications they do not, so their samples are not used.",
    )
    newcomers_ask: bool = option(
        False,
        "Whether a node that joins during the run (churn) first requests the global model. "
        "Otherwise it trains and sends its initial model, which is averaged with the others.",
    )
    control_variates: bool = option(
        False,
        "SCAFFOLD: clients correct their gradients with control variates, which are "
        "sent with the models. Needs plain SGD.",
    )
    hub_exchange: str = option(
        GROUP,
        "How hubs average: 'group', the hubs agree on a group and run an MPI reduction in it; "
        "'p2p', each hub sends its average to all others, as published.",
        choices=(GROUP, P2P),
    )
    confirm_commits: bool = option(
        False,
        "hub_exchange 'group': start an average only after all hubs have confirmed the "
        "same member list. This tolerates a Byzantine coordinator and costs one tick "
        "per attempt.",
    )
    late: str = option(
        NEXT,
        "Simulated and real time: what a hub does with a model that arrives after it has "
        "finished collecting. 'next': use it in the next round. 'drop': discard it.",
        choices=(NEXT, DROP),
    )
    quorum: float = option(
        1.0,
        "Simulated and real time: a hub stops collecting before delta once it has models from "
        "this share of its clients (with Elevator: the clients of its last round). 0: it always "
        "waits until delta.",
        low=0.0,
        high=1.0,
    )
    trains_on: bool = option(
        False,
        "Simulated and real time: whether a client continues training if its answer is later than "
        "usual, and adopts the answer when it arrives. Otherwise it waits for up to two more cycles.",
    )
    keeps_answers: bool = option(
        False,
        "With `trains_on`: whether a client keeps an answer that arrives after its next model was "
        "sent, and adopts it if no newer one comes in time. Otherwise a client whose answers are "
        "always that late never gets a global model.",
    )
    participation: float = participation_option()
    outer: str = outer_option()
    outer_rate: float = rate_option()
    outer_momentum: float = momentum_option()
    outer_memory: str = option(
        BY_NODES,
        "Which nodes keep the momentum of 'momentum' and 'nesterov'. 'nodes': all nodes, so that "
        "new hubs continue with it. 'hubs': only hubs, so it is lost when a hub is lost. 'adam' "
        "and 'yogi' always behave like 'hubs'.",
        choices=(BY_NODES, BY_HUBS),
    )
    outer_decay: float = decay_option()
    outer_tau: float = tau_option()
    outer_initial: str = initial_option()
    outer_correction: str = correction_option()


class Phase(Enum):
    """State of a node in its round."""

    IDLE = auto()  # not in a round
    TRAINING = auto()  # client: until its training ends
    AWAITING = auto()  # client: until all answers have arrived, or the deadline
    COLLECTING = auto()  # hub: until delta
    AGREEING = auto()  # hub: until the hubs have averaged, or no attempt is left


class Averaging(NamedTuple):
    """An average that a hub has computed, for the ledger.

    - among: CLIENTS or HUBS
    - used: its inputs; None for a hub group, whose members do not see each other's vectors
    - weight: the weight of the result among hubs
    """

    among: str
    cycle: int
    used: Sequence[Used] | None
    weight: int = 1


class Central(Rule):
    """Clients train; hubs or servers average."""

    averagings: list[Averaging] | None = None
    """If the ledger has set a list, a hub adds its averages."""

    _owed: tuple[int, frozenset[int]] = NOTHING
    """The cycle in which the client received no answer, and the hubs that it had asked."""

    _overdue: np.ndarray | None = None
    """A global model that came too late, during the next round."""

    _has_sent: bool = False
    """Whether the client has sent a model in this round, and not only a request."""

    _requests: int = 0
    """Number of rounds in which a newcomer still requests the global model instead of training."""

    _is_back: bool = False
    """Whether the node has restarted since it last began a round."""

    name: ClassVar[str] = "central"
    Settings: ClassVar[type[Section]] = CentralSettings
    needs: ClassVar[str] = HUBS
    kinds: ClassVar[tuple[Kind, ...]] = (
        MODEL,
        GLOBAL_MODEL,
        *agreement.KINDS,
        GROUP_REDUCTION,
        HUB_AVERAGE,
    )
    asynchronous: ClassVar[bool] = True
    common_model: ClassVar[bool] = True
    unsaved: ClassVar[frozenset[str]] = frozenset(
        ("phase", "_asked", "_answers", "_models", "_late", "_start", "_begun", "_has_sent")
    ) | {"averagings"}
    not_owned: ClassVar[frozenset[str]] = frozenset(("averagings",))

    @classmethod
    def resolve(cls, settings: CentralSettings, topology: Any) -> CentralSettings:
        servers = topology.hubs_wanted if topology.static else 0
        attempts = settings.group_attempts or min(MOST_ATTEMPTS, max(DEFAULT_ATTEMPTS, servers))
        settings = replace(
            settings,
            fanout=settings.fanout or 1,
            group_attempts=attempts,
            outer_rate=settings.outer_rate or RATES[settings.outer],
        )
        check_fanout(settings, topology, HUBS)
        if settings.control_variates and settings.outer != NONE:
            why = "SCAFFOLD's control variates assume that the average is the next global model"
            raise settings.refusal("outer", f"expected {NONE!r} with rule.control_variates: {why}")
        if settings.hubs_train and settings.control_variates and settings.participation < 1.0:
            why = "SCAFFOLD with partial participation does not support hubs that train"
            raise settings.refusal(
                "hubs_train",
                f"expected false with rule.control_variates and rule.participation below 1: {why}",
            )
        return settings

    @classmethod
    def check_learner(cls, settings: CentralSettings, rate: float | None) -> None:
        if settings.control_variates and rate is None:
            needed = (
                "learner.optimizer = 'sgd', the learning rate is constant, and learner.momentum, "
                "learner.proximal and learner.clip_norm are 0"
            )
            why = (
                "a control variate is the mean gradient (x - y) / (K * learning_rate), which is "
                "exact only for plain SGD steps"
            )
            raise settings.refusal("control_variates", f"expected false unless {needed}: {why}")

    @classmethod
    def vector_size(cls, settings: CentralSettings, model_size: int) -> int:
        return 2 * model_size if settings.control_variates else model_size

    @classmethod
    def check_samples(cls, settings: CentralSettings, samples: int) -> None:
        if settings.weighting == BY_SAMPLES and samples > HEAVIEST:
            allowed = (
                f"expected {BY_HUBS!r} or {BY_MODELS!r} with {samples} training samples; "
                f"'samples' allows at most {HEAVIEST}"
            )
            raise settings.refusal("weighting", allowed)

    @classmethod
    def most_averaged(
        cls, settings: CentralSettings, topology: Any, senders: int
    ) -> dict[str, int]:
        return {
            "average": senders + settings.hubs_train,
            "hub_average": topology.hubs_wanted,
            "client_average": settings.fanout,
        }

    @classmethod
    def round_ticks(cls, settings: CentralSettings) -> int:
        attempt = ATTEMPT_TICKS + settings.confirm_commits
        among_hubs = (
            EXCHANGE_TICKS if settings.hub_exchange == P2P else attempt * settings.group_attempts
        )
        return cls.collecting(settings, LOCKSTEP) + among_hubs + 1

    @classmethod
    def round_time(cls, settings: CentralSettings, pace: Pace, hubs: int) -> int:
        """Return the time of a round, with one attempt to average if there are several hubs."""
        attempt = attempt_time(pace) + settings.confirm_commits * pace.hop
        among_hubs = 0 if hubs == 1 else pace.scatter if settings.hub_exchange == P2P else attempt
        return cls.collecting(settings, pace) + among_hubs + pace.scatter

    @staticmethod
    def collecting(settings: CentralSettings, pace: Pace) -> int:
        """Return how long clients that begin together need to deliver their models, in ticks.

        In lockstep this is `delta_ticks`. Otherwise each tick of delta stands for the time that all
        models need to arrive, and the clients' training time is added. `_has_quorum` can end the
        wait earlier.
        """
        return pace.work + settings.delta_ticks * pace.gather

    @staticmethod
    def largest_weight(settings: CentralSettings, nodes: int) -> int:
        """Return the largest weight of a hub's average. The samples of all clients are unknown."""
        return {BY_HUBS: 1, BY_MODELS: nodes, BY_SAMPLES: HEAVIEST}[settings.weighting]

    def __init__(self, setup: Setup):
        super().__init__(setup)
        self.variates = (
            ControlVariates(len(setup.model)) if setup.settings.control_variates else None
        )
        self.outer = outer_of(setup.settings, setup.buffers)
        if self.outer and setup.shared:
            self.outer.take(setup.model)
        if setup.joins and setup.settings.newcomers_ask:
            self._requests = MOST_REQUESTS
        self._rate = setup.rate
        self._vector_size = self.vector_size(setup.settings, len(setup.model))
        self._counts = setup.samples if setup.settings.weighting == BY_SAMPLES else 1
        self._most = self.largest_weight(setup.settings, setup.nodes)
        self.phase = Phase.IDLE
        self.record = CentralRecord(most=self._most)
        self.trains_as_hub = setup.settings.hubs_train
        self._trains_on = setup.settings.trains_on and setup.pace.lag > 0
        self._start = setup.model  # the model with which the last training began
        self._begun = 0  # the tick in which the round began
        self._buffers = setup.buffers
        self.agreement = self._among_hubs(setup, self._most)
        self._late: dict[int, Message] = {}
        # Hub: number of clients that have sent a model since the start of the last round.
        self._usual = self.overlay.followers()
        self._new_round()

    @staticmethod
    def _among_hubs(setup: Setup, most: int) -> HubAveraging:
        if setup.settings.hub_exchange == P2P:
            return HubExchange(
                setup.node, setup.nodes, setup.overlay, setup.average.among_hubs, setup.pace, most
            )
        settings = setup.settings
        return Agreement(
            setup.node,
            setup.nodes,
            settings.group_attempts,
            setup.overlay,
            setup.pace,
            most,
            settings.confirm_commits,
        )

    def _new_round(self) -> None:
        self._asked: frozenset[int] = frozenset()
        self._answers: dict[int, Message] = {}
        self._models: dict[int, Message] = {}

    def restart(self) -> None:
        self._is_back = True

    def adopt(self, model: np.ndarray, number: int) -> None:
        self.model, self._requests, self._is_back = model, 0, True
        if self.outer:
            self.outer.take(model)

    # How long a node waits, in ticks.

    def set_pace(self, pace: Pace) -> None:
        super().set_pace(pace)
        self.agreement.set_pace(pace)

    def collecting_time(self) -> int:
        """Return how long this hub waits for the models of its clients."""
        usual = self.collecting(self.settings, self.pace)
        # An overlay takes its steps early only if messages take longer than a tick.
        ahead = self.overlay.head_start * self.pace.hop if self.pace.hop > 1 else 0
        return usual + max(ahead, self.pace.start_lag if self._trains_on else 0)

    def answer_time(self, tick: int) -> int:
        """Return how long a client waits for the global models of its hubs."""
        if not self.pace.lag:
            return self.round_ticks(self.settings)
        if self._trains_on:
            return max(1, self._begun + self.pace.lag + 2 * self.pace.start_lag - tick)
        # A late model counts in the next round, so the answer can take two rounds.
        return 2 * self.pace.lag + self.round_time(self.settings, self.pace, 2)

    # Start of a round.

    def begin(self, tick: int, cycle: int) -> list[Action]:
        """Start a round, as a hub or as a client."""
        self._cycle, self._begun = cycle, tick
        # Drop an overdue global model. It arrived during a training whose end the node missed, or
        # which the node now continues as a hub.
        self._overdue = None
        late, self._late = self._late, {}
        self._usual = len((self._models.keys() | late.keys()) - {self.node}) or self._usual
        self._new_round()
        self.record = CentralRecord(most=self._most)
        if self._participants is not None and not self.overlay.followers():
            self._usual = 0  # the clients change in each round, so their number is unknown
        asks = self._requests > 0 and self.updated_in is None
        self._requests = self._requests - 1 if asks else 0
        calls = self._call_clients(tick, late) if self._is_back else []
        if self.overlay.is_hub():
            self._models = late
            self.phase, self.wake = Phase.COLLECTING, tick + self.collecting_time()
            trains = self.trains_as_hub and not (self.busy or asks)
            return [*calls, self._train()] if trains else calls
        self._usual = 0
        if asks or not self.takes_part(cycle):
            return self._turn_to_hubs(tick, MODEL_REQUEST, None, 0)
        self.phase, self.wake = Phase.TRAINING, NEVER
        return [self._train()]

    def _call_clients(self, tick: int, arrived: Collection[int]) -> list[Action]:
        """Server after a restart: tell clients that they wait for an answer to a lost model."""
        self._is_back = False
        if not (self.pace.lag and self.overlay.followers()):
            return []
        clients = sorted(set(self.overlay.view).difference(arrived, self.overlay.hubs()))
        return to_each(clients, GLOBAL_MODEL, self.node, self._cycle, tick, None, BACK)

    def _send_again(self, tick: int, server: int) -> list[Action]:
        """Client: repeat the message that a server has lost in its crash."""
        if self.phase is not Phase.AWAITING or server not in self._asked:
            return []
        if not self._has_sent:
            return self._turn_to_hubs(tick, MODEL_REQUEST, None, 0)
        if self.variates:
            # The node has not kept the vector, so it begins a new round.
            self._take_over(tick)
            return []
        number = self._counts if self.settings.weighting == BY_SAMPLES else 0
        return self._turn_to_hubs(tick, MODEL, self.model, number)

    def _train(self) -> Train:
        self._start = self.model
        return Train(self.model, self.variates.correction() if self.variates else None)

    def trained(self, event: Trained) -> list[Action]:
        """Handle the end of this node's training.

        A client sends its model, with its control variate under SCAFFOLD. A hub adds its model to
        those that have arrived.
        """
        vector = event.model
        if self.variates:
            share = (
                1.0
                if self._participants is None
                else self._participants.share(self._cycle, self.known_hubs())
            )
            vector = self.variates.close(self._start, event.model, event.steps, self._rate, share)
        number = self._counts if self.settings.weighting == BY_SAMPLES else 0
        if self.phase is not Phase.TRAINING:
            return self._add_own(event, vector, number)
        self.model = event.model
        if self._overdue is not None:
            vector = self._catch_up(vector)
        self.record = self.record._replace(sent=vector, counts=self._counts)
        return self._turn_to_hubs(event.tick, MODEL, vector, number)

    def _add_own(self, event: Trained, vector: np.ndarray, number: int) -> list[Action]:
        """Hub: count the local model as if a client had sent it."""
        own = Message(MODEL, self.node, self.node, self._cycle, event.tick, vector, number)
        if self.phase is Phase.COLLECTING:
            self.model, self._models[self.node] = event.model, own
            self.record = self.record._replace(sent=vector, counts=self._counts)
        elif self.settings.late == NEXT and self.overlay.is_hub():
            self._late[self.node] = own
        return []

    def _turn_to_hubs(
        self, tick: int, kind: Kind, vector: np.ndarray | None, number: int
    ) -> list[Action]:
        """Client: send a message to random hubs, and wait for their global models."""
        hubs = self.overlay.confirmed_hubs()
        chosen = self.rng.sample(hubs, min(self.settings.fanout, len(hubs)))
        self._asked, self._has_sent = frozenset(chosen), vector is not None
        self.phase, self.wake = Phase.AWAITING, tick + self.answer_time(tick)
        return to_each(sorted(chosen), kind, self.node, self._cycle, tick, vector, number)

    # Messages.

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        """Handle messages. Those of other cycles and unexpected ones have no effect."""
        rest, actions = [], []
        for message in messages:
            if not self.is_current(message):
                continue
            if message.kind == MODEL or message.kind == MODEL_REQUEST:
                actions += self._collect(tick, message)
            elif message.kind != GLOBAL_MODEL:
                rest.append(message)
            elif message.number == BACK:
                actions += self._send_again(tick, message.source)
            elif (
                self.phase is Phase.AWAITING
                and message.source in self._asked
                and message.cycle == self._cycle
            ):
                self._answers[message.source] = message
            elif message.cycle == self._owed[0] and message.source in self._owed[1]:
                self._receive_overdue(tick, message)
        if self.phase is Phase.COLLECTING and self._has_quorum():
            actions += self._close_collection(tick)
        if self._answers and len(self._answers) == len(self._asked):
            self._take_over(tick)
        if rest and self.phase is Phase.AGREEING:
            return actions + self._agree(tick, self.agreement.receive(tick, rest))
        if rest and self.pace.lag:
            actions += self.agreement.keep(tick, rest, self.overlay.is_hub())
        return actions

    def _collect(self, tick: int, message: Message) -> list[Action]:
        """Hub: store a client's model or request.

        If nodes can drift apart, a node that cannot use the message sends an empty answer, to spare
        the client a long wait.
        """
        if self.phase is Phase.COLLECTING:
            self._models[message.source] = message
        elif self.pace.lag and self.settings.late == NEXT and self.overlay.is_hub():
            self._late[message.source] = message
        elif self.pace.lag:
            return [Message(GLOBAL_MODEL, self.node, message.source, message.cycle, tick)]
        return []

    def _has_quorum(self) -> bool:
        """Hub: whether the usual number of models has arrived. In lockstep always False."""
        # The hub does not wait for its own model.
        own = self.node in self._models
        quorum, turned = self.settings.quorum if self.pace.lag else 0.0, len(self._models) - own
        if not 0.0 < quorum * self._usual <= turned:
            return False
        # Clients that sent a request will send no model.
        came = len(self._contributors()) - own
        return quorum * (self._usual - turned + came) <= came

    def _contributors(self) -> tuple[int, ...]:
        """Hub: return the nodes whose models have arrived, including this hub if it trains."""
        return tuple(
            sorted(
                client for client, message in self._models.items() if message.payload is not None
            )
        )

    def _take_over(self, tick: int) -> None:
        """Client: average the global models that have arrived, or keep the local model."""
        answers = {
            hub: answer
            for hub, answer in sorted(self._answers.items())
            if answer.payload is not None
        }
        found, places = self._averaged([answer.payload for answer in answers.values()])
        answered = tuple(hub for place, hub in enumerate(answers) if place in places)
        vector = self.record.sent
        if found is not None:
            vector = found
            self._hold_answer(vector)
            self.record_update(tick, self._cycle, self._answers.values())
            self.record_discarded(tick)
        else:
            if self._overdue is not None:
                self._hold_answer(self._overdue)
                self._overdue = None
                self.record_discarded(tick)
            elif self.variates and self._has_sent:
                self.variates.miss()
            if self._trains_on:
                self._owed = self._cycle, self._asked
        self.record = self.record._replace(answered=answered, kept=vector)
        self._answers = {}
        self.phase, self.wake = Phase.IDLE, NEVER

    def _averaged(self, vectors: list[Any]) -> tuple[np.ndarray | None, Sequence[int]]:
        """Client: return the average of answers and the indices of those in it.

        A single answer is not averaged.
        """
        average = self.average.at_clients
        if len(vectors) > 1:
            return average.sift(vectors)
        return (vectors[0], (0,)) if vectors and average.takes(vectors[0]) else (None, ())

    def _receive_overdue(self, tick: int, message: Message) -> None:
        """Client: adopt a global model that arrives after the client has stopped waiting for it.

        If the client is training or waits for a newer answer, the model is stored until that ends.
        """
        awaits = self.phase is Phase.AWAITING and self.settings.keeps_answers
        if not (awaits or self.phase in (Phase.IDLE, Phase.TRAINING)) or message.payload is None:
            return
        found, _ = self._averaged([message.payload])
        if found is None:
            return
        self.record_update(tick, self._cycle, [message], found[: len(self.model)])
        if not awaits:
            self.record_discarded(tick)
        if self.phase is Phase.IDLE:
            self._hold_answer(found)
        else:
            self._overdue, self._owed = found, NOTHING

    def _catch_up(self, vector: np.ndarray) -> np.ndarray:
        """Client: add the training's update to the global model that arrived during the training.

        vector: what would be sent otherwise. Returns what to send instead.
        """
        trained, moved = self.model, vector.copy()
        self._hold_answer(self._overdue)
        self._overdue = None
        model = moved[: len(trained)]
        model += self.model - self._start
        if self._buffers:
            # A sum could make a variance negative.
            model[-self._buffers :] = trained[-self._buffers :]
        moved.flags.writeable = model.flags.writeable = False
        self.model = model
        return moved

    def _hold_answer(self, vector: Any) -> None:
        """Client: replace the local model by a hub's answer."""
        self._hold(vector)
        if self.outer and self.settings.outer_memory == BY_HUBS:
            self.outer.forget()

    def _hold(self, vector: Any) -> None:
        """Replace the local model by a global one."""
        self._owed = NOTHING
        self.model = self.variates.take(vector) if self.variates else vector
        if self.outer:
            self.outer.take(self.model)

    # Deadlines.

    def waits_in_vain(self) -> bool:
        return self.phase is Phase.AWAITING and self.overlay.has_replaced(self._asked)

    def alarm(self, tick: int) -> list[Action]:
        """Handle a deadline."""
        if self.phase is Phase.AWAITING:
            self._take_over(tick)
            return []
        if self.phase is Phase.COLLECTING:
            return self._close_collection(tick)
        return self._agree(tick, self.agreement.alarm(tick)) if self.phase is Phase.AGREEING else []

    def _close_collection(self, tick: int) -> list[Action]:
        """Hub: average the models that have arrived, and begin to average with the other hubs."""
        contributors = self._contributors()
        weights = [min(self._models[client].number, HEAVIEST) or 1 for client in contributors]
        average, places = self.average.sift(
            [self._models[client].payload for client in contributors], weights
        )
        if len(places) < len(contributors):
            # Ignore rejected models.
            contributors = tuple(contributors[place] for place in places)
            weights = [weights[place] for place in places]
        # The weight is 0 without models; otherwise 1, or the number of models or samples
        # in the average.
        weight = min(sum(weights), self._most)
        if self.averagings is not None:
            models = [self._models[client] for client in contributors]
            used = [
                (one.source, one.cycle, one.payload, counts)
                for one, counts in zip(models, weights, strict=True)
            ]
            self.averagings.append(Averaging(CLIENTS, self._cycle, used, weight))
        if self.outer and average is not None:
            self.record = self.record._replace(outer=copy.copy(self.outer))
            average = self.outer.step(average)
        self.record = self.record._replace(
            contributors=contributors, average=average, weight=weight
        )
        self.phase = Phase.AGREEING
        if self._trains_on:
            behind = self.pace.start_lag or self.pace.lag
            self.agreement.latest = self._begun + behind + self.collecting_time()
        return self._agree(
            tick, self.agreement.begin(tick, self._cycle, average, weight, self._vector_size)
        )

    # Averaging among hubs.

    def averaged(self, event: GroupAveraged) -> list[Action]:
        if self.phase is not Phase.AGREEING:
            return []
        group = self.agreement.group
        if group is not None and group.epoch == event.epoch:
            self.average.among_hubs.note(
                event.refused, sum(weight > 0 for weight in group.weights) - event.refused
            )
        return self._agree(event.tick, self.agreement.averaged(event))

    def abandoned(self, event: GroupAbandoned) -> list[Action]:
        return (
            self._agree(event.tick, self.agreement.abandoned(event))
            if self.phase is Phase.AGREEING
            else []
        )

    def _agree(self, tick: int, actions: list[Action]) -> list[Action]:
        """Return the actions of the agreement. If it has ended, finish the round."""
        self.wake = self.agreement.wake
        if not self.agreement.ended:
            return actions
        group = self.agreement.group
        if group is not None:
            self.record = self.record._replace(members=group.members, weights=group.weights)
        return [*actions, *self._finish(tick, self.agreement.result)]

    def _finish(self, tick: int, result: np.ndarray | None) -> list[Action]:
        """Hub: keep the global model, and send it to clients that have sent a model or a request.

        If there is no global model, only clients that would otherwise face a long wait get an
        (empty) answer.
        """
        self.phase, self.wake = Phase.IDLE, NEVER
        self.record = self.record._replace(result=result)
        if result is None:
            waiting = [
                one for one in self._models.values() if one.payload is None and self.pace.lag
            ]
            return [
                Message(GLOBAL_MODEL, self.node, one.source, one.cycle, tick) for one in waiting
            ]
        if self.averagings is not None:
            self.averagings.append(Averaging(HUBS, self._cycle, self.agreement.used()))
        own = self._models.pop(self.node, None)
        models = {client: one for client, one in self._models.items() if one.payload is not None}
        grouped = len(self.record.members) > 1
        if self.outer and own is not None and not self._models and not grouped:
            # An outer step on the hub's own model alone does not make a global model.
            self.model = own.payload
        else:
            self._hold(result)
        if own is None or models or grouped:
            # Otherwise the result contains only the hub's own model.
            self.record_update(tick, self._cycle, models.values())
            if own is not None:
                self.record_shared(own.tick)
            self.record_discarded(tick)
        # An answer has the cycle of the message that it answers.
        asked = [(client, self._models[client].cycle) for client in sorted(self._models)]
        return [
            message_of((GLOBAL_MODEL, self.node, client, cycle, tick, result, 0))
            for client, cycle in asked
        ]


class ControlVariates(Stateful):
    """SCAFFOLD's control variates of one node, which correct its gradients if data are skewed.

    Source: Karimireddy et al. 2020 (arXiv 1910.06378), algorithm 1, option II, with a global step
    of 1:

        a local step      y <- y - rate * (g(y) - c_i + c)
        after K steps     c_i <- c_i - c + (x - y) / (K * rate), the mean of g over these steps
        server            x <- mean of y, c <- mean of c_i

    In the publication clients send differences, and the server adds them up. Here a client sends y
    and c_i in one vector, which hubs average like a model. If all clients take part, the result is
    the same (docs/algorithms.md). If only a share |S| / N takes part, a client sends c + |S| / N
    (c_i' - c_i) instead of c_i', so that the mean over S is the publication's new c.

    - size: number of floats in a model
    - own: c_i, float32 [size], 0 at first
    - common: c of the last answer, float32 [size], 0 at first
    - last: the last c received, while answers are missing; None: `common` holds it

    After a round without an answer the node trains without a correction. With an old c, c_i would
    cancel its gradients, and only c would remain.
    """

    last: np.ndarray | None = None

    def __init__(self, size: int):
        self.own = self.common = np.zeros(size, np.float32)

    def correction(self) -> np.ndarray | None:
        """Return what to add to each gradient of the next training, float32 [size], or None."""
        return None if self.common is self.own else self.common - self.own

    def close(
        self, start: np.ndarray, model: np.ndarray, steps: int, rate: float, share: float = 1.0
    ) -> np.ndarray:
        """Compute the new c_i after a training.

        share: fraction of the clients that take part in this round.

        Returns the vector to send, float32 [2 * size]: the model, then the node's contribution to
        the new c.
        """
        mean, correction = (start - model) / np.float32(steps * rate), self.correction()
        before = self.own
        self.own = sent = mean if correction is None else mean - correction
        if share < 1.0:
            sent = (self.common if self.last is None else self.last) + np.float32(share) * (
                self.own - before
            )
        vector = np.concatenate([model, sent])
        vector.flags.writeable = False
        return vector

    def miss(self) -> None:
        """Handle a round without an answer."""
        self.last = self.common if self.last is None else self.last
        self.common = self.own

    def take(self, vector: np.ndarray) -> np.ndarray:
        """Store c from an average of the vectors of `close`; return its model, float32 [size]."""
        size = len(vector) // 2
        self.common, self.last = vector[size:], None
        return vector[:size]
