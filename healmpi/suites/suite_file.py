"""Reads suite files: sets of experiments, with one results file each.

A suite file is TOML. `base` has the common options, `axes` those that vary, and `exclude` the
combinations to leave out:

    title = "..."
    [base.run]                      # sections as in a configuration
    cycles = 100
    [axes]
    algorithm = ["heal", "gossip"]  # lists: algorithm, nodes, seed, or any "section.field"
    seed = [1, 2, 3]
    [axes.scenario.none]            # tables: a name, and the sections that it changes
    [axes.scenario.crash20.faults]
    crash_fraction = 0.2
    [[exclude]]
    algorithm = "gossip"
    scenario = ["crash20"]

An algorithm with a fixed number of nodes, such as the central baseline, has that number regardless
of `base` and `axes`.

The name of a table can be any text, such as [axes.algorithm."QG-DSGDm (ours)"]. Results and reports
keep it, and the names of files have a label for it: QG_DSGDm_ours_ and a checksum.

An experiment is named after its values on all axes: heal-crash20-s1. Seeds vary slowest, so a suite
that is stopped early has all algorithms with fewer seeds. An override of an axis renames its values
(suite_axes.py).

Options in the table `per_rank` grow with the job, and count as part of `base`. Their value is
each * ranks + plus, rounded down, or else `least` if that is more:

    [per_rank]
    "run.nodes" = { each = 1, least = 4 }
    "topology.view_size" = { each = 1, plus = -1, least = 3 }

With `spread = "always"` beside the title, each run is spread over all ranks unless `--spread` says
otherwise. The other values are "auto" and "never".

The tables `tuning` and `tuned` are described in tuning_file.py.
"""

import contextlib
import fnmatch
import functools
import hashlib
import itertools
import json
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from importlib import resources
from pathlib import Path
from typing import Any, NamedTuple

from healmpi.config import continuation
from healmpi.config.catalogue import DATASETS
from healmpi.config.configuration import Config, overridden
from healmpi.config.effects.notes import notes_on
from healmpi.config.resolution.local import Allgather
from healmpi.config.sections import OWN_IF_ANY, TaskSection
from healmpi.files.stored_options import Table
from healmpi.plugins.finding import path_of
from healmpi.runs import unused_options
from healmpi.settings import UsageError, fields_of, read_toml, toml_value
from healmpi.suites import tuning_file
from healmpi.suites.suite_axes import (
    Axis,
    Place,
    Value,
    axes_of,
    file_label,
    labels_under,
    options_in,
    replaced_in,
    table_in,
)
from healmpi.suites.tuned import Tuned
from healmpi.suites.tuning_plan import TuningPlan

SHIPPED = resources.files("healmpi") / "suites"

KEYS = ("title", "base", "axes", "exclude", "tuning", "tuned", "per_rank", "spread")

MOST_RUNS = 100_000
"""Limit for the combinations of a suite, and for its trials. Checking so many takes ten minutes."""

AUTO, ALWAYS, NEVER = SPREADS = ("auto", "always", "never")
"""When a run is spread over all ranks, instead of going to one that is free."""


@dataclass(frozen=True, slots=True)
class Experiment:
    """One combination of axis values.

    - labels: axis -> label of its value
    - config: the resolved configuration; see also `with_local_files`
    - names: axis -> what the user has called its value
    - title, algorithm: the suite's title, and its name for the algorithm
    - tuned: None if the suite has no tuning. Without a choice, `config` has the first candidates
    - name_in_file: its name without overrides and `--seeds`; empty if the file does not have it
    """

    name: str
    labels: dict[str, str]
    config: Config
    names: dict[str, str] = field(default_factory=dict)
    title: str = ""
    algorithm: str = ""
    tuned: Tuned | None = None
    name_in_file: str = ""

    @property
    def about(self) -> str:
        """What its results say about the suite, see results.schema.SUITE."""
        about: dict[str, Any] = {"title": self.title, "algorithm": self.algorithm}
        if self.tuned and (summary := self.tuned.summary(self.config)):
            about["tuning"] = summary
        return json.dumps(about)

    def needs_tuning(self, force: bool = False) -> bool:
        """Whether it must not run before its trials. force: also if its choice is stale."""
        return self.tuned is not None and self.tuned.is_due(self.config, force)


