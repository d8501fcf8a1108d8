"""Byzantine behaviours: all of them by name.

A Byzantine node runs the normal protocol. Its behaviour alters the messages on their way out, and
the node does not notice. `faults.plan.behaviour` names a behaviour, or several: a node with
'collude+poison' sends wrong views, and poisons models once it is a hub.

    behaviour.py  the base class
    views.py      answers about views: to become a hub, or to prevent hubs
    models.py     models that a node has trained
    hubs.py       models that hubs and servers send, hub groups, and weights
"""

import sys

from healmpi.faults.behaviours.behaviour import AND, Behaviour
from healmpi.plugins.finding import discover
from healmpi.settings import UsageError

BEHAVIOURS: dict[str, type[Behaviour]] = discover(sys.modules[__name__], Behaviour)


def kinds_of(name: str) -> list[type[Behaviour]]:
    """Return the behaviours in a name, such as 'collude+poison'."""
    return [BEHAVIOURS[one] for one in name.split(AND)]


def check(field: str, name: str) -> None:
    """Raise UsageError if there is no such behaviour. field: the field of the configuration."""
    parts = name.split(AND)
    if len(set(parts)) < len(parts) or not set(parts) <= BEHAVIOURS.keys():
        known = ", ".join(map(repr, BEHAVIOURS))
        raise UsageError(field, name, f"expected one of {known}, or several joined by {AND!r}")


def alters_views(name: str) -> bool:
    """Whether a node with this behaviour gives wrong answers about views.

    If not, the overlay step can treat it as honest.
    """
    return any(kind.alter_ids is not Behaviour.alter_ids for kind in kinds_of(name))
