"""Chooses the clock of a run, and the transport and host that go with it.

                    lockstep                    simulated time          real time
    transport       transport/local.py, mpi.py  clocks/simulated/transport.py  clocks/realtime/transport.py
    host            engine/host.py             clocks/simulated/host.py       clocks/realtime/host.py

The clock determines how long messages and training take, and how long nodes wait for them.
"""

from __future__ import annotations

import itertools
import math
import time
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from healmpi import streams
from healmpi.algorithms.averaging import Average
from healmpi.algorithms.codecs.codec import exact_floats, floats_sent
from healmpi.clocks.realtime.carrier import Carrier, ChannelCarrier
from healmpi.clocks.realtime.host import RealTimeHost
from healmpi.clocks.realtime.round_trips import RoundTrips
from healmpi.clocks.realtime.transport import RealTimeTransport
from healmpi.clocks.simulated.host import SimulatedHost
from healmpi.clocks.simulated.transport import SimulatedTransport
from healmpi.config.catalogue import Chosen
from healmpi.config.configuration import Config
from healmpi.config.sections import COMMON, LOCKSTEP, MOST_CYCLES, REALTIME
from healmpi.engine import budget
from healmpi.engine.host import Host
from healmpi.learning.learners.learner import Learner, TrainJob
from healmpi.network import profiles
from healmpi.network.links import Links
from healmpi.network.machines import (
    ALWAYS,
    MARKOV,
    Absences,
    Machines,
    drawn_absences,
    traced_absences,
)
from healmpi.node import HUBS
from healmpi.pace import Pace
from healmpi.transport.clock import (
    LONGEST_RUN,
    TICKS_IN_S,
    Clock,
    Lockstep,
    RealTimeClock,
    SimulatedClock,
    way_of,
)
from healmpi.transport.interface import Job, Transport, blocks, rank_of_nodes
from healmpi.transport.local import LocalTransport
from healmpi.transport.membership import Membership

MESSAGE_US = 40
"""Estimated time that a rank needs for a message and its answer, in real time."""

STEPS_OF_SLACK = 25
"""Minimum time that nodes wait for each other in real time, in optimizer steps.

A rank polls for messages after each step, and may delay a message by at most a tenth of the time
that nodes wait.
"""

LEAST_SLACK = 5000
"""Minimum time that nodes wait for each other in real time, in ticks.

Shared machines do not schedule a process much more precisely than this.
"""


def transport_of(
    clock: Clock,
    job: Job | None,
    nodes: int,
    model_size: int,
    average: Average,
    timeout_s: float,
    wire_checks: bool = False,
    direct: bool = True,
) -> Transport:
    """The transport between all nodes of a run.

    - job: None for a single process
    - model_size: number of floats that are sent as a model
    - timeout_s: maximum wait for other ranks
    - wire_checks: see transport/wire_checks.py
    - direct: whether a single process may compute overlay steps and rounds without messages, see
      Transport
    """
    if isinstance(clock, RealTimeClock):
        carrier = Carrier(clock) if job is None else _carrier(clock, job, timeout_s, wire_checks)
        rank_of = rank_of_nodes(nodes, carrier.size)
        return RealTimeTransport(clock, rank_of.__getitem__, model_size, average, carrier)
    if job is None:
        if isinstance(clock, SimulatedClock):
            return SimulatedTransport(clock, model_size, average, direct)
        return LocalTransport(model_size, average, direct)
    options = nodes, model_size, average, timeout_s, wire_checks
    if isinstance(clock, SimulatedClock):
        from healmpi.clocks.simulated.mpi import SimulatedMpiTransport

        return SimulatedMpiTransport(clock, *options)
    from healmpi.transport.mpi.transport import MpiTransport

    return MpiTransport(*options)


def _carrier(clock: RealTimeClock, job: Job, timeout_s: float, wire_checks: bool) -> Carrier:
    channel: Any = job.channel()
    if job.WORLD != "mpi":
        return ChannelCarrier(clock, channel, timeout_s, wire_checks)
    from healmpi.clocks.realtime.mpi import MpiCarrier

    return MpiCarrier(clock, channel, timeout_s, wire_checks)


def host_of(clock: Clock) -> Callable[..., Host]:
    """The class of the host for this clock."""
    if isinstance(clock, RealTimeClock):
        return RealTimeHost
    return SimulatedHost if isinstance(clock, SimulatedClock) else Host


class Needs(NamedTuple):
    """How long training and messages take on this rank in real time, in ticks.

    - work: time to train all nodes of the rank in one cycle
    - step: time for one optimizer step, after which the rank polls for messages
    - round_trip: time for a small message to the slowest other rank and back
    - transfer: additional time for a message with a model
    """

    work: int = 0
    step: int = 0
    round_trip: int = 0
    transfer: int = 0


