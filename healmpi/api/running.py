"""The steps from options to results, for `Experiment` and `Suite` as for the command line.

Functions that take `ranks` are called on all ranks together, and raise Refused for bad input.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from healmpi.config.configuration import Config
from healmpi.config.effects.notes import notes_on
from healmpi.config.sections import REALTIME
from healmpi.engine import stop_conditions
from healmpi.engine.stop_conditions import Limits
from healmpi.job import process
from healmpi.job.ranks import Ranks
from healmpi.runs import idle_tables, unused_options
from healmpi.runs.options import Options
from healmpi.settings import UsageError
from healmpi.suites.suite_file import Suite, with_local_files

if TYPE_CHECKING:
    from healmpi.runs.output_path.owner import OutputPath


def limits(time_limit: str | None, every: int, keep: bool = False, used_s: float = 0.0) -> Limits:
    """Return when to stop and to save. Raises UsageError.

    - used_s: the part of the time limit that has passed
    """
    environment = dict(os.environ)
    if type(every) is not int or every < 0:
        raise UsageError("--checkpoint-every", every, "at least 0 (0 leaves it to the run)")
    left = stop_conditions.slurm_left(environment)
    if left is not None and left <= 0:
        end = f"{stop_conditions.SLURM_END}={environment[stop_conditions.SLURM_END]}"
        process.note(f"{end} is in the past and is ignored")
    deadline = stop_conditions.deadline(time_limit, environment, used_s)
    return Limits(deadline, every, keep=keep, is_resumable=True)


def resolved(given: Config, ranks: Ranks, out: OutputPath | None, run_options: Options) -> Config:
    """Resolve and check a configuration, compare it between the ranks, and print its notes."""
    resumed = out if run_options.resume else None
    ranks.check_same({"data.local": given.data.local})
    with ranks.refuse_together():
        given = given.with_local_files(ranks.rank, ranks.of_all)
    if resumed and not run_options.force and given.data.partition == "natural":
        # Counting the owners would read the table, whose label only the stopped run may know.
        owners = ranks.of_first(resumed.nodes_of_checkpoint)
        given = given.fitted(owners) if owners and not given.run.nodes else given
    usual_nodes = ranks.of_first(
        lambda: resumed.nodes(given, ranks.size) if resumed else ranks.size
    )
    with ranks.refuse_together():
        config = given.resolve(usual_nodes)
        # A run that has begun with such options can be completed.
        if resumed is None or not resumed.folder.has_begun():
            unused_options.check_all(config)
        if resumed is None:
            idle_tables.check(config)
        if run_options.limits.keep and config.clock.kind == REALTIME:
            why = "because its ranks never pause together to save their state"
            allowed = f"not possible with clock.kind = {REALTIME!r}, {why}"
            raise UsageError("--keep-state", True, allowed)
        if ranks.job is not None and ranks.job.WORLD == "tcp" and config.clock.kind != REALTIME:
            why = "the other clocks need MPI or one process"
            raise config.clock.refusal("kind", f"expected {REALTIME!r} with --hosts; {why}")
    table = config.to_table()
    ranks.check_same(
        {f"{title}.{name}": table[title][name] for title in table for name in table[title]}
    )
    for text in notes_on([config]):
        process.note(text)
    return config


def loaded_suite(load: Callable[[], Suite], ranks: Ranks) -> Suite:
    """Load a suite, and compare it between the ranks."""
    with ranks.refuse_together():
        suite = load()
    local = [one for one in suite.experiments if one.config.data.local and ranks.size > 1]
    ranks.check_same({"experiments with data.local": [one.name for one in local]})
    resolved_together = {}
    for one in local:
        with ranks.refuse_together():
            resolved_together[one.name] = with_local_files(one, ranks.rank, ranks.of_all)
    experiments = tuple(resolved_together.get(one.name, one) for one in suite.experiments)
    suite = replace(suite, experiments=experiments)
    hashes = {
        f"experiment {experiment.name}": experiment.config.hash()
        for experiment in suite.experiments
    }
    ranks.check_same(hashes)
    return suite
