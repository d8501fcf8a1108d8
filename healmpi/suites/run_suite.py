"""Runs a suite: the experiments that are not done yet.

Several ranks first take whole runs, each as soon as it is free (free_ranks.py). That needs no
messages, and keeps the fast paths of a single process. Then they spread each remaining run over
all ranks. `_is_spread` decides which way a run goes; its results have the same bits in both.
"""

import contextlib
import gc
import secrets
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import Any

from healmpi.config.sections import REALTIME
from healmpi.engine.end_of_cycle import Progress
from healmpi.engine.guard import Diverged, RunFailed
from healmpi.engine.stop_conditions import STOP_FILE, Limits, Stopped, first_reason, why_stop
from healmpi.job import process
from healmpi.job.process import note
from healmpi.job.ranks import Ranks, Refused, refresh
from healmpi.machine import signals
from healmpi.results import class_claim
from healmpi.runs import idle_tables, run_one
from healmpi.runs.memory_need import NeedsMoreRanks
from healmpi.runs.options import Options
from healmpi.runs.output_path import contents, disks
from healmpi.runs.output_path.contents import Contents
from healmpi.runs.output_path.owner import OutputPath
from healmpi.runs.preparation import Prepared, prepare
from healmpi.runs.progress import Show
from healmpi.settings import UsageError
from healmpi.suites import begun, classes, equal_faults
from healmpi.suites.begun import can_spread
from healmpi.suites.free_ranks import Claims, Report, Reports, remove_claims
from healmpi.suites.progress import BEGUN, CYCLES, ENDED, SAID, SuiteBar
from healmpi.suites.suite_file import ALWAYS, AUTO, NEVER, Experiment, Suite
from healmpi.transport.interface import LONGEST_WAIT_S

OPEN, DONE, OTHER, RUNNING = "open", "done", "other", "running"


def states(suite: Suite, folder: Path, verify: bool = True) -> list[str]:
    """The state of each experiment. Nothing is changed. Raises Refused.

    It is DONE if the results are complete, OTHER if the file is unreadable or belongs to another
    run, and OPEN otherwise, also if it must be repeated.

    - verify: whether to check digests
    """
    paths = _paths(suite, folder)
    experiments = begun.continued(suite, paths, Ranks(), verify).experiments
    found = {one.name: _state(one, paths[one.name].look(verify))[0] for one in experiments}
    done = [one for one in experiments if found[one.name] == DONE]
    return [*(found | dict.fromkeys(begun.outdated(done, paths, Ranks()), OPEN)).values()]


def _paths(suite: Suite, folder: Path) -> dict[str, OutputPath]:
    return {one.name: OutputPath(result_path(one, folder)) for one in suite.experiments}


def _state(experiment: Experiment, found: Contents) -> tuple[str, str]:
    """The state of an experiment, and the reason if it is OTHER."""
    if found.results is None:
        return (OTHER if found.unreadable else OPEN), found.unreadable
    if why := found.difference(experiment.config):
        return OTHER, f"{result_path(experiment, Path()).name} belongs to another run: {why}"
    # A file that was merged from an unfinished run does not count as done.
    return (DONE if found.results.complete else OPEN), ""


def result_path(experiment: Experiment, folder: Path) -> Path:
    """Return the results file of an experiment."""
    return folder / f"{experiment.name}.h5"


@dataclass(slots=True)
class Outcome:
    """The result of an experiment.

    - failure: why there is no results file
    - elsewhere: another process is running the experiment
    - refused: it was not started, because its configuration or data cannot be used
    - is_checked: this job has written its file, or has checked it
    - is_too_large: it was not started, because it does not fit into one rank's share of the memory
    - has_diverged: it has failed after a model had diverged
    """

    experiment: Experiment
    failure: str | None = None
    elsewhere: bool = False
    refused: bool = False
    is_checked: bool = False
    is_too_large: bool = False
    has_diverged: bool = False

    def facts(self) -> dict[str, Any]:
        """All but the experiment, as plain data for other ranks."""
        return {one.name: getattr(self, one.name) for one in fields(self)[1:]}


