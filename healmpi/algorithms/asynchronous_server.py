"""Algorithms with a server that never waits: FedAsync and FedBuff.

    client                                    server
    0           train, MODEL to the server    `take` it immediately, answer with GLOBAL_MODEL
    last        adopt the answer, or keep the local model

With `participation`, only the clients of a round get the server's model (`rule.server_draws`). Such a
client requests it, trains from it, and gets an empty answer to its own model. Without `server_draws`,
the other clients request the model in each round.

With `hubs_train` the server trains too, and takes the result like a client's.

Each change of the server's model is a new version, and clients report the version on which they
have trained. A model's staleness is the difference between that version and the current one.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np

from healmpi.algorithms.averaging import mean_of_buffers, with_buffers
from healmpi.algorithms.heal.roles import GLOBAL_MODEL
from healmpi.algorithms.heal.settings import hubs_train_option
from healmpi.algorithms.participation import MODEL_REQUEST, participation_option
from healmpi.messages import MODEL, Kind, Message
from healmpi.node import HUBS, NEVER, Action, Rule, Setup, Train, Trained
from healmpi.node.rule import DrawnRounds
from healmpi.settings import Section, option


class AsynchronousServer(Rule):
    """One node: a client, or the server.

    - version: version of its model
    - start: the model with which its training began
    """

    needs: ClassVar[str] = HUBS
    kinds: ClassVar[tuple[Kind, ...]] = (MODEL, GLOBAL_MODEL)
    ticks: ClassVar[int] = 2
    asynchronous: ClassVar[bool] = True
    keeps_record: ClassVar[bool] = False

    _own_version: int | None = None
    """While the server trains: the version with which it has begun."""

    @classmethod
    def most_averaged(cls, settings: Any, topology: Any, senders: int) -> dict[str, int]:
        return {}

    @classmethod
    def drawn_rounds(cls, topology: Any) -> DrawnRounds | None:
        # A standby of these rules would not get the model.
        return DrawnRounds(kinds=(), ticks=2, by_server=False) if topology.static else None

    def __init__(self, setup: Setup):
        super().__init__(setup)
        self.version, self.start = 0, setup.model

    def hand_over(self) -> tuple[np.ndarray, int]:
        return super().hand_over()[0], self.version

    def adopt(self, model: np.ndarray, number: int) -> None:
        self.model, self.version = model, number

    # Methods for subclasses.

    def take(self, vector: Any, staleness: int) -> None:
        """Use a client's vector, float32 [size].

        staleness: how many versions the server's model has advanced since the client received it.
        """
        raise NotImplementedError

    def offered(self, model: np.ndarray) -> np.ndarray:
        """Return what a client sends after its training, float32 [size]; by default the model."""
        return model

    # The round.

    def begin(self, tick: int, cycle: int) -> list[Action]:
        self._cycle = cycle
        is_server = self.overlay.is_hub()
        if is_server and not self.settings.hubs_train:
            return []
        if self.server_draws and not is_server:
            is_drawn = self.takes_part(cycle) and self.may_train()
            return self._turn_to_server(tick, MODEL_REQUEST, None) if is_drawn else []
        self.start = self.model
        self._own_version = self.version if is_server else None
        if self.sends_updates or is_server:
            self.record_discarded(tick)
        if is_server or self.takes_part(cycle):
            return [Train(self.model)]
        return self._turn_to_server(tick, MODEL_REQUEST, None)

    def trained(self, event: Trained) -> list[Action]:
        """Client: send the result to the server, and wait for its model. Server: use it."""
        if self._own_version is not None:
            own = Message(MODEL, self.node, self.node, self._cycle, event.tick)
            own = own._replace(payload=self.offered(event.model), number=self._own_version)
            self._use(event.tick, own)
            return []
        if not self.server_draws:
            self.model = event.model
        return self._turn_to_server(event.tick, MODEL, self.offered(event.model))

    def _turn_to_server(self, tick: int, kind: Kind, vector: np.ndarray | None) -> list[Action]:
        self.wake = tick + 2 * max(self.pace.gather, self.pace.scatter)
        return [
            Message(kind, self.node, hub, self._cycle, tick, vector, self.version)
            for hub in self.overlay.hubs()[:1]
        ]

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        """Server: use each model and answer it. Client: adopt the server's model."""
        answers: list[Action] = []
        for message in messages:
            if message.kind in (MODEL, MODEL_REQUEST) and self.overlay.is_hub():
                if message.kind == MODEL:
                    self._use(tick, message)
                answers.append(self._answer(tick, message))
            elif (
                message.kind == GLOBAL_MODEL and self.wake != NEVER and message.cycle == self._cycle
            ):
                self.wake = NEVER
                answers += self._adopt(tick, message)
        return answers

    def _answer(self, tick: int, message: Message) -> Message:
        """Server: return its model for a client. A drawn client gets it only before its training."""
        model = None if self.server_draws and message.kind == MODEL else self.model
        head = self.node, message.source, message.cycle, tick
        return Message(GLOBAL_MODEL, *head, model, self.version)

    def _adopt(self, tick: int, answer: Message) -> list[Action]:
        """Client: continue from the server's model. A drawn client trains from it at once."""
        if answer.payload is None or not self.average.takes(answer.payload):
            return []
        self.model, self.version = answer.payload, answer.number
        self.record_update(tick, self._cycle, [answer])
        self.record_discarded(tick)
        if not (self.server_draws and self.may_train()):
            return []
        self.note_training()
        self.start = self.model
        return [Train(self.model)]

    def _use(self, tick: int, message: Message) -> None:
        """Server: take the vector of a MODEL, unless the average refuses it."""
        if self.average.takes(message.payload):
            self.take(message.payload, self.version - message.number)
            self.record_update(tick, self._cycle, [message])

    def alarm(self, tick: int) -> list[Action]:
        """Continue with the local model, because no answer has arrived."""
        self.wake = NEVER
        return []