@dataclass(frozen=True, slots=True)
class Suite:
    """All experiments, in the order in which they run.

    - spread: one of SPREADS
    - trials: gives the trials for the experiments with these names. Raises UsageError
    - shipped_name: its name if it is an included suite, else empty
    """

    title: str
    experiments: tuple[Experiment, ...]
    on_overrides: tuple[str, ...] = ()
    spread: str = AUTO
    trials: Callable[[Sequence[str]], Trials] | None = None
    shipped_name: str = ""

    def spreading(self, spread: str | None) -> Suite:
        """The suite with the user's `--spread`, if there is one. Raises UsageError."""
        return self if spread is None else replace(self, spread=_checked_spread("--spread", spread))

    def notes(self) -> list[str]:
        """What a user must know before the experiments run."""
        configs = [experiment.config for experiment in self.experiments]
        usual = [one for one in configs if "run.nodes" not in one.given and not one.fixed_nodes]
        on_nodes = [
            f"run.nodes is not set, so experiments have {config.run.nodes} nodes on any number of ranks"
            for config in usual[:1]
        ]
        return [*self.on_overrides, *on_nodes, *notes_on(configs)]


def shipped() -> list[str]:
    """Return the names of the included suites."""
    return sorted(
        path.name.removesuffix(".toml") for path in SHIPPED.iterdir() if path.name.endswith(".toml")
    )


def load(
    name: str,
    overrides: Sequence[str] = (),
    ranks: int = 1,
    only: Sequence[str] = (),
    out: Path | None = None,
    seeds: Sequence[int] = (),
) -> Suite:
    """Load a suite by its name or file, and check all configurations for this number of ranks.

    - overrides: `section.field=value`, set in every experiment
    - only: names of the experiments to select, with the wildcards `*` and `?`; empty: all.
      Experiments that are not selected are not checked.
    - out: the folder of the results, which may have tuned values, and experiments for `only` that
      the suite no longer has
    - seeds: each combination runs with these, instead of those of the suite

    Raises UsageError.
    """
    table = read(name)
    return from_table(name, table, folder_of(name), overrides, ranks, only, out, seeds=seeds)


def from_table(
    name: str,
    table: dict[str, Any],
    folder: Path | None,
    overrides: Sequence[str],
    ranks: int,
    only: Sequence[str],
    out: Path | None,
    last: Callable[[dict[str, Any]], dict[str, Any]] = dict,
    seeds: Sequence[int] = (),
) -> Suite:
    """Like `load`, for the tables of a suite file.

    - name: that of an included suite or a file; empty if the tables have neither
    - folder: where relative paths start
    - last: changes the tables of each experiment, after everything else
    """
    forced = options_in(last(overridden({}, overrides)))
    if seeds:
        _check_seeds(seeds, forced)
        table = _with_seed_axis(table)
    places = _places(table, ranks, len(seeds))
    axes = axes_of(table["axes"])
    runs, unknown = _selected([*_runs(places, axes, forced, seeds)], only)
    tuning = TuningPlan.of(table, places, out, forced, seeds)
    title = _title(name, table)
    of_keys = tuning.of_keys(lambda trial: last(overridden(trial, overrides))) if tuning else {}
    names_of = {axis.name: axis.names for axis in axes}
    algorithm_of = _algorithm_namer(axes, forced)
    score = _default_score(places, forced, tuning)
    last = _sparing_embedded_data(last, places, forced)
    experiments = []
    for name_in_file, called, labels, place in runs:
        tuned = None
        if tuning is not None:
            tuned = of_keys[tuning.given.key(place.labels)]
            place = tuning.with_choice(place)
        experiment = _experiment(
            called, place.base, labels, place.values, overrides, ranks, folder, last, score
        )
        names = {axis: known.get(labels[axis], labels[axis]) for axis, known in names_of.items()}
        algorithm = algorithm_of(place.labels)
        experiments.append(
            replace(
                experiment,
                names=names,
                title=title,
                algorithm=algorithm,
                tuned=tuned,
                name_in_file=name_in_file,
            )
        )
    for called, stored in _in_folder(out, unknown, list(places)).items():
        with _naming(called):
            config = continuation.resolved(last(overridden(stored, overrides)), folder)
        setting, _, seed = called.rpartition("-")
        is_seed = seed == f"s{config.run.seed}"
        labels = {"experiment": setting, "seed": seed} if is_seed else {"experiment": called}
        experiments.append(Experiment(called, labels, config, names=labels, title=title))
    notes = _on_overrides(axes, forced, runs)
    trials = functools.partial(
        Trials, name, overrides, ranks, out=out, seeds=seeds, table=table, last=last
    )
    shipped_name = name if name in shipped() else ""
    return Suite(title, tuple(experiments), tuple(notes), _spread(table), trials, shipped_name)


