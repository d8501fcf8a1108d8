"""HEAL's learning rule (arXiv 2605.27475): hubs average the models of clients, then each other's.

The overlay decides which nodes are hubs. In ticks after the start of the round:

    client.py                                 hub.py
    0           train, MODEL to s hubs        collect models
    delta       wait                          average them; then average with the other hubs
    ...                                       GLOBAL_MODEL to the clients
    last        average the answers; if there are none, keep the local model

A server that draws some of its clients for each round sends its model first: drawn_rounds.py.
"""

from collections.abc import Iterable, Sequence
from typing import Any, ClassVar

import numpy as np

from healmpi.algorithms.heal import agreement, takeover
from healmpi.algorithms.heal.agreement import ATTEMPT_TICKS, Agreement, attempt_time
from healmpi.algorithms.heal.client import Client
from healmpi.algorithms.heal.drawn_rounds import DrawingServer, DrawnClient
from healmpi.algorithms.heal.eager_client import EagerClient
from healmpi.algorithms.heal.eager_hub import EagerHub
from healmpi.algorithms.heal.exchange import EXCHANGE_TICKS, HUB_AVERAGE, HubExchange
from healmpi.algorithms.heal.global_models import GlobalModels
from healmpi.algorithms.heal.hub import Hub
from healmpi.algorithms.heal.hub_averaging import HubAveraging
from healmpi.algorithms.heal.outer_step import OuterStep
from healmpi.algorithms.heal.recording import Averaging, Recorder
from healmpi.algorithms.heal.roles import GLOBAL_MODEL, STANDBY_MODEL, Phase, RuleWithHubs
from healmpi.algorithms.heal.scaffold import Scaffold
from healmpi.algorithms.heal.settings import (
    AT_RANDOM,
    BY_HUBS,
    BY_MODELS,
    BY_SAMPLES,
    HEAVIEST,
    P2P,
    HealSettings,
    check_learner,
    check_samples,
    may_overlap,
    resolved,
    usual_weight,
)
from healmpi.algorithms.heal.takeover import LatestModel
from healmpi.algorithms.heal.variant import Variant
from healmpi.algorithms.heal.weights import Weighing
from healmpi.algorithms.outer_optimizers import outer_of
from healmpi.algorithms.participation import MODEL_REQUEST
from healmpi.algorithms.real_weights import LARGEST_CODE
from healmpi.messages import GROUP_REDUCTION, MODEL, Kind, Message
from healmpi.node import HUBS, Action, GroupAbandoned, GroupAveraged, Setup, Trained
from healmpi.node.hubs import CONTRIBUTION
from healmpi.node.pace import LOCKSTEP, Pace
from healmpi.node.rule import DrawnRounds
from healmpi.settings import Section

MOST_REQUESTS = 5
"""Rounds after which a newcomer trains even if it has received no global model."""


