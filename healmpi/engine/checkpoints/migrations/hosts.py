"""Converts the state of a host from an earlier format, in one step for each format."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np

from healmpi.algorithms.averaging import with_buffers
from healmpi.algorithms.codecs.codec import BF16
from healmpi.algorithms.codecs.packing import pack_bfloat16, unpack_bfloat16
from healmpi.engine.checkpoints.migrations import heal_fast_format_6, heal_fast_format_7
from healmpi.faults.behaviours.behaviour import AND
from healmpi.messages import LOST, MODEL, Message
from healmpi.node import NEVER
from healmpi.state import KEEPS_OTHERS

State = dict[str, Any]


class Run(NamedTuple):
    """What a conversion must know of the run.

    - rule: the section `rule` of its configuration
    - buffers: the number of values at the end of a model that are not trained
    - cycles: the number of cycles up to the checkpoint, with those of the warm-up
    """

    rule: Any
    buffers: int
    cycles: int


def migrated(host: State, version: int, run: Run) -> State:
    """The state of a host, saved in this format, in the current form.

    Raises LookupError, TypeError or ValueError if it is not a state of that format.
    """
    for since, step in STEPS.items():
        if version <= since:
            host = step(host, run)
    return host


def _is_state(value: Any) -> bool:
    """Whether `Stateful.state` has made this value."""
    return type(value) is dict and {"class", "own", "parts"} <= value.keys()


def _states_of_nodes(host: State) -> Iterator[State]:
    """The states of all nodes and their parts, wherever a node or a custom class has put them."""
    waiting = [host.get("population", {}).get("nodes", {})]
    seen = {}  # holding a container keeps its id from being reused
    while waiting:
        container = waiting.pop()
        if id(container) in seen:
            continue
        seen[id(container)] = container
        inner = container.values() if type(container) is dict else container
        waiting += [value for value in inner if type(value) in (dict, list, tuple)]
        if _is_state(container):
            yield container


# Format 3.


class _Renaming(NamedTuple):
    """What has changed in a class, and so in its custom subclasses.

    - marks: attributes by which a state of the class is recognised
    - names: old name of an attribute -> new name; '': it is no longer stored
    """

    marks: set[str]
    names: Mapping[str, str]


_CLASSES_OF_3 = {
    "Climber": "ElevatorNode",
    "Mixed": "NewscastNode",
    "Drawn": "UniformNode",
    "Exchange": "HubExchange",
}

_ATTRIBUTES_OF_3 = (
    _Renaming({"_cycle", "id", "missed"}, {"missed": ""}),
    _Renaming(
        {"backward", "_heard", "_missed"},
        {
            "_heard": "_answered_before",
            "_missed": "_unanswered",
            "_missing": "_expected",
            "_ring": "_shuffled_askers",
            "_rng": "",
        },
    ),
    _Renaming({"entries", "heard", "_drawn"}, {"heard": "received", "_drawn": "random_bits"}),
    _Renaming({"_came", "_others", "ended"}, {"_came": "_received", "ended": ""}),
    _Renaming(
        {"_heard_of", "_exposed"},
        {"_heard_of": "_member_lists", "_exposed": "_contradictory", "group": "", "_more": ""},
    ),
)


def _from_3(host: State, run: Run) -> State:
    if "masses" in host:  # of engine/overlay_only.py
        overlay = dict(host["masses"])
        overlay["unanswered"] = overlay.pop("missed")
        counts, _ = host["world"]
        kept = {name: host[name] for name in ("incarnation", "tick")}
        return kept | {"overlay": overlay, "transport": counts}
    live, crashing, crashed, loss, attacks, (informed, traces), below = host["world"]
    attacks = {node: _attack_from_3(*attack) for node, attack in attacks.items()}
    attackers = attacks, [tuple(group) for group in informed], traces
    is_lockstep = host["timetable"] is None
    if not is_lockstep and host["real"] is None and type(mail := below[1][0]) is dict:
        # Without a network, messages were kept by the tick in which they are due.
        arriving = [(due, message) for due, messages in mail.items() for message in messages]
        below = below[0], ([arriving, []], *below[1][1:])
    nodes = {node: _object_from_3(one) for node, one in host["population"]["nodes"].items()}
    found = {name: host[name] for name in ("tick", "complaints", "audited")} | {
        "population": host["population"] | {"nodes": nodes, "codec": None},
        "transport": (
            (live, crashing, crashed),
            loss,
            attackers,
            below[0] if is_lockstep else below,
        ),
        "learner": _learner_from_3(host["learner"]),
        "ledger": None,
    }
    if not is_lockstep:
        found["schedule"] = host["timetable"]
    if host["real"] is not None:
        found |= {"real_time": host["real"], "remaining": live - crashing}
    return found


def _object_from_3(state: Any) -> Any:
    """The state of a node, or of a part of it. What a class stores in its own way is unchanged."""
    if not _is_state(state):
        return state
    own = dict(state["own"])
    for marks, names in _ATTRIBUTES_OF_3:
        if marks <= own.keys():
            own = {names.get(name, name): value for name, value in own.items()}
            own.pop("", None)
    if {"backward", "_answered_before"} <= own.keys():
        own["_is_new"] = False
    if {"_usual", "phase"} <= own.keys():
        # A client that trains still has the model with which it began, and one that waits has sent.
        own |= {"_start": own["model"], "_has_sent": True}
    parts = {name: _object_from_3(part) for name, part in state["parts"].items()}
    name = _CLASSES_OF_3.get(state["class"], state["class"])
    return state | {"class": name, "own": own, "parts": parts, KEEPS_OTHERS: True}


def _attack_from_3(name: str, group: Any, state: State) -> Any:
    behaviours = state["parts"] if AND in name else [state]
    for one in behaviours:
        one["own"]["attacking"] = one["own"].pop("lying")
    return name, group, behaviours


def _learner_from_3(learner: State) -> State:
    if learner.get("kind") != "serial":
        return learner
    # There was one flat parameter, and one group whose options never changed.
    nodes: State = {
        node: (life, ({0: one}, [{}])) for node, (life, one) in learner["nodes"].items()
    }
    return learner | {"nodes": nodes}


# Format 4.


def _from_4(host: State, run: Run) -> State:
    """FedBuff's updates could hold differences of buffers. They get the server's values instead."""
    for state in filter(_is_fedbuff, _states_of_nodes(host)):
        rule = state["own"]
        if run.buffers and "_whole_from" not in rule:
            values = rule["model"][-run.buffers :]
            rule["_buffer"] = [(with_buffers(one, values), share) for one, share in rule["_buffer"]]
            rule["_whole_from"] = rule.get("_cycle", 0) + 1  # from then on, updates hold values
    return host


def _is_fedbuff(state: State) -> bool:
    return {"_buffer", "start", "version"} <= state["own"].keys()


# Format 5.

_OF_CLIENT = [
    "_begun",
    "_start",
    "_asked",
    "_has_sent",
    "_answers",
    "_owed",
    "_overdue",
    "_buffers",
    "_trains_on",
]
_OF_HUB = ["_begun", "_models", "_late", "_usual", "_vector_size", "_trains_on"]
_NO_LONGER_STORED = ["_counts", "_most", "_rate", "variates", "outer"]


def _from_5(host: State, run: Run) -> State:
    """Convert all states of HEAL's rule in place."""
    for state in _states_of_nodes(host):
        if {"model", "_usual", "agreement"} <= {*state["own"], *state["parts"]}:
            _split_heal(state)
    return host


