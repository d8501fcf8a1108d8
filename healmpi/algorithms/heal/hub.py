"""The round of a HEAL hub (arXiv 2605.27475), or of a server.

    begin       wait for the models of clients until delta: `collecting_time`
    collect     store each model; `has_quorum` can end the wait earlier
    close       average the models, then average with the other hubs (hub_averaging.py)
    _finish     keep the global model, and send it to the clients

A model that comes after the wait counts in the next round or is dropped (`late`). With `hubs_train`
a hub trains while it waits, and its model counts like that of a client.

A hub without clients, which the publication does not specify, contributes nothing and receives the
global model. A hub waits up to a round for other hubs. With `trains_on` it waits less if nodes
begin together: if `clock.phases` is 'common', and the period covers a round and three overlay
steps.

If clients keep their hubs (`hub_choice`), the overlay tells a hub who they are. In self-timed rounds
it then waits only for these and its own training. eager_hub.py has the
hub of `trains_ahead`.

With `participation`, Elevator's hubs do not know who will contact them, so they wait until their
deadline. A server draws its clients itself: see drawn_rounds.py.

With `weighting = 'samples'` a model counts with all samples of its node, even if the training has
used fewer. weights.py has the weights of a custom `Heal.client_weight`.
"""

from collections.abc import Callable, Sequence
from typing import ClassVar

import numpy as np

from healmpi.algorithms.heal.global_models import NAMES
from healmpi.algorithms.heal.hub_averaging import SPENT, HubAveraging
from healmpi.algorithms.heal.recording import Recorder
from healmpi.algorithms.heal.roles import BACK, GLOBAL_MODEL, Part, Phase, RuleWithHubs
from healmpi.algorithms.heal.settings import HEAVIEST, NEXT, HealSettings, sent_weight, trains_on
from healmpi.algorithms.heal.variant import Variant
from healmpi.algorithms.heal.weights import Weighed, Weighing
from healmpi.messages import MODEL, Message, message_of, to_each
from healmpi.node import NEVER, Action, GroupAbandoned, GroupAveraged, Setup, Train, Trained
from healmpi.node.pace import Pace

STEPS_TO_HEAR = 2
"""A new hub knows its clients so many steps of the overlay after its first model.

Clients name their hub once they have sent to it, and the first step may have begun before that.
"""


