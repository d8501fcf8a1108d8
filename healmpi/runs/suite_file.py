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

An experiment is named after its values on all axes: heal-crash20-s1. Seeds vary slowest, so a suite
that is stopped early has all algorithms with fewer seeds.

Options in the table `per_rank` grow with the job, and count as part of `base`. Their value is
each * ranks + plus, rounded down, or else `least` if that is more:

    [per_rank]
    "run.nodes" = { each = 1, least = 4 }
    "topology.view_size" = { each = 1, plus = -1, least = 3 }

The tables `tuning` and `tuned` are described in tuning_file.py.
"""

from __future__ import annotations

import copy
import fnmatch
import hashlib
import itertools
import math
import re
import tomllib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from importlib import resources
from pathlib import Path
from typing import Any, NamedTuple

from healmpi.config import earlier_names
from healmpi.config.catalogue import ALGORITHMS
from healmpi.config.configuration import Config, overridden
from healmpi.plugins.finding import path_of
from healmpi.runs import tuning_file, unused_options
from healmpi.settings import UsageError, read_toml, toml_value

SHIPPED = resources.files("healmpi") / "suites"

SHORT = {"algorithm": ("run.algorithm", ""), "nodes": ("run.nodes", "n"), "seed": ("run.seed", "s")}
"""Axes with a short name: the option that each sets, and its prefix in names of experiments."""

LABEL = re.compile(r"[A-Za-z0-9._+]+(-[A-Za-z0-9._+]+)*")

KEYS = ("title", "base", "axes", "exclude", "tuning", "tuned", "per_rank")


@dataclass(frozen=True, slots=True)
class Experiment:
    """One combination of axis values.

    - labels: axis -> name of its value
    - config: the resolved configuration
    """

    name: str
    labels: dict[str, str]
    config: Config


@dataclass(frozen=True, slots=True)
class Suite:
    """All experiments, in the order in which they run."""

    title: str
    experiments: tuple[Experiment, ...]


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
) -> Suite:
    """Load a suite by its name or file, and check all configurations for this number of ranks.

    - overrides: `section.field=value`, set in every experiment
    - only: names of the experiments to select, with the wildcards `*` and `?`; empty: all.
      Experiments that are not selected are not checked.
    - out: the folder of the results, which may have tuned values

    Raises UsageError.
    """
    return from_table(name, read(name, only), folder_of(name), overrides, ranks, only, out)


def from_table(
    name: str,
    table: dict[str, Any],
    folder: Path | None,
    overrides: Sequence[str],
    ranks: int,
    only: Sequence[str],
    out: Path | None,
    last: Callable[[dict[str, Any]], dict[str, Any]] = dict,
) -> Suite:
    """Like `load`, for the tables of a suite file.

    - folder: where relative paths start
    - last: changes the tables of each experiment, after everything else
    """
    places, removed = _places(table, ranks), {}
    if only and name in earlier_names.REMOVED_EXPERIMENTS:
        removed = _places(tomllib.loads(earlier_names.REMOVED_EXPERIMENTS[name]))
    known, tuned, experiments = places | removed, _tuning(table, out), []
    for found, called in _matching(name, list(places), list(removed), only):
        place = known[found]
        if tuned is not None:
            place = place.changed(tuning_file.sections_of(tuned.choice_for(place.labels)))
        experiments.append(_experiment(called, *place, overrides, ranks, folder, last))
    return Suite(str(table.get("title", name)), tuple(experiments))


class Trials:
    """The trials with which a suite is tuned. The arguments are those of `load`.

    On the axes for which no choice is made, a trial has the value of `tuning.on`, or else the
    first that `exclude` leaves. Raises UsageError.

    - steps: the steps of each combination for which the selected experiments need a choice
    - rank_by: which moment counts as the time of a trial
    """

    def __init__(
        self, name: str, overrides: Sequence[str], ranks: int, only: Sequence[str], out: Path
    ):
        table = read(name, only)
        places, found = _places(table, ranks), _tuning(table, out)
        if found is None:
            raise UsageError("--tune", True, f"the suite {name} has no table `tuning`")
        self._tuning = found
        self._context = overrides, ranks, folder_of(name)
        self.rank_by = found.rank_by
        preferred = [place for place in places.values() if found.on.items() <= place.labels.items()]
        in_order = [*preferred, *places.values()]
        self._first = {found.key(place.labels): place for place in reversed(in_order)}
        selected = (places[place] for place, _ in _matching(name, list(places), [], only))
        self.steps = {found.key(one.labels): found.steps_for(one.labels) for one in selected}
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
        place = self._first[key]
        for sections in (*self._tuning.changes_for(place.labels), tuning_file.sections_of(choice)):
            place = place.changed(sections)
        found = _experiment(name, place.base, place.labels, place.values, *self._context)
        if not found.config.data.validation_fraction:
            allowed = "expected more than 0, since trials must not be scored on the test samples"
            raise UsageError("tuning.base.data.validation_fraction", 0, allowed)
        return found


def _tuning(table: dict[str, Any], out: Path | None) -> tuning_file.Tuning | None:
    axes = (_axis(axis, values) for axis, values in table["axes"].items())
    return tuning_file.read(table, {one.name: [v.label for v in one.values] for one in axes}, out)


def folder_of(name: str) -> Path | None:
    """The folder to which paths in a suite file are relative."""
    return None if name in shipped() else path_of(name).parent


def _places(table: dict[str, Any], ranks: int = 1) -> dict[str, _Place]:
    """Return the combinations of a suite file by name, in the order in which they run."""
    for key in table:
        if key not in KEYS:
            allowed = f"unknown key in a suite; the known keys are {', '.join(KEYS)}"
            raise UsageError(key, table[key], allowed)
    axes = [_axis(axis, values) for axis, values in _table(table, "axes").items()]
    axes.sort(key=lambda axis: axis.rank)
    # Seeds vary slowest, then numbers of nodes. Of the other axes, the last in the file is fastest.
    slow_first = sorted(axes, key=lambda axis: -axis.rank)
    if not axes:
        allowed = "expected at least one axis, since experiments are named after their values"
        raise UsageError("axes", {}, allowed)
    base, exclusions = _base(table, ranks), _exclusions(table, axes)
    places: dict[str, _Place] = {}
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
            places[called] = _Place(base, labels, [chosen[axis.name] for axis in axes])
    if not places:
        raise UsageError(
            "exclude", table.get("exclude"), "expected fewer exclusions: no experiment is left"
        )
    return places


def _matching(
    suite: str, names: Sequence[str], removed: Sequence[str], patterns: Sequence[str]
) -> list[tuple[str, str]]:
    """Return (name, file name) of the experiments that match a pattern; no patterns: all.

    A pattern that matches none of `names` is tried on the names of earlier versions, which the
    files then get, and on the `removed` experiments. Raises UsageError if it matches nothing.
    """
    older = {name: earlier_names.experiment_name(suite, name) for name in (*names, *removed)}
    kept = {} if patterns else {name: name for name in names}
    for pattern in patterns:
        found = {name: name for name in names if fnmatch.fnmatchcase(name, pattern)}
        found = found or {
            name: old for name, old in older.items() if fnmatch.fnmatchcase(old, pattern)
        }
        if not found:
            allowed = f"expected a name or pattern of this suite's experiments: {', '.join(names[:5])}, ..."
            raise UsageError("--only", pattern, allowed)
        kept = found | kept
    return [(name, kept[name]) for name in older if name in kept]


# Reading.


class _Value(NamedTuple):
    """A value of an axis: its name, and the sections of the configuration that it sets."""

    label: str
    sections: dict[str, dict[str, Any]]


class _Place(NamedTuple):
    """A combination: the common sections, and the name and value on each axis."""

    base: dict[str, Any]
    labels: dict[str, str]
    values: list[_Value]

    def changed(self, sections: dict[str, dict[str, Any]]) -> _Place:
        """The same combination with further options, which take precedence."""
        return self._replace(values=[*self.values, _Value("", sections)])


class _Axis(NamedTuple):
    name: str
    values: tuple[_Value, ...]

    @property
    def rank(self) -> int:
        """Sort key within an experiment's name: the number of nodes, then the seed, come last."""
        return {"nodes": 1, "seed": 2}.get(self.name, 0)


