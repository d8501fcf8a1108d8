"""Refuses a trace or a table of absences that cannot be read, or that would affect nobody.

These checks are no part of resolving a configuration. How a table is read depends on
`faults.tables`, and a resumed run gets its stored value only afterwards.
"""

import math
from collections.abc import Iterable
from typing import Any

from healmpi.config.configuration import Config
from healmpi.engine import budget
from healmpi.faults import absences, entries_in_seconds, outages, plan
from healmpi.faults.kinds import CHECKED, Trace
from healmpi.network.machines import ABSENCES
from healmpi.settings import plural
from healmpi.transport.clock import TICKS_IN_S

LONGEST_RUN_S = 1e9
"""Stands for the length of a run whose period is not known yet. Unix times are later."""


def check(config: Config, period: int = 0) -> None:
    """Raise UsageError for a table that is unusable, or affects nobody with any seed.

    - period: ticks of a cycle in simulated or real time; 0 if that is not known yet
    """
    period = period or round(TICKS_IN_S * config.clock.period_s)
    if config.compute.availability not in ABSENCES:
        _check_absences(config, period)
    run, tables = config.run, config.faults.tables
    for index, event in _traces(config).items():
        window = outages.in_window(event, config.path_of, tables)
        if not config.chosen.topology.spared:
            # This refuses ids that the run lacks.
            outages.of_entry(event, index, run.seed, run.nodes, config.path_of, tables)
        if _must_hit(config) and not _comes(event, window.outages[0].start, config, period):
            why = "the run ends before its first fault"
            raise event.refusal("file", f"{plan.wording(event)!r} has no effect: {why}")


def check_all(configs: Iterable[Config]) -> None:
    """Like `check`, for the runs of a suite before their periods are known."""
    for config in configs:
        check(config)


def check_seed(config: Config, period: int = 0) -> None:
    """Raise UsageError if this seed gives no node a machine that fails during the run.

    A suite does not call this: without such seeds, its nodes would fail too often on average.
    """
    if not _must_hit(config):
        return
    period = period or round(TICKS_IN_S * config.clock.period_s)
    seed, nodes = config.run.seed, config.run.nodes
    for index, event in _traces(config).items():
        first = next(outages.of_entry(event, index, seed, nodes, config.path_of), None)
        if first is None or not _comes(event, first.start, config, period):
            why = f"with run.seed = {seed}, no machine of the {plural(nodes, 'node')} fails in the run"
            cure = "use more nodes, a longer window or another seed"
            raise event.refusal("file", f"{plan.wording(event)!r} has no effect: {why}; {cure}")


def _must_hit(config: Config) -> bool:
    """Whether a trace without an effect is refused here. See refusals.py for spared topologies."""
    return config.faults.tables == CHECKED and not config.chosen.topology.spared


def _traces(config: Config) -> dict[int, Any]:
    """Return the traces of a run by their positions in the plan."""
    events = enumerate(config.fault_events())
    return {index: event for index, event in events if event.kind == Trace.name}


def _comes(event: Any, time: float, config: Config, period: int) -> bool:
    """Whether a run lasts until a time on the axis of an entry: cycles or seconds."""
    is_timed = entries_in_seconds.is_timed(event)
    if not period and (is_timed or config.run.seconds):
        return not is_timed or time < (config.run.seconds or math.inf)
    cycle = entries_in_seconds.cycle_of(time, period / TICKS_IN_S if is_timed else 1.0)
    return cycle <= budget.last_cycle(config, period)


def _check_absences(config: Config, period: int) -> None:
    """Raise UsageError unless a node is absent at the beginning of a cycle."""
    run, tables = config.run, config.faults.tables
    path = config.path_of(config.compute.availability)
    spans = absences.from_table(path, run.nodes, TICKS_IN_S, tables).spans()
    if tables != CHECKED:
        return
    if not spans:
        raise absences.refusal(path, "it contains no absence; expected some, or 'always'")

    end = round(TICKS_IN_S * (run.seconds or LONGEST_RUN_S))
    if period:
        end = (run.warmup_cycles + budget.last_cycle(config, period)) * period
    first = min(leaves for leaves, _ in spans)
    if first >= end:
        why = f"its first absence begins at {first / TICKS_IN_S:.12g} s, after the end of the run"
        allowed = "expected seconds since the run began, or a unit in the names, as in from_ms"
        raise absences.refusal(path, f"{why}; {allowed}; {absences.AS_TRACE}")

    # -leaves % period is the time from the start of an absence to the next beginning of a cycle.
    if period and all(leaves + -leaves % period >= min(returns, end) for leaves, returns in spans):
        why = f"no node is absent when a cycle begins, which is every {period / TICKS_IN_S:.6g} s"
        allowed = "expected longer absences, a unit in the names, as in from_h, or a shorter period"
        raise absences.refusal(path, f"{why}; {allowed}")