def run(
    suite: Suite,
    ranks: Ranks,
    folder: Path,
    force: bool,
    limits: Limits,
    verify: bool = True,
    show: Show = Show.ALL,
) -> list[Outcome]:
    """Run the experiments that are not done.

    Returns an outcome for each experiment, on all ranks.

    - force: replace files of other configurations
    - limits: when to stop and when to save
    - verify: whether to check the digests of existing files
    - show: what the first rank prints

    Raises Refused if an existing file is in the way or the folder cannot be created, or if a class
    lacks its data. Also raises Stopped and StepTimeout.
    """
    assert not any(one.needs_tuning() for one in suite.experiments), "see run_tuning.run"
    with ranks.refuse_together():
        _check_nodes(suite, ranks.size)
    for text in suite.notes():
        note(text)
    paths = _paths(suite, folder)
    equal_faults.check(suite.experiments, paths, ranks)
    suite = begun.continued(suite, paths, ranks, verify)
    ranks.of_first(lambda: idle_tables.check_all(one.config for one in suite.experiments))
    found = ranks.of_first(lambda: _checked_states(suite, folder, paths, force, verify))
    disks.found_at(folder, ranks)
    own = [one for one in suite.experiments if found[one.name] != OTHER]
    if outdated := begun.outdated(own, paths, ranks):
        ranks.of_first(lambda: begun.set_aside(outdated, paths, folder))
    done = {name for name, state in found.items() if state == DONE and name not in outdated}
    if suite.shipped_name in classes.REVISIONS:
        kept = [paths[one.name] for one in own if one.name not in outdated]
        was_class = ranks.of_first(lambda: not any(map(_has_broken_class, kept)))
        suite = classes.judged_suite(suite, done, was_class, ranks)
    todo = [one for one in suite.experiments if one.name not in done]
    outcomes = {one.name: Outcome(one, is_checked=True) for one in suite.experiments}
    with _unfrozen_afterwards(), SuiteBar(suite, todo, ranks, show) as bar:
        runner = _Runner(ranks, folder, paths, force, limits, lambda report, _: bar.show(report))
        outcomes |= _take_all(runner, todo, suite.spread)
        # Retry experiments that were running elsewhere: those processes may have ended early.
        elsewhere = [one for one in todo if outcomes[one.name].elsewhere]
        outcomes |= _take_all(runner, elsewhere, suite.spread)
    refresh(folder)
    if ranks.leads:
        remove_claims(folder, [name for name, one in outcomes.items() if one.is_checked])
    return [*outcomes.values()]


def _has_broken_class(out: OutputPath) -> bool:
    """Whether there is a finished or saved run that was no class, or has broken the rules."""
    found = out.look(verify=False)
    is_finished = found.results is not None and found.results.complete
    if found.running or not (is_finished or found.index):
        return False
    claim = class_claim.stored_in(contents.provenance(found, out.folder))
    return claim is None or bool(claim.breaches)


@contextlib.contextmanager
def _unfrozen_afterwards() -> Iterator[None]:
    """Context manager: undo `gc.freeze`, unless the caller had frozen objects of its own."""
    had_frozen = gc.get_freeze_count() > 0
    try:
        yield
    finally:
        if not had_frozen:
            gc.unfreeze()


def _checked_states(
    suite: Suite, folder: Path, paths: Mapping[str, OutputPath], force: bool, verify: bool
) -> dict[str, str]:
    """On rank 0, create the folder and return the state of each experiment. Raises UsageError."""
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        allowed = f"expected a folder that exists or can be created ({error.strerror})"
        raise UsageError("-o", str(folder), allowed) from None
    found = [_state(one, paths[one.name].look(verify)) for one in suite.experiments]
    for one, (known, _) in zip(suite.experiments, found, strict=True):
        if known == DONE:
            paths[one.name].remove_merged_parts(one.config, verify)
    others = [why for known, why in found if known == OTHER]
    if others and not force:
        more = f"; and {len(others) - 3} more" if len(others) > 3 else ""
        raise UsageError("-o", str(folder), f"{'; '.join(others[:3])}{more}; --force replaces it")
    return {one.name: known for one, (known, _) in zip(suite.experiments, found, strict=True)}


# Which ranks run an experiment.


