"""The rules of the benchmark classes (docs/classes.md), and which of them a run breaks.

A class is an included suite that REVISIONS names, or jobs/main.toml. Its file says what its runs
are. A run is compared with them before it starts, and records the outcome (results/class_claim.py).
A copy of a class's file under another name is no class.
"""

import os
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from healmpi.config.configuration import Config
from healmpi.config.identity import decides
from healmpi.files.stored_options import by_name
from healmpi.job.process import note
from healmpi.job.ranks import Ranks
from healmpi.results import class_claim
from healmpi.results.class_claim import MAIN, Claim
from healmpi.settings import NOTHING, plural, toml_value
from healmpi.suites import class_data, suite_file
from healmpi.suites.suite_file import NEVER, Experiment, Suite

REVISIONS = {"S": 1, "W": 1, "A": 1, "B": 1, "C": 2, MAIN: 1}
"""The classes. Raise the revision of one if its figures no longer compare with earlier ones."""

FREE_SECTIONS = ("results", "limits")
FREE_OPTIONS = (
    *("learner.threads", "learner.kind", "learner.device", "data.folder"),
    *("learner.chunk_size", "learner.resident_mb"),  # they belong to learner.kind = 'vmap'
)
"""What may be changed. A class that has HEADLINE must keep it."""

HEADLINE = "results.headline"

CYCLES, CRASH, EVALUATION = "run.cycles", "faults.crash_cycle", "evaluation.every"
"""The options with which a class that has HEADLINE may run longer, for a narrower interval."""

MAIN_VARIANT = "heal+"
"""The algorithm of the main job's second run, see jobs/main.py."""

TF32_VARIABLES = ("TORCH_ALLOW_TF32_CUBLAS_OVERRIDE", "NVIDIA_TF32_OVERRIDE")
"""If one of these is 1, a GPU may multiply with fewer bits than float32 has."""

LONGEST_VALUE = 80
"""Longer values of options are cut in sentences."""


def judged_suite(suite: Suite, done: Collection[str], was_class: bool, ranks: Ranks) -> Suite:
    """Check a class before its work. Returns the suite with a claim for each experiment.

    If a rule is broken, a note says so, and the suite loses the title of the class. Called on all
    ranks together. Raises Refused if the data are not those of the class.

    - done: the names of the experiments that need no run
    - was_class: whether what earlier jobs have computed has kept the rules
    """
    todo = [one for one in suite.experiments if one.name not in done]
    ranks.of_first(lambda: class_data.check(one.config for one in todo))
    on_gpus = _tf32([one.config for one in todo], ranks)
    texts = ranks.of_first(lambda: [claim.text for claim in _claims(suite, todo, ranks.size)])
    claims = {
        one.name: class_claim.parsed(text).breaking(*on_gpus)
        for one, text in zip(todo, texts, strict=True)
    }
    _note_breaches(list(claims.values()))
    is_kept = was_class and not any(claim.breaches for claim in claims.values())
    title = suite.title if is_kept else f"Not class {suite.shipped_name}"
    experiments = tuple(
        replace(one, title=title, config=replace(one.config, claim=claims[one.name].text))
        if one.name in claims
        else one
        for one in suite.experiments
    )
    return replace(suite, title=title, experiments=experiments)


def judged_main_job(config: Config, main_file: Path, ranks: Ranks) -> Config:
    """Like `judged_suite`, for a run of the main job. main_file: the included jobs/main.toml."""
    ranks.of_first(lambda: class_data.check([config]))
    text = ranks.of_first(lambda: _claim_of_main_job(config, main_file).text)
    claim = class_claim.parsed(text).breaking(*_tf32([config], ranks))
    _note_breaches([claim])
    return replace(config, claim=claim.text)


def longer(config: Config) -> dict[str, int]:
    """Options that give a class with HEADLINE twice the cycles before its crash, and keep it."""
    added = config.faults.crash_cycle - 1
    cycles = config.run.cycles + added
    return {CYCLES: cycles, CRASH: config.faults.crash_cycle + added, EVALUATION: cycles}


def _note_breaches(claims: Sequence[Claim]) -> None:
    if any(claim.breaches for claim in claims):
        note(f"this is {class_claim.statement(claims)}")


