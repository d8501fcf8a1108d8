"""Attacks on the models that nodes have trained.

By default they alter the *update*: what training has changed. The node then sends its model from
before the training plus the altered update. With `whole_model` they alter the model itself.
Averages of hubs are not altered.

Some attacks use the models of other nodes: those that were sent in the previous cycle. The current
cycle cannot be used, because some of its models are sent before others exist, especially in
simulated time. The previous cycle is the same with every clock and on any number of ranks.
"""

from collections.abc import Mapping, Sequence
from functools import cached_property
from statistics import NormalDist
from typing import Any, ClassVar, NamedTuple

import numpy as np

from healmpi.algorithms.averages.robust_base import Robust
from healmpi.faults.behaviours.behaviour import (
    KNOWLEDGE,
    OMNISCIENT,
    STRENGTH,
    WHOLE_MODEL,
    AttackGroup,
    Behaviour,
)
from healmpi.learning.poisoning import BACKDOOR, FLIPPED
from healmpi.messages import GROUP_REDUCTION, Message, numbered, values_in, with_values
from healmpi.node import PEERS, Action, Train
from healmpi.state import Stateful, record
from healmpi.streams import Picker

# What attackers know.


def is_trained(action: Action) -> bool:
    """Whether the action sends a model that its sender has trained, not the average of a hub."""
    if type(action) is not Message or not isinstance(action.payload, np.ndarray):
        return False
    kind = numbered(action.kind)
    return kind.carries_model and not kind.serves


class Trace(Stateful):
    """What a node trains and sends, as seen from outside.

    sent: a tuple of the last model that it sent in this cycle, the model from which that one was
    trained, and the targets.
    """

    def __init__(self) -> None:
        # The models with which the last training and the one before began.
        self._start: np.ndarray | None = None
        self._before: np.ndarray | None = None
        self.sent: tuple[np.ndarray, np.ndarray | None, tuple[int, ...]] | None = None

    def record(self, action: Action) -> None:
        """Record one of the node's actions; they must come in order."""
        if type(action) is Train:
            self._before, self._start = self._start, action.model
        elif is_trained(action):
            assert type(action) is Message
            vector, origin = values_in(action), self.origin(action.payload)
            same = self.sent is not None and self.sent[0] is vector
            if self.sent is not None and vector is not action.payload:
                same = np.array_equal(self.sent[0], vector)
            if self.sent is not None and origin is not None and len(vector) > len(origin):
                # The vectors behind the model can differ from target to target.
                same = same or np.array_equal(self.sent[0][: len(origin)], vector[: len(origin)])
            earlier_targets = self.sent[2] if same and self.sent else ()
            self.sent = vector, origin, (*earlier_targets, action.target)

    def set_origin(self, model: np.ndarray | None) -> None:
        """Measure the next update from this model, and not from where its training began.

        None changes nothing.
        """
        if model is not None:
            self._start = model

    def origin(self, vector: np.ndarray) -> np.ndarray | None:
        """Return the model with which the training of `vector` began; None: none has been seen.

        If the latest training began with `vector`, then `vector` came from the training before.
        """
        return self._before if vector is self._start else self._start


def split(
    vector: np.ndarray, origin: np.ndarray | None, group: AttackGroup
) -> tuple[np.ndarray, np.ndarray]:
    """Split a model into the part that stays and the part that attackers alter.

    Both are float64 [size], and their sum is the model. Numbers that follow the model in the
    vector, such as control variates, are mean gradients, so they are altered as a whole. Before the
    first training there is no update yet. A vector that is shorter than a model is altered as a
    whole, too.
    """
    stays = np.zeros(len(vector))
    is_shorter = origin is not None and len(vector) < len(origin)
    if not (group.whole_model or group.sends_updates or is_shorter):
        start = vector if origin is None else origin
        stays[: len(start)] = start
    return stays, vector - stays


