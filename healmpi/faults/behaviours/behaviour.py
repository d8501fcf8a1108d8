"""The base class of Byzantine behaviours, and what a behaviour knows about its group."""

from collections.abc import Callable, Sequence
from typing import Any, ClassVar, NamedTuple

from healmpi.messages import Message, numbered
from healmpi.node import SLICES, Action
from healmpi.state import Stateful
from healmpi.streams import Picker

ALWAYS, AS_HUB, ONCE_HUB = "always", "as_hub", "once_hub"
"""When a Byzantine node attacks.

- ALWAYS: in all cycles
- AS_HUB: in cycles that it starts as a hub or server
- ONCE_HUB: from the first such cycle on
"""

COLLUDERS, OMNISCIENT = "colluders", "omniscient"
"""Whose models the attackers know: their own honest ones, or those of all honest nodes."""

OPTIONS = STRENGTH, WHOLE_MODEL, KNOWLEDGE = "strength", "whole_model", "knowledge"
"""Fields of an entry of the fault plan that only some behaviours use."""

AND = "+"
"""Joins the names of behaviours that a node has at the same time."""


class AttackGroup(NamedTuple):
    """A group of nodes that attack together, and how.

    - nodes: ids of all of them, ascending
    - size: largest number of ids in a view
    - until: last cycle of the attack
    - live: number of live nodes when the attack began, attackers included
    - strength: strength of the attack; 0: the default of the behaviour
    - whole_model: alter the whole model, not only the update (what training has changed)
    - knowledge: COLLUDERS or OMNISCIENT
    - when: ALWAYS, AS_HUB or ONCE_HUB
    - sends_updates: see node.Rule
    """

    nodes: tuple[int, ...]
    size: int
    until: int
    live: int = 0
    strength: float = 0.0
    whole_model: bool = False
    knowledge: str = COLLUDERS
    when: str = ALWAYS
    sends_updates: bool = False


class Behaviour(Stateful):
    """What one Byzantine node sends instead of its honest messages.

    Class attributes:

    - alters_only_views: alters only answers about views, never models
    - affects_slices: it has an effect if hubs average slices of the model
    - options: the OPTIONS that it uses
    - strength: default of the option `strength`
    - whole_model: always uses whole models, whatever the plan says
    - poison: how its training samples are altered, see learning/poisoning.py
    - needs: (section, option) pairs of the configuration that must be set; section '': any

    Attributes:

    - rng: random stream of this node; each answer takes numbers from it
    - hubs: returns the ids that the node considers hubs or servers
    - topology: the topology of the run (overlay/topology.py)
    - attacking: whether the node attacks in this cycle
    """

    name: ClassVar[str] = ""
    alters_only_views: ClassVar[bool] = True
    affects_slices: ClassVar[bool] = False
    options: ClassVar[frozenset[str]] = frozenset()
    strength: ClassVar[float] = 1.0
    whole_model: ClassVar[bool] = False
    poison: ClassVar[str] = ""
    needs: ClassVar[tuple[tuple[str, str], ...]] = ()
    unsaved: ClassVar[frozenset[str]] = frozenset(("node", "group", "hubs", "topology"))
    not_owned: ClassVar[frozenset[str]] = unsaved

    def __init__(self, node: int, group: AttackGroup, rng: Picker):
        self.node, self.group, self.rng = node, group, rng
        self.hubs: Callable[[], Sequence[int]] = tuple
        self.topology: Any = None
        self.attacking = group.when == ALWAYS

    @classmethod
    def refusal(cls, rule: Any) -> str:
        """Return which kind of rule this behaviour needs, or '' if it works with `rule`.

        rule: a subclass of node.Rule.
        """
        if (rule.sends_slices or rule.needs == SLICES) and not cls.affects_slices:
            return "a rule with requests for views, weights of models or an exchange among hubs"
        return ""

    @property
    def factor(self) -> float:
        """The configured strength, or the default."""
        return self.group.strength or self.strength

    def begin_cycle(self) -> None:
        """Decide at the start of a cycle whether the node attacks in it."""
        if self.group.when != ALWAYS:
            since = self.attacking and self.group.when == ONCE_HUB
            self.attacking = since or self.node in self.hubs()

    def alter_ids(self, what: str, ids: tuple[int, ...]) -> tuple[int, ...]:
        """Return the ids that the node sends instead of `ids`, the correct answer.

        what: messages.VIEW (its view) or messages.ASKERS (the nodes that have asked for its view).
        """
        return ids

    def __call__(self, actions: Sequence[Action]) -> list[Action]:
        """Return the actions that take effect instead of the node's own."""
        return [self._altered(action) if type(action) is Message else action for action in actions]

    def watch(self, actions: Sequence[Action]) -> None:
        """Called with the node's actions in a cycle without an attack."""

    def _altered(self, message: Message) -> Message:
        what, ids = numbered(message.kind).ids_mean, message.payload
        if not what or type(ids) is not tuple:
            return message
        return message._replace(payload=self.alter_ids(what, ids))
