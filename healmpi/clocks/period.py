"""The length of a cycle, in ticks. docs/clocks.md explains the defaults."""

import math

from healmpi import streams
from healmpi.clocks.load import Load
from healmpi.config.catalogue import Chosen
from healmpi.config.configuration import Config
from healmpi.config.sections import COMMON, MOST_CYCLES
from healmpi.engine import budget
from healmpi.network.links import Links
from healmpi.node import HUBS, SLICES
from healmpi.node.pace import Pace
from healmpi.overlay.standby import Standby
from healmpi.transport.clock import LONGEST_RUN, TICKS_IN_S

UNEVEN = 1.5
"""How many times the average number of models a node may get from peers that choose at random."""

CYCLES_IN_SENDING = 4
"""Cycles of a race in the longest latency, or while a usual link sends a round's messages.

Links that are this much faster still have a cycle for each round. More would slow the simulation.
"""


def lockstep_cycle(chosen: Chosen, learns: bool) -> int:
    """The length of a cycle in lockstep. learns: whether it has a learning round."""
    return chosen.overlay_ticks + 1 + (chosen.round_ticks if learns else 0)


def is_among_peers(chosen: Chosen) -> bool:
    """Whether nodes send their models to each other, without hubs or servers."""
    return chosen.rule.needs not in (HUBS, SLICES)


def round_time(chosen: Chosen, pace: Pace) -> int:
    """The usual length of a round with hubs at this pace; 0 among peers."""
    if is_among_peers(chosen):
        return 0
    return chosen.rule.round_time(chosen.rule_settings, pace, chosen.topology.hubs_wanted)


def has_clients(chosen: Chosen) -> bool:
    """Whether nodes begin a round in a cycle, in which they send to hubs or servers and wait."""
    return chosen.rule.needs == HUBS and not chosen.rule.follows_rounds


def elects_hubs(chosen: Chosen) -> bool:
    """Whether clients send to hubs that come and go, as on Elevator."""
    topology = chosen.topology
    return has_clients(chosen) and not topology.static and not isinstance(topology, Standby)


def time_on_links(chosen: Chosen, links: Links, load: Load) -> int:
    """How long the messages of a round occupy a link.

    Among peers, the slowest link must carry all of them. The round of a rule with hubs includes
    their links.
    """
    if chosen.rule.needs == HUBS:
        return links.usual(load.usual)
    if chosen.rule.needs == SLICES:
        # A node's slices add up to one model. A hub has a faster link, and also serves its slice.
        return max(*links.slowest(load.largest), 3 * links.usual(load.largest))
    up, down = links.slowest(load.traffic)
    return max(up, math.ceil(UNEVEN * down) if chosen.topology.abundant else down)


def whole_round(chosen: Chosen, pace: Pace, training: int, way: int) -> int:
    """The period if each cycle has a round: an overlay step, and then the longest of these.

    - training: that of the fastest nodes. Where nobody waits for slower ones, they train less often
    - way: until the messages of the round have arrived
    - the round of the rule, if its nodes wait for each other
    """
    overlay = chosen.overlay_ticks * pace.hop
    if chosen.rule.needs == HUBS:
        answered = training + pace.model_hop + max(pace.gather, pace.scatter)
        waiting = 2 * overlay + (round_time(chosen, pace) or answered)
    elif is_among_peers(chosen):
        waiting = chosen.rule.round_time(chosen.rule_settings, pace, chosen.topology.view_size)
    else:
        waiting = 0
    return overlay + max(way, training, waiting) + 1


def short_period(chosen: Chosen, pace: Pace, training: int, links: Links | None, load: Load) -> int:
    """The period of a run of a given duration, in which a round takes as many cycles as it needs.

    It is so short that hardly a node could repeat its round sooner.

    training: that of the fastest nodes
    """
    overlay = chosen.overlay_ticks * pace.hop
    period = max(overlay + 1, training, pace.hop // CYCLES_IN_SENDING)
    if links is None or (training and chosen.rule.trains_without_sending):
        return period
    return max(period, _part_of_sending(chosen, pace, links, load))


def _part_of_sending(chosen: Chosen, pace: Pace, links: Links, load: Load) -> int:
    """A part of the time in which the busiest node sends the messages of a round."""
    one_model = links.usual(load.usual)
    if is_among_peers(chosen):
        return min(one_model, links.usual(load.traffic) // CYCLES_IN_SENDING)
    part = (pace.scatter if has_clients(chosen) else one_model) // CYCLES_IN_SENDING
    # Hubs and servers are replaced in the steps of an overlay, which must not wait for a round.
    return min(one_model, part) if chosen.overlay_ticks else part


def check_period(config: Config, period: int, overlay: int) -> None:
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


def phases_of(config: Config, period: int) -> list[int]:
    """For each node, ticks by which its cycles begin later than those of the run."""
    nodes, seed = config.run.nodes, config.run.seed
    if config.clock.phases == COMMON:
        return [0] * nodes
    return streams.generator(seed, "phases").integers(0, period, nodes).tolist()