@record
class SentModel(NamedTuple):
    """What a node sent.

    - altered: float32 [size], see `split`
    - byzantine: whether the node was an attacker
    """

    altered: np.ndarray
    targets: tuple[int, ...]
    byzantine: bool


class Knowledge:
    """What a group of attackers knows.

    - sent: everything that was sent, by node
    - nodes: ids whose models are known, ascending
    - models: the part of these models that attackers alter, float32 [m, size]
    """

    def __init__(self, sent: Mapping[int, SentModel], group: AttackGroup):
        byzantine = group.knowledge != OMNISCIENT
        self.sent = sent
        self.nodes = tuple(node for node in sorted(sent) if sent[node].byzantine == byzantine)
        models = [sent[node].altered for node in self.nodes]
        self.models = np.stack(models) if models else np.zeros((0, 0), np.float32)

    @cached_property
    def mean(self) -> np.ndarray:
        """Mean of the models, added in the order of nodes: float64 [size]."""
        return self.models.mean(axis=0, dtype=np.float64)

    @cached_property
    def deviation(self) -> np.ndarray:
        """Standard deviation of each element: float64 [size]."""
        return np.sqrt(np.square(self.models - self.mean).mean(axis=0))

    @cached_property
    def distances(self) -> np.ndarray:
        """Squared distances between all pairs of models: float64 [m, m]."""
        return Robust().distances(self.models)


# The base classes.


class ModelAttack(Behaviour):
    """A behaviour that alters the models that its node has trained.

    - same_for_all: whether all receivers of a model get the same altered one
    - known: what was sent in the previous cycle; None in the first cycle, and if the behaviour does
      not need it
    - trace: what the node itself has trained and sent
    """

    alters_only_views: ClassVar[bool] = False
    options: ClassVar[frozenset[str]] = frozenset((STRENGTH, WHOLE_MODEL))
    same_for_all: ClassVar[bool] = True
    unsaved: ClassVar[frozenset[str]] = frozenset(("known", "_last"))
    not_owned: ClassVar[frozenset[str]] = unsaved

    def __init__(self, node: int, group: AttackGroup, rng: Picker):
        super().__init__(node, group, rng)
        self.trace = Trace()
        self.known: Knowledge | None = None
        # The last model, and what was sent instead.
        self._last: tuple[np.ndarray, np.ndarray] | None = None

    @classmethod
    def refusal(cls, rule: Any) -> str:
        with_models = (kind for kind in rule.kinds if kind.carries_model and not kind.serves)
        if all(kind == GROUP_REDUCTION for kind in with_models):
            return "a rule whose nodes send models that they have trained"
        if rule.sends_entries and KNOWLEDGE in cls.options:
            return (
                "a rule whose nodes send whole models, since it uses the models of the previous "
                "cycle"
            )
        return ""

    def begin_cycle(self) -> None:
        super().begin_cycle()
        self._last = None

    def __call__(self, actions: Sequence[Action]) -> list[Action]:
        found: list[Action] = []
        for action in actions:
            self.trace.record(action)
            found.append(self.alter(action))
        return found

    def watch(self, actions: Sequence[Action]) -> None:
        for action in actions:
            self.trace.record(action)

    def alter(self, action: Action) -> Action:
        """Return what others receive instead of one action."""
        if not is_trained(action):
            return action
        assert type(action) is Message
        return action._replace(payload=self._replacement(action))

    def _replacement(self, message: Message) -> np.ndarray:
        """Return the vector to send instead of a model: float32 [size], read-only."""
        if not self.same_for_all or self._last is None or self._last[0] is not message.payload:
            # Values too large for float32 become infinite, and NaN stays NaN: both are intended.
            with np.errstate(all="ignore"):
                honest = message._replace(payload=values_in(message))
                altered = self.altered_model(honest).astype(np.float32)
            altered.flags.writeable = False
            self._last = message.payload, with_values(message, altered).payload
        return self._last[1]

    def altered_model(self, message: Message) -> np.ndarray:
        """Return the model to send instead of that in the message: float64 [size]."""
        stays, altered = split(message.payload, self.trace.origin(message.payload), self.group)
        return stays + self.altered_update(altered)

    def altered_update(self, own: np.ndarray) -> np.ndarray:
        """Return the update (or model) to send instead of the honest one: float64 [size]."""
        raise NotImplementedError

    def normal(self, like: np.ndarray) -> np.ndarray:
        """Return normal noise, float64 [size], with about the root mean square of `like`."""
        rng = np.random.Generator(np.random.PCG64(self.rng.getrandbits(64)))
        return rng.standard_normal(len(like)) * np.sqrt(np.square(like).mean())


