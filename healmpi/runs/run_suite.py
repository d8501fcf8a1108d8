"""Runs a suite: the experiments that are not done yet, one after another."""

from __future__ import annotations

import contextlib
import gc
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from healmpi.config.sections import REALTIME
from healmpi.engine.end_of_cycle import Progress, Watch
from healmpi.engine.guard import RunFailed
from healmpi.engine.stop_conditions import STOP_FILE, Limits, Stopped, why_stop
from healmpi.results.folder import PartsFolder
from healmpi.results.info import open_run
from healmpi.results.schema import ResultsError
from healmpi.runs import computation, run_one
from healmpi.runs.options import Options
from healmpi.runs.output_path import contents, disks
from healmpi.runs.output_path.contents import Contents
from healmpi.runs.output_path.owner import OutputPath
from healmpi.runs.preparation import prepare
from healmpi.runs.process import note
from healmpi.runs.progress import Show, SuiteBar
from healmpi.runs.ranks import Ranks, Refused
from healmpi.runs.suite_file import Experiment, Suite
from healmpi.settings import UsageError, plural

SIGN_OF_LIFE_S = 10.0
"""Interval between heartbeats from the first rank to waiting ranks, far below their timeout."""

OPEN, DONE, OTHER, RUNNING = "open", "done", "other", "running"


def state(experiment: Experiment, folder: Path, verify: bool = True) -> tuple[str, str]:
    """Return the state of an experiment, and the reason if it is OTHER.

    The state is DONE if the results are complete, OTHER if the file is unreadable or belongs to
    another run, and OPEN otherwise.

    - verify: whether to check digests
    """
    parts = PartsFolder(result_path(experiment, folder))
    return _state(experiment, contents.read_results(parts, verify))


def _state(experiment: Experiment, found: Contents) -> tuple[str, str]:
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
    """

    experiment: Experiment
    failure: str | None = None
    elsewhere: bool = False
    refused: bool = False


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

    Raises Refused if an existing file is in the way or the folder cannot be created. Also raises
    Stopped and StepTimeout.
    """
    for text in suite.notes():
        note(text)
    paths = {one.name: OutputPath(result_path(one, folder)) for one in suite.experiments}
    experiments = (
        replace(one, config=paths[one.name].continued(one.config, ranks, verify))
        for one in suite.experiments
    )
    suite = replace(suite, experiments=tuple(experiments))
    states = ranks.of_first(lambda: _states(suite, folder, paths, force, verify))
    disks.found_at(folder, ranks)
    outcomes = [Outcome(one) for one in suite.experiments]
    todo = [one for one, state in zip(outcomes, states, strict=True) if state != DONE]
    with (
        _unfrozen_afterwards(),
        SuiteBar(suite, [one.experiment for one in todo], ranks.rank == 0, show) as bar,
    ):
        runner = _Runner(ranks, folder, paths, force, limits, bar)
        for outcome in todo:
            runner.take(outcome)
        # Retry experiments that were running elsewhere: those processes may have ended early.
        for outcome in [one for one in todo if one.elsewhere]:
            runner.take(outcome)
    return outcomes


@contextlib.contextmanager
def _unfrozen_afterwards() -> Iterator[None]:
    """Context manager: undo `gc.freeze`, unless the caller had frozen objects of its own."""
    had_frozen = gc.get_freeze_count() > 0
    try:
        yield
    finally:
        if not had_frozen:
            gc.unfreeze()


def _states(
    suite: Suite, folder: Path, paths: Mapping[str, OutputPath], force: bool, verify: bool
) -> list[str]:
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
    states = [known for known, _ in found]
    done = [one for one, known in zip(suite.experiments, states, strict=True) if known == DONE]
    if len(done) < len(states):
        _note_earlier([paths[one.name].path for one in done])
    return states


def _note_earlier(done: list[Path]) -> None:
    """Say if results from before a correction are about to be averaged with new ones."""
    earlier = []
    for path in done:
        with contextlib.suppress(ResultsError), open_run(path, False) as file:
            version = file["provenance"].attrs.get("computation", computation.UNRECORDED)
            earlier += [path] if version < computation.VERSION else []
    if earlier:
        note(
            f"an earlier version of healmpi computed {plural(len(earlier), 'experiment')}, such as "
            f"{earlier[0]}; if a corrected result in CHANGELOG.md concerns them, they are not "
            "comparable with the new ones; remove their files to repeat them"
        )