class Hub(Part):
    """A node in the rounds in which it is a hub or server.

    - agreement: how it averages with the other hubs
    - take: lets the node continue from a global model
    """

    unsaved: ClassVar[frozenset[str]] = frozenset(
        ("_begun", "_models", "_late", "_take", "_is_training", "_steps_heard", "weighing")
    )
    not_owned: ClassVar[frozenset[str]] = frozenset(("_take", "weighing"))

    _is_training = False  # whether it has begun a training in this round
    _steps_heard = 0  # steps of the overlay since its first model as a hub
    weighing: Weighing | None = None  # set by a rule that has its own `client_weight`

    def __init__(
        self,
        rule: RuleWithHubs,
        setup: Setup,
        variant: Variant,
        recorder: Recorder,
        agreement: HubAveraging,
        take: Callable[[np.ndarray], None],
    ):
        super().__init__(rule)
        self._variant = variant
        self._recorder = recorder
        self._take = take
        self.agreement = agreement
        self._weight = sent_weight(setup)
        self._trains_on = trains_on(setup)
        self._vector_size = rule.vector_size(setup.settings, len(setup.model))
        self._clients_change = setup.draw is not None  # only some take part in a round
        self._begun = 0  # the tick in which the round began
        self._models: dict[int, Message] = {}  # models and requests of this round, by sender
        self._late: dict[int, Message] = {}  # those for the next round
        self._usual = setup.overlay.followers()  # number of clients to expect; 0: unknown

    # How long a hub waits for its clients.

    @staticmethod
    def collecting(settings: HealSettings, pace: Pace) -> int:
        """Return how many ticks clients that begin together need to deliver their models.

        In lockstep this is `delta_ticks`. Otherwise each tick of delta stands for the time that all
        models need to arrive, and the clients' training time is added.
        """
        return pace.work + settings.delta_ticks * pace.gather

    def collecting_time(self) -> int:
        """Return how many ticks this hub waits at most, given that clients may begin later."""
        rule = self._rule
        pace = self._rule.pace
        # An overlay takes its steps early only if messages take longer than a tick.
        ahead = rule.overlay.head_start * pace.hop if pace.hop > 1 else 0
        behind = pace.start_lag if self._trains_on or self._begins_with_all() else 0
        return self.collecting(rule.settings, pace) + max(ahead, behind)

    def _begins_with_all(self) -> bool:
        """Whether the hub is an elected one, and a round fits into a cycle that all begin together."""
        return self._rule.pace.hubs_change and self._rule.pace.start_lag > 0

    def has_quorum(self) -> bool:
        """Whether the usual number of models has arrived. In lockstep always False."""
        rule = self._rule
        if rule.pace.in_step:
            return False
        quorum = rule.settings.quorum
        if quorum == 1.0 and self._waits_for_own_model() and rule.node not in self._models:
            return False
        if self._knows_clients() and self._steps_heard >= STEPS_TO_HEAR:
            clients = rule.overlay.clients() or set()
            return quorum > 0.0 and len(self._models.keys() & clients) >= quorum * len(clients)
        if quorum == 1.0 and rule.pace.hubs_change:
            # Clients choose hubs at random. Those beyond the usual number would miss the round.
            return False
        own = 1 if rule.node in self._models else 0  # the hub does not wait for its own model
        heard = len(self._models) - own
        if not 0.0 < quorum * self._usual <= heard:
            return False
        # Clients that sent a request will send no model.
        models = sum(message.payload is not None for message in self._models.values()) - own
        requests = heard - models
        return quorum * (self._usual - requests) <= models

    def note_overlay_step(self) -> None:
        """Count a step of the overlay, if a first model has arrived."""
        if self._knows_clients() and (self._models or self._steps_heard):
            self._steps_heard += 1

    def _knows_clients(self) -> bool:
        """Whether the overlay tells the hub whom to wait for, and a shorter wait gains time."""
        return self._rule.pace.self_timed and self._rule.overlay.clients() is not None

    def _waits_for_own_model(self) -> bool:
        return self._is_training and self._knows_clients()

    def waits_in_vain(self) -> bool:
        """Whether the overlay has replaced this hub, or those that it waits for have left."""
        rule = self._rule
        if rule.phase is Phase.COLLECTING:
            is_replaced = rule.pace.hubs_change and not rule.overlay.is_hub()
            waits_for_clients = self._knows_clients() and rule.wake > rule.uploads_until
            return is_replaced or (waits_for_clients and self.has_quorum())
        return rule.phase is Phase.AGREEING and self.agreement.waits_in_vain()

    # The round.

    def begin(self, tick: int, trains: bool, is_back: bool) -> list[Action]:
        """Start to collect models. is_back: the node has restarted since its last round."""
        rule = self._rule
        last_clients = (self._models.keys() | self._late.keys()) - {rule.node}
        self._usual = len(last_clients) or self._usual
        if self._clients_change and not rule.overlay.followers():
            self._usual = 0
        self._begun = tick
        self._models = self._late
        self._late = {}
        rule.phase = Phase.COLLECTING
        # A self-timed server begins while its last answers still wait in its uplink.
        keeps_clients = rule.overlay.followers() or self._knows_clients()
        clients_begin = max(tick, rule.uploads_until) if keeps_clients else tick
        rule.wake = clients_begin + self.collecting_time()
        rule.overlay.note_chosen(())
        self._is_training = trains
        calls = self._call_clients(tick) if is_back else []
        return [*calls, self._train(tick)] if trains else calls

    def _train(self, tick: int) -> Train:
        return self._variant.train(self._rule.model)

    def resign(self) -> None:
        """Forget all clients, because the node begins a round as a client itself."""
        self._models = {}
        self._late = {}
        self._usual = 0
        self._steps_heard = 0
        self.agreement.forget_group()
        if self.weighing is not None:
            self.weighing.keep_only(())

    def collect(self, tick: int, message: Message) -> list[Action]:
        """Store a client's model or request.

        If nodes can drift apart, a node that cannot use the message sends an empty answer, to spare
        the client a long wait.
        """
        if self._rule.phase is Phase.COLLECTING:
            self._models[message.source] = message
        elif not self._rule.pace.in_step:
            if not self._keeps_late_models():
                return [self._empty_answer(tick, message)]
            self._late[message.source] = message
        return []

    def trained(self, event: Trained) -> list[Action]:
        """Count the hub's own model as if a client had sent it."""
        rule = self._rule
        vector = self._variant.to_send(event)
        own = self._own_message(event.tick, vector)
        if rule.phase is Phase.COLLECTING:
            rule.model = event.model
            self._models[rule.node] = own
            self._recorder.sent(vector)
            if self._waits_for_own_model():
                return self.close_if_complete(event.tick)
        elif self._keeps_late_models():
            self._late[rule.node] = own
        return []

    def _own_message(self, tick: int, vector: np.ndarray) -> Message:
        node = self._rule.node
        return Message(MODEL, node, node, self._cycle, tick, vector, self._weight)

    def close_if_complete(self, tick: int) -> list[Action]:
        """End the wait for clients if enough have sent."""
        return self.close(tick) if self.has_quorum() else []

    def close(self, tick: int) -> list[Action]:
        """Average the models that have arrived, and begin to average with the other hubs."""
        rule = self._rule
        hubs = self.agreement
        models = [model for _, model in sorted(self._models.items()) if model.payload is not None]
        if self.weighing is None:
            weights = [min(model.number, HEAVIEST) or 1 for model in models]
            total = None
        else:
            models, weights, total = self._weigh(self.weighing, models)
        average, accepted = rule.average.sift([model.payload for model in models], weights)
        if len(accepted) < len(models):
            models = [models[place] for place in accepted]
            weights = [weights[place] for place in accepted]
        if average is not None:
            average = self._variant.step(average)
        # 0 without models; otherwise 1, the number of models or samples, or the custom weights.
        weight = min(sum(weights), hubs.largest_weight) if total is None else total
        self._recorder.collected(self._cycle, models, weights, average, weight)
        for model in models:
            if model.source != rule.node:
                self._models[model.source] = model._replace(payload=SPENT)

        rule.phase = Phase.AGREEING
        if self._knows_clients():
            self._steps_heard = STEPS_TO_HEAR
        if self._trains_on or self._begins_with_all():
            behind = rule.pace.start_lag or rule.pace.lag
            hubs.latest = self._begun + behind + self.collecting_time()
        return self._agree(tick, hubs.begin(tick, self._cycle, average, weight, self._vector_size))

    def _weigh(self, weighing: Weighing, models: Sequence[Message]) -> Weighed:
        """Apply the rule's `client_weight`. A client that is left out counts as one that only asks."""
        weighed = weighing.weigh(models)
        weighing.keep_only(self._late.values())
        left_out = {model.source for model in models} - {model.source for model in weighed.models}
        for source in left_out:
            self._models[source] = self._models[source]._replace(payload=None)
        if self._rule.node in left_out:
            del self._models[self._rule.node]
        return weighed

    def _finish(self, tick: int) -> list[Action]:
        """End the round: keep the global model, if there is one, and answer the clients."""
        rule = self._rule
        result = self.agreement.result
        rule.phase = Phase.IDLE
        rule.wake = NEVER
        self._recorder.agreed(self._cycle, self.agreement)
        if result is not None:
            self._keep(tick, result, self._models.pop(rule.node, None))
            self.agreement.release()
        return self._answer(tick, result)

    def _answer(self, tick: int, result: np.ndarray | None) -> list[Action]:
        """Send the global model to the clients that have sent a model or a request.

        If there is no global model, only clients that would otherwise face a long wait get an
        (empty) answer.
        """
        rule = self._rule
        if result is None:
            if rule.pace.in_step:
                return []
            requests = [message for message in self._models.values() if message.payload is None]
            return [self._empty_answer(tick, request) for request in requests]
        # An answer has the cycle of the message that it answers.
        number = self._number()
        return [
            message_of((GLOBAL_MODEL, rule.node, client, message.cycle, tick, result, number))
            for client, message in sorted(self._models.items())
        ]

    def _number(self) -> int:
        """Return the `number` of the hub's answers."""
        return 0 if self.weighing is None else NAMES * self.weighing.version

    def _keep(self, tick: int, result: np.ndarray, own: Message | None) -> None:
        """Continue from the global model. own: the hub's model of this round, if it has trained."""
        rule = self._rule
        group = self.agreement.group
        models = [message for message in self._models.values() if message.payload is not None]
        only_own = own is not None and not models and (group is None or len(group.members) < 2)
        if own is not None and only_own and not self._models and self._variant.takes_steps:
            rule.model = own.payload  # a step towards its own model does not make a global model
        else:
            self._take(result)
        if self.weighing is not None:
            self.weighing.note_global_model()
        if not only_own:
            rule.record_update(tick, self._cycle, models)
            if own is not None:
                rule.record_shared(own.tick)
            rule.record_discarded(tick)

    def _keeps_late_models(self) -> bool:
        return self._rule.settings.late == NEXT and self._rule.overlay.is_hub()

    def _empty_answer(self, tick: int, message: Message) -> Message:
        return Message(GLOBAL_MODEL, self._rule.node, message.source, message.cycle, tick)

    def _call_clients(self, tick: int) -> list[Action]:
        """Server after a restart: tell clients that they wait for an answer to a lost model."""
        rule = self._rule
        overlay = self._rule.overlay
        if rule.pace.in_step or not overlay.followers():
            return []
        clients = sorted(set(overlay.view).difference(self._models, overlay.hubs()))
        return to_each(clients, GLOBAL_MODEL, rule.node, self._cycle, tick, number=BACK)

    # Events of the averaging among hubs, which `agreement` handles.

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        """Handle messages of other hubs. They can come early unless all nodes are in step."""
        rule = self._rule
        if rule.phase is Phase.AGREEING:
            return self._agree(tick, self.agreement.receive(tick, messages))
        if rule.pace.in_step:
            return []
        return self.agreement.keep(tick, messages, rule.overlay.is_hub())

    def alarm(self, tick: int) -> list[Action]:
        """Handle the end of the wait for clients, or a deadline among hubs."""
        if self._rule.phase is Phase.COLLECTING:
            return self.close(tick)
        return self._agree(tick, self.agreement.alarm(tick))

    def averaged(self, event: GroupAveraged) -> list[Action]:
        """Handle the average of a hub group."""
        group = self.agreement.group
        if group is not None and group.epoch == event.epoch:
            offered = sum(weight > 0 for weight in group.weights)
            self._rule.average.among_hubs.note(event.refused, offered - event.refused)
        return self._agree(event.tick, self.agreement.averaged(event))

    def abandoned(self, event: GroupAbandoned) -> list[Action]:
        """Handle the end of an abandoned hub group."""
        return self._agree(event.tick, self.agreement.abandoned(event))

    def _agree(self, tick: int, actions: list[Action]) -> list[Action]:
        """Return the actions of the agreement. If it has ended, finish the round."""
        self._rule.wake = self.agreement.wake
        return [*actions, *self._finish(tick)] if self.agreement.ended else actions