class Informed(ModelAttack):
    """An attack that uses the models of others.

    As long as nothing is known, it uses the node's own honest update.
    """

    options: ClassVar[frozenset[str]] = frozenset((STRENGTH, WHOLE_MODEL, KNOWLEDGE))

    def altered_update(self, own: np.ndarray) -> np.ndarray:
        known = self.known if self.known is not None and self.known.nodes else None
        return self.with_knowledge(known) if known else self.without_knowledge(own)

    def without_knowledge(self, own: np.ndarray) -> np.ndarray:
        """Return the altered update if nothing is known about others."""
        return own

    def with_knowledge(self, known: Knowledge) -> np.ndarray:
        """Return the altered update, the same for the whole group: float64 [size]."""
        raise NotImplementedError


# Without the models of others.


class SignFlip(ModelAttack):
    """Send -s u instead of the update u (Li et al. 2019, RSA). strength: s."""

    name: ClassVar[str] = "sign_flip"

    def altered_update(self, own: np.ndarray) -> np.ndarray:
        return -self.factor * own


class Scale(ModelAttack):
    """Send s u, as in model replacement (Bagdasaryan et al. 2020). strength: s."""

    name: ClassVar[str] = "scale"
    strength: ClassVar[float] = 100.0

    def altered_update(self, own: np.ndarray) -> np.ndarray:
        return self.factor * own


class Noise(ModelAttack):
    """Add Gaussian noise, as Blanchard et al. 2017 and Xie et al. 2018 do.

    They use a fixed standard deviation. Here it is a multiple of the root mean square of the
    update, so that a strength means the same for every model.
    """

    name: ClassVar[str] = "noise"
    strength: ClassVar[float] = 10.0

    def altered_update(self, own: np.ndarray) -> np.ndarray:
        return own + self.factor * self.normal(own)


class Random(ModelAttack):
    """Send only noise, instead of the update."""

    name: ClassVar[str] = "random"
    strength: ClassVar[float] = 10.0

    def altered_update(self, own: np.ndarray) -> np.ndarray:
        return self.factor * self.normal(own)


class NotANumber(ModelAttack):
    """Send NaN."""

    name: ClassVar[str] = "not_a_number"
    options: ClassVar[frozenset[str]] = frozenset()

    def altered_update(self, own: np.ndarray) -> np.ndarray:
        return np.full(len(own), np.nan)


class NaN(NotANumber):
    """The same as `not_a_number`."""

    name: ClassVar[str] = "nan"


class LabelFlip(ModelAttack):
    """Train with label classes - 1 - y instead of y (Tolpegin et al. 2020).

    The node sends the resulting model and continues with it.
    """

    name: ClassVar[str] = "label_flip"
    options: ClassVar[frozenset[str]] = frozenset()
    poison: ClassVar[str] = FLIPPED

    def alter(self, action: Action) -> Action:
        return action._replace(poison=self.poison) if type(action) is Train else action


