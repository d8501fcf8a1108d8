"""Runs the trials of a suite's tuning and stores the best values, before the suite's experiments.

A trial that diverges loses. One that fails for any other reason might have won, so its combination
gets no choice, and the next call repeats the trial.
"""

import math
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import fields, replace
from functools import partial
from pathlib import Path

import numpy as np

from healmpi.config.configuration import Config
from healmpi.config.sections import LOCKSTEP, OWN_IF_ANY, SECTIONS
from healmpi.engine.goal import hardest_goal
from healmpi.engine.stop_conditions import STOP_FILE, Limits
from healmpi.files.atomic import replacing
from healmpi.job.process import FAULT, VALID, note, say
from healmpi.job.ranks import Ranks, refresh
from healmpi.results import info, overview
from healmpi.results.folder import alone_in
from healmpi.results.schema import ResultsError
from healmpi.results.scores import StoredScore
from healmpi.results.upgrade import Upgraded
from healmpi.runs.output_path.owner import OutputPath
from healmpi.runs.progress import Show
from healmpi.settings import UsageError, toml_value
from healmpi.suites import begun, run_suite, tuning_file, tuning_scores
from healmpi.suites.run_suite import Outcome, result_path
from healmpi.suites.suite_file import Experiment, Suite, Trials
from healmpi.suites.tuned import Tuned, code_of
from healmpi.suites.tuning_file import Choice
from healmpi.suites.tuning_scores import FOLDER, Candidate, Scores

Standing = tuple[float, float]
"""How well a trial did, smaller is better: its time to the goal, then its final score."""

FAILED: Standing = (math.inf, math.inf)
"""The standing of a trial that has diverged, or has no score."""

HOPELESS = "no trial of its tuning ended valid and with a score"


class _Search:
    """The search for the choice of one combination.

    What it tries follows from the standings alone, so every process that runs or resumes it asks
    for the same trials.
    """

    def __init__(self, trials: Trials, key: str):
        self._trials = trials
        self._key = key
        self._tried: list[Choice] = []
        self._standings: list[Standing] = []
        self.best = tuning_file.start_of(trials.steps[key])
        self.config = trials.experiment(key, self.best).config
        self._gives_up = self.config.run.until_goal
        self._compared: dict[int, list[Choice]] = {}  # by the index of their step
        self._winners: dict[int, Choice] = {}

    @property
    def is_hopeless(self) -> bool:
        """Whether it has made trials, and all have failed."""
        return set(self._standings) == {FAILED}

    def advance(self, step: int) -> list[Choice]:
        """Move to the best known choice. Returns what the step tries next; nothing at its end."""
        steps = self._trials.steps[self._key]
        while step < len(steps):
            candidates = steps[step].candidates(self.best)
            if untried := [choice for choice in candidates if choice not in self._tried]:
                # Each trial may shorten the next.
                return untried[:1] if self._gives_up else untried
            compared = self._compared.setdefault(step, [])
            compared += [choice for choice in candidates if choice not in compared]
            winner = min(candidates, key=lambda choice: self._standings[self._tried.index(choice)])
            self._winners[step] = winner
            if winner == self.best:
                break
            self.best = winner
        return []

    def trial(self, choice: Choice) -> Experiment:
        """The trial of a choice. Raises UsageError."""
        best_time, _ = min(self._standings, default=FAILED)
        return self._trials.experiment(self._key, choice, best_time if self._gives_up else math.inf)

    def record(self, choice: Choice, standing: Standing) -> None:
        """Note how a trial has ended."""
        self._tried.append(choice)
        self._standings.append(standing)

    def scores(self, tuned: Tuned) -> Scores:
        """How the search has gone, once it has ended."""
        at_edge = [
            name
            for name, value in self.best.items()
            if value in tuning_file.ends_of(name, tuned.steps) and not _is_limit(name, value)
        ]
        return Scores(
            name=tuned.name,
            chosen=self.best,
            seed=self.config.run.seed,
            score=tuned.score(self.config),
            unit="cycles" if self.config.clock.kind == LOCKSTEP else "s",
            candidates=[
                self._candidate(step, choice)
                for step, compared in self._compared.items()
                for choice in compared
            ],
            at_edge=at_edge,
            setup=tuned.setup,
            code=code_of(self.config),
        )

    def _candidate(self, index: int, choice: Choice) -> Candidate:
        step = self._trials.steps[self._key][index]
        time, worsening = self._standings[self._tried.index(choice)]
        score = StoredScore(*self.config.chosen.task.scores[0]).worsening(0.0, worsening)
        return Candidate(
            step=step.number,
            values={name: choice[name] for name in step.options},
            score=float(score) if math.isfinite(score) else None,
            time=float(time) if math.isfinite(time) else None,
            has_won=choice == self._winners[index],
        )


