"""What a suite finds in its folder from earlier versions, and how it stays one comparison.

It keeps the defaults with which it began. A run that a correction concerns is set aside and repeated.
"""

import contextlib
import json
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from healmpi.config.configuration import Config
from healmpi.config.continuation import described
from healmpi.config.identity import defaults_in
from healmpi.config.sections import REALTIME
from healmpi.files.stored_options import was_default, with_values
from healmpi.job.process import note
from healmpi.job.ranks import Ranks, Refused
from healmpi.results.folder import refusing
from healmpi.results.schema import COMPUTED_DIFFERENTLY, CORRECTED_IN, OUTDATED, UNRECORDED
from healmpi.runs import computation, stored_reading
from healmpi.runs.output_path import contents
from healmpi.runs.output_path.owner import OutputPath
from healmpi.runs.preparation import prepare
from healmpi.settings import UsageError, plural
from healmpi.suites.suite_file import Experiment, Suite

Paths = Mapping[str, OutputPath]
"""The output path of each experiment, by its name."""


def continued(suite: Suite, paths: Paths, ranks: Ranks, verify: bool) -> Suite:
    """The suite with the defaults that it began with. Called on all ranks together."""
    suite = _with_kept_defaults(suite, paths, ranks, verify)
    tables = [one for one in suite.experiments if stored_reading.lacks_label(one.config)]
    labels = ranks.of_first(lambda: [paths[one.name].label_of(one.config) for one in tables])
    for experiment, label in zip(tables, labels, strict=True):
        stored_reading.keep_label(experiment.config, label)
    return suite


def _with_kept_defaults(suite: Suite, paths: Paths, ranks: Ranks, verify: bool) -> Suite:
    kept = ranks.of_first(lambda: _kept_defaults(suite.experiments, paths, verify))
    if not kept:
        return suite
    values = described({name: value for one in kept.values() for name, value in one.items()})
    note(f"the suite goes on as it began, with {values}; in a new folder it has other defaults")
    with ranks.refuse_together():
        experiments = tuple(
            replace(one, config=one.config.with_defaults(kept[one.name]))
            if one.name in kept
            else one
            for one in suite.experiments
        )
    return replace(suite, experiments=experiments)


def _kept_defaults(
    experiments: Sequence[Experiment], paths: Paths, verify: bool
) -> dict[str, dict[str, Any]]:
    """The earlier defaults of the experiments that need any, by name.

    There are none if one that has not begun needs an automatic value of an earlier version, which is
    unknown. Those that have begun then count as other runs.
    """
    of_setting: dict[str, dict[str, Any]] = {}
    for one in experiments:
        if (found := paths[one.name].look(verify)).last_run is not None:
            setting = _setting(one.config)
            of_setting[setting] = of_setting.get(setting) or found.kept_defaults(one.config)
    of_suite = {name: value for kept in of_setting.values() for name, value in kept.items()}
    of_experiment = {}
    for one in experiments if of_suite else ():
        config = one.config
        kept = of_setting.get(_setting(config))
        if kept is None:
            kept = {name: of_suite[name] for name in of_suite.keys() - config.given - config.unused}
            table = config.to_table()
            plain = {
                name
                for name, value, first, today in defaults_in(table)
                if value == today or kept.get(name) == first
            }
            if not all(name in plain or was_default(table, name, kept[name]) for name in kept):
                return {}
        if kept:
            of_experiment[one.name] = kept
    return of_experiment


def has_common_score(trials: Path) -> bool:
    """Whether the trials in this folder were begun without own scores, which they must then keep."""
    scores = [
        run.config["task"]["score"]
        for run in contents.runs_in(trials, "*").values()
        if "task.score" not in run.given
    ]
    return bool(scores) and not any(scores)


def _setting(config: Config) -> str:
    """The same text for configurations that differ only in their seed."""
    return json.dumps(with_values(config.to_table(), {"run.seed": 0}))


def outdated(experiments: Sequence[Experiment], paths: Paths, ranks: Ranks) -> dict[str, str]:
    """The experiments of which a correction concerns the stored cycles, each with that correction.

    Called on all ranks together. Raises Refused.
    """
    stored = ranks.of_first(lambda: [_computation(paths[one.name]) for one in experiments])
    known: dict[tuple[str, int], str] = {}
    found = {}
    for one, (version, mixed) in zip(experiments, stored, strict=True):
        if version < computation.VERSION and not mixed:
            key = _setting(one.config), version
            if key not in known:
                known[key] = _corrections(one.config, version, ranks)
            found[one.name] = known[key]
        else:
            found[one.name] = mixed
    return {name: why for name, why in found.items() if why}


def _computation(out: OutputPath) -> tuple[int, str]:
    """The version that has computed a stored run, and what changed in the middle of it.

    Raises UsageError if the run has a correction that this version lacks.
    """
    found = out.look(verify=False)
    facts = {} if found.running else contents.provenance(found, out.folder)
    if not facts:
        return computation.VERSION, ""
    if facts.get(CORRECTED_IN, 0) > computation.VERSION:
        why = f"a later healmpi has computed {out.path.name}, with a correction that this one lacks"
        raise UsageError("-o", str(out.path.parent), f"{why}; use that version, or a new folder")
    version = facts.get("computation", UNRECORDED)
    return int(version), str(facts.get(COMPUTED_DIFFERENTLY, ""))


def _corrections(config: Config, version: int, ranks: Ranks) -> str:
    """What this version computes differently in a run. Its data and its model decide that."""
    texts = []
    # A run that is refused now cannot be repeated, and gets no further seeds either.
    with contextlib.suppress(Refused):
        texts = computation.differences(prepare(config, job_for(config, ranks)), version)
    return "; ".join(dict.fromkeys(text for of_rank in ranks.of_all(texts) for text in of_rank))


def job_for(config: Config, ranks: Ranks) -> Ranks:
    """The ranks on which to prepare a run that is only looked at."""
    return ranks if config.data.local or can_spread(config, ranks) else Ranks()


def can_spread(config: Config, ranks: Ranks) -> bool:
    """Whether a run can have all ranks. Over TCP only real time can."""
    has_clock = ranks.job is None or ranks.job.WORLD == "mpi"
    return config.run.nodes >= ranks.size and (has_clock or config.clock.kind == REALTIME)


def set_aside(reasons: Mapping[str, str], paths: Paths, folder: Path) -> None:
    """Move the files of outdated experiments to a folder of their own. Raises UsageError."""
    # Another process of the suite may have begun to repeat one.
    left = (
        paths[name] for name in reasons if _computation(paths[name]) != (computation.VERSION, "")
    )
    aside = move_aside(left, folder)
    name, why = next(iter(reasons.items()))
    note(
        f"the suite repeats {plural(len(reasons), 'experiment')} that a correction concerns, such "
        f"as {name} ({why}); their earlier files are in {aside}"
    )


def move_aside(runs: Iterable[OutputPath], folder: Path) -> Path:
    """Move the files of these runs to a new subfolder, and return it. Raises UsageError."""
    aside = folder / time.strftime(f"{OUTDATED}%Y%m%d-%H%M%S")
    for run in runs:
        parts = run.folder
        with refusing(parts.out):
            aside.mkdir(exist_ok=True)
            for path in parts.journals, parts.ledger, parts.path, parts.out:
                with contextlib.suppress(FileNotFoundError):
                    path.rename(aside / path.name)
    return aside