def _fits(experiment: Experiment, ranks: Ranks) -> bool:
    """Whether the experiment can run on all ranks. Over TCP only real time can."""
    has_clock = ranks.job is None or ranks.job.WORLD == "mpi"
    config = experiment.config
    return config.run.nodes >= ranks.size and (has_clock or config.clock.kind == REALTIME)


Failure = tuple[str, bool]
"""Why an experiment has no results, and whether it was refused, see Outcome."""


@dataclass(frozen=True, slots=True)
class _Runner:
    """Runs experiments of a suite. See `run`."""

    ranks: Ranks
    folder: Path
    paths: Mapping[str, OutputPath]
    force: bool
    limits: Limits
    bar: SuiteBar

    def take(self, outcome: Outcome) -> None:
        """Run an experiment, unless another process is running it or has completed it.

        Raises Refused, Stopped, StepTimeout.
        """
        experiment, ranks = outcome.experiment, self.ranks
        limits = self.limits.with_files(
            self.folder / STOP_FILE, self.paths[experiment.name].stop_file
        )
        reasons = ranks.allgather(why_stop(limits))
        reason = reasons[0]
        if len(reasons) < ranks.size:
            reason = f"it needs all ranks, but these have died: {', '.join(map(str, ranks.dead))}"
        if reason:
            raise Stopped(f"before {experiment.name}: {reason}")
        taken, failure = self._taken(experiment), None
        if not taken:
            self.bar.begin(experiment)
            if _fits(experiment, ranks):
                failure = self._run(experiment, limits, ranks, self.bar.watch)
            else:
                failure = self._run_on_first(experiment, limits)
            # Free the data and models of this experiment before the next one, or hundreds of runs
            # would fill the memory. The remaining objects are excluded from later collections.
            gc.collect()
            gc.freeze()
            taken = self._taken(experiment) if failure and not ranks.dead else ""
        outcome.elsewhere = taken == RUNNING
        if failure and not taken:
            outcome.failure, outcome.refused = failure
        self.bar.end(experiment, outcome.failure)

    def _taken(self, experiment: Experiment) -> str:
        """Return RUNNING or DONE if another process has taken the experiment, else ''."""

        def look() -> str:
            out = self.paths[experiment.name]
            if out.folder.is_running():
                return RUNNING
            return DONE if out.look().is_done(experiment.config) else ""

        return self.ranks.of_first(look)

    def _run(
        self, experiment: Experiment, limits: Limits, ranks: Ranks, watch: Watch
    ) -> Failure | None:
        """Run an experiment on these ranks. Returns why it failed, or None. Raises Stopped."""
        prepared, out = None, self.paths[experiment.name]
        # Continue from the checkpoint that a stopped suite has left, or start again.
        options = Options(self.force, resume=True, renew=True, limits=limits)
        try:
            prepared = prepare(experiment.config, ranks)
            run_one.execute(prepared, ranks, out, watch, options, self.bar.skip)
        except (Refused, RunFailed) as error:
            # Damaged or foreign files of an earlier run are a failure, not wrong usage.
            return str(error), isinstance(error, Refused) and prepared is None
        return None

    def _run_on_first(self, experiment: Experiment, limits: Limits) -> Failure | None:
        """Run an experiment that does not fit all ranks on the first rank alone.

        The first rank sends the others a message every SIGN_OF_LIFE_S, so that they do not time
        out. Raises Stopped on all ranks.
        """
        ranks = self.ranks
        ended: tuple[Failure | None, str | None] | None = None  # failure, why it was stopped
        if ranks.rank != 0:
            while (ended := ranks.of_all(None)[0]) is None:
                pass
        else:
            sent = time.monotonic()

            def watch(state: Progress) -> None:
                nonlocal sent
                if time.monotonic() - sent > SIGN_OF_LIFE_S:
                    ranks.allgather(None)
                    sent = time.monotonic()
                self.bar.watch(state)

            try:
                ended = self._run(experiment, limits, Ranks(), watch), None
            except Stopped as error:
                ended = None, str(error)
            ranks.allgather(ended)
        failure, stopped = ended
        if stopped is not None:
            raise Stopped(stopped)
        return failure
