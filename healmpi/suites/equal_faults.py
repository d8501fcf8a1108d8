"""Refuses a suite whose runs have the same seconds, but would get a fault at different ones."""

import contextlib
from collections.abc import Sequence

from healmpi.faults import plan
from healmpi.faults.entries_in_seconds import counts_cycles
from healmpi.job.ranks import Ranks, Refused
from healmpi.runs.preparation import prepare
from healmpi.suites.begun import Paths, job_for
from healmpi.suites.suite_file import Experiment
from healmpi.transport.clock import TICKS_IN_S

TOLERANCE = 1.05
"""Periods count as the same up to this ratio."""


def check(experiments: Sequence[Experiment], paths: Paths, ranks: Ranks) -> None:
    """Called on all ranks together. Raises Refused, unless the suite has begun and must go on."""
    rivals = _with_faults_in_cycles(experiments)
    if rivals and not ranks.of_first(lambda: _has_begun(paths)):
        for alike in rivals:
            why = _unlike_seconds(alike, ranks)
            # In real time, each rank has measured periods of its own.
            if why := ranks.of_all(why)[0]:
                raise Refused(why)


def _has_begun(paths: Paths) -> bool:
    return any(path.folder.has_begun() for path in paths.values())


def _with_faults_in_cycles(experiments: Sequence[Experiment]) -> list[list[Experiment]]:
    """The sets of experiments with the same seconds and faults, each of its first seed."""
    found: dict[tuple[float, str], list[Experiment]] = {}
    for one in experiments:
        run, events = one.config.run, one.config.fault_events()
        if (
            run.seconds
            and not one.config.chosen.topology.spared
            and any(map(counts_cycles, events))
        ):
            alike = found.setdefault((run.seconds, repr(events)), [])
            if not alike or alike[0].config.run.seed == run.seed:
                alike.append(one)
    return [alike for alike in found.values() if len(alike) > 1]


def _unlike_seconds(experiments: Sequence[Experiment], ranks: Ranks) -> str:
    """Why their faults come at different seconds; '' if they do not."""
    periods: dict[str, float] = {}
    last_cycle = 0
    for one in experiments:
        # The data and the model decide the period. A refusal is reported when the run is due.
        with contextlib.suppress(Refused):
            prepared = prepare(one.config, job_for(one.config, ranks))
            periods[one.name] = prepared.clock.period / TICKS_IN_S
            last_cycle = max(last_cycle, prepared.last_cycle)
    events = [one for one in experiments[0].config.fault_events() if counts_cycles(one, last_cycle)]
    if not (periods and events) or max(periods.values()) <= TOLERANCE * min(periods.values()):
        return ""
    fast, *_, slow = sorted(periods, key=periods.__getitem__)
    return (
        f"the fault {plan.wording(events[0])!r} is given in cycles, but a cycle takes "
        f"{periods[fast]:.3g} s in {fast} and {periods[slow]:.3g} s in {slow}, and both have the "
        "same run.seconds. Give it in seconds: leave the cycles of the short options out, or say "
        "with faults.cycle_s how many seconds they stand for; in faults.plan use at_s, until_s, "
        "every_s and restart_after_s"
    )
