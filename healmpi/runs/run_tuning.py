"""Runs the trials of a suite's tuning, and stores the best values (`healmpi suite --tune`)."""

from __future__ import annotations

import math
import os
from collections.abc import Mapping
from functools import partial
from pathlib import Path

from healmpi.config.sections import LOCKSTEP
from healmpi.engine.stop_conditions import STOP_FILE, Limits
from healmpi.results import info
from healmpi.results.folder import alone_in
from healmpi.results.schema import ResultsError
from healmpi.results.scores import StoredScore, all_goals
from healmpi.runs import run_suite, tuning_file
from healmpi.runs.process import FAULT, VALID, say
from healmpi.runs.ranks import Ranks
from healmpi.runs.run_suite import Outcome, result_path
from healmpi.runs.suite_file import Suite, Trials
from healmpi.runs.tuning_file import Choice
from healmpi.settings import UsageError, toml_value, wrapped

FOLDER = "tuning"
"""The subfolder for the results of the trials."""

Standing = tuple[float, float]
"""How well a trial did, smaller is better: its time to the goal, then its final score."""

FAILED: Standing = (math.inf, math.inf)


def tune(
    trials: Trials, ranks: Ranks, out: Path, force: bool, limits: Limits, verify: bool
) -> int | None:
    """Run all steps, and write the choices to `tuning.FILE`. The arguments are those of a suite.

    A combination with a trial that runs elsewhere is left to the process that ends its last trial.
    Returns the exit code on the rank that prints. Raises what `run_suite.run` raises.
    """
    folder, hopeless = out / FOLDER, list[str]()
    best = {key: tuning_file.start_of(steps) for key, steps in trials.steps.items()}
    count = max(map(len, trials.steps.values()))
    limits = limits.with_files(out / STOP_FILE)
    for step in range(count):
        due = {key: trials.steps[key][step] for key in best if step < len(trials.steps[key])}
        tried = [(key, one) for key in due for one in due[key].candidates(best[key])]
        if not tried:
            break
        with ranks.refuse_together():
            experiments = tuple(trials.experiment(*one) for one in tried)
        title = f"Tuning, step {step + 1} of {count}"
        outcomes = run_suite.run(Suite(title, experiments), ranks, folder, force, limits, verify)
        standings = ranks.of_first(partial(_standings, outcomes, folder, verify))
        for key in due:
            mine = [index for index, one in enumerate(tried) if one[0] == key]
            ended = {index: found for index in mine if (found := standings[index]) is not None}
            if len(ended) < len(mine):
                del best[key]
            elif min(ended.values()) == FAILED:
                hopeless.append(key)
                del best[key]
            else:
                best[key] = tried[min(ended, key=ended.__getitem__)][1]
    ranks.of_first(partial(_store, best, out))
    return _conclude(trials, best, hopeless, out) if ranks.leads else None


def _standings(outcomes: list[Outcome], folder: Path, verify: bool) -> list[Standing | None]:
    """The standing of each trial; None for one that another process is still running."""
    return [
        None
        if one.elsewhere and not result_path(one.experiment, folder).exists()
        else _standing(one, folder, verify)
        for one in outcomes
    ]


def _standing(outcome: Outcome, folder: Path, verify: bool) -> Standing:
    """Raises UsageError if the results cannot be read, since the trial might have been the best."""
    if outcome.failure is not None:
        return FAILED
    # The suite has verified or written all other files.
    path, verify = result_path(outcome.experiment, folder), verify and outcome.elsewhere
    try:
        reasons, found = info.conclusion(path, verify=verify)
    except ResultsError as error:
        raise UsageError("-o", str(folder), f"{error}; --force replaces it") from None
    config, figures = outcome.experiment.config, {one.name: one.value for one in found}
    score = StoredScore(*config.chosen.task.scores[0])
    final = figures.get(f"averaged_{score.name}_mean", math.nan)
    if reasons or math.isnan(final):
        return FAILED
    sign = -1 if score.higher_is_better else 1
    time = math.inf
    if config.task.goals:
        hardest = min(config.task.goals, key=lambda goal: sign * goal)
        names = {float(name): name for name in all_goals(score, [hardest])}
        unit = "cycles" if config.clock.kind == LOCKSTEP else "seconds"
        time = figures.get(f"{unit}_to_{names[float(f'{hardest:.6g}')]}", math.inf)
    return time, sign * final


def _store(best: Mapping[str, Choice], out: Path) -> None:
    """Add choices to those in the folder. Raises UsageError."""
    draft = out / f".{tuning_file.FILE}.{os.getpid()}"
    try:
        with alone_in(out, out):  # other processes add their choices too
            choices = tuning_file.stored(out) | dict(best)
            draft.write_text(tuning_file.as_toml(choices), encoding="utf-8")
            draft.replace(out / tuning_file.FILE)
    except OSError as error:
        raise UsageError("-o", str(out), f"it cannot be written ({error.strerror})") from None


def _conclude(trials: Trials, best: Mapping[str, Choice], hopeless: list[str], out: Path) -> int:
    """Print the choices, and return the exit code."""
    for key, choice in best.items():
        values = ", ".join(f"{name}={toml_value(value)}" for name, value in choice.items())
        print(wrapped(f"{key}: {values}"))
    for key in hopeless:
        print(f"FAILED {key}: no trial ended valid and with a score")
    if left := len(trials.steps) - len(best) - len(hopeless):
        say(f"other processes are still tuning {left} of {len(trials.steps)}")
    print(
        f"choices: {out / tuning_file.FILE}\nthe same command without --tune uses them", flush=True
    )
    return FAULT if hopeless else VALID
