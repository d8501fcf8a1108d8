"""Converts the states and messages of `heal-fast` from format 6, in which nodes sent whole models.

Which changes a global model contains was not recorded then. So each node keeps its model as one of
its own, and the hubs begin with the plain mean of these. The outer momentum, the leader and its
roster stay. The round that was under way is dropped: its messages arrive, and have no effect.
"""

from typing import Any

import numpy as np

from healmpi.algorithms.heal_fast import notes
from healmpi.algorithms.heal_fast.client import PILES
from healmpi.messages import LOST, Message
from healmpi.overlay.roster.node import PULSE, ROSTER
from healmpi.state import KEEPS_OTHERS

State = dict[str, Any]

WEIGHT = 1
"""The weight of each node, until it has told its leader another one."""

START_MASK = 2**31 - 1
"""These bits of a slice's number said where it begins."""

_OF_THE_ROUND = (
    "_answer",
    "_asked",
    "_awaited",
    "_deadline",
    "_grace",
    "_has_progress",
    "_patience",
    "_repeats",
    "_roster",
    "_sent",
    "_sent_at",
    "_spans",
    "_versions",
    "_waits_until",
)


def _state(name: str, own: State, **parts: State) -> State:
    return {"class": name, "own": own, "parts": parts, KEEPS_OTHERS: True}


# The rule.


def is_rule(state: State) -> bool:
    """Whether this is the state of HealFast, or of a subclass."""
    return {"_global", "_probes", "_hub"} <= state["parts"].keys() and "_spans" in state["own"]


def convert_rule(rule: State, outer_momentum: float) -> None:
    """Convert in place. Attributes of a subclass stay where they are."""
    own = rule["own"]
    parts = rule["parts"]
    trained = parts.pop("_hub")["own"]["_trained"]
    copy = _copy(parts.pop("_global"), own["model"], trained, outer_momentum)
    parts["_exchange"] = _state(
        "Exchange",
        {"_rng": own["rng"], "_cycle": own.get("_cycle", 0)},
        copy=copy,
        probes=parts.pop("_probes"),
    )
    for name in _OF_THE_ROUND:
        del own[name]
    own["_is_outdated"] = copy["own"]["is_outdated"]
    rule[KEEPS_OTHERS] = True


def _copy(old: State, model: np.ndarray, trained: int, outer_momentum: float) -> State:
    """The state of a GlobalCopy. trained: number of values before the buffers."""
    is_outdated = old["own"]["lacks"] is not None
    own = {
        "dealt": old["own"]["dealt"] if is_outdated else _dealt(model, old["own"]["_height"]),
        "is_outdated": is_outdated,
        "_unsettled": old["own"]["_unsettled"],
    }
    outer = old["parts"]["_outer"]["own"] if "_outer" in old["parts"] else {}
    # Both optimizers add mu times the distance of the global model from the one that they remember.
    remembered = outer.get("_ahead", outer.get("_before"))
    if remembered is not None and not is_outdated:
        with np.errstate(all="ignore"):
            coast = np.float32(outer_momentum) * (outer["model"] - remembered)
        coast[trained:] = 0
        own["coast"] = np.nan_to_num(coast, posinf=0.0, neginf=0.0)
    version = notes.LACKING if is_outdated else notes.PRIVATE
    versions = _state("Piecewise", {"_stops": [len(model)], "_values": [version]})
    return _state("GlobalCopy", own, _versions=versions)


def _dealt(model: np.ndarray, height: int) -> np.ndarray:
    count = height * PILES
    dealt = np.concatenate((model[:count].reshape(height, PILES).T.ravel(), model[count:]))
    dealt.flags.writeable = False
    return dealt


# The overlay.


def is_overlay(state: State) -> bool:
    """Whether this is the state of RosterNode, or of a subclass."""
    return {"claim", "roster", "standing"} <= state["own"].keys() and "_leader" in state["parts"]


def convert_overlay(overlay: State) -> None:
    """Add the weights, in place."""
    overlay["own"]["roster"] = _roster(overlay["own"]["roster"])
    overlay[KEEPS_OTHERS] = True
    leader = overlay["parts"]["_leader"]["own"]
    leader["roster"] = _roster(leader["roster"])
    leader["_before"] = _roster(leader["_before"])
    leader["followers"] = {node: (*heard, WEIGHT) for node, heard in leader["followers"].items()}


def _roster(ids: tuple[int, ...]) -> tuple[int, ...]:
    clients, transfer, has_model, *hubs_and_shares = ids
    return clients, transfer, has_model, WEIGHT * clients, *hubs_and_shares


# Messages.


def converted(message: Message) -> Message:
    """A message of the same kind that nodes of format 7 can read."""
    if message.payload is LOST:
        return message
    if message.kind == PULSE:
        return message._replace(payload=(*message.payload, WEIGHT))
    if message.kind == ROSTER:
        return message._replace(payload=_roster(message.payload))
    if message.kind == notes.NOTE:  # a request for a slice that no hub has
        return message._replace(payload=(0, 0, notes.LACKING), number=notes.REQUEST)
    if message.kind == notes.SLICE:  # no change, for another slice than that of its hub
        start = message.number & START_MASK
        place = notes.place_of((start, start + len(message.payload))) ^ 1
        label = notes.Label(change=0, is_whole=False, place=place, follows=0)
        nothing = np.zeros(len(message.payload), np.float32)
        nothing.flags.writeable = False
        return message._replace(payload=nothing, number=label.as_number())
    return message