def read(name: str, only: Sequence[str] = ()) -> dict[str, Any]:
    """The tables of an included suite or of a file. Raises UsageError.

    only: if these patterns fit just earlier suites of that name, those of the newest are returned
    """
    path = SHIPPED / f"{name}.toml" if name in shipped() else path_of(name)
    allowed = f"expected a file ({{}}), or one of the included suites: {', '.join(shipped())}"
    table = read_toml("SUITE", path, missing=allowed)
    if name not in shipped() or _has_all(table, only):
        return table
    earlier_files = (SHIPPED / "earlier").iterdir()
    versions = [file for file in earlier_files if file.name.rpartition("-")[0] == name]
    newest_first = sorted(versions, key=lambda file: file.name, reverse=True)
    earlier_tables = (read_toml("SUITE", replaced) for replaced in newest_first)
    return next((earlier for earlier in earlier_tables if _has_all(earlier, only)), table)


def _has_all(table: dict[str, Any], patterns: Sequence[str]) -> bool:
    names = _places(table)
    return all(fnmatch.filter(names, pattern) for pattern in patterns)


def _table(table: dict[str, Any], key: str) -> dict[str, Any]:
    found = table.get(key, {})
    if not isinstance(found, dict):
        raise UsageError(key, found, "expected a table")
    return found