def seeds_of_experiments(name: str) -> dict[str, int]:
    """The seed of each experiment of a suite with an axis of seeds, by the experiment's name."""
    places = _places(read(name))
    return {called: options_in(place.table())["run.seed"] for called, place in places.items()}


def _sparing_embedded_data(
    last: Callable[[dict[str, Any]], dict[str, Any]],
    places: Mapping[str, Place],
    forced: Mapping[str, Any],
) -> Callable[[dict[str, Any]], dict[str, Any]]:
    """Extend `last`, so that an override of `data.folder` skips the data sets that read no folder.

    Class A needs that, with MNIST beside the embedded Spambase. If no data set of the suite reads
    a folder, the override stays, and is refused.
    """
    if "data.folder" not in forced or "data.dataset" in forced:
        return last
    datasets = [options_in(place.table()).get("data.dataset") for place in places.values()]
    embedded = [name for name, kind in DATASETS.items() if "folder" not in fields_of(kind.Settings)]
    if all(dataset in embedded for dataset in datasets):
        return last

    def without_folder(table: dict[str, Any]) -> dict[str, Any]:
        table = last(table)
        data = table_in(table, "data")
        if data.get("dataset") not in embedded:
            return table
        return table | {"data": {name: value for name, value in data.items() if name != "folder"}}

    return without_folder


def _default_score(
    places: Mapping[str, Place], forced: Mapping[str, Any], tuning: TuningPlan | None
) -> str:
    """The `task.score` of experiments that set none: the own score if any has local layers.

    All combinations count, so that `--only` does not change it. Raises UsageError.
    """
    option = "model.local"
    if option in forced:
        has_local_layers = bool(forced[option])
    else:
        of_keys = (
            (tuning.given.steps_for(one.labels) for one in tuning.first.values()) if tuning else ()
        )
        is_tuned = any(option in tuning_file.start_of(steps) for steps in of_keys)
        is_set = any(options_in(place.table()).get(option) for place in places.values())
        has_local_layers = is_tuned or is_set
    return OWN_IF_ANY if has_local_layers else TaskSection().score


def _title(name: str, table: Mapping[str, Any]) -> str:
    return str(table.get("title", Path(name).stem))


def _algorithm_namer(
    axes: Sequence[Axis], forced: Mapping[str, Any]
) -> Callable[[Mapping[str, str]], str]:
    """Gives the suite's name for the algorithm of a combination, which overrides can have replaced."""
    choosing = [
        (axis.name, labels_under(axis, forced), axis.names)
        for axis in axes
        if axis.chooses_algorithm
    ]

    def name_of(labels: Mapping[str, str]) -> str:
        renamed = ((under[labels[axis]], names) for axis, under, names in choosing)
        return ", ".join(names.get(label, label) for label, names in renamed)

    return name_of


def _spread(table: Mapping[str, Any]) -> str:
    return _checked_spread("spread", table.get("spread", AUTO))


def _checked_spread(name: str, value: Any) -> str:
    if value not in SPREADS:
        raise UsageError(name, value, f"expected one of {', '.join(map(repr, SPREADS))}")
    return str(value)


class _Run(NamedTuple):
    """A combination, with the name and labels that the overrides and the seed give it."""

    name_in_file: str
    name: str
    labels: dict[str, str]
    place: Place


def _check_seeds(seeds: Sequence[int], forced: Mapping[str, Any]) -> None:
    if len([*itertools.islice(seeds, MOST_RUNS + 1)]) > MOST_RUNS:  # a range can exceed `len`
        raise UsageError(f"--seeds has too many values: at most {MOST_RUNS:,} are allowed")
    if "run.seed" in forced:
        raise UsageError("--seeds", list(seeds), "it cannot be combined with --set run.seed")
    if any(type(seed) is not int or seed < 0 for seed in seeds) or len(set(seeds)) < len(seeds):
        raise UsageError("--seeds", list(seeds), "expected whole numbers from 0, each once")


def _with_seed_axis(table: dict[str, Any]) -> dict[str, Any]:
    axes = table_in(table, "axes")
    return table if axes.keys() & {"seed", "run.seed"} else table | {"axes": axes | {"seed": [0]}}


