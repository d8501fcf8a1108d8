"""Builds the state of a rank from the states of other ranks, so that a run resumes on any number.

Everything in the state of a host is of one of three kinds:

    of a node        models, optimizers, streams, links, messages to it    goes with the node
    of the run       live nodes, incarnations, the tick                    is the same on all ranks
    of a rank        counters, findings of the audit                       goes with its first node

Each function below names the `state` method whose result it builds.

Wall times then mix both jobs. A run in real time keeps its period, so fewer ranks may be too busy
for it.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from healmpi.results.hosting import heir

State = dict[str, Any]

_BY_NODE = "nodes", "codec", "lineages"
"""The tables in the state of a population."""


class Source(NamedTuple):
    """The saved state of a host, and the nodes that it had."""

    nodes: Sequence[int]
    state: State


def has_died(state: State) -> bool:
    """Whether another rank has saved this state for a dead one (clocks/realtime/host.py)."""
    return "facts_of_death" in state


def state_for(nodes: Sequence[int], sources: Sequence[Source]) -> State:
    """The state of a host with these nodes. See Host.state and its subclasses.

    - sources: by ascending rank, all that had one of the nodes; at least one of them has not died

    Raises LookupError, TypeError or ValueError if they are not states of one run.
    """
    states = [state for _, state in sources if not has_died(state)]
    inherited = [state for theirs, state in sources if heir(theirs) in nodes]
    counts = _counts(map(_counts_of, inherited))
    first = states[0]
    if "overlay" in first:  # engine/overlay_only.py: each rank has the state of all nodes
        return first | {"transport": counts}

    inherited = [state for state in inherited if not has_died(state)]
    populations = [state["population"] for state in states]
    found = first | {
        "population": populations[0]
        | {name: _tables(nodes, [one[name] for one in populations]) for name in _BY_NODE},
        "ledger": _tables(nodes, [state["ledger"] for state in states]),
        "complaints": [text for state in inherited for text in state["complaints"]],
        "audited": all(state["audited"] for state in states),
    }
    if first["learner"]:
        optimizers = _tables(nodes, [state["learner"]["nodes"] for state in states])
        found["learner"] = first["learner"] | {"nodes": optimizers}
    below = [state["transport"][3] for state in states]
    transport: Any = counts
    if "real_time" in first:
        transport = counts, *_in_real_time(nodes, below, [one["transport"][3] for one in inherited])
        dead = [theirs for theirs, state in sources if has_died(state)]
        waiting = [state.get("returning", ()) for state in states]
        found["returning"] = [node for some in (*dead, *waiting) for node in some if node in nodes]
    elif "schedule" in first:
        queues, groups, links = zip(*(under_way for _, under_way in below), strict=True)
        transport = counts, (_queue(nodes, queues), _groups(nodes, groups), _links(nodes, links))
    if "schedule" in first:
        found["schedule"] = _schedule(nodes, [state["schedule"] for state in states])
    return found | {"transport": (*_boundary(nodes, states), transport)}


def _tables(nodes: Sequence[int], tables: Sequence[Mapping[int, Any] | None]) -> Any:
    """The entries of these nodes in tables by node; None if there are no such tables."""
    if tables[0] is None:
        return None
    return {node: one for table in tables for node, one in (table or {}).items() if node in nodes}


def _boundary(nodes: Sequence[int], states: Sequence[State]) -> tuple[Any, Any, Any]:
    """FaultBoundary.state and Attackers.state, without the transport."""
    alive, losses, attackers, _ = zip(*(state["transport"] for state in states), strict=True)
    live, crashing, _ = alive[0]
    attacks, informed, traces = zip(*attackers, strict=True)
    return (
        (live, crashing, set(nodes) - (live - crashing)),
        _tables(nodes, losses),
        (_tables(nodes, attacks), informed[0], _tables(nodes, traces)),
    )


# Counters of ranks.

_MEASURED_AGAIN = {"lookahead_us", "round_trip_us"}
"""Facts that depend on the ranks, and that the transport sets when it is created."""

_LARGEST = {"last_drop_cycle", "resumed", "returned", "round_trip_most_us"}
_OF_THE_FIRST = {"host", "incident", "died_us", "noticed_us", "healed_us"}


def _counts_of(state: State) -> Mapping[str, Any]:
    if has_died(state):
        return state["facts_of_death"]
    below = state["transport"] if "overlay" in state else state["transport"][3]
    return below[0] if "schedule" in state else below


def _counts(tables: Iterable[Mapping[str, Any]]) -> dict[str, Any]:
    """Facts.counts of several ranks as those of one. Most are sums."""
    found: dict[str, Any] = {}
    for table in tables:
        for name, value in table.items():
            if name in _MEASURED_AGAIN or (name in _OF_THE_FIRST and name in found):
                continue
            combine: Any = max if name in _LARGEST else min if name == "first_proof_cycle" else sum
            found[name] = combine((found[name], value)) if name in found else value
    return found


# Simulated and real time.


def _schedule(nodes: Sequence[int], states: Sequence[Any]) -> Any:
    """EventSchedule.state, and the nodes that are at work."""
    schedules, at_work = zip(*states, strict=True)
    tables = tuple(_tables(nodes, same) for same in zip(*schedules, strict=True))
    return tables, {node for some in at_work for node in some if node in nodes}


def _queue(nodes: Sequence[int], states: Sequence[Any]) -> Any:
    """TimedQueue.state. The messages to a node were all on one rank, so they keep their order."""
    return [
        [(due, message) for mail in heaps for due, message in mail if message.target in nodes]
        for heaps in zip(*states, strict=True)
    ]


def _links(nodes: Sequence[int], states: Sequence[Any]) -> Any:
    """Links.state. Streams and losses belong to the sender."""
    if states[0] is None:
        return None
    streams, bad, free, unsent = zip(*states, strict=True)
    return (
        _tables(nodes, streams),
        {link for links in bad for link in links if link[0] in nodes},
        tuple(_tables(nodes, way) for way in zip(*free, strict=True)),
        _tables(nodes, unsent),
    )


def _groups(nodes: Sequence[int], states: Sequence[Any]) -> Any:
    """SimulatedGroups.state. All ranks of a group know the same about its members."""
    entered: dict[int, dict[int, int]] = {}
    rejected: dict[int, set[int]] = {}
    views: dict[int, list[Any]] = {}
    for of_rank, groups, refused in states:
        for epoch, ticks in of_rank.items():
            entered.setdefault(epoch, {}).update(ticks)
        for epoch, members in refused.items():
            rejected.setdefault(epoch, set()).update(members)
        for one in groups:
            views.setdefault(one[0][0], []).append(one)
    found = []
    for same in views.values():
        group, cost, _, _, *outcome = same[0]
        waiting = _tables(nodes, [view[3] for view in same])
        if mine := _tables(nodes, [view[2] for view in same]):
            found.append((group, cost, mine, waiting, *outcome))
    return entered, found, rejected


def _in_real_time(
    nodes: Sequence[int], states: Sequence[Any], inherited: Sequence[Any]
) -> tuple[Any, ...]:
    """RealTimeTransport.state, without its counters.

    - inherited: the states of the ranks whose punctuality this rank continues to record
    """
    _, queues, groups, links, _ = zip(*states, strict=True)
    seen = [state[4] for state in inherited]
    late = sum((Counter(one[0][0]) for one in seen), Counter[int]())
    lateness = dict(late), max((one[0][1] for one in seen), default=0)
    blind = sum(one[1] for one in seen), max((one[2] for one in seen), default=0)
    in_transit = _queue(nodes, queues), _real_groups(nodes, groups), _links(nodes, links)
    return *in_transit, (lateness, *blind)


def _real_groups(nodes: Sequence[int], states: Sequence[Any]) -> Any:
    """RealTimeGroups.state. In a pause all ranks of a group have the vectors of all who entered."""
    views: dict[int, list[Any]] = {}
    for groups in states:
        for one in groups:
            views.setdefault(one[0], []).append(one)
    found = []
    for same in views.values():
        # A rank on which no member has entered knows less.
        epoch, since, group, entered, _, *outcome = max(same, key=lambda one: one[2] is not None)
        waiting = _tables(nodes, [one[4] for one in same])
        found.append((epoch, since, group, entered, waiting, *outcome))
    return found