class Heal(RuleWithHubs):
    """Clients train; hubs or servers average.

    In each round a node is a `Client` or a `Hub`, and this class passes each event to one of them.
    With one fixed hub it is FedAvg (McMahan et al. 2017), with several Gaia (Hsieh et al. 2017).

    A client that fails before it sends loses its training of this round, and nothing else is lost.
    If a hub fails before the hubs have averaged, the global model lacks the models that it has
    collected, and the other hubs go on without it. Clients without an answer keep their trained
    models, and send them to other hubs after the next training. If all hubs fail, nothing is
    averaged until the overlay has new ones.
    """

    name: ClassVar[str] = "heal"
    peak_models: ClassVar[float] = 1.2
    Settings: ClassVar[type[Section]] = HealSettings
    needs: ClassVar[str] = HUBS
    kinds: ClassVar[tuple[Kind, ...]] = (
        MODEL,
        GLOBAL_MODEL,
        *agreement.KINDS,
        GROUP_REDUCTION,
        HUB_AVERAGE,
    )
    asynchronous: ClassVar[bool] = True
    open_membership: ClassVar[bool] = True
    common_model: ClassVar[bool] = True
    client_class: ClassVar[type[Client]] = Client
    hub_class: ClassVar[type[Hub]] = Hub
    unsaved: ClassVar[frozenset[str]] = frozenset(("phase", "averagings", "global_models"))
    not_owned: ClassVar[frozenset[str]] = frozenset(("averagings",))

    averagings: list[Averaging] | None = None
    """If the ledger has set a list, a hub adds its averages."""

    _requests: int = 0
    """Number of rounds in which a newcomer still requests the global model instead of training."""

    _is_back: bool = False
    """Whether the node has restarted since it last began a round."""

    _latest: LatestModel | None = None
    """The node's last global model, if the server draws its clients."""

    _weighing: Weighing | None = None
    """What the node needs if the rule has its own `client_weight`."""

    def __init__(self, setup: Setup):
        super().__init__(setup)
        self.phase = Phase.IDLE
        self.trains_as_hub = setup.settings.hubs_train
        if setup.joins and setup.settings.newcomers_ask:
            self._requests = MOST_REQUESTS
        if setup.pace.self_timed and may_overlap(setup.settings, setup.has_ledger):
            self.global_models = GlobalModels(setup.buffers)
        weighs = self.weighs_clients()
        most = LARGEST_CODE if weighs else self.largest_weight(setup.settings, setup.nodes)
        counts = usual_weight(setup.settings, setup.samples)
        self._variant = self._variant_for(setup)
        self._recorder = Recorder(
            self, counts, most, is_custom=type(self) is not Heal, has_codes=weighs
        )
        self._as_client, self._as_hub = self._roles(setup, self._among_hubs(setup, most))
        if weighs:
            self._weighing = Weighing(self, setup.samples, self._latest)
            self._as_hub.weighing = self._weighing
            self._as_hub.agreement.has_codes = True

    def _roles(self, setup: Setup, among_hubs: HubAveraging) -> tuple[Client, Hub]:
        common = self, setup, self._variant, self._recorder
        client_class = self.client_class
        hub_class = self.hub_class
        if self.global_models is not None:
            client_class = _combined(client_class, EagerClient)
            hub_class = _combined(hub_class, EagerHub)
        if not setup.server_draws:
            client = client_class(*common)
            return client, hub_class(*common, among_hubs, client.take)
        self._latest = LatestModel(self, self._variant)
        return DrawnClient(*common, self._latest), DrawingServer(*common, among_hubs, self._latest)

    @property
    def has_own_average(self) -> bool:
        """For the ledger: whether a server that draws its clients has computed its global model."""
        return self._latest is not None and self._latest.is_own

    def _variant_for(self, setup: Setup) -> Variant:
        if setup.settings.control_variates:
            return Scaffold(self, setup)
        outer = outer_of(setup.settings, setup.buffers)
        if outer and setup.shared:
            outer.take(setup.model)
        return OuterStep(self, outer) if outer else Variant(self)

    @staticmethod
    def _among_hubs(setup: Setup, most: int) -> HubAveraging:
        settings = setup.settings
        id_limit = setup.id_limit or setup.nodes
        if settings.hub_exchange == P2P:
            average = setup.average.among_hubs
            return HubExchange(setup.node, id_limit, setup.overlay, average, setup.pace, most)
        return Agreement(
            setup.node,
            id_limit,
            attempts=settings.group_attempts,
            overlay=setup.overlay,
            pace=setup.pace,
            most=most,
            checked=settings.confirm_commits,
        )

    # Events.

    def begin_cycle(self, cycle: int) -> None:
        if self.server_draws and self.phase is Phase.IDLE:
            self._cycle = cycle  # a client can be drawn before `begin`

    def begin(self, tick: int, cycle: int) -> list[Action]:
        """Start a round, as a hub or as a client."""
        self._cycle = cycle
        self._recorder.new_round()
        asks = self._requests > 0 and self.updated_in is None
        self._requests = self._requests - 1 if asks else 0
        is_back = self._is_back
        self._is_back = False
        # Where rounds overlap, the hubs cannot move a model from before a crash to their newest one.
        asks = asks or (is_back and self.global_models is not None)
        if self.overlay.is_hub():
            self._as_client.end_round()
            trains = self.settings.hubs_train and not (self.busy or asks)
            return self._as_hub.begin(tick, trains, is_back)
        self._as_hub.resign()
        return self._as_client.begin(tick, asks)

    def training_begins(self) -> None:
        if self._weighing is not None:
            self._weighing.begin_training()

    def trained(self, event: Trained) -> list[Action]:
        role = self._as_client if self.phase is Phase.TRAINING else self._as_hub
        if self._weighing is None:
            return role.trained(event)
        self._weighing.trained(event)
        return self._weighing.with_facts(role.trained(event))

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        """Handle messages. Those of other cycles and unexpected ones have no effect."""
        client = self._as_client
        hub = self._as_hub
        of_hubs = []
        actions = []
        for message in messages:
            if not self.is_current(message):
                continue
            if message.kind == MODEL or message.kind == MODEL_REQUEST:
                actions += hub.collect(tick, message)
            elif message.kind == CONTRIBUTION and self._weighing is not None:
                actions += hub.collect(tick, self._weighing.as_model(message))
            elif message.kind == GLOBAL_MODEL or message.kind == STANDBY_MODEL:
                actions += client.receive(tick, message)
            else:
                of_hubs.append(message)
        if self.phase is Phase.COLLECTING:
            actions += hub.close_if_complete(tick)
        elif client.has_all_answers():
            client.finish(tick)
        if of_hubs:
            actions += hub.receive(tick, of_hubs)
        return actions if self._weighing is None else self._weighing.with_facts(actions)

    def alarm(self, tick: int) -> list[Action]:
        if self.phase is Phase.AWAITING:
            return self._as_client.alarm(tick)
        return self._as_hub.alarm(tick) if self.phase in (Phase.COLLECTING, Phase.AGREEING) else []

    def averaged(self, event: GroupAveraged) -> list[Action]:
        return self._as_hub.averaged(event) if self.phase is Phase.AGREEING else []

    def abandoned(self, event: GroupAbandoned) -> list[Action]:
        return self._as_hub.abandoned(event) if self.phase is Phase.AGREEING else []

    def restart(self) -> None:
        self._is_back = True
        self._as_hub.agreement.forget_group()
        self.overlay.note_chosen(())

    def hand_over(self) -> tuple[np.ndarray, int]:
        model, number = super().hand_over()
        return model, number if self._weighing is None else self._weighing.version

    def base_of_updates(self) -> np.ndarray | None:
        return None if self.global_models is None else self.global_models.newest

    def adopt(self, model: np.ndarray, number: int) -> None:
        self.model = model
        self._requests = 0
        self._is_back = True
        self._variant.adopt(model)
        if self._weighing is not None:
            self._weighing.adopt(number)

    def record_update(
        self, tick: int, cycle: int, messages: Iterable[Message], model: np.ndarray | None = None
    ) -> None:
        if self._weighing is not None:
            messages = tuple(messages)
            self._weighing.note_answers(messages)
        super().record_update(tick, cycle, messages, model)

    # Durations, in ticks.

    def set_pace(self, pace: Pace) -> None:
        super().set_pace(pace)
        self._as_hub.agreement.set_pace(pace)

    def waits_in_vain(self) -> bool:
        self._as_hub.note_overlay_step()
        role = self._as_client if self.phase is Phase.AWAITING else self._as_hub
        return role.waits_in_vain()

    @classmethod
    def round_ticks(cls, settings: HealSettings) -> int:
        if settings.hub_exchange == P2P:
            among_hubs = EXCHANGE_TICKS
        else:
            confirmation = 1 if settings.confirm_commits else 0
            among_hubs = (ATTEMPT_TICKS + confirmation) * settings.group_attempts
        return cls.hub_class.collecting(settings, LOCKSTEP) + among_hubs + 1

    @classmethod
    def round_time(cls, settings: HealSettings, pace: Pace, hubs: int) -> int:
        """Return the time of a round, with one attempt to average if there are several hubs."""
        if hubs == 1:
            among_hubs = 0
        elif settings.hub_exchange == P2P:
            among_hubs = pace.scatter
        else:
            confirmation = pace.hop if settings.confirm_commits else 0
            among_hubs = attempt_time(pace) + confirmation
        return cls.hub_class.collecting(settings, pace) + among_hubs + pace.scatter

    # Options.

    resolve = staticmethod(resolved)
    check_learner = staticmethod(check_learner)
    check_samples = staticmethod(check_samples)

    @classmethod
    def drawn_rounds(cls, topology: Any) -> DrawnRounds | None:
        if cls.client_class is not Client or cls.hub_class is not Hub:
            return None
        kinds = takeover.KINDS if topology.static else (*takeover.KINDS, STANDBY_MODEL)
        return DrawnRounds(kinds, takeover.SEARCH_TICKS, by_server=True)

    @classmethod
    def needs_guidance(cls, settings: HealSettings) -> bool:
        return settings.hub_choice != AT_RANDOM or cls.choose_hubs is not Heal.choose_hubs

    @classmethod
    def weighs_clients(cls) -> bool:
        return cls.client_weight is not RuleWithHubs.client_weight

    @classmethod
    def fetches_model(cls, settings: HealSettings) -> bool:
        return settings.newcomers_ask

    @classmethod
    def vector_size(cls, settings: HealSettings, model_size: int) -> int:
        return 2 * model_size if settings.control_variates else model_size

    @classmethod
    def most_averaged(cls, settings: HealSettings, topology: Any, senders: int) -> dict[str, int]:
        return {
            "average": senders + 1 if settings.hubs_train else senders,
            "hub_average": topology.hubs_wanted,
            "client_average": settings.fanout,
        }

    @staticmethod
    def largest_weight(settings: HealSettings, nodes: int) -> int:
        """Return the largest weight of a hub's average. The samples of all clients are unknown."""
        return {BY_HUBS: 1, BY_MODELS: nodes, BY_SAMPLES: HEAVIEST}[settings.weighting]


def _combined(role: type[Any], eager: type[Any]) -> type[Any]:
    """Return a client or hub whose rounds overlap. A custom role keeps its own methods."""
    return eager if issubclass(eager, role) else type(role.__name__, (role, eager), {})
