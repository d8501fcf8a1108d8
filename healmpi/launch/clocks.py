"""Chooses the clock of a run, and the transport and host that go with it.

                    lockstep                    simulated time          real time
    transport       transport/local.py, mpi.py  simulated/transport.py  realtime/transport.py
    host            hosting/host.py             simulated/host.py       realtime/host.py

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
from healmpi.algorithms.codecs import exact_floats, floats_sent
from healmpi.catalogue import Chosen
from healmpi.config import Config
from healmpi.hosting.host import Host
from healmpi.learning.learner import Learner, TrainJob
from healmpi.node import HUBS
from healmpi.pace import Pace
from healmpi.realtime.host import RealTimeHost
from healmpi.realtime.transport import Carrier, RealTimeTransport
from healmpi.sections import COMMON, LOCKSTEP, REALTIME
from healmpi.simulated import network
from healmpi.simulated.host import SimulatedHost
from healmpi.simulated.links import Links
from healmpi.simulated.machines import (
    ALWAYS,
    MARKOV,
    Absences,
    Machines,
    drawn_absences,
    traced_absences,
)
from healmpi.simulated.transport import SimulatedTransport
from healmpi.transport.clock import (
    LONGEST_RUN,
    TICKS_IN_S,
    Clock,
    Lockstep,
    RealTimeClock,
    SimulatedClock,
)
from healmpi.transport.interface import Facts, Transport, blocks
from healmpi.transport.local import LocalTransport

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
    mpi: Any,
    nodes: int,
    model_size: int,
    average: Average,
    timeout_s: float,
    wire_checks: bool = False,
    direct: bool = True,
) -> Transport:
    """The transport between all nodes of a run.

    - mpi: the module transport.mpi; None for a single process
    - model_size: number of floats that are sent as a model
    - timeout_s: maximum wait for other ranks
    - wire_checks: see transport/wire_checks.py
    - direct: whether a single process may compute overlay steps without messages, see Transport
    """
    if mpi is None:
        if isinstance(clock, RealTimeClock):
            rank_of = [0] * nodes
            return RealTimeTransport(
                clock, rank_of.__getitem__, model_size, average, Carrier(), Facts()
            )
        if isinstance(clock, SimulatedClock):
            return SimulatedTransport(clock, model_size, average, direct)
        return LocalTransport(model_size, average, direct)
    options = nodes, model_size, average, timeout_s, wire_checks
    if isinstance(clock, RealTimeClock):
        from healmpi.realtime.mpi import transport

        return transport(clock, *options)
    if isinstance(clock, SimulatedClock):
        from healmpi.simulated.mpi import SimulatedMpiTransport

        return SimulatedMpiTransport(clock, *options)
    return mpi.MpiTransport(*options)


def host_of(clock: Clock) -> Callable[..., Host]:
    """The class of the host for this clock."""
    if isinstance(clock, RealTimeClock):
        return RealTimeHost
    return SimulatedHost if isinstance(clock, SimulatedClock) else Host


class Needs(NamedTuple):
    """How long training takes on this rank in real time, in ticks.

    - work: time to train all nodes of the rank in one cycle
    - step: time for one optimizer step, after which the rank polls for messages
    """

    work: int = 0
    step: int = 0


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
    - needs: measured training times of each rank; used only in real time
    - buffers: how many of a model's floats belong to buffers

    Raises UsageError.
    """
    if config.clock.kind == LOCKSTEP:
        return Lockstep()
    nodes, seed, compute, chosen = config.run.nodes, config.run.seed, config.compute, config.chosen
    vector_size = chosen.vector_size(model_size)
    found = network.chosen(config.network, config.path_of(config.network.profile))
    simulated = 1e6 * config.network.model_mb
    float_bytes = simulated / model_size if simulated and model_size else 4
    links = None if found is None else Links(found, nodes, seed, float_bytes)
    exact = exact_floats(vector_size, model_size, buffers)
    usual_size, largest_size = floats_sent(config.rule, vector_size, exact)
    stragglers = compute.straggler_share, compute.straggler_factor
    machines = Machines(compute.profile, compute.sample_ms, *stragglers, nodes, seed)
    samples = chosen.learner.samples_of_job(round(sum(sizes) / len(sizes))) if sizes else 0
    patience = config.clock.patience
    fastest = machines.waited_for(1.0 - patience, samples)
    pace = _pace(chosen, nodes, links, vector_size, largest_size)
    pace = pace._replace(work=machines.waited_for(patience, samples))
    real = config.clock.kind == REALTIME
    if real:
        pace = _in_real_time(config, pace, needs, ranks)
        fastest = max(fastest, *(one.work for one in needs))
    as_in_lockstep = links is None and not pace.work and not real
    # A period lasts until the fastest nodes have trained, or until a model has arrived, whichever
    # is later. Slower nodes miss some rounds. Rules can ask for a longer period.
    way = 0 if links is None else pace.hop + links.usual(usual_size)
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
    if any(phases) or not as_in_lockstep:
        usual = chosen.rule.round_time(chosen.rule_settings, pace, chosen.topology.hubs_wanted)
        apart, overlay = max(phases) + usual, chosen.overlay_ticks * pace.hop
        together = not any(phases) and 3 * overlay + usual <= period
        pace = pace._replace(apart=apart, spread=overlay if together else 0)
    lookahead = 1 if links is None else links.shortest(blocks(nodes, ranks)) or period
    timing = pace, period, phases, links, lookahead, machines.work, _absences(config, period)
    if real:
        return RealTimeClock(*timing, precision=pace.hop)
    timeless = as_in_lockstep and not any(phases) and period >= in_lockstep
    return SimulatedClock(*timing, timeless)