def run(
    suite: Suite,
    load: Callable[[], Suite],
    ranks: Ranks,
    out: Path,
    force: bool,
    limits: Limits,
    verify: bool = True,
    show: Show = Show.ALL,
) -> list[Outcome]:
    """Tune what has no choice yet, and then run the experiments. See `run_suite.run`.

    - load: loads the suite again on all ranks, with the choices that the folder has by then
    - force: also tune again if a choice is stale
    """
    failures: dict[str, Outcome] = {}
    if due := _due(suite, ranks, force):
        _note_unsettled(suite.experiments)
        failures = _tune(suite, due, ranks, out, force, limits, verify, show)
        suite = load()
        due = _due(suite, ranks, force)
    ready = tuple(one for one in suite.experiments if one.name not in due)
    if ranks.leads:
        _show_scores(ready, show)
    outcomes = {}
    if ready:
        ran = run_suite.run(
            replace(suite, experiments=ready), ranks, out, force, limits, verify, show
        )
        outcomes = {outcome.experiment.name: outcome for outcome in ran}
    return [outcomes.get(one.name) or _left_out(one, failures) for one in suite.experiments]


def tune(
    load: Callable[[], Suite], ranks: Ranks, out: Path, force: bool, limits: Limits, verify: bool
) -> int | None:
    """Only tune, also what has a choice. Returns the exit code on the rank that prints.

    See `run` for the arguments, and for what is raised.
    """
    suite = load()
    names = [experiment.name for experiment in suite.experiments]
    failures = _tune(suite, names, ranks, out, force, limits, verify, Show.ALL)
    experiments = load().experiments
    if not ranks.leads:
        return None
    _show_scores(experiments, Show.ALL)
    for key, trial in failures.items():
        print(f"FAILED {key}: {trial.failure}")
    print(f"choices: {out / tuning_file.FILE}")
    print("the same command without --tune uses them", flush=True)
    return FAULT if failures else VALID


def _due(suite: Suite, ranks: Ranks, force: bool) -> list[str]:
    """The names of the experiments that wait for their tuning, as the first rank sees it."""
    return ranks.of_first(
        lambda: [one.name for one in suite.experiments if one.needs_tuning(force)]
    )


def _note_unsettled(experiments: Sequence[Experiment]) -> None:
    """Say why combinations that have a choice are tuned again."""
    tuned = [experiment.tuned for experiment in experiments if experiment.tuned]
    if names := dict.fromkeys(one.name for one in tuned if one.lacks_trial):
        note(f"{', '.join(names)}: a trial had failed when the values were chosen; it is repeated")


def _left_out(experiment: Experiment, failures: Mapping[str, Outcome]) -> Outcome:
    """The outcome of an experiment whose tuning has failed, or goes on in another process."""
    assert experiment.tuned is not None
    trial = failures.get(experiment.tuned.key)
    if trial is None:
        return Outcome(experiment, elsewhere=True)
    return Outcome(experiment, trial.failure, refused=trial.refused)


def _hopeless(trial: Outcome) -> Outcome:
    """The failure of a combination whose trials have all diverged. trial: the last one."""
    return replace(trial, failure=f"{HOPELESS}: {trial.failure}" if trial.failure else HOPELESS)


def _unsettled(trial: Outcome, choice: Choice, reason: str) -> Outcome:
    """The failure of a combination with a trial that must be repeated."""
    values = ", ".join(f"{name} = {toml_value(value)}" for name, value in choice.items())
    failure = (
        f"nothing is chosen, since the trial with {values} has failed ({reason}). The same command "
        "repeats it; if these values cannot work, remove them from `tuning`"
    )
    return replace(trial, failure=failure)


