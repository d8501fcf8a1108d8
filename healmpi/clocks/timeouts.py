"""The timeouts of a run, in ticks. period.py has the length of its cycles.

Rules derive their deadlines from the Pace: a hub waits algorithms/heal/hub.py:Hub.collecting_time.

    what                            is                                              function
    hop                             the longest way through the network             _network_pace
    model_hop, gather, scatter      a hop, plus the models that share a link        _network_pace
    the same, for hubs              allows for their slowest link                   _for_slow_hubs
    handover                        two hops and a whole model                      _network_pace
    work                            the training of all but the slowest nodes       durations_of
    lag, start_lag                  the latest phase and a round; an overlay step   _with_lag
    slot                            a round on the slowest link, in whole periods   durations_of
    a member waits for its group    two model hops                                  group_patience
    a hub group is kept             four times as long                              transport/hub_groups.py

Real time adds:

    slack of each message           what a rank needs to answer                     _in_real_time
    one way between ranks           three quarters of a round trip                  way_of
    the pace on a slower network    longer by the growth of one way                 adapted
    a message is late               after its hop; a model after the longest one    on_time
    a rank is silent                after a second, four pings and two hops         silence
    a pause is announced            0.3 s and a hop ahead                           cycles_until_pause

In lockstep the pace is node/pace.py:LOCKSTEP. `limits.step_timeout_s`, after which a stuck run ends, is
an option and is not computed. The functions that a Peer needs too are in waits.py.
"""

import math
from collections.abc import Callable, Sequence
from typing import NamedTuple

from healmpi.algorithms.participation import number_drawn
from healmpi.clocks.load import Load
from healmpi.clocks.period import (
    check_period,
    elects_hubs,
    has_clients,
    is_among_peers,
    lockstep_cycle,
    phases_of,
    round_time,
    short_period,
    time_on_links,
    whole_round,
)
from healmpi.config.catalogue import Chosen
from healmpi.config.configuration import Config
from healmpi.config.waits import given_slack, way_of
from healmpi.config.waits import group_patience as group_patience
from healmpi.network.links import Links
from healmpi.network.machines import Machines
from healmpi.node import HUBS
from healmpi.node.pace import Pace
from healmpi.overlay.static import Graph
from healmpi.state import record
from healmpi.transport.clock import TICKS_IN_S

MESSAGE_US = 40
"""Estimated time that a rank needs for a message and its answer, in real time."""

STEPS_OF_SLACK = 25
"""Minimum time that nodes wait for each other in real time, in optimizer steps.

A rank polls for messages after each step, and may delay a message by at most a tenth of the time
that nodes wait.
"""

USUAL_SLACK, LEAST_SLACK = 200_000, 5000
"""Time that nodes wait for each other in real time, in ticks, and its minimum in a short period.

A virtual or shared machine can stop a process for a tenth of the usual time.
"""

SHORTEST_SILENCE = TICKS_IN_S
"""The shortest gap between the messages of a rank, in ticks, that can count as a silence."""

AHEAD_S = 0.3
"""Minimum time between the arrival of the announcement of a pause and the pause."""


class Begun(NamedTuple):
    """The timing with which a stopped run has begun.

    - is_former: it is that of 0.6.0 or before, which did not depend on the traffic
    - slot: see Pace. Up to 0.7.0 no run was self-timed
    """

    period: int
    is_former: bool
    slot: int = 0


@record
class Needs(NamedTuple):
    """How long training and messages take in real time, as measured on a rank.

    - work: time to train all nodes of the rank in one cycle
    - step: time for one optimizer step, after which the rank polls for messages
    - round_trip: time for a small message to the slowest other rank and back
    - transfer: additional time for a message with a model
    """

    work: int = 0
    step: int = 0
    round_trip: int = 0
    transfer: int = 0


class Durations(NamedTuple):
    """The durations of a run.

    - period: from the beginning of a node's cycle to that of its next one
    - phases: for each node, ticks by which its cycles begin later than those of the run
    - timeless: whether everything happens as in lockstep
    """

    pace: Pace
    period: int
    phases: list[int]
    timeless: bool


# Before a run.