def _take_all(runner: _Runner, todo: Sequence[Experiment], spread: str) -> dict[str, Outcome]:
    """Run experiments, each on one rank or on all. Returns their outcomes by name."""
    ranks = runner.ranks
    whole = [one for one in todo if not _is_spread(one, ranks, spread, len(todo))]
    outcomes = _on_free_ranks(runner, whole, ranks.size)
    too_large = [one for one in whole if outcomes[one.name].is_too_large]
    alone = [one for one in too_large if spread == NEVER or not can_spread(one.config, ranks)]
    outcomes |= _on_free_ranks(runner, alone, 1)
    for one in todo:
        if one.name not in outcomes or outcomes[one.name].is_too_large:
            outcomes[one.name] = runner.take(one)
    return outcomes


def _is_spread(experiment: Experiment, ranks: Ranks, spread: str, count: int) -> bool:
    """Whether all ranks run an experiment together. count: the number of experiments to run."""
    if ranks.size == 1 or experiment.config.data.local:
        return True
    if spread == NEVER or not can_spread(experiment.config, ranks):
        return False
    # Ranks that share a run may gain as little as the square root of their number.
    return _measures_ranks(experiment, spread) or count**2 < ranks.size


def _measures_ranks(experiment: Experiment, spread: str) -> bool:
    """Whether the experiment would measure something else on one rank, or the user says so."""
    results, clock = experiment.config.results, experiment.config.clock
    measures = results.headline or results.wire_checks or clock.kind == REALTIME
    return spread == ALWAYS or (spread == AUTO and measures)


def _check_nodes(suite: Suite, ranks: int) -> None:
    """Raise UsageError if an experiment that must be spread has too few nodes, and could have more."""
    for one in suite.experiments:
        config = one.config
        is_exempt = config.fixed_nodes or config.data.local
        if config.run.nodes < ranks and _measures_ranks(one, suite.spread) and not is_exempt:
            allowed = f"at least one node per rank is needed, and this job has {ranks} ranks"
            allowed += "; with --spread never, each rank takes whole experiments"
            raise UsageError(f"{one.name}: run.nodes", config.run.nodes, allowed)


def _on_free_ranks(runner: _Runner, todo: Sequence[Experiment], takers: int) -> dict[str, Outcome]:
    """Let each of the first `takers` ranks run whole experiments, until none is left.

    Returns their outcomes by name, on all ranks. Raises Refused and Stopped on all ranks.
    """
    ranks = runner.ranks
    if not todo:
        return {}
    if reason := _why_incomplete(ranks):
        raise Stopped(f"before {todo[0].name}: {reason}")
    assert ranks.job is not None
    if runner.limits.is_resumable:
        signals.defer()  # a rank that ended between two runs would take the others with it
    claims = Claims(runner.folder, ranks.broadcast(secrets.token_hex(8)))
    # In a step of a whole run, one rank does the work of all.
    step_s = ranks.size * max(one.config.limits.step_timeout_s for one in todo)
    reports = Reports(
        ranks.job.channel(),
        lambda report: runner.report(report, False),
        max(LONGEST_WAIT_S, step_s),
    )
    on_machine, _ = ranks.job.ranks_and_cores()
    alone = replace(
        runner,
        ranks=Ranks(place_on_machine=ranks.local_rank()),
        limits=runner.limits.with_files(claims.stop_file),
        report=reports.send,
        sharers=min(on_machine, len(todo)) if takers > 1 else 0,
    )
    ended, stopped, refused = {}, None, None
    try:
        for index in claims.take([one.name for one in todo], ranks.rank, takers):
            ended[index] = alone.take(todo[index]).facts()
    except Stopped as error:
        stopped = str(error) if claims.stop() else None
    except Refused as error:
        refused = str(error)
        claims.stop()

    def stop_others_after_signal() -> None:
        nonlocal stopped
        if signals.received() and not claims.stop_file.exists() and claims.stop():
            stopped = f"early: {why_stop(runner.limits)}"

    reports.wait_for_all(stop_others_after_signal)
    of_ranks = ranks.allgather((ended, stopped))
    if ranks.leads:
        claims.remove()
    if refusal := ranks.lowest(refused):
        raise Refused(refusal)
    if reason := _why_incomplete(ranks):
        raise Stopped(f"early: {reason}")
    if reason := first_reason(text for _, text in of_ranks):
        raise Stopped(reason)
    return {
        todo[index].name: Outcome(todo[index], **facts)
        for of_rank, _ in of_ranks
        for index, facts in of_rank.items()
    }


