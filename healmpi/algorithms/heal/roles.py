"""What HEAL's client and hub share: the hub's answer, the phases of a round, and the node's rule."""

import weakref
from collections.abc import Sequence
from enum import Enum, auto
from typing import ClassVar

from healmpi.algorithms.heal.global_models import GlobalModels
from healmpi.algorithms.heal.settings import AT_RANDOM, HealSettings, usual_weight
from healmpi.messages import CLIENTS, kind
from healmpi.node import Rule
from healmpi.node.hubs import Contribution, KnownHub
from healmpi.state import Stateful

GLOBAL_MODEL = kind("global_model", carries_model=True, serves=CLIENTS)
"""The global model of a hub or server, for a client. Without a payload: there will be none.

From a server that draws its clients, it tells the client to train; its number is the model's version.
Otherwise the number is NAMES * version + name, see weights.py and global_models.py; 0 without them.
"""

STANDBY_MODEL = kind("standby_model", carries_model=True, serves=CLIENTS)
"""The same for the standby of such a server, which only keeps it."""

BACK = -1
"""The number of an empty GLOBAL_MODEL by which a server that has restarted calls its clients."""


class Phase(Enum):
    """State of a node in its round."""

    IDLE = auto()  # not in a round
    TRAINING = auto()  # client: until its training ends
    AWAITING = auto()  # client: until all answers have arrived, or the deadline
    COLLECTING = auto()  # hub: until delta
    AGREEING = auto()  # hub: until the hubs have averaged, or no attempt is left


class RuleWithHubs(Rule):
    """The rule as its parts see it. A node has one `model`, `phase` and `wake` for both roles."""

    settings: HealSettings
    phase: Phase

    global_models: GlobalModels | None = None
    """The node's last global models, if its rounds overlap."""

    def training_begins(self) -> None:
        """Note that the node begins a training, in either role."""

    def client_weight(self, client: Contribution) -> float:
        """Return the weight of a model in the global one: a finite number >= 0, of any scale.

        A hub calls this for each model that it is about to average, its own too. A weight of 0 leaves
        the model out. By default it follows `rule.weighting`: the client's samples, or 1.

        If a subclass overrides it, a hub's average counts with the sum of its clients' weights.
        """
        return usual_weight(self.settings, client.samples)

    def choose_hubs(self, hubs: Sequence[KnownHub], count: int) -> Sequence[KnownHub]:
        """Return the hubs to which a client sends its model: at least one, and at most `count`.

        By default it follows `rule.hub_choice`.

        - hubs: those that the client knows, at least one
        - count: `rule.fanout`, but no more than there are hubs
        """
        if self.settings.hub_choice == AT_RANDOM:
            chosen: list[KnownHub] = self.rng.sample(hubs, count)
            return chosen
        by_id = sorted(hubs)
        first = int(self.overlay.place() * len(hubs))
        return [by_id[(first + step) % len(hubs)] for step in range(count)]


class Part(Stateful):
    """A part of one node's rule. The rule owns all of its parts, also those given to others."""

    unsaved: ClassVar[frozenset[str]] = frozenset(("_rule", "_variant", "_recorder"))
    not_owned: ClassVar[frozenset[str]] = unsaved

    def __init__(self, rule: RuleWithHubs):
        # A weak reference, so that the models of a replaced node are freed at once.
        self._rule: RuleWithHubs = weakref.proxy(rule)

    @property
    def _cycle(self) -> int:
        """The cycle in which the node's last round began."""
        return self._rule._cycle