def _tune(
    suite: Suite,
    names: Sequence[str],
    ranks: Ranks,
    out: Path,
    force: bool,
    limits: Limits,
    verify: bool,
    show: Show,
) -> dict[str, Outcome]:
    """Run all steps for the experiments with these names, and store the choices and scores.

    A combination with a trial that runs elsewhere is left to the process that ends its last trial.
    Returns a trial of each combination that has failed, with the reason for that.
    """
    assert suite.trials is not None
    with ranks.refuse_together():
        trials = suite.trials(names)
    if trials.score == OWN_IF_ANY and ranks.of_first(partial(begun.has_common_score, out / FOLDER)):
        trials.score = ""
    with ranks.refuse_together():
        searches = {key: _Search(trials, key) for key in trials.steps}
    ranks.check_same({f"trial {key}": search.config.hash() for key, search in searches.items()})
    if any(_may_see_test_samples(search.config) for search in searches.values()):
        note(
            "each seed chooses other test samples, so the trials see some of the experiments'; "
            "data.split_seed = 0 in `base` prevents that"
        )
    folder = out / FOLDER
    limits = limits.with_files(out / STOP_FILE)
    last_trials: dict[str, Outcome] = {}
    failures: dict[str, Outcome] = {}
    count = max(map(len, trials.steps.values()))
    for step in range(count):
        while due := [(key, choice) for key in searches for choice in searches[key].advance(step)]:
            with ranks.refuse_together():
                experiments = tuple(searches[key].trial(choice) for key, choice in due)
            batch = Suite(f"Tuning, step {step + 1} of {count}", experiments, spread=suite.spread)
            ranks.of_first(partial(_set_aside_invalid, experiments, folder))
            outcomes = run_suite.run(batch, ranks, folder, force, limits, verify, show)
            standings = ranks.of_first(
                partial(_standings, outcomes, folder, verify, trials.rank_by)
            )
            for (key, choice), outcome, standing in zip(due, outcomes, standings, strict=True):
                last_trials[key] = outcome
                if isinstance(standing, str):
                    failures.setdefault(key, _unsettled(outcome, choice, standing))
                if standing is None or isinstance(standing, str):
                    searches.pop(key, None)
                elif key in searches:
                    searches[key].record(choice, standing)
        for key in [key for key, search in searches.items() if search.is_hopeless]:
            failures[key] = _hopeless(last_trials[key])
            del searches[key]
    tuned = {one.tuned.key: one.tuned for one in suite.experiments if one.tuned}
    scores = {
        key: search.scores(tuned[key]) for key, search in searches.items() if trials.steps[key]
    }
    ranks.of_first(partial(_store, scores, out))
    refresh(out)
    refresh(folder)
    if ranks.leads and (left := len(trials.steps) - len(searches) - len(failures)):
        say(f"other processes are still tuning {left} of {len(trials.steps)}")
    return failures


def _may_see_test_samples(trial: Config) -> bool:
    """Whether the seed of a run decides which samples are for testing."""
    return trial.data.split_seed < 0 and "data.test_fraction" not in trial.unused


def _set_aside_invalid(trials: Sequence[Experiment], folder: Path) -> None:
    """Move away complete trials that must be repeated, as after a busy machine. Raises UsageError."""
    paths = (OutputPath(result_path(trial, folder)) for trial in trials)
    begun.move_aside(filter(_must_be_repeated, paths), folder)


def _must_be_repeated(trial: OutputPath) -> bool:
    try:
        reasons, _ = info.conclusion(trial.path, verify=False)
    except ResultsError:
        return False  # the suite itself deals with missing and damaged files
    if not tuning_scores.is_accident(reasons):
        return False
    found = trial.look(verify=False)
    return not found.running and found.results is not None and found.results.complete


def _standings(
    outcomes: list[Outcome], folder: Path, verify: bool, rank_by: str
) -> list[Standing | str | None]:
    """For each trial its standing, or why it must be repeated, or None if it runs elsewhere."""
    standings: list[Standing | str | None] = []
    for outcome in outcomes:
        if outcome.has_diverged:
            standings.append(FAILED)
            continue
        if outcome.elsewhere or outcome.failure is not None:
            # Another process may have repeated or completed it since.
            found = OutputPath(result_path(outcome.experiment, folder)).look(verify=False)
            if not found.is_done(outcome.experiment.config):
                standings.append(None if found.running else outcome.failure)
                continue
        standings.append(_standing(outcome, folder, verify, rank_by))
    return standings