def _base(table: dict[str, Any], ranks: int) -> dict[str, Any]:
    """The common sections, with the options of `per_rank` for this number of ranks."""
    base = dict(_table(table, "base"))
    for option, growth in _table(table, "per_rank").items():
        section, _, field = option.partition(".")
        if not (field and _is_growth(growth)):
            example = '"run.nodes" = { each = 1, plus = 0, least = 4 }'
            allowed = f"expected an entry such as {example}, with numbers up to 1e9"
            raise UsageError(f"per_rank.{option}", growth, allowed)
        grown = growth["each"] * ranks + growth.get("plus", 0)
        value = int(max(grown, growth.get("least", 0)))
        base[section] = _table(base, section) | {field: value}
    return base


def _is_growth(given: Any) -> bool:
    if not isinstance(given, dict) or given.keys() - {"plus", "least"} != {"each"}:
        return False
    return all(type(number) in (int, float) and abs(number) <= 1e9 for number in given.values())


def _axis(name: str, given: Any) -> _Axis:
    if isinstance(given, dict) and given:
        values = [
            _Value(_label(name, label), _sections(name, label, sections))
            for label, sections in given.items()
        ]
    elif isinstance(given, list) and given and (name in SHORT or "." in name):
        field, before = SHORT.get(name, (name, name.rpartition(".")[2]))
        section, _, item = field.partition(".")
        values = [
            _Value(_label(name, f"{before}{value}"), {section: {item: value}}) for value in given
        ]
    else:
        lists = f"a list is allowed only for {', '.join(SHORT)} or a quoted 'section.option'"
        allowed = f"expected a table that maps each value's name to its sections; {lists}"
        raise UsageError(f"axes.{name}", given, allowed)
    labels = [value.label for value in values]
    if len(set(labels)) < len(labels):
        raise UsageError(f"axes.{name}", labels, "expected each value once")
    return _Axis(name, tuple(values))


def _label(axis: str, label: str) -> str:
    if not LABEL.fullmatch(label):
        letters = "letters, digits, '.', '_', '+' and single '-'"
        raise UsageError(
            f"axes.{axis}", label, f"expected {letters}, since it becomes part of a file name"
        )
    return label


def _sections(axis: str, label: str, sections: Any) -> dict[str, dict[str, Any]]:
    inner = sections.values() if isinstance(sections, dict) else [sections]
    if not all(isinstance(section, dict) for section in inner):
        allowed = "expected a table of sections, each a table of options"
        how = "to use an option as an axis, write 'section.option' in quotes"
        raise UsageError(f"axes.{axis}.{label}", sections, f"{allowed} ({how})")
    # A value of the axis `algorithm` that names an algorithm selects it.
    if axis == "algorithm" and label in ALGORITHMS and "algorithm" not in sections.get("run", {}):
        return {**sections, "run": {**sections.get("run", {}), "algorithm": label}}
    return sections


def _exclusions(table: dict[str, Any], axes: Sequence[_Axis]) -> list[dict[str, list[str]]]:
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
        unknown = [name for name in names if name not in labels.get(axis, [])]
        if unknown:
            start = "one of" if axis in labels else "an axis; the axes are"
            allowed = f"expected {start} {', '.join(labels.get(axis, labels))}"
            raise UsageError(f"exclude.{axis}", unknown[0], allowed)
    return rules


def _excludes(rule: dict[str, list[str]], labels: dict[str, str]) -> bool:
    return all(labels[axis] in names for axis, names in rule.items())


def _experiment(
    name: str,
    base: Any,
    labels: dict[str, str],
    values: Sequence[_Value],
    overrides: Sequence[str],
    ranks: int,
    folder: Path | None,
    last: Callable[[dict[str, Any]], dict[str, Any]] = dict,
) -> Experiment:
    table = earlier_names.renamed(copy.deepcopy(base))
    for value in values:
        for section, fields in earlier_names.renamed(value.sections).items():
            inner = table.setdefault(section, {})
            if not isinstance(inner, dict):
                raise UsageError(f"base.{section}", inner, "expected a table")
            inner.update(fields)
    table = overridden(table, overrides)
    try:
        config = Config.from_table(last(table), folder)
        if fixed := config.fixed_nodes:
            # The number of nodes in `base` does not apply here. With fewer nodes than ranks, the
            # first rank runs the experiment alone.
            config, ranks = config.fitted(fixed), min(ranks, fixed)
        if not config.run.nodes:
            allowed = "a suite must set the number of nodes, so that it does not depend on the number of ranks"
            raise UsageError("run.nodes", 0, allowed)
        if config.data.local and ranks > 1:
            allowed = (
                "expected false in a suite on several ranks; use `healmpi run` for each experiment"
            )
            raise config.data.refusal("local", allowed)
        config = config.resolve(ranks)
        unused_options.check_general(config)
        return Experiment(name, labels, config)
    except UsageError as error:
        field, value, allowed = error.args
        raise UsageError(f"{name}: {field}", value, allowed) from None