def with_network(needs: Needs, job: Job, model_size: int, timeout_s: float) -> Needs:
    """Measure the network, on all ranks together. model_size: floats that are sent as a model."""
    channel = job.channel()
    round_trip, transfer = RoundTrips(Membership(channel, timeout_s)).survey(4 * model_size)
    channel.close()
    return needs._replace(round_trip=round_trip, transfer=transfer)


def measured(learner: Learner | None, nodes: Sequence[int]) -> Needs:
    """Measure the training times on one of the nodes, or on all if they train in a batch.

    The state of the learner is restored afterwards.
    """
    if learner is None:
        return Needs()
    together = learner.kind != "serial"
    jobs = [
        TrainJob(node, 0, 0, learner.initial(node)) for node in (nodes if together else nodes[:1])
    ]
    kept = [learner.node_state(job.node) for job in jobs]
    for _ in range(2):  # the first time includes torch's initialization
        begun = before = time.perf_counter()
        longest = 0.0
        for _ in itertools.chain(learner.in_steps(jobs), (None,)):
            now = time.perf_counter()
            longest, before = max(longest, now - before), now
        took = (before - begun) * (1 if together else len(nodes))
        for job, one in zip(jobs, kept, strict=True):
            learner.restore_node(job.node, one)
    return Needs(math.ceil(TICKS_IN_S * took), math.ceil(TICKS_IN_S * longest))


def clock_of(
    config: Config,
    model_size: int,
    sizes: Sequence[int],
    ranks: int = 1,
    needs: Sequence[Needs] = (Needs(),),
    buffers: int = 0,
) -> Clock:
    """The clock of the run.

    - model_size: number of floats in a model; 0 if nothing is learnt
    - sizes: number of samples of each node; empty without learning
    - needs: measured times of each rank; used only in real time
    - buffers: how many of a model's floats belong to buffers

    Raises UsageError.
    """
    if config.clock.kind == LOCKSTEP:
        return Lockstep()
    nodes, seed, compute, chosen = config.run.nodes, config.run.seed, config.compute, config.chosen
    vector_size = chosen.vector_size(model_size)
    found = profiles.chosen(config.network, config.path_of(config.network.profile))
    simulated = 1e6 * config.network.model_mb
    float_bytes = simulated / model_size if simulated and model_size else 4
    balanced = chosen.rule.all_reduces
    links = None if found is None else Links(found, nodes, seed, float_bytes, balanced)
    vectors = len(chosen.rule.message_vectors)
    each = vector_size // vectors
    sent = floats_sent(config.rule, each, exact_floats(each, model_size, buffers))
    usual_size, largest_size = (vectors * floats for floats in sent)
    stragglers = compute.straggler_share, compute.straggler_factor
    machines = Machines(compute.profile, compute.sample_ms, *stragglers, nodes, seed)
    samples = chosen.learner.samples_of_job(round(sum(sizes) / len(sizes))) if sizes else 0
    patience = config.clock.patience
    fastest = machines.waited_for(1.0 - patience, samples)
    pace = _pace(chosen, nodes, links, vector_size, largest_size)
    pace = pace._replace(work=machines.waited_for(patience, samples))
    real = config.clock.kind == REALTIME
    slowest, hosted = Needs(*map(max, zip(*needs, strict=True))), math.ceil(nodes / ranks)
    if real:
        pace = _in_real_time(config, pace, slowest, hosted)
        fastest = max(fastest, slowest.work)
    as_in_lockstep = links is None and not pace.work and not real
    # A period lasts until the fastest nodes have trained, or until a model has arrived, whichever
    # is later. Slower nodes miss some rounds. Rules can ask for a longer period.
    way = 0 if links is None else pace.hop + links.usual(usual_size)
    way += way_of(slowest.round_trip) + hosted * slowest.transfer
    whole = chosen.rule.least_period(pace, chosen.topology.view_size) if chosen.rule.learns else 0
    soonest = chosen.overlay_ticks * pace.hop + max(way, fastest, whole) + 1
    in_lockstep = chosen.overlay_ticks + 1 + (chosen.round_ticks if chosen.rule.learns else 0)
    period = round(TICKS_IN_S * config.clock.period_s) or (
        in_lockstep if as_in_lockstep else soonest
    )
    _check_period(config, period, chosen.overlay_ticks * pace.hop)
    phases = [0] * nodes
    if config.clock.phases != COMMON:
        phases = streams.generator(seed, "phases").integers(0, period, nodes).tolist()

    def round_time(pace: Pace) -> int:
        return chosen.rule.round_time(chosen.rule_settings, pace, chosen.topology.hubs_wanted)

    if any(phases) or not as_in_lockstep:
        usual = round_time(pace)
        apart, overlay = max(phases) + usual, chosen.overlay_ticks * pace.hop
        together = not any(phases) and 3 * overlay + usual <= period
        pace = pace._replace(lag=apart, start_lag=overlay if together else 0)
    lookahead = 1 if links is None else links.shortest(blocks(nodes, ranks)) or period
    timing = pace, period, phases, links, lookahead, machines.work, _absences(config, period)
    if real:
        return RealTimeClock(
            *timing,
            precision=pace.hop,
            round_trip=slowest.round_trip,
            overlay_ticks=chosen.overlay_ticks,
            round_time=round_time,
        )
    timeless = as_in_lockstep and not any(phases) and period >= in_lockstep
    return SimulatedClock(*timing, timeless)


