"""Runs the trials of a suite's tuning, and stores the best values (`healmpi suite --tune`)."""

from __future__ import annotations

import math
import os
from collections.abc import Mapping
from dataclasses import fields
from functools import partial
from pathlib import Path

import numpy as np

from healmpi.config.sections import LOCKSTEP, SECTIONS
from healmpi.engine.goal import hardest_goal
from healmpi.engine.stop_conditions import STOP_FILE, Limits
from healmpi.files.atomic import replacing
from healmpi.job.process import FAULT, VALID, note, say
from healmpi.job.ranks import Ranks
from healmpi.results import info, overview
from healmpi.results.folder import alone_in
from healmpi.results.schema import ResultsError
from healmpi.results.upgrade import Upgraded
from healmpi.settings import UsageError, toml_value, wrapped
from healmpi.suites import run_suite, tuning_file
from healmpi.suites.run_suite import Outcome, result_path
from healmpi.suites.suite_file import AUTO, Experiment, Suite, Trials
from healmpi.suites.tuning_file import Choice

FOLDER = "tuning"
"""The subfolder for the results of the trials."""

Standing = tuple[float, float]
"""How well a trial did, smaller is better: its time to the goal, then its final score."""

FAILED: Standing = (math.inf, math.inf)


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
        self._gives_up = trials.experiment(key, self.best).config.run.until_goal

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
            winner = min(candidates, key=lambda choice: self._standings[self._tried.index(choice)])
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


def tune(
    trials: Trials,
    ranks: Ranks,
    out: Path,
    force: bool,
    limits: Limits,
    verify: bool,
    spread: str = AUTO,
) -> int | None:
    """Run all steps, and write the choices to `tuning.FILE`. The arguments are those of a suite.

    A combination with a trial that runs elsewhere is left to the process that ends its last trial.
    Returns the exit code on the rank that prints. Raises what `run_suite.run` raises.
    """
    folder, hopeless = out / FOLDER, list[str]()
    searches = {key: _Search(trials, key) for key in trials.steps}
    count = max(map(len, trials.steps.values()))
    limits = limits.with_files(out / STOP_FILE)
    for step in range(count):
        while due := [(key, choice) for key in searches for choice in searches[key].advance(step)]:
            with ranks.refuse_together():
                experiments = tuple(searches[key].trial(choice) for key, choice in due)
            suite = Suite(f"Tuning, step {step + 1} of {count}", experiments, spread=spread)
            outcomes = run_suite.run(suite, ranks, folder, force, limits, verify)
            standings = ranks.of_first(
                partial(_standings, outcomes, folder, verify, trials.rank_by)
            )
            for (key, choice), standing in zip(due, standings, strict=True):
                if standing is None:
                    searches.pop(key, None)
                elif key in searches:
                    searches[key].record(choice, standing)
        hopeless += [key for key, search in searches.items() if search.is_hopeless]
        searches = {key: search for key, search in searches.items() if not search.is_hopeless}
    best = {key: search.best for key, search in searches.items()}
    ranks.of_first(partial(_store, best, out))
    return _conclude(trials, best, hopeless, out) if ranks.leads else None


def _standings(
    outcomes: list[Outcome], folder: Path, verify: bool, rank_by: str
) -> list[Standing | None]:
    """The standing of each trial; None for one that another process is still running."""
    return [
        None
        if one.elsewhere and not result_path(one.experiment, folder).exists()
        else _standing(one, folder, verify, rank_by)
        for one in outcomes
    ]


def _standing(outcome: Outcome, folder: Path, verify: bool, rank_by: str) -> Standing:
    """Raises UsageError if the results cannot be read, since the trial might have been the best."""
    if outcome.failure is not None:
        return FAILED
    path = result_path(outcome.experiment, folder)
    try:
        run = overview.read(path, outcome.is_checked, verify)
    except ResultsError as error:
        raise UsageError("-o", str(folder), f"{error}; --force replaces it") from None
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


def _store(best: Mapping[str, Choice], out: Path) -> None:
    """Add choices to those in the folder. Raises UsageError."""
    draft = out / f".{tuning_file.FILE}.{os.getpid()}"
    try:
        with alone_in(out, out):  # other processes add their choices too
            choices = tuning_file.stored(out) | dict(best)
            with replacing(out / tuning_file.FILE, draft):
                draft.write_text(tuning_file.as_toml(choices), encoding="utf-8")
    except OSError as error:
        raise UsageError("-o", str(out), f"it cannot be written ({error.strerror})") from None


def _conclude(trials: Trials, best: Mapping[str, Choice], hopeless: list[str], out: Path) -> int:
    """Print the choices, and return the exit code."""
    for key, choice in best.items():
        values = ", ".join(f"{name}={toml_value(value)}" for name, value in choice.items())
        print(wrapped(f"{key}: {values}"))
        for name, value in choice.items():
            if value in tuning_file.ends_of(name, trials.steps[key]) and not _is_limit(name, value):
                note(f"{key}: {name} = {value} is at the end of its list; try values beyond it")
    for key in hopeless:
        print(f"FAILED {key}: no trial ended valid and with a score")
    if left := len(trials.steps) - len(best) - len(hopeless):
        say(f"other processes are still tuning {left} of {len(trials.steps)}")
    print(
        f"choices: {out / tuning_file.FILE}\nthe same command without --tune uses them", flush=True
    )
    return FAULT if hopeless else VALID


def _is_limit(name: str, value: float) -> bool:
    """Whether this is the lowest or highest value that a 'section.option' allows."""
    title, _, option = name.partition(".")
    declared = fields(SECTIONS[title]) if title in SECTIONS else ()
    return any(
        value in (field.metadata.get("low"), field.metadata.get("high"))
        for field in declared
        if field.name == option
    )