def _runs(
    places: Mapping[str, Place],
    axes: Sequence[Axis],
    forced: dict[str, Any],
    seeds: Sequence[int],
) -> Iterator[_Run]:
    for seeded in [{"run": {"seed": seed}} for seed in seeds] or [{}]:
        renamed = {
            axis.name: labels_under(axis, _renaming(axis, forced) | options_in(seeded))
            for axis in axes
        }
        for name_in_file, place in places.items():
            labels = {axis: renamed[axis][label] for axis, label in place.labels.items()}
            name = "-".join(labels[axis.name] for axis in axes)
            yield _Run(name_in_file, name, labels, place.changed(seeded))


def _renaming(axis: Axis, forced: Mapping[str, Any]) -> dict[str, Any]:
    """The overrides that can rename values. An only value keeps its name, on which programs rely."""
    return dict(forced) if len(axis.values) > 1 else {}


def _selected(runs: Sequence[_Run], patterns: Sequence[str]) -> tuple[list[_Run], list[str]]:
    """The runs that match a pattern, each name once, and the patterns that match none.

    A pattern that matches no run is tried on the names in the file. No patterns: all runs.
    """
    wanted: set[int] = set()
    unknown = []
    for pattern in patterns or ["*"]:
        found = _indices([run.name for run in runs], pattern)
        found = found or _indices([run.name_in_file for run in runs], pattern)
        wanted.update(found)
        unknown += [] if found else [pattern]
    selected: dict[str, _Run] = {}
    for run in (runs[index] for index in sorted(wanted)):
        if run.name not in selected or run.name == run.name_in_file:
            selected[run.name] = run
    return list(selected.values()), unknown


def _indices(names: Sequence[str], pattern: str) -> list[int]:
    return [index for index, name in enumerate(names) if fnmatch.fnmatchcase(name, pattern)]


def _in_folder(out: Path | None, patterns: Sequence[str], names: Sequence[str]) -> dict[str, Table]:
    """The stored configurations of the runs in a folder that match a pattern, by name.

    So a suite goes on with experiments that its file no longer has. Raises UsageError if a pattern
    matches none.

    - names: the experiments of the file, for that message
    """
    found: dict[str, Table] = {}
    for pattern in patterns:
        from healmpi.runs.output_path import contents  # it loads h5py

        runs = contents.runs_in(out, pattern) if out else {}
        if not runs:
            raise _no_match(pattern, names)
        found |= {name: identity.config for name, identity in runs.items()}
    return found


def _no_match(pattern: str, names: Sequence[str]) -> UsageError:
    allowed = f"expected a name or pattern of this suite's experiments: {', '.join(names[:5])}, ..."
    return UsageError("--only", pattern, allowed)


def _on_overrides(
    axes: Sequence[Axis], forced: Mapping[str, Any], runs: Sequence[_Run]
) -> Iterator[str]:
    """A note for each axis whose values do not get what the file says."""
    for axis in axes:
        used = {run.labels.get(axis.name) for run in runs}
        labels = labels_under(axis, _renaming(axis, forced))
        values = [value for value in axis.values if labels[value.label] in used]
        options = {option for value in values for option in replaced_in(value, forced)}
        changed = [value.label for value in values if labels[value.label] != value.label]
        renamings = ", ".join(f"{label} is now {labels[label]}" for label in changed)
        what = ", ".join(f"{option} with {forced[option]!r}" for option in sorted(options))
        outcome = renamings or "its names stay, and do not say so"
        if options or changed:
            yield f"--set overrides {what or 'options'} on the axis `{axis.name}`: {outcome}"