# One experiment.


@dataclass(frozen=True, slots=True)
class _Runner:
    """Runs experiments. For the first arguments see `run`.

    - report: gets the reports for progress.SuiteBar, and whether the next one replaces each
    - sharers: how many such runners share the memory of this machine; 0: no other could help
    """

    ranks: Ranks
    folder: Path
    paths: Mapping[str, OutputPath]
    force: bool
    limits: Limits
    report: Callable[[Report, bool], None]
    sharers: int = 0

    def take(self, experiment: Experiment) -> Outcome:
        """Run an experiment, unless another process is running it or has completed it.

        Raises Refused, Stopped, StepTimeout.
        """
        name, ranks = experiment.name, self.ranks
        limits = self.limits.with_files(self.folder / STOP_FILE, self.paths[name].stop_file)
        reasons = ranks.allgather(why_stop(limits))
        if reason := _why_incomplete(ranks) or first_reason(reasons):
            raise Stopped(f"before {name}: {reason}")
        outcome, taken = Outcome(experiment), self._taken(experiment)
        if not taken:
            self.report((BEGUN, name), False)
            with self._reporting_messages(name):
                outcome = self._run(experiment, limits)
            # Free the data and models of this experiment before the next one, or hundreds of runs
            # would fill the memory. The remaining objects are excluded from later collections.
            gc.collect()
            gc.freeze()
            taken = self._taken(experiment) if outcome.failure and not ranks.dead else ""
        if taken:
            outcome = Outcome(experiment, elsewhere=taken == RUNNING, is_checked=taken == DONE)
        if not outcome.is_too_large:
            self.report((ENDED, name, outcome.failure), False)
        return outcome

    def _reporting_messages(self, name: str) -> contextlib.AbstractContextManager[None]:
        """Context manager: what the first rank of a run says becomes a report."""
        if not self.ranks.leads:
            return contextlib.nullcontext()
        return process.said_to(lambda lines: self.report((SAID, name, lines), False))

    def _taken(self, experiment: Experiment) -> str:
        """Return RUNNING or DONE if another process has taken the experiment, else ''."""

        def look() -> str:
            out = self.paths[experiment.name]
            if out.folder.is_running():
                return RUNNING
            return DONE if out.look().is_done(experiment.config) else ""

        return self.ranks.of_first(look)

    def _run(self, experiment: Experiment, limits: Limits) -> Outcome:
        """Raises Stopped."""
        name, warmup = experiment.name, experiment.config.run.warmup_cycles
        # Continue from the checkpoint that a stopped suite has left, or start again.
        options = Options(self.force, resume=True, renew=True, limits=limits)

        def started(done: int) -> None:
            self.report((CYCLES, name, done, float("nan")), False)

        def watch(state: Progress) -> None:
            self.report((CYCLES, name, warmup + state.cycle, state.score), True)

        prepared = None
        try:
            prepared = self._prepared(experiment, limits)
            run_one.execute(prepared, self.ranks, self.paths[name], watch, options, started)
        except NeedsMoreRanks:
            return Outcome(experiment, is_too_large=True)
        except Diverged as error:
            return Outcome(experiment, str(error), has_diverged=True)
        except (Refused, RunFailed) as error:
            # Damaged or foreign files of an earlier run are a failure, not wrong usage.
            is_refused = isinstance(error, Refused) and prepared is None
            return Outcome(experiment, str(error), refused=is_refused)
        return Outcome(experiment, is_checked=True)

    def _prepared(self, experiment: Experiment, limits: Limits) -> Prepared:
        """Prepare an experiment. Raises Refused, also if its period makes a table idle."""
        prepared = prepare(experiment.config, self.ranks, self.sharers, limits.keep)
        with self.ranks.refuse_together():
            if not self.paths[experiment.name].folder.has_begun():
                idle_tables.check(prepared.config, prepared.clock.period)
        return replace(prepared, suite=experiment.about)


def _why_incomplete(ranks: Ranks) -> str:
    """Why a suite cannot go on with these ranks; '' if it can."""
    dead = ", ".join(map(str, ranks.dead))
    return dead and f"it needs all ranks, but these have died: {dead}"
