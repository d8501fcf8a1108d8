"""Chooses the clock of a run, and the transport and host that go with it.

                a tick is                   ranks wait for each other       a training takes
    lockstep    a superstep                 in every tick                   no time
    simulated   a simulated microsecond     when a message could be due     a simulated time
    realtime    a real microsecond          only at pauses                  as long as it takes

Each clock has a folder, whose files implement the same interfaces:

    clock.py                transport/clock.py:Clock
    transport.py, mpi.py    transport/interface.py:Transport
    host.py                 engine/host.py:Host
    driver.py               engine/driver.py:Driver
"""

import functools
from collections.abc import Callable, Sequence
from typing import Any

from healmpi.algorithms.averaging import Average
from healmpi.clocks import timeouts
from healmpi.clocks.load import AS_DECLARED, Rehearsed, load_of
from healmpi.clocks.lockstep.clock import Lockstep
from healmpi.clocks.lockstep.host import LockstepHost
from healmpi.clocks.lockstep.transport import LocalTransport
from healmpi.clocks.period import is_among_peers, round_time
from healmpi.clocks.realtime.carrier import Carrier, ChannelCarrier
from healmpi.clocks.realtime.clock import RealTimeClock
from healmpi.clocks.realtime.host import RealTimeHost
from healmpi.clocks.realtime.transport import RealTimeTransport
from healmpi.clocks.simulated.clock import SimulatedClock
from healmpi.clocks.simulated.host import SimulatedHost
from healmpi.clocks.simulated.transport import SimulatedTransport
from healmpi.clocks.timeouts import Begun, Needs
from healmpi.config.configuration import Config
from healmpi.config.sections import LOCKSTEP, REALTIME
from healmpi.engine import budget
from healmpi.engine.host import Host
from healmpi.faults import absences
from healmpi.network import profiles
from healmpi.network.links import Links
from healmpi.network.machines import ALWAYS, MARKOV, Absences, Machines, drawn_absences
from healmpi.overlay.static import Graph
from healmpi.transport.clock import TICKS_IN_S, Clock
from healmpi.transport.interface import Job, Transport
from healmpi.transport.placement import Placement, placed


def clock_of(
    config: Config,
    model_size: int,
    sizes: Sequence[int],
    placement: Placement,
    needs: Sequence[Needs] = (Needs(),),
    buffers: int = 0,
    local: int = 0,
    rehearsed: Rehearsed = AS_DECLARED,
    begun: Begun | None = None,
) -> Clock:
    """The clock of the run.

    - model_size: number of floats in a model; 0 if nothing is learnt
    - sizes: number of samples of each node; empty without learning
    - needs: measured times of each rank; used only in real time
    - buffers: how many of a model's floats belong to buffers
    - local: number of further floats that stay on their node; `network.model_mb` includes them
    - rehearsed: what a custom rule sends
    - begun: the timing of a stopped run in simulated time

    Raises UsageError.
    """
    if config.clock.kind == LOCKSTEP:
        return Lockstep()
    chosen = config.chosen
    links = links_of(config, model_size + local)
    machines = machines_of(config)
    load = load_of(config, model_size, buffers, sizes, rehearsed)
    hosted = placement.hosted
    slowest = Needs(*map(max, zip(*needs, strict=True))) if config.clock.kind == REALTIME else None
    pace, period, phases, timeless = timeouts.durations_of(
        config, load, links, machines, slowest, max(map(len, hosted)), begun
    )
    timing = pace, period, phases, links, machines.work, _absences(config, period)
    if slowest is None:
        lookahead = 1 if links is None else links.shortest(hosted) or period
        again = functools.partial(
            clock_of, config, model_size, sizes, placement, needs, buffers, local
        )
        is_former = begun is not None and begun.is_former
        return SimulatedClock(*timing, is_former, lookahead, timeless, rehearsed.most, again)
    return RealTimeClock(
        *timing,
        precision=pace.hop,
        round_trip=slowest.round_trip,
        overlay_ticks=chosen.overlay_ticks,
        round_time=functools.partial(round_time, chosen),
    )


