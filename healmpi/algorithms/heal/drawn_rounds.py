"""Rounds in which a fixed server, or its standby, draws its clients (`rule.server_draws`).

Source: McMahan et al. 2017 (arXiv 1602.05629), algorithm 1. In ticks after the start of the round:

    server                                      client
    0   GLOBAL_MODEL to the drawn clients
    1                                           train from it, MODEL to the server
    2   average once all have sent, or at the deadline; then average with other servers, as a hub

The other clients send and receive nothing. Until there is a global model, GLOBAL_MODEL is empty, and
clients train from their initial models. A client keeps only global models, not its trained ones.

The server drives the round, so it may take any number of cycles. A client that is still training
ignores the server, which takes its model as a late one (`late`). A client that has already trained
in this cycle waits for the next one. The server passes over a drawn client that still owes a model,
see `Stragglers`.

A server with standbys also sends each global model to one of them. A node that becomes a server
first looks for the most recent global model, see takeover.py.
"""

from collections.abc import Sequence
from typing import ClassVar

import numpy as np

from healmpi.algorithms.heal.client import Client
from healmpi.algorithms.heal.hub import Hub
from healmpi.algorithms.heal.hub_averaging import HubAveraging
from healmpi.algorithms.heal.recording import Recorder
from healmpi.algorithms.heal.roles import GLOBAL_MODEL, STANDBY_MODEL, Phase, RuleWithHubs
from healmpi.algorithms.heal.takeover import KINDS, SEARCH_TICKS, LatestModel, Takeover
from healmpi.algorithms.heal.variant import Variant
from healmpi.messages import MODEL, Kind, Message, to_each
from healmpi.node import NEVER, Action, Setup, Trained
from healmpi.state import Stateful


class DrawnClient(Client):
    """A client that does nothing until its server sends it the global model."""

    unsaved: ClassVar[frozenset[str]] = frozenset(("_latest", "_call"))
    not_owned: ClassVar[frozenset[str]] = frozenset(("_latest",))

    def __init__(
        self,
        rule: RuleWithHubs,
        setup: Setup,
        variant: Variant,
        recorder: Recorder,
        latest: LatestModel,
    ):
        super().__init__(rule, setup, variant, recorder)
        self._latest = latest
        self._call: Message | None = None  # the GLOBAL_MODEL that the client has not answered yet

    def begin(self, tick: int, only_asks: bool) -> list[Action]:
        """Start a training that had to wait for this cycle, or for the overlay's step."""
        rule = self._rule
        if rule.phase is Phase.TRAINING and rule.has_trained:
            return []  # the server's model has arrived in this very tick
        # A node that is still in this phase was away when its training ended.
        is_over = rule.phase is Phase.TRAINING or rule.pace.in_step
        rule.phase = Phase.IDLE
        if self._call is not None and (is_over or not self._is_from_server(self._call)):
            self._call = None
        return self._train(tick)

    def receive(self, tick: int, answer: Message) -> list[Action]:
        """Handle a GLOBAL_MODEL or a STANDBY_MODEL."""
        rule = self._rule
        if rule.phase is Phase.TRAINING:
            return []
        if answer.kind == GLOBAL_MODEL:
            self._call = answer
            return self._train(tick)
        if self._is_free_for(answer):
            self._latest.receive(tick, answer)
        return []

    def _train(self, tick: int) -> list[Action]:
        """Train from the model that the server has sent, if the node can do so now."""
        rule = self._rule
        call = self._call
        if call is None or not self._is_free_for(call) or not rule.may_train():
            return []
        if call.payload is not None and not self._latest.receive(tick, call):
            self._call = None
            return []
        rule.record_discarded(tick)
        rule.note_training()
        rule.phase = Phase.TRAINING
        return [self._variant.train(rule.model)]

    def trained(self, event: Trained) -> list[Action]:
        """Send the trained model to the server."""
        rule = self._rule
        call = self._call
        assert call is not None
        self._call = None
        rule.phase = Phase.IDLE
        vector = self._variant.to_send(event)
        self._recorder.sent(vector)
        return [
            Message(MODEL, rule.node, call.source, call.cycle, event.tick, vector, self._weight)
        ]

    def end_round(self) -> None:
        self._call = None

    def _is_from_server(self, message: Message) -> bool:
        return message.source in self._rule.overlay.hubs()

    def _is_free_for(self, message: Message) -> bool:
        """Whether the node is an idle client of the sender."""
        rule = self._rule
        is_idle = rule.phase is Phase.IDLE and not rule.busy
        return is_idle and not rule.overlay.is_hub() and self._is_from_server(message)


