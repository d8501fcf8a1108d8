"""Attacks by hubs and servers, and by nodes that count more than once. All are healmpi's own.

Hubs poison models, equivocate or withhold answers; as a client such a node is honest. We know of no
published attack by hubs that an overlay has elected. The poisoned model is

    average of the hub's clients + push * change

`change` is the difference between that average and the last global model that the node should have
sent, taken the first time that both exist. So the first model that a node sends is honest. The
change then stays fixed: clients continue from poisoned models, so if it were computed anew, the
attack would reverse its own effect every second time.

`heavy` and `everywhere` give a node more influence on averages, and `split` divides a hub group.

Against `heavy`, honest nodes cap the weights and ages that others claim. Weights are not capped
with `rule.weighting = 'samples'` or a custom `client_weight`, and neither are those that a group's
coordinator sends.
"""

from collections.abc import Sequence
from typing import Any, ClassVar

import numpy as np

from healmpi.faults.behaviours.behaviour import STRENGTH, AttackGroup, Behaviour
from healmpi.messages import (
    CLIENTS,
    HUBS,
    MODEL,
    Message,
    appended_ids,
    numbered,
    values_in,
    with_values,
)
from healmpi.node import Action, EnterGroup
from healmpi.node.hubs import CONTRIBUTION, SAMPLES_SHIFT
from healmpi.streams import Picker

HUGE = 2**31 - 1
"""Largest weight that fits into a message, where weights are sent like ids."""


class Poison(Behaviour):
    """Push models against the direction of learning, for clients and for other hubs.

    - learnt: the node's honest average for the other hubs, since it last answered clients
    - sent: the honest model of its last answer to clients
    - change: see the top of this file

    All are float32 [size], or None if there is none yet.
    """

    name: ClassVar[str] = "poison"
    alters_only_views: ClassVar[bool] = False
    affects_slices: ClassVar[bool] = True
    receivers: ClassVar[frozenset[str]] = frozenset((CLIENTS, HUBS))
    options: ClassVar[frozenset[str]] = frozenset((STRENGTH,))
    strength: ClassVar[float] = 10.0

    def __init__(self, node: int, group: AttackGroup, rng: Picker):
        super().__init__(node, group, rng)
        self.learnt: Any = None
        self.sent: Any = None
        self.change: Any = None

    def __call__(self, actions: Sequence[Action]) -> list[Action]:
        served = [
            one
            for one in actions
            if type(one) is Message and one.payload is not None and numbered(one.kind).serves
        ]
        for_clients = [values_in(one) for one in served if numbered(one.kind).serves == CLIENTS]
        brought = [one.payload for one in served if numbered(one.kind).serves == HUBS]
        brought += [one.vector for one in actions if type(one) is EnterGroup and self._brings(one)]
        if for_clients and self.sent is not None and len(self.sent) != len(for_clients[-1]):
            self.sent = self.change = None  # the hub serves another slice now
        if brought:
            self.learnt = brought[-1]
        elif for_clients and self.learnt is None:
            self.learnt = for_clients[-1]  # there are no other hubs
        if self.change is None and self.sent is not None and self._has_learnt(brought):
            self.change = self.learnt - self.sent
        made: dict[float, np.ndarray] = {}  # altered model for each push; many targets share one
        found = [self._poisoned(action, made) for action in super().__call__(actions)]
        if for_clients:
            self.sent, self.learnt = for_clients[-1], None
        return found

    def _has_learnt(self, brought: Sequence[np.ndarray]) -> bool:
        """Whether there is a new average. A server may send one twice: first to its standby."""
        if self.learnt is None:
            return False
        return bool(brought) or not np.array_equal(self.learnt, self.sent)

    def _brings(self, group: EnterGroup) -> bool:
        """Whether the node has a model for the group."""
        return group.weights[group.members.index(self.node)] > 0

    def _poisoned(self, action: Action, made: dict[float, np.ndarray]) -> Action:
        if self.change is None:
            return action
        if type(action) is EnterGroup and HUBS in self.receivers and self._brings(action):
            return action._replace(vector=self._poisoned_model(-self.factor, made))
        if (
            type(action) is Message
            and action.payload is not None
            and numbered(action.kind).serves in self.receivers
        ):
            return with_values(action, self._poisoned_model(self.push(action.target), made))
        return action

    def push(self, target: int) -> float:
        """Return k such that `target` receives `learnt + k * change`."""
        return -self.factor

    def _poisoned_model(self, push: float, made: dict[float, np.ndarray]) -> np.ndarray:
        if push not in made:
            made[push] = self.learnt + np.float32(push) * self.change
            made[push].setflags(write=False)
        return made[push]