def _in_real_time(config: Config, pace: Pace, needs: Sequence[Needs], ranks: int) -> Pace:
    """Extend the pace by the time that the ranks need to train and to answer messages.

    A rank answers messages only between two optimizer steps, and for one node after another.
    """
    hosted, asked = math.ceil(config.run.nodes / ranks), config.chosen.topology.view_size
    answering = math.ceil(hosted * asked * MESSAGE_US)
    slack = round(1000 * config.clock.slack_ms) or max(
        LEAST_SLACK, STEPS_OF_SLACK * max(one.step for one in needs), 2 * answering
    )
    longer = {name: getattr(pace, name) + slack for name in ("hop", "haul", "gather", "scatter")}
    return pace._replace(work=max(pace.work, *(one.work for one in needs)), **longer)


def _check_period(config: Config, period: int, overlay: int) -> None:
    """Raise UsageError if the period is too short or the run is too long.

    In a period that is not longer than the overlay step, no round would ever begin. The length of a
    run is limited by the tick numbers in messages.
    """
    cycles = config.run.cycles + config.run.warmup_cycles
    if period <= overlay:
        allowed = f"expected 0, or more than {overlay / TICKS_IN_S:g} seconds, the duration of an overlay step"
        raise config.clock.refusal("period_s", allowed)
    if cycles * period >= LONGEST_RUN:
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
        length = (run.cycles + run.warmup_cycles) * period
        return drawn_absences(on, off, length, run.nodes, run.seed)
    return traced_absences(config.path_of(compute.availability), run.nodes, TICKS_IN_S)


def _pace(
    chosen: Chosen, nodes: int, links: Links | None, vector_size: int, packed_size: int
) -> Pace:
    """How long nodes wait for messages, given how many of the rule's models share a link.

    - packed_size: largest size of a model as it is sent; hub groups average full-size models
    """
    if links is None:
        return Pace(free=True)
    hop = links.longest()
    fanout = getattr(chosen.rule_settings, "fanout", 1) or 1
    at_once, whole = fanout, packed_size
    if chosen.rule.needs == HUBS:
        at_once = math.ceil(nodes * fanout / max(1, chosen.topology.hubs_wanted))
        whole = vector_size
    haul = hop + links.transfer(whole, 1, 1)
    gather = hop + links.transfer(packed_size, 1, at_once)
    scatter = hop + links.transfer(packed_size, at_once, 1)
    return Pace(hop, haul, gather, scatter, free=True)