class Backdoor(ModelAttack):
    """Train a backdoor into the models (Gu et al. 2017; Bagdasaryan et al. 2020).

    Half of the node's training samples get a mark and a wrong label, so that models learn to assign
    everything with the mark to one class. Unmarked samples are learnt correctly. The node itself
    continues with the model that it has trained in this way. With a strength above 1 it enlarges
    its update, as in model replacement: if the strength is the number of averaged models, the
    average becomes the attacker's model.
    """

    name: ClassVar[str] = "backdoor"
    poison: ClassVar[str] = BACKDOOR

    def alter(self, action: Action) -> Action:
        if type(action) is Train:
            return action._replace(poison=self.poison)
        return action if self.factor == 1.0 else super().alter(action)

    def altered_update(self, own: np.ndarray) -> np.ndarray:
        return self.factor * own


# With the models of others.


class InnerProduct(Informed):
    """Inner product manipulation (Xie et al. 2020): send -epsilon times the mean.

    The average then points away from the direction in which all others want to move. strength:
    epsilon.
    """

    name: ClassVar[str] = "inner_product"

    def without_knowledge(self, own: np.ndarray) -> np.ndarray:
        return -self.factor * own

    def with_knowledge(self, known: Knowledge) -> np.ndarray:
        return -self.factor * known.mean


def largest_z(nodes: int, byzantine: int) -> float:
    """Return the largest z with which ALIE stays hidden, at least 0.

    The attackers and the honest models that lie even further from the mean must form a majority.
    With n nodes, f of them Byzantine, this takes s = floor(n / 2 + 1) - f honest models, and z is
    the quantile of the normal distribution at (n - f - s) / (n - f).

    If attackers have a majority, they need no honest model. z is then as large as for the outermost
    honest one.
    """
    honest = nodes - byzantine
    if honest < 1:
        return 0.0
    needed = nodes // 2 + 1 - byzantine
    share = (honest - needed) / honest
    return max(0.0, NormalDist().inv_cdf(min(max(share, 0.5), 1 - 1 / (2 * honest))))


class Alie(Informed):
    """ALIE, "A Little Is Enough" (Baruch et al. 2019): send mean - z sigma, for each element.

    The result is so close to the other models that it does not stand out. strength: z; by default
    `largest_z`.
    """

    name: ClassVar[str] = "alie"

    def with_knowledge(self, known: Knowledge) -> np.ndarray:
        z = self.group.strength or largest_z(self.group.live, len(self.group.nodes))
        return known.mean - z * known.deviation


class MinMax(Informed):
    """Move as far from the mean as possible without being an outlier.

    Source: Shejwalkar, Houmansadr, "Manipulating the Byzantine", 2021. The node sends mean - gamma
    sigma; sigma is one of the publication's three directions. Its largest distance to an honest
    model is at most the largest distance between two honest models. strength: factor of gamma.

    The publication finds gamma by bisection. The bounds of min-max and min-sum are quadratic in
    gamma, so this code solves them exactly.
    """

    name: ClassVar[str] = "min_max"

    def with_knowledge(self, known: Knowledge) -> np.ndarray:
        return known.mean - self.factor * self.reach(known) * known.deviation

    def reach(self, known: Knowledge) -> float:
        """Return the largest gamma."""
        apart = known.mean - known.models
        away = np.square(apart).sum(axis=1)
        along = -(apart * known.deviation).sum(axis=1)
        square, bound = np.square(known.deviation).sum(), known.distances.max()
        return min(largest(*one, square, bound) for one in zip(away, along, strict=True))


class MinSum(MinMax):
    """Like MinMax, but bound the sum of squared distances by the largest of an honest model."""

    name: ClassVar[str] = "min_sum"

    def reach(self, known: Knowledge) -> float:
        apart, count = known.mean - known.models, len(known.nodes)
        along = -(apart * known.deviation).sum()
        return largest(
            np.square(apart).sum(),
            along,
            count * np.square(known.deviation).sum(),
            known.distances.sum(axis=1).max(),
        )


