"""Custom weights of clients: what a rule needs if it overrides `Heal.client_weight`.

    client      sends each MODEL as a CONTRIBUTION: with the samples, steps and loss of its training
    hub         takes it apart again, so that both roles see only a MODEL
                calls `client_weight` for each model when it averages
    hubs        average with the sum of their clients' weights, see algorithms/real_weights.py

**Age.** Global models have *versions*, which hubs count like a Lamport clock. An answer has the
version of its model, and a contribution that from which its training began. The newest version that
a hub knows is the highest of its own and those of the contributions, and its next global model gets
the one after. A server that draws its clients has exact versions, see takeover.py.
"""

import math
import struct
import sys
from collections.abc import Iterable, Sequence
from typing import Any, ClassVar, NamedTuple

import numpy as np

from healmpi.algorithms.averaging import is_finite
from healmpi.algorithms.heal.global_models import NAMES
from healmpi.algorithms.heal.roles import GLOBAL_MODEL, Part, RuleWithHubs
from healmpi.algorithms.heal.takeover import LatestModel
from healmpi.algorithms.real_weights import as_integers, code_of
from healmpi.messages import MODEL, Message, values_in
from healmpi.node import Action, Trained
from healmpi.node.hubs import CONTRIBUTION, SAMPLES_SHIFT, Contribution
from healmpi.settings import Misuse

APPENDED = struct.Struct("<IdIq")
"""The ids at the end of a CONTRIBUTION: steps, loss, version, and the `number` of the MODEL."""

APPENDED_IDS = APPENDED.size // 4

Facts = tuple[int, int, float, int]
"""Of a training: the node's samples, the steps, the loss, and the version from which it began."""


class Weighed(NamedTuple):
    """The models that enter a hub's average.

    - weights: a positive integer for each model
    - total: the code of the sum of their real weights; 0 without models
    """

    models: list[Message]
    weights: list[int]
    total: int


class Weighing(Part):
    """One node's side of custom weights, as a client and as a hub.

    - samples: the number of the node's training samples
    - latest: the node's last global model if the server draws its clients, otherwise None
    """

    unsaved: ClassVar[frozenset[str]] = frozenset(("_latest", "_own", "_facts"))
    not_owned: ClassVar[frozenset[str]] = frozenset(("_latest",))

    def __init__(self, rule: RuleWithHubs, samples: int, latest: LatestModel | None):
        super().__init__(rule)
        self._samples = samples
        self._latest = latest
        self._version = 0
        self._newest = 0  # the highest version that the hub knew when it last averaged
        self._began_from = 0  # the version from which the last training began
        self._own: Facts = samples, 0, math.nan, 0  # those of the node's last training
        self._facts: dict[tuple[int, int], Facts] = {}  # by the source and tick of each model

    # Versions.

    @property
    def version(self) -> int:
        """The version of the last global model from which the node has continued; 0: none."""
        return self._version if self._latest is None else self._latest.version

    def adopt(self, version: int) -> None:
        """The node begins with a model that another node has handed over."""
        self._version = version

    def note_answers(self, messages: Iterable[Message]) -> None:
        """The node continues from the models in these messages."""
        versions = [
            message.number // NAMES
            for message in messages
            if message.kind == GLOBAL_MODEL and message.payload is not None
        ]
        self._version = max(versions, default=self._version)

    def note_global_model(self) -> None:
        """The node has computed a global model as a hub."""
        self._version = self._newest + 1

    # The node's own training.

    def begin_training(self) -> None:
        """Note the version from which a training begins."""
        self._began_from = self.version

    def trained(self, event: Trained) -> None:
        """Keep the facts of a training that has ended. A hub needs them for its own model."""
        self._own = self._samples, event.steps, event.loss, self._began_from
        self._facts[self._rule.node, event.tick] = self._own

    # Messages.

    def with_facts(self, actions: Sequence[Action]) -> list[Action]:
        """Return the actions with a CONTRIBUTION in place of each MODEL."""
        samples, steps, loss, version = self._own
        number = samples << SAMPLES_SHIFT | APPENDED_IDS
        payloads: dict[tuple[int, int], np.ndarray] = {}  # several hubs can get the same model
        sent = []
        for action in actions:
            if type(action) is Message and action.kind == MODEL and action.payload is not None:
                key = id(action.payload), action.number
                if key not in payloads:
                    ids = APPENDED.pack(steps, loss, version, action.number)
                    payloads[key] = np.concatenate((action.payload, np.frombuffer(ids, np.float32)))
                    payloads[key].flags.writeable = False
                action = action._replace(kind=CONTRIBUTION, payload=payloads[key], number=number)
            sent.append(action)
        return sent

    def as_model(self, message: Message) -> Message:
        """Return the MODEL in a CONTRIBUTION, and keep its facts."""
        if message.payload is None:  # a codec could not unpack it
            return message._replace(kind=MODEL, number=0)
        steps, loss, version, number = APPENDED.unpack(message.payload[-APPENDED_IDS:].tobytes())
        samples = message.number >> SAMPLES_SHIFT
        self._facts[message.source, message.tick] = samples, steps, loss, version
        return message._replace(kind=MODEL, payload=values_in(message), number=number)

    def keep_only(self, models: Iterable[Message]) -> None:
        """Forget the facts of all models but these."""
        kept = {(model.source, model.tick) for model in models}
        self._facts = {key: facts for key, facts in self._facts.items() if key in kept}

    # The hub's average.

    def weigh(self, models: Sequence[Message]) -> Weighed:
        """Ask the rule for the weight of each model. Raises Misuse for a wrong weight."""
        rule = self._rule
        sound = [model for model in models if self._is_sound(model)]
        rule.average.note(refused=len(models) - len(sound), averaged=0)
        facts = [self._facts[model.source, model.tick] for model in sound]
        self._newest = max([self.version, *(version for *_, version in facts)])
        used = []
        weights = []
        for model, (samples, steps, loss, version) in zip(sound, facts, strict=True):
            vector = model.payload[: len(rule.model)]
            vector.flags.writeable = False
            age = self._newest - version
            client = Contribution(model.source, samples, steps, loss, age, vector)
            if weight := _checked(rule.client_weight(client), client):
                used.append(model)
                weights.append(weight)
        return Weighed(used, list(as_integers(weights)), code_of(sum(weights)))

    def _is_sound(self, model: Message) -> bool:
        """Whether a model has come with its facts, and neither it nor its loss has diverged."""
        facts = self._facts.get((model.source, model.tick))
        if facts is None:
            return False
        _, _, loss, _ = facts
        return math.isfinite(loss) and is_finite(model.payload)


def _checked(value: Any, client: Contribution) -> float:
    """Return a result of `client_weight` as a float. Raises Misuse if it is no valid weight."""
    is_scalar = getattr(value, "shape", None) == () and np.asarray(value).dtype.kind in "biuf"
    number = np.asarray(value).item() if is_scalar else value
    if not (isinstance(number, int | float) and 0 <= number <= sys.float_info.max):
        raise Misuse(
            f"client_weight returned {value!r:.60} for node {client.id} (samples {client.samples}, "
            f"steps {client.steps}, loss {client.loss:.6g}, age {client.age}); expected a finite "
            "number of at least 0"
        )
    return float(number)