def _standing(outcome: Outcome, folder: Path, verify: bool, rank_by: str) -> Standing | str:
    """The standing of a trial that has results, or why it must be repeated.

    Raises UsageError if the results cannot be read, since the trial might have been the best.
    """
    path = result_path(outcome.experiment, folder)
    try:
        run = overview.read(path, outcome.is_checked, verify)
    except ResultsError as error:
        raise UsageError("-o", str(folder), f"{error}; --force replaces it") from None
    if tuning_scores.is_accident(run.reasons):
        return f"INVALID: {'; '.join(run.reasons)}"
    if run.reasons or math.isnan(run.final_score):
        return FAILED
    config = outcome.experiment.config
    reached = run.reaching(hardest_goal(config)) if config.task.goals else {}
    if not reached:
        time = math.inf
    elif config.clock.kind == LOCKSTEP:
        time = reached["cycle"]
    elif rank_by == tuning_file.READY:
        time = seconds_until_ready(path, int(reached["cycle"]))
    else:
        time = reached["seconds"]
    return time, run.score.worsening(0.0, run.final_score)


def seconds_until_ready(path: Path, cycle: int) -> float:
    """The moment in a cycle at which the last of the evaluated nodes had its averaged model."""
    with info.open_run(path, False) as file:
        cycles = Upgraded(file)["cycles"]
        row = cycle - int(cycles["cycle"][0])
        begin_s = cycles["time_s"][row - 1] if row else 0.0
        end_s = cycles["time_s"][row]
        is_evaluated = (cycles["alive"][row] != 0) & ~np.isnan(cycles["averaged_loss"][row])
        ready_s = cycles["averaged_s"][row][is_evaluated].max(initial=-np.inf)
    return float(np.clip(ready_s, begin_s, end_s) if np.isfinite(ready_s) else end_s)


def _store(scores: Mapping[str, Scores], out: Path) -> None:
    """Add choices and their scores to those in the folder. Raises UsageError."""
    draft = out / f".{tuning_file.FILE}.{os.getpid()}"
    try:
        out.mkdir(parents=True, exist_ok=True)
        with alone_in(out, out):  # other processes add their choices too
            tuning_scores.store(scores, out)
            choices = tuning_file.stored(out) | {key: one.chosen for key, one in scores.items()}
            with replacing(out / tuning_file.FILE, draft):
                draft.write_text(tuning_file.as_toml(choices), encoding="utf-8")
    except OSError as error:
        raise UsageError("-o", str(out), f"it cannot be written ({error.strerror})") from None


def _show_scores(experiments: Sequence[Experiment], show: Show) -> None:
    """Print the scores behind the values of these experiments, and what limits their meaning."""
    tuned = [(one.tuned, one.config) for one in experiments if one.tuned and one.tuned.chosen]
    scores = {one.key: one.scores for one, _ in tuned if one.scores}
    if scores and show is not Show.NOTHING:
        print(tuning_scores.tables([*scores.values()]), flush=True)
    edges = [(one, option) for one in scores.values() for option in one.at_edge]
    for one, option in edges:
        note(f"{one.name}: {option} = {one.chosen[option]} is at the end of its list")
    if stale := dict.fromkeys(one.name for one, config in tuned if one.is_stale(config)):
        names = ", ".join(stale)
        note(f"other lists, options or code were used to tune {names}; --force tunes again")
    elif edges:
        note("a better value may lie beyond the end: extend the list, and run again with --force")
    if shared := {config.run.seed for one, config in tuned if config.run.seed == one.seed}:
        note(f"the trials had the seed {min(shared)} too, which flatters experiments with it")


def _is_limit(name: str, value: float) -> bool:
    """Whether this is the lowest or highest value that a 'section.option' allows."""
    title, _, option = name.partition(".")
    declared = fields(SECTIONS[title]) if title in SECTIONS else ()
    return any(
        value in (field.metadata.get("low"), field.metadata.get("high"))
        for field in declared
        if field.name == option
    )