def _split_heal(rule: State) -> None:
    """Move attributes of the rule to its parts. Those of a subclass stay where they are."""
    own, parts = rule["own"], rule["parts"]

    def part(name: str, attributes: Sequence[str] = (), *inner: str) -> State:
        return {
            "class": name,
            "own": {one: own[one] for one in attributes if one in own},
            "parts": {one: parts.pop(one) for one in inner},
            KEEPS_OTHERS: True,
        }

    if "variates" in parts:
        parts["_variant"] = part("Scaffold", ["_start", "_rate"], "variates")
    else:
        parts["_variant"] = part("OuterStep", (), "outer") if "outer" in parts else part("Variant")
    parts["_as_client"] = part("Client", _OF_CLIENT)
    parts["_as_hub"] = part("Hub", _OF_HUB, "agreement")
    for name in (*_OF_CLIENT, *_OF_HUB, *_NO_LONGER_STORED):
        own.pop(name, None)
    if rule["class"] == "Central":
        rule["class"] = "Heal"


# Format 6.


def _from_6(host: State, run: Run) -> State:
    """Convert the rule, the overlay and the messages of heal-fast."""
    states = list(_states_of_nodes(host))
    overlays = [state for state in states if heal_fast_format_6.is_overlay(state)]
    if not overlays:
        return host
    for overlay in overlays:
        heal_fast_format_6.convert_overlay(overlay)
    for state in states:
        if heal_fast_format_6.is_rule(state):
            heal_fast_format_6.convert_rule(state, run.rule.outer_momentum)
    _convert_messages(host, heal_fast_format_6.converted)
    return host


def _convert_messages(host: State, converted: Callable[[Message], Message]) -> None:
    """Replace those that are under way, and those that nodes hold while they ask for a model."""
    for state in _states_of_nodes(host):
        if {"held", "_offers"} <= state["own"].keys():
            held: dict[Any, Message] = state["own"]["held"]
            held.update({key: converted(held[key]) for key in held})
    for mail in _mail_under_way(host):
        mail[:] = [(due, converted(message)) for due, message in mail]