def durations_of(
    config: Config,
    load: Load,
    links: Links | None,
    machines: Machines,
    needs: Needs | None,
    hosted: int,
    begun: Begun | None = None,
) -> Durations:
    """The durations of a run in simulated or real time. Raises UsageError.

    - needs: the longest times of all ranks in real time; None in simulated time
    - hosted: largest number of nodes on a rank
    - begun: None for a new run
    """
    chosen, patience = config.chosen, config.clock.patience
    is_former = begun is not None and begun.is_former
    is_self_timed = chosen.self_timed if begun is None else begun.slot > 0
    is_fitted = is_self_timed or not (config.clock.period_s or is_former)
    pace = _network_pace(config, links, load)
    if is_fitted and links is not None and has_clients(chosen):
        pace = _for_slow_hubs(config, links, load, pace)
    pace = pace._replace(hubs_change=elects_hubs(chosen) and not is_former)
    samples = load.of_nodes if is_fitted and load.of_nodes else [load.samples] * config.run.nodes
    pace = pace._replace(work=machines.waited_for(patience, samples))
    training = machines.waited_for(1.0 - patience, samples)
    way = real_way = transfer = 0
    if needs is not None:
        pace = _in_real_time(config, pace, needs, hosted)
        training = max(training, needs.work)
        models = load.traffic / load.whole if load.whole and is_among_peers(chosen) else 1
        way = way_of(needs.round_trip) + math.ceil(hosted * models * needs.transfer)
        real_way = way
    else:
        pace = pace.longer(given_slack(config.clock))
    if links is not None:
        way += pace.hop + time_on_links(chosen, links, load)
        transfer = links.usual(load.usual)
    waits = pace.work > 0 or given_slack(config.clock) > 0
    takes_time = links is not None or needs is not None or waits
    in_lockstep = lockstep_cycle(chosen, chosen.rule.learns)
    period = begun.period if begun else round(TICKS_IN_S * config.clock.period_s)
    whole = whole_round(chosen, pace, training, way) if takes_time else in_lockstep
    if config.run.seconds and takes_time:
        # Nodes do not see the queues of a real network, so there a cycle must let them drain.
        period = period or max(real_way, short_period(chosen, pace, training, links, load))
    period = period or whole
    check_period(config, period, chosen.overlay_ticks * pace.hop)
    phases = phases_of(config, period)
    if takes_time and is_self_timed:
        longest = chosen.overlay_ticks * pace.hop + max(phases) + pace.work + way + transfer
        slot = begun.slot if begun else period * (longest // period + 1)
        pace = pace._replace(slot=slot)
    if takes_time or any(phases):
        return Durations(_with_lag(chosen, pace, period, phases), period, phases, False)
    return Durations(pace, period, phases, period >= in_lockstep)


def _network_pace(config: Config, links: Links | None, load: Load) -> Pace:
    """How long nodes wait for messages, given how many of the rule's models share a link."""
    chosen, nodes = config.chosen, _served(config)
    if links is None:
        return Pace(asynchronous=True)
    hop, fanout = links.longest(), _fanout(chosen)
    at_once, whole = fanout, load.largest
    if chosen.rule.needs == HUBS:
        at_once = math.ceil(nodes * fanout / max(1, chosen.topology.hubs_wanted))
        whole = load.whole
    model_hop = hop + links.transfer(whole, 1, 1)
    gather = hop + links.transfer(load.largest, 1, at_once)
    scatter = hop + links.transfer(load.largest, at_once, 1)
    handover = 2 * hop + links.transfer(load.handover) if load.handover else 0
    return Pace(hop, model_hop, gather, scatter, asynchronous=True, handover=handover)


def _for_slow_hubs(config: Config, links: Links, load: Load, pace: Pace) -> Pace:
    """Allow for the links of the fixed servers, or for the slowest one if any node may serve.

    Otherwise clients would send again while their answers still wait in the hub's uplink.
    """
    topology = config.chosen.topology
    if config.network.server_mbit and config.chosen.has_servers:
        return pace
    up, down = links.slowest(load.largest, topology.servers if isinstance(topology, Graph) else ())
    clients = _served(config) * _fanout(config.chosen) / max(1, topology.hubs_wanted)
    # In a race of seconds, hubs that can be replaced do not wait for the slowest possible downlink.
    is_patient = topology.static or not config.run.seconds
    if elects_hubs(config.chosen) and is_patient:
        # Clients choose at random, so allow for three standard deviations.
        clients = min(config.run.nodes, clients + 3 * math.sqrt(clients))
    more = math.ceil(clients) - 1
    first = pace.hop + links.transfer(load.largest)
    gather = first + more * down if is_patient else pace.gather
    return pace._replace(gather=gather, scatter=first + more * up)


def _in_real_time(config: Config, pace: Pace, needs: Needs, hosted: int) -> Pace:
    """Extend the pace by the time that the ranks and the real network need.

    A rank answers messages only between two optimizer steps, and for one node after another.

    - needs: the longest times of all ranks
    - hosted: largest number of nodes on a rank
    """
    chosen = config.chosen
    answering = math.ceil(hosted * chosen.topology.view_size * MESSAGE_US)
    usual = USUAL_SLACK
    if period := round(TICKS_IN_S * config.clock.period_s):
        # A quarter of what an overlay step leaves of the period.
        each_hop = period // max(1, chosen.overlay_ticks) - pace.hop - way_of(needs.round_trip)
        usual = min(usual, each_hop // 4)
    slack = given_slack(config.clock) or max(
        LEAST_SLACK, usual, STEPS_OF_SLACK * needs.step, 2 * answering
    )
    # The nodes of a rank share its link. If it hosts all hubs, all models cross that link.
    models = _fanout(chosen) * (_served(config) if chosen.rule.needs == HUBS else hosted)
    pace = pace.longer(slack + way_of(needs.round_trip), models * needs.transfer)
    return pace._replace(work=max(pace.work, needs.work))


def _served(config: Config) -> int:
    """Number of nodes for which all hubs or servers together must allow time in a round."""
    chosen, nodes = config.chosen, config.run.nodes
    if not chosen.server_begins_rounds:
        return nodes
    # Any one server may have all drawn clients, and a standby.
    servers = chosen.topology.hubs_wanted
    return min(nodes, servers * (number_drawn(chosen.participation, nodes - servers) + 1))


def _fanout(chosen: Chosen) -> int:
    """Number of nodes to which a node sends its model in a round."""
    return getattr(chosen.rule_settings, "fanout", 1) or 1


def _with_lag(chosen: Chosen, pace: Pace, period: int, phases: Sequence[int]) -> Pace:
    """Add how far other nodes may be behind."""
    usual, overlay = round_time(chosen, pace), chosen.overlay_ticks * pace.hop
    together = not any(phases) and 3 * overlay + usual <= period
    return pace._replace(lag=max(phases) + usual, start_lag=overlay if together else 0)


# During a run.


def adapted(
    pace: Pace, period: int, growth: int, overlay_ticks: int, round_time: Callable[[Pace], int]
) -> Pace:
    """The pace if round trips between ranks have grown by this much since the run began.

    It is never faster than `pace`. The period does not change, and an overlay step must fit into
    it, which limits how slow the pace can get.

    - overlay_ticks: number of hops in an overlay step
    - round_time: the usual length of a round at a given pace
    """
    more = way_of(growth)
    if overlay_ticks:
        more = min(more, (period - 1) // overlay_ticks - pace.hop)
    if more <= pace.hop // 4:
        return pace
    slower = pace.longer(more)
    return slower._replace(
        lag=pace.lag + round_time(slower) - round_time(pace),
        start_lag=pace.start_lag and overlay_ticks * slower.hop,
    )


def on_time(pace: Pace, is_model: bool) -> int:
    """How long a message may take before it counts as late."""
    return max(pace.model_hop, pace.gather, pace.scatter) if is_model else pace.hop


def silence(pace: Pace, ping_ns: int) -> int:
    """The gap between the messages of a rank that counts as an outage.

    ping_ns: time between two pings of that rank
    """
    return max(SHORTEST_SILENCE, 4 * ping_ns // 1000, 2 * pace.hop)


def cycles_until_pause(pace: Pace, period: int, late: int) -> int:
    """How many cycles ahead a pause is announced.

    late: how far this rank is behind. It must not choose a cycle that others have completed.
    """
    return 1 + math.ceil((late + AHEAD_S * TICKS_IN_S + pace.hop) / period)