def links_of(config: Config, model_size: int) -> Links | None:
    """The simulated links of a run, if it has any. model_size: with the local floats."""
    profile = profiles.chosen(config.network, config.path_of(config.network.profile))
    if profile is None:
        return None
    simulated = 1e6 * config.network.model_mb
    float_bytes = simulated / model_size if simulated and model_size else 4
    chosen = config.chosen
    links = Links(
        profile,
        config.run.nodes,
        config.run.seed,
        float_bytes,
        balanced=chosen.rule.all_reduces,
        servers=chosen.topology.servers if isinstance(chosen.topology, Graph) else (),
        server_mbit=config.network.server_mbit if chosen.has_servers else 0.0,
    )
    # Clients need no limit, since they wait for an answer before they send again.
    if chosen.self_timed and is_among_peers(chosen):
        graph = chosen.topology
        fixed = [*map(graph.links, range(graph.nodes))] if isinstance(graph, Graph) else None
        links.share_downlinks(fixed)
    return links


def machines_of(config: Config) -> Machines:
    compute, run = config.compute, config.run
    stragglers = compute.straggler_share, compute.straggler_factor
    return Machines(compute.profile, compute.sample_ms, *stragglers, run.nodes, run.seed)


def _absences(config: Config, period: int) -> Absences | None:
    compute, run = config.compute, config.run
    if compute.availability == ALWAYS:
        return None
    if compute.availability == MARKOV:
        on, off = (TICKS_IN_S * seconds for seconds in (compute.on_s, compute.off_s))
        length = (budget.last_cycle(config, period) + run.warmup_cycles) * period
        return drawn_absences(on, off, length, run.nodes, run.seed)
    path = config.path_of(compute.availability)
    return absences.from_table(path, run.nodes, TICKS_IN_S, config.faults.tables)


def host_of(clock: Clock) -> Callable[..., Host]:
    """The class of the host for this clock."""
    hosts: dict[type, Callable[..., Host]] = {
        Lockstep: LockstepHost,
        SimulatedClock: SimulatedHost,
        RealTimeClock: RealTimeHost,
    }
    return hosts[type(clock)]


def transport_of(
    clock: Clock,
    job: Job | None,
    nodes: int | Placement,
    model_size: int,
    average: Average,
    timeout_s: float,
    wire_checks: bool = False,
    direct: bool = True,
    stays_awake: bool = False,
) -> Transport:
    """The transport between all nodes of a run.

    - job: None for a single process
    - nodes: their placement, or their number if it is the usual one
    - model_size: number of floats that are sent as a model
    - timeout_s: maximum wait for other ranks
    - wire_checks: see transport/wire_checks.py
    - direct: whether a single process may compute overlay steps and rounds without messages, see
      Transport
    - stays_awake: for ranks in lockstep, see transport/backoff.py
    """
    if isinstance(clock, RealTimeClock):
        carrier = Carrier(clock) if job is None else _carrier(clock, job, timeout_s, wire_checks)
        return RealTimeTransport(clock, placed(nodes, carrier.size), model_size, average, carrier)
    # Importing a module for MPI initializes MPI.
    options = nodes, model_size, average, timeout_s, wire_checks
    if isinstance(clock, SimulatedClock):
        if job is None:
            return SimulatedTransport(clock, model_size, average, direct)
        from healmpi.clocks.simulated.mpi import SimulatedMpiTransport

        return SimulatedMpiTransport(clock, *options)
    if job is None:
        return LocalTransport(model_size, average, direct)
    from healmpi.clocks.lockstep.mpi import MpiTransport

    transport = MpiTransport(*options)
    transport.stays_awake = stays_awake
    return transport


def _carrier(clock: RealTimeClock, job: Job, timeout_s: float, wire_checks: bool) -> Carrier:
    channel: Any = job.channel()
    if job.WORLD != "mpi":
        return ChannelCarrier(clock, channel, timeout_s, wire_checks)
    from healmpi.clocks.realtime.mpi import MpiCarrier

    return MpiCarrier(clock, channel, timeout_s, wire_checks)