def _tf32(configs: Sequence[Config], ranks: Ranks) -> list[str]:
    """A breach if any rank allows TF32 on its GPU."""
    if all(config.learner.device == "cpu" for config in configs):
        return []
    allowing = [name for name in TF32_VARIABLES if ranks.anywhere(os.environ.get(name) == "1")]
    return [f"{name}=1 allows TF32 (the class has float32)" for name in allowing]


def _claims(suite: Suite, experiments: Sequence[Experiment], ranks: int) -> list[Claim]:
    """Compare experiments with the runs of the class, in a job with this number of ranks."""
    if not experiments:
        return []
    name = suite.shipped_name
    seed_of = suite_file.seeds_of_experiments(name)
    seeds = sorted(set(seed_of.values()))
    # An override can turn one run of the class into another, and then renames it.
    runs = [one.name if one.name in seed_of else one.name_in_file for one in experiments]
    loaded = suite_file.load(name, ranks=ranks, only=[run for run in runs if run in seed_of])
    fixed = {one.name: one.config for one in loaded.experiments}
    claims = []
    for experiment, run in zip(experiments, runs, strict=True):
        config = experiment.config
        if run in fixed:
            is_spread = suite.spread != NEVER and config.run.nodes >= ranks
            breaches = _changed_options(config, fixed[run], seeds)
            breaches += _wrong_ranks(name, config, ranks if is_spread else 1)
        else:
            breaches = [f"the class has no run called {experiment.name}"]
        claims.append(Claim(name, REVISIONS[name], run, len(seed_of), tuple(breaches)))
    return claims


def _claim_of_main_job(config: Config, main_file: Path) -> Claim:
    """Compare a run with the main job. Either of its two runs counts as the whole job."""
    variant = [f"run.algorithm={MAIN_VARIANT}"] if config.run.algorithm == MAIN_VARIANT else []
    fixed = Config.load(str(main_file), variant).resolve()
    breaches = _changed_options(config, fixed, [fixed.run.seed])
    return Claim(MAIN, REVISIONS[MAIN], fixed.run.algorithm, runs=1, breaches=tuple(breaches))


def _wrong_ranks(name: str, config: Config, ranks: int) -> list[str]:
    """A breach if the class grows with the job, but this run lacks a rank for each node."""
    growth = suite_file.read(name).get("per_rank", {}).get("run.nodes")
    if growth is None:
        return []
    least = growth.get("least", 1)
    if config.run.nodes == ranks >= least:
        return []
    size = f"{plural(config.run.nodes, 'node')} on {plural(ranks, 'rank')}"
    return [f"it has {size} (the class has one node on each of at least {least} ranks)"]


def _changed_options(config: Config, fixed: Config, seeds: Sequence[int]) -> list[str]:
    """A breach for each option that has an effect, is not free, and differs from the class.

    - fixed: the run as the class has it
    - seeds: all those of the class
    """
    values = by_name(config.to_table())
    of_class = by_name(fixed.to_table())
    # An option such as run.placement changes no result, but it changes the times.
    idle = {option for option in config.unused if decides(option) != NOTHING}
    changed = [
        option
        for option, value in values.items()
        if value != of_class.get(option) and option not in idle
        if not _may_change(option, values, of_class)
    ]
    # One override, such as another algorithm, can change many automatic values.
    causes = [option for option in changed if option in config.given] or changed
    shown = {option: _shown(of_class.get(option)) for option in causes}
    shown["run.seed"] = ", ".join(map(str, seeds))
    return [
        f"{option} = {_shown(values[option])} (the class has {shown[option]})" for option in causes
    ]


def _may_change(option: str, values: Mapping[str, Any], of_class: Mapping[str, Any]) -> bool:
    """Whether the rules allow a run's value of an option. values, of_class: all, by their names."""
    if of_class[HEADLINE]:
        if option == HEADLINE:
            return False
        if option in (CYCLES, CRASH):
            return values[CYCLES] - of_class[CYCLES] == values[CRASH] - of_class[CRASH] > 0
        if option == EVALUATION:  # the cycles before the crash are timed
            return values[EVALUATION] == 0 or values[EVALUATION] >= values[CRASH]
    return option in FREE_OPTIONS or option.partition(".")[0] in FREE_SECTIONS


def _shown(value: Any) -> str:
    """A value as in a configuration file. None stands for an option that the class lacks."""
    if value is None or value == "":
        return "none"
    text = toml_value(value)
    return text if len(text) <= LONGEST_VALUE else f"{text[:LONGEST_VALUE]}..."