class PoisonClients(Poison):
    """Poison only what clients receive."""

    name: ClassVar[str] = "poison_clients"
    receivers: ClassVar[frozenset[str]] = frozenset((CLIENTS,))


class PoisonHubs(Poison):
    """Poison only what other hubs receive."""

    name: ClassVar[str] = "poison_hubs"
    affects_slices: ClassVar[bool] = False
    receivers: ClassVar[frozenset[str]] = frozenset((HUBS,))


class Equivocate(Poison):
    """Send different models: the change is added for nodes with odd ids and subtracted for others.

    Other hubs are affected only if each gets its own message. A reduction cannot carry different
    values, so a hub group gets the honest average.
    """

    name: ClassVar[str] = "equivocate"

    def push(self, target: int) -> float:
        return self.factor if target % 2 else -self.factor

    def _poisoned(self, action: Action, made: dict[float, np.ndarray]) -> Action:
        return action if type(action) is EnterGroup else super()._poisoned(action, made)


class Withhold(Behaviour):
    """Answer no client, but cooperate with other hubs."""

    name: ClassVar[str] = "withhold"
    alters_only_views: ClassVar[bool] = False
    affects_slices: ClassVar[bool] = True

    def __call__(self, actions: Sequence[Action]) -> list[Action]:
        return [
            one
            for one in super().__call__(actions)
            if type(one) is not Message or numbered(one.kind).serves != CLIENTS
        ]


class Heavy(Behaviour):
    """Send the largest possible number with each model.

    This number is the weight of the model, or in gossip its age. A weight of 0 stays 0. As
    the coordinator of a hub group, the node also raises its weight in the commits. For a custom
    `client_weight` it claims that many samples.
    """

    name: ClassVar[str] = "heavy"
    alters_only_views: ClassVar[bool] = False

    def __init__(self, node: int, group: AttackGroup, rng: Picker):
        super().__init__(node, group, rng)
        # Epoch and weights of the last group that it has committed.
        self.committed: tuple[int, tuple[int, ...]] = (-1, ())

    def __call__(self, actions: Sequence[Action]) -> list[Action]:
        return [self._weighed(action) for action in super().__call__(actions)]

    def _weighed(self, action: Action) -> Action:
        if type(action) is EnterGroup:
            epoch, weights = self.committed
            return action._replace(weights=weights) if epoch == action.epoch else action
        if type(action) is not Message:
            return action
        kind = numbered(action.kind)
        if kind.commitment is not None:
            epoch, members, weights, *_ = kind.commitment(action)
            weights = tuple(
                HUGE if one == self.node and weight else weight
                for one, weight in zip(members, weights, strict=True)
            )
            self.committed = epoch, weights
            return action._replace(payload=members + weights)
        if kind == CONTRIBUTION:
            return action._replace(number=HUGE << SAMPLES_SHIFT | appended_ids(action))
        has_weight = action.number > 0 and (kind.weighs or action.kind == MODEL)
        return action._replace(number=HUGE) if has_weight else action


class Everywhere(Behaviour):
    """Send the model to all known hubs or servers, not only to `rule.fanout` of them."""

    name: ClassVar[str] = "everywhere"
    alters_only_views: ClassVar[bool] = False

    def __call__(self, actions: Sequence[Action]) -> list[Action]:
        found = super().__call__(actions)
        votes = [one for one in found if type(one) is Message and one.kind in (MODEL, CONTRIBUTION)]
        reached = {self.node, *(vote.target for vote in votes)}
        others = sorted(hub for hub in self.hubs() if hub not in reached) if votes else ()
        return found + [votes[0]._replace(target=hub) for hub in others]


class Split(Behaviour):
    """As the coordinator of a hub group, send different member lists.

    Every second receiver gets a list that omits the first receiver. The members would then wait for
    ever in a collective, so `rule.confirm_commits` is required.
    """

    name: ClassVar[str] = "split"
    alters_only_views: ClassVar[bool] = False
    needs: ClassVar[tuple[tuple[str, str], ...]] = (("rule", "confirm_commits"),)

    def __call__(self, actions: Sequence[Action]) -> list[Action]:
        found = super().__call__(actions)
        commits = [
            (place, one)
            for place, one in enumerate(found)
            if type(one) is Message and numbered(one.kind).commitment is not None
        ]
        for place, commit in commits[1::2]:
            found[place] = self._without(commit, commits[0][1].target)
        return found

    def _without(self, commit: Message, left_out: int) -> Message:
        """Return the commit for a group without this member."""
        read = numbered(commit.kind).commitment
        assert read is not None
        _, members, weights, *_ = read(commit)
        rest = dict(zip(members, weights, strict=True))
        rest.pop(left_out, None)
        return commit._replace(payload=(*rest, *rest.values()))