class Trials:
    """The trials with which a suite is tuned. The arguments are those of `load` and `from_table`.

    Raises UsageError.

    - steps: the steps of each combination for which the selected experiments need a choice
    - rank_by: which moment counts as the time of a trial
    - score: the `task.score` of trials that set none
    """

    def __init__(
        self,
        name: str,
        overrides: Sequence[str],
        ranks: int,
        only: Sequence[str],
        out: Path | None,
        *,
        seeds: Sequence[int] = (),
        table: dict[str, Any] | None = None,
        last: Callable[[dict[str, Any]], dict[str, Any]] = dict,
    ):
        table = read(name) if table is None else table
        places = _places(table, ranks, len(seeds))
        self._forced = options_in(last(overridden({}, overrides)))
        tuning = TuningPlan.of(table, places, out, self._forced, seeds)
        if tuning is None:
            raise UsageError("--tune", True, f"the suite {name} has no table `tuning`")
        self._tuning = tuning
        self._algorithm_of = _algorithm_namer(tuning.axes, self._forced)
        self._context = overrides, ranks, folder_of(name) if name else None
        self._last = last
        self._title = _title(name, table)
        self.score = _default_score(places, self._forced, tuning)
        self.rank_by = tuning.given.rank_by
        runs, unknown = _selected([*_runs(places, tuning.axes, self._forced, seeds)], only)
        if unknown:
            raise _no_match(unknown[0], list(places))
        selected = (run.place.labels for run in runs)
        self.steps = {tuning.given.key(one): tuning.given.steps_for(one) for one in selected}
        if (count := sum(step.size for steps in self.steps.values() for step in steps)) > MOST_RUNS:
            allowed = f"expected at most {MOST_RUNS:,} trials for all of them, not {count:,}"
            raise UsageError("tuning.for_each", list(tuning.given.for_each), allowed)
        # Refuse a wrong value of a late step before the work starts.
        for key, steps in self.steps.items():
            tuning_file.check_ladders(steps)
            for step in steps:
                for choice in step.combinations(tuning_file.start_of(steps)):
                    self.experiment(key, choice)

    def experiment(
        self, key: str, choice: tuning_file.Choice, best_time: float = math.inf
    ) -> Experiment:
        """The trial of a choice. Equal arguments give equal names. Raises UsageError.

        - best_time: the seconds or cycles after which the trial gives up
        """
        if best_time < math.inf:
            choice = choice | {"run.give_up_after": best_time}
        name = f"{key}-{hashlib.sha256(toml_value(choice).encode()).hexdigest()[:8]}"
        place = self._tuning.trial(key).changed(tuning_file.sections_of(choice))

        def last(table: dict[str, Any]) -> dict[str, Any]:
            return self._tuning.with_own_seed(self._last(table), place)

        trial = _experiment(
            name, place.base, place.labels, place.values, *self._context, last, self.score
        )
        if trial.config.data.local and self._context[1] > 1:
            allowed = "expected false while a suite is tuned on several ranks; tune in one process"
            raise trial.config.data.refusal("local", allowed)
        if not trial.config.data.validation_fraction:
            allowed = "expected more than 0, since trials must not be scored on the test samples"
            raise UsageError("tuning.base.data.validation_fraction", 0, allowed)
        return replace(trial, title=self._title, algorithm=self._algorithm_of(place.labels))


def folder_of(name: str) -> Path | None:
    """The folder to which paths in a suite file are relative."""
    return None if name in shipped() else path_of(name).parent


def _check_size(axes: Sequence[Axis], seeds: int) -> None:
    sizes = {axis.name: len(axis.values) for axis in axes} | ({"--seeds": seeds} if seeds else {})
    if math.prod(sizes.values()) > MOST_RUNS:
        allowed = f"expected at most {MOST_RUNS:,} combinations of these numbers of values"
        raise UsageError("axes", sizes, f"{allowed}, before any is excluded; split the suite")


def _places(table: dict[str, Any], ranks: int = 1, seeds: int = 0) -> dict[str, Place]:
    """Return the combinations of a suite file by name, in the order in which they run.

    - seeds: the number of values of `--seeds`
    """
    for key in table:
        if key not in KEYS:
            allowed = f"unknown key in a suite; the known keys are {', '.join(KEYS)}"
            raise UsageError(key, table[key], allowed)
    axes = axes_of(table_in(table, "axes"))
    # Seeds vary slowest, then numbers of nodes. Of the other axes, the last in the file is fastest.
    slow_first = sorted(axes, key=lambda axis: -axis.rank)
    if not axes:
        allowed = "expected at least one axis, since experiments are named after their values"
        raise UsageError("axes", {}, allowed)
    _check_size(axes, seeds)
    base, exclusions = _base(table, ranks), _exclusions(table, axes)
    places: dict[str, Place] = {}
    for choice in itertools.product(*(axis.values for axis in slow_first)):
        chosen = {axis.name: value for axis, value in zip(slow_first, choice, strict=True)}
        labels = {axis: value.label for axis, value in chosen.items()}
        if not any(_excludes(rule, labels) for rule in exclusions):
            called = "-".join(labels[axis.name] for axis in axes)
            if called in places:
                raise UsageError(
                    "axes",
                    called,
                    "two experiments would both have this name; rename an axis value",
                )
            places[called] = Place(base, labels, [chosen[axis.name] for axis in axes])
    if not places:
        raise UsageError(
            "exclude", table.get("exclude"), "expected fewer exclusions: no experiment is left"
        )
    return places