def _in_real_time(config: Config, pace: Pace, needs: Needs, hosted: int) -> Pace:
    """Extend the pace by the time that the ranks and the real network need.

    A rank answers messages only between two optimizer steps, and for one node after another.

    - needs: the longest times of all ranks
    - hosted: largest number of nodes on a rank
    """
    chosen = config.chosen
    answering = math.ceil(hosted * chosen.topology.view_size * MESSAGE_US)
    slack = round(1000 * config.clock.slack_ms) or max(
        LEAST_SLACK, STEPS_OF_SLACK * needs.step, 2 * answering
    )
    # The nodes of a rank share its link. If it hosts all hubs, all models cross that link.
    models = _fanout(chosen) * (config.run.nodes if chosen.rule.needs == HUBS else hosted)
    pace = pace.longer(slack + way_of(needs.round_trip), models * needs.transfer)
    return pace._replace(work=max(pace.work, needs.work))


def _fanout(chosen: Chosen) -> int:
    """Number of nodes to which a node sends its model in a round."""
    return getattr(chosen.rule_settings, "fanout", 1) or 1


def _check_period(config: Config, period: int, overlay: int) -> None:
    """Raise UsageError if the period is too short or the run is too long.

    In a period that is not longer than the overlay step, no round would ever begin. The length of a
    run is limited by the tick numbers in messages.
    """
    run, last = config.run, budget.last_cycle(config, period)
    cycles = last + run.warmup_cycles
    if period <= overlay:
        allowed = f"expected 0, or more than {overlay / TICKS_IN_S:g} seconds, the duration of an overlay step"
        raise config.clock.refusal("period_s", allowed)
    if not 1 <= last <= MOST_CYCLES:
        least, most = ((run.warmup_cycles + n) * period / TICKS_IN_S for n in (0, MOST_CYCLES))
        why = f"a cycle takes {period / TICKS_IN_S:g} s, and 1 to {MOST_CYCLES} follow the warm-up"
        raise run.refusal("seconds", f"expected more than {least:g} and at most {most:g}: {why}")
    if cycles * period >= LONGEST_RUN and (run.seconds or not run.megabytes):
        most, years = LONGEST_RUN // cycles / TICKS_IN_S, LONGEST_RUN / TICKS_IN_S / 3600 / 24 / 365
        allowed = (
            f"at most {most:.0f} seconds with {cycles} cycles: "
            f"a run lasts at most {years:.0f} simulated years"
        )
        raise config.clock.refusal("period_s", allowed, period / TICKS_IN_S)


def _absences(config: Config, period: int) -> Absences | None:
    compute, run = config.compute, config.run
    if compute.availability == ALWAYS:
        return None
    if compute.availability == MARKOV:
        on, off = (TICKS_IN_S * seconds for seconds in (compute.on_s, compute.off_s))
        length = (budget.last_cycle(config, period) + run.warmup_cycles) * period
        return drawn_absences(on, off, length, run.nodes, run.seed)
    return traced_absences(config.path_of(compute.availability), run.nodes, TICKS_IN_S)


def _pace(
    chosen: Chosen, nodes: int, links: Links | None, vector_size: int, packed_size: int
) -> Pace:
    """How long nodes wait for messages, given how many of the rule's models share a link.

    - packed_size: largest size of a model as it is sent; hub groups average full-size models
    """
    if links is None:
        return Pace(asynchronous=True)
    hop, fanout = links.longest(), _fanout(chosen)
    at_once, whole = fanout, packed_size
    if chosen.rule.needs == HUBS:
        at_once = math.ceil(nodes * fanout / max(1, chosen.topology.hubs_wanted))
        whole = vector_size
    model_hop = hop + links.transfer(whole, 1, 1)
    gather = hop + links.transfer(packed_size, 1, at_once)
    scatter = hop + links.transfer(packed_size, at_once, 1)
    return Pace(hop, model_hop, gather, scatter, asynchronous=True)