def _mail_under_way(host: State) -> Sequence[list[tuple[int, Message]]]:
    """The result of TimedQueue.state. In lockstep no message outlasts its cycle."""
    if "schedule" not in host:
        return ()
    below = host["transport"][3]
    return below[1] if "real_time" in host else below[1][0]


# Format 7.


def _from_7(host: State, run: Run) -> State:
    """Convert the exchange and the messages of heal-fast."""
    exchanges = [*filter(heal_fast_format_7.is_exchange, _states_of_nodes(host))]
    for exchange in exchanges:
        heal_fast_format_7.convert_exchange(exchange)
    if exchanges:
        _convert_messages(host, heal_fast_format_7.converted)
    return host


# Format 8.

_WITHOUT_REQUESTS = {
    "_ask_parts_at": NEVER,
    "_ask_means_at": NEVER,
    "_resend_mean_from": NEVER,
    "_sent_mean": None,
    "_retry": 0,
    "_own_means": 0,
}
"""A round of butterfly that 0.4.0 has begun ends without requests for missing slices."""


def _from_8(host: State, run: Run) -> State:
    """Fill in what a state lacks. Releases 0.4.0 to 0.7.0 have written this format."""
    if "overlay" in host:
        # Its nodes have compared no hubs.
        asked = [(*fields, np.empty(0, np.int64)) for fields in host["overlay"]["asked"]]
        return host | {"overlay": host["overlay"] | {"asked": asked}}
    if "facts_of_death" in host:
        return {"restarts": {}, "newcomers": {}} | host
    for state in _states_of_nodes(host):
        own = state["own"]
        if {"_awaited_givers", "_awaited_reducers"} <= own.keys():
            state["own"] = _WITHOUT_REQUESTS | {"_sent_parts": {}} | own
        elif {"_echoes", "_notices"} <= own.keys():  # the probes of heal-fast
            own.setdefault("_cycles", {})
        elif {"_step_at", "_offset", "_learns"} <= own.keys():  # a node in the middle of a cycle
            state["own"] = {"_is_due": False, "_link_free": 0} | own
        elif {"backward", "_unanswered"} <= own.keys():  # Elevator
            own |= dict.fromkeys(("healing", "succession", "guidance"))
            if "_counted" in own:  # in the middle of a cycle
                own["_contacted_at"] = 0
        elif {"entries", "_rng", "size"} <= own.keys():  # Newscast
            own["search"] = None
        elif _is_fedbuff(state) and (first_cycle := own.pop("_whole_from", 0)):
            _replace_sent_buffers(host, own, first_cycle, run)
    if "schedule" in host:
        host = host | {"transport": _with_unsent_bytes(host)}
    if "schedule" in host and "real_time" not in host:
        timing: State = {"rehearsed": 0, "begun": (host["tick"] // run.cycles, True)}
        host = timing | host
    population = {"newcomers": {}, "lineages": {}} | host["population"]
    # No node has sent its trainings apart.
    lineages = {node: (*saved[:2], False) for node, saved in population["lineages"].items()}
    population |= {"lineages": lineages}
    return {"restarts": {}, "spent": (0, 0)} | host | {"population": population}


def _with_unsent_bytes(host: State) -> Any:
    """The state of the transport. Up to 0.6.0 no bytes were unsent: they counted when queued."""

    def filled(links: Any) -> Any:
        return (*links, {}) if links and len(links) == 3 else links

    *boundary, below = host["transport"]
    if "real_time" in host:
        return *boundary, (*below[:3], filled(below[3]), *below[4:])
    counts, (queue, groups, links) = below
    return *boundary, (counts, (queue, groups, filled(links)))


def _replace_sent_buffers(host: State, rule: State, first_cycle: int, run: Run) -> None:
    """Like `_from_4`, for the updates of earlier cycles that are under way to a FedBuff server."""
    values = rule["model"][-run.buffers :]

    def replaced(update: np.ndarray) -> np.ndarray:
        if run.rule.codec == BF16:  # the other codecs leave buffers as they are
            return pack_bfloat16(with_buffers(unpack_bfloat16(update), values))
        return with_buffers(update, values)

    for mail in _mail_under_way(host):
        for place, (due, message) in enumerate(mail):
            is_update = message.kind == MODEL and message.payload is not LOST
            if is_update and message.target == rule["node"] and message.cycle < first_cycle:
                mail[place] = due, message._replace(payload=replaced(message.payload))


STEPS = {3: _from_3, 4: _from_4, 5: _from_5, 6: _from_6, 7: _from_7, 8: _from_8}
"""For each format that needs one, the conversion of its states."""