class Stragglers(Stateful):
    """The clients that owe a server a model. It sends them no other, which would flood their links.

    A message may also have been lost. So the server tries again after a timeout, which doubles each
    time until the client answers promptly.
    """

    def __init__(self) -> None:
        self._sent: dict[int, tuple[int, int]] = {}  # client -> cycle and tick of the last model
        self._timeouts: dict[int, int] = {}  # client -> number of timeouts in a row

    def admit(self, tick: int, cycle: int, clients: list[int], timeout: int) -> list[int]:
        """Return the clients that may get a model now, and note that they do."""
        admitted = []
        for client in clients:
            if client in self._sent:
                _, sent_at = self._sent[client]
                timeouts = self._timeouts.get(client, 0)
                if tick < sent_at + timeout * 2**timeouts:
                    continue
                self._timeouts[client] = timeouts + 1
            self._sent[client] = cycle, tick
            admitted.append(client)
        return admitted

    def note_answer(self, tick: int, answer: Message, timeout: int) -> None:
        """Note that a client's model has arrived."""
        if answer.source in self._sent:
            cycle, sent_at = self._sent.pop(answer.source)
            if answer.cycle == cycle and tick <= sent_at + timeout:
                self._timeouts.pop(answer.source, None)


class DrawingServer(Hub):
    """A server that sends the global model to the clients of a round, and waits only for them."""

    unsaved: ClassVar[frozenset[str]] = frozenset(
        ("_latest", "_trains", "_drawn", "_awaited", "_stragglers")
    )
    not_owned: ClassVar[frozenset[str]] = frozenset(("_latest",))

    def __init__(
        self,
        rule: RuleWithHubs,
        setup: Setup,
        variant: Variant,
        recorder: Recorder,
        agreement: HubAveraging,
        latest: LatestModel,
    ):
        super().__init__(rule, setup, variant, recorder, agreement, latest.take_average)
        self._latest = latest
        self._takeover = Takeover(rule, setup, latest)
        self._draw = setup.draw
        self._stragglers = Stragglers()
        self._trains_on = False  # no client waits for an answer
        self._trains = False  # whether the server is to train in this round
        self._drawn = 0  # the number of clients in this round
        self._awaited: set[int] = set()  # those whose models have not arrived

    def begin(self, tick: int, trains: bool, is_back: bool) -> list[Action]:
        """Start a round. A server that may lack the most recent global model first looks for it."""
        self._begun = tick
        self._models = self._late
        self._late = {}
        self._trains = trains
        self._rule.phase = Phase.COLLECTING
        if is_back or not self._takeover.is_complete:
            return self._takeover.begin(tick)
        return self._call_drawn_clients(tick)

    def _call_drawn_clients(self, tick: int) -> list[Action]:
        """Send the global model to the clients of this round, and train if servers do."""
        rule = self._rule
        own = set(rule.overlay.view)
        drawn = self._draw.participants(self._cycle, rule.known_hubs())
        clients = [client for client in drawn if client in own]
        if not rule.pace.in_step:
            clients = self._stragglers.admit(tick, self._cycle, clients, self.collecting_time())
        self._wait_for(tick, clients)
        self._latest.resume()
        actions = self._send(tick, GLOBAL_MODEL, clients)
        if not rule.pace.in_step:
            # The standby's copy is last in the uplink, so that it travels while the clients train.
            actions += self._copy_to_standby(tick, clients)
        if self._trains and rule.may_train():
            rule.note_training()
            actions.append(self._variant.train(rule.model))
        return actions

    def collecting_time(self) -> int:
        """Return how many ticks the global model needs to reach the clients, and theirs to return."""
        rule = self._rule
        return rule.pace.scatter + self.collecting(rule.settings, rule.pace)

    def _wait_for(self, tick: int, clients: list[int]) -> None:
        rule = self._rule
        self._drawn = len(clients)
        self._awaited = set(clients)
        if rule.pace.in_step:
            # Servers must average with each other in the same tick, also if one has searched.
            rule.wake = self._begun + SEARCH_TICKS + self.collecting_time()
        else:
            rule.wake = tick + (self.collecting_time() if clients else 1)

    def _send(self, tick: int, kind: Kind, targets: list[int]) -> list[Action]:
        latest = self._latest
        node = self._rule.node
        return to_each(targets, kind, node, self._cycle, tick, latest.vector, latest.version)

    def _copy_to_standby(self, tick: int, served: list[int]) -> list[Action]:
        """Send the global model to the standby, unless it is among the clients just served."""
        standby = self._rule.overlay.standby()
        if standby is None or standby in served or self._latest.vector is None:
            return []
        return self._send(tick, STANDBY_MODEL, [standby])

    def collect(self, tick: int, message: Message) -> list[Action]:
        """Store a client's model. It gets no answer."""
        super().collect(tick, message)
        self._awaited.discard(message.source)
        self._stragglers.note_answer(tick, message, self.collecting_time())
        return []

    def has_quorum(self) -> bool:
        """Whether enough of the round's clients have sent their models. In lockstep always False."""
        rule = self._rule
        if rule.pace.in_step or self._takeover.is_searching:
            return False
        return 0.0 < rule.settings.quorum * self._drawn <= self._drawn - len(self._awaited)

    def _answer(self, tick: int, result: np.ndarray | None) -> list[Action]:
        """Answer no client. If nothing takes time, the standby gets the new model at once."""
        if result is None:
            return []
        self._takeover.is_complete = True  # it may have the model from other servers
        return self._copy_to_standby(tick, []) if self._rule.pace.in_step else []

    def resign(self) -> None:
        super().resign()
        self._takeover.is_complete = False

    def waits_in_vain(self) -> bool:
        """Whether another server has taken this one's place."""
        rule = self._rule
        if rule.phase is Phase.COLLECTING:
            return not rule.overlay.is_hub()
        return super().waits_in_vain()

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        """Handle the messages of a takeover, in any role, and those of other servers."""
        of_takeover = [message for message in messages if message.kind in KINDS]
        of_servers = [message for message in messages if message.kind not in KINDS]
        was_searching = self._takeover.is_searching
        actions = self._takeover.receive(tick, of_takeover)
        if was_searching:
            actions += self._continue_after_search(tick)
        return actions + super().receive(tick, of_servers) if of_servers else actions

    def alarm(self, tick: int) -> list[Action]:
        rule = self._rule
        if rule.phase is Phase.COLLECTING and not rule.overlay.is_hub():
            self._takeover.stop()
            rule.phase = Phase.IDLE
            rule.wake = NEVER
            return []
        if self._takeover.is_searching:
            return self._takeover.alarm(tick) + self._continue_after_search(tick)
        return super().alarm(tick)

    def _continue_after_search(self, tick: int) -> list[Action]:
        """Go on with the round if the search has ended. If it has failed, there are no clients."""
        if self._takeover.is_searching:
            return []
        if self._takeover.is_complete:
            return self._call_drawn_clients(tick)
        self._wait_for(tick, [])
        return []