@dataclass(frozen=True, slots=True)
class FedAsyncSettings(Section):
    """Options of FedAsync."""

    title: ClassVar[str] = "rule"
    mixing: float = option(
        0.6,
        "FedAsync's alpha: weight of a received model that was trained from the server's latest "
        "model.",
        above=0.0,
        high=1.0,
    )
    staleness_power: float = option(
        0.5,
        "FedAsync's a: the weight of an older model is multiplied by (1 + staleness)^-a.",
        low=0.0,
        high=100.0,
    )
    participation: float = participation_option()
    hubs_train: bool = hubs_train_option()


class FedAsync(AsynchronousServer):
    """The server mixes each model into its own when it arrives.

    Older models count less. Source: Xie, Koyejo, Gupta, "Asynchronous federated optimization", 2019
    (arXiv 1903.03934), algorithm 1 with the polynomial weight:

        x <- (1 - alpha_t) x + alpha_t x_new,    alpha_t = alpha (1 + staleness) ^ -a
    """

    name: ClassVar[str] = "fedasync"
    Settings: ClassVar[type[Section]] = FedAsyncSettings

    def take(self, vector: Any, staleness: int) -> None:
        alpha = self.settings.mixing * (1.0 + max(0, staleness)) ** -self.settings.staleness_power
        self.model = self.average.combine((self.model, vector), (1.0 - alpha, alpha))
        self.version += 1


@dataclass(frozen=True, slots=True)
class FedBuffSettings(Section):
    """Options of FedBuff."""

    title: ClassVar[str] = "rule"
    buffer_size: int = option(
        10, "FedBuff's K: number of updates per step of the server.", low=1, high=1_000_000
    )
    server_rate: float = option(1.0, "FedBuff's global learning rate.", above=0.0, high=1e3)
    participation: float = participation_option()
    hubs_train: bool = hubs_train_option()


class FedBuff(AsynchronousServer):
    """The server collects updates, and changes its model when there are enough.

    Source: Nguyen et al., "Federated learning with buffered asynchronous aggregation", 2022 (arXiv
    2106.06639), algorithm 1:

        client    D = y - x, the model after its training minus the one before
        server    x <- x + rate / K * sum over K of D / sqrt(1 + staleness)

    For buffers a client sends y instead of D, and the server takes their mean with these weights.
    """

    name: ClassVar[str] = "fedbuff"
    peak_models: ClassVar[float] = 2.2
    Settings: ClassVar[type[Section]] = FedBuffSettings
    sends_updates: ClassVar[bool] = True
    unsaved: ClassVar[frozenset[str]] = frozenset(("_tail",))
    not_owned: ClassVar[frozenset[str]] = unsaved

    def __init__(self, setup: Setup):
        super().__init__(setup)
        self._buffer: list[tuple[np.ndarray, float]] = []  # updates and their weights
        self._tail = slice(len(setup.model) - setup.buffers, None)  # the buffers of a model

    def offered(self, model: np.ndarray) -> np.ndarray:
        update = self.average.combine((model, self.start), (1.0, -1.0))
        return with_buffers(update, model[self._tail])

    def take(self, vector: Any, staleness: int) -> None:
        self._buffer.append((vector, 1.0 / math.sqrt(1.0 + max(0, staleness))))
        if len(self._buffer) < self.settings.buffer_size:
            return
        step = self.settings.server_rate / len(self._buffer)
        vectors, shares = zip(*self._buffer, strict=True)
        moved = self.average.combine(
            (self.model, *vectors), (1.0, *(step * share for share in shares))
        )
        buffers = mean_of_buffers([one[self._tail] for one in vectors], shares)
        self.model = with_buffers(moved, buffers)
        self._buffer, self.version = [], self.version + 1