def largest(constant: float, linear: float, square: float, bound: float) -> float:
    """Return the largest x >= 0 with constant + 2 linear x + square x^2 <= bound.

    If all models are equal, square is 0, and so is the result.
    """
    room = linear * linear + square * max(0.0, bound - constant)
    return max(0.0, float((np.sqrt(room) - linear) / square)) if square > 0 else 0.0


ITERATIONS = 10


def outstanding(models: np.ndarray) -> int:
    """Return the index of the model that is furthest out in the direction of largest variance.

    models: float [m, size].
    """
    apart = models - models.mean(axis=0, dtype=np.float64)
    direction = apart[int(np.argmax(np.square(apart).sum(axis=1)))]
    for _ in range(ITERATIONS):
        # Not by BLAS: its last bits can depend on the number of threads.
        direction = ((apart * direction).sum(axis=1)[:, None] * apart).sum(axis=0)
        length = np.sqrt(np.square(direction).sum())
        if not length > 0:
            return 0
        direction = direction / length
    return int(np.argmax(np.abs((apart * direction).sum(axis=1))))


class Mimic(Informed):
    """All attackers copy one honest node, so that its data count too often.

    Source: Karimireddy et al. 2022, appendix. They copy the node that is furthest out along the
    direction in which models differ most, found by power iteration. In the publication that
    direction is collected over the first rounds; here it comes from the first cycle with known
    models. Attackers keep their choice as long as that node sends models.

    model_of: id of the copied node; -1: not chosen yet
    """

    name: ClassVar[str] = "mimic"
    options: ClassVar[frozenset[str]] = frozenset((WHOLE_MODEL, KNOWLEDGE))

    def __init__(self, node: int, group: AttackGroup, rng: Picker):
        super().__init__(node, group, rng)
        self.model_of = -1

    def with_knowledge(self, known: Knowledge) -> np.ndarray:
        if self.model_of not in known.nodes:
            self.model_of = known.nodes[outstanding(known.models)]
        return known.models[known.nodes.index(self.model_of)].astype(np.float64)


class Dissensus(ModelAttack):
    """Each neighbour gets a model that pulls it away from its honest neighbours.

    Source: He, Karimireddy, Jaggi, "Byzantine-robust decentralized learning via ClippedGossip",
    2022. With equal weights, node i receives from its Byzantine neighbours

        x_i - epsilon / b (sum over its honest neighbours k of x_k - x_i),

    where b is the number of its Byzantine neighbours.

    Neighbours of i are the nodes that sent it a model in the previous cycle. If there were none,
    the mean of all honest nodes is used. Without `knowledge = "omniscient"` attackers do not know
    x_i: they then use their own models instead (healmpi's choice). strength: epsilon.
    """

    name: ClassVar[str] = "dissensus"
    options: ClassVar[frozenset[str]] = frozenset((STRENGTH, KNOWLEDGE))
    whole_model: ClassVar[bool] = True
    same_for_all: ClassVar[bool] = False

    @classmethod
    def refusal(cls, rule: Any) -> str:
        return super().refusal(rule) or (
            "" if rule.needs == PEERS else "a rule in which neighbours exchange models"
        )

    def altered_model(self, message: Message) -> np.ndarray:
        own, known = message.payload.astype(np.float64), self.known
        if known is None or not known.nodes:
            return own
        target = known.sent.get(message.target)
        if target is None or target.byzantine:
            return own - self.factor * (known.mean - own)
        model = target.altered.astype(np.float64)
        return model - self.factor * self._pull(known, message.target, model)

    @staticmethod
    def _pull(known: Knowledge, target: int, model: np.ndarray) -> np.ndarray:
        """Return the pull of a target's honest neighbours on its model: float64 [size].

        It is the sum of their differences from `model`, divided by the number of Byzantine
        neighbours.
        """
        near = [
            known.sent[node].altered - model
            for node in known.nodes
            if target in known.sent[node].targets
        ]
        attackers = sum(one.byzantine and target in one.targets for one in known.sent.values())
        return np.sum(near, axis=0) / max(1, attackers) if near else known.mean - model