# Reading.


def read(name: str) -> dict[str, Any]:
    """The tables of an included suite or of a file. Raises UsageError."""
    path = SHIPPED / f"{name}.toml" if name in shipped() else path_of(name)
    allowed = f"expected a file ({{}}), or one of the included suites: {', '.join(shipped())}"
    return read_toml("SUITE", path, missing=allowed)


def _base(table: dict[str, Any], ranks: int) -> dict[str, Any]:
    """The common sections, with the options of `per_rank` for this number of ranks."""
    base = dict(table_in(table, "base"))
    for option, growth in table_in(table, "per_rank").items():
        section, _, key = option.partition(".")
        if not (key and _is_growth(growth)):
            example = '"run.nodes" = { each = 1, plus = 0, least = 4 }'
            allowed = f"expected an entry such as {example}, with numbers up to 1e9"
            raise UsageError(f"per_rank.{option}", growth, allowed)
        grown = growth["each"] * ranks + growth.get("plus", 0)
        value = int(max(grown, growth.get("least", 0)))
        base[section] = table_in(base, section) | {key: value}
    return base


def _is_growth(given: Any) -> bool:
    if not isinstance(given, dict) or given.keys() - {"plus", "least"} != {"each"}:
        return False
    return all(type(number) in (int, float) and abs(number) <= 1e9 for number in given.values())


def _exclusions(table: dict[str, Any], axes: Sequence[Axis]) -> list[dict[str, list[str]]]:
    given = table.get("exclude", [])
    labels = {axis.name: [value.label for value in axis.values] for axis in axes}
    for rule in given if isinstance(given, list) else [given]:
        if not isinstance(rule, dict) or not isinstance(given, list):
            allowed = "expected [[exclude]] tables that map axis names to value names"
            raise UsageError("exclude", rule, allowed)
    rules = [
        {axis: names if isinstance(names, list) else [names] for axis, names in rule.items()}
        for rule in given
    ]
    for axis, names in itertools.chain(*(rule.items() for rule in rules)):
        unknown = [name for name in names if file_label(name) not in labels.get(axis, [])]
        if unknown:
            start = "one of" if axis in labels else "an axis; the axes are"
            allowed = f"expected {start} {', '.join(labels.get(axis, labels))}"
            raise UsageError(f"exclude.{axis}", unknown[0], allowed)
    return rules


def _excludes(rule: dict[str, list[str]], labels: dict[str, str]) -> bool:
    return all(labels[axis] in map(file_label, names) for axis, names in rule.items())


def _experiment(
    name: str,
    base: Any,
    labels: dict[str, str],
    values: Sequence[Value],
    overrides: Sequence[str],
    ranks: int,
    folder: Path | None,
    last: Callable[[dict[str, Any]], dict[str, Any]],
    score: str,
) -> Experiment:
    """score: see `_default_score`."""
    table = overridden(Place(base, labels, [*values]).table(), overrides)
    with _naming(name):
        config = Config.from_table(last(table), folder).with_default_score(score)
        if fixed := config.fixed_nodes:
            config = config.fitted(fixed)  # the number of nodes in `base` does not apply here
        if config.data.local and not config.run.nodes:
            allowed = "with data.local a suite must set the number of nodes, so that it does not depend on the number of ranks"
            raise UsageError("run.nodes", 0, allowed)
        if config.data.local and ranks > 1:
            return Experiment(name, labels, config)  # see `with_local_files`
        # With fewer nodes than ranks, one rank runs the experiment alone. The default number of
        # nodes is that of one rank, so that the results do not depend on the job.
        config = config.resolve(min(ranks, config.run.nodes or 1))
        unused_options.check_general(config)
        return Experiment(name, labels, config)


def with_local_files(experiment: Experiment, rank: int, allgather: Allgather) -> Experiment:
    """Resolve an experiment with `data.local`, which several ranks can only do together.

    All of them raise UsageError, or none.
    """
    with _naming(experiment.name):
        config = experiment.config.with_local_files(rank, allgather).resolve()
        unused_options.check_general(config)
    return replace(experiment, config=config)


@contextlib.contextmanager
def _naming(name: str) -> Iterator[None]:
    """Context manager: add the name of an experiment to a UsageError."""
    try:
        yield
    except UsageError as error:
        field, value, allowed = error.args
        raise UsageError(f"{name}: {field}", value, allowed) from None
