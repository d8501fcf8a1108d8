"""Reads what a suite file says about tuning: what is tried, and what has been chosen.

    [tuning]
    "learner.learning_rate" = [0.001, 0.003, 0.01]

is enough. Options beside the keys below are a first step. All keys:

    [tuning]
    for_each = ["algorithm", "network"]     # one choice for each combination of these axes
    on = {scenario = "churn"}               # values of other axes, instead of their first
    rank_by = "ready"                       # when the models were ready, not "cycle_end"
    [tuning.base.data]                      # what differs in all trials
    validation_fraction = 0.2
    [tuning.axes.network.huge.run]          # ... and in those for one value of an axis
    nodes = 50
    [[tuning.steps]]                        # a step tries all combinations of its values
    "learner.learning_rate" = [0.1, 0.03, 0.3]
    [[tuning.steps]]                        # ... with the best values of the steps before
    "learner.local_steps" = [5, 20]
    [[tuning.steps]]
    algorithm = ["heal"]                    # a step for some values of an axis only
    "elevator.hub_count" = [5, 10]
    [[tuning.steps]]                        # a ladder is walked while the trials improve
    "clock.period_s" = {ladder = [1, 2, 4, 8, 16], start = 4}
    [tuned]
    gossip-lan = {"learner.learning_rate" = 0.3, "learner.local_steps" = 5}

An option has the first value of its list, or the start of its ladder, until its step has chosen one.

By default `for_each` has the axes that change more than the seed and the faults. Trials have the
first seed from 1000 on that no experiment has. Unless the suite sets `data.validation_fraction`, they
hold out 20 % of the training samples, and `data.split_seed` is 0 in trials and experiments: otherwise
one seed's validation samples could be another's test samples.
"""

import itertools
import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from healmpi.config.sections import SECTIONS
from healmpi.settings import UsageError, read_toml, toml_value
from healmpi.suites.suite_axes import file_label

FILE = "tuned.toml"
"""In the folder of the results: choices that take the place of those in the suite file."""

KEYS = {"for_each", "base", "steps", "axes", "on", "rank_by"}

USUAL_DATA = {"validation_fraction": 0.2, "split_seed": 0}
"""The defaults of trials in the section `data`. Experiments get the same `split_seed`."""

FIRST_SEED = 1000
"""Where the search for the trials' seed begins: far from those that users add to a suite later."""

MOST_TRIALS = 1000
"""Limit for the combinations of values in a step."""

STEPS = "expected [[tuning.steps]] tables that map a quoted 'section.option' to a list of values"

CYCLE_END = "cycle_end"
READY = "ready"

Choice = dict[str, Any]
"""A value for each tuned option, by 'section.option'."""


class Step(NamedTuple):
    """The values that a step tries for each option, and the values of axes that it is for.

    - is_ladder: whether it walks along the values of its only option, instead of trying all
    - start: the value at which a ladder starts, unless an earlier step has chosen one
    - number: its index among all steps of the suite file
    """

    options: dict[str, list[Any]]
    only: dict[str, list[str]]
    is_ladder: bool = False
    start: Any = None
    number: int = 0

    @property
    def size(self) -> int:
        """The number of combinations of its values."""
        return math.prod(map(len, self.options.values()))

    def candidates(self, best: Choice) -> list[Choice]:
        """What the step compares. The best choice so far comes first, so that it wins ties."""
        if not self.is_ladder:
            return self.combinations(best)
        ((name, values),) = self.options.items()
        rung = values.index(best[name])
        neighbours = [value for index, value in enumerate(values) if abs(index - rung) == 1]
        return [best, *(best | {name: value} for value in neighbours)]

    def combinations(self, best: Choice) -> list[Choice]:
        """A choice, and all that the step's values can make of it."""
        values = itertools.product(*self.options.values())
        tried = (best | dict(zip(self.options, one, strict=True)) for one in values)
        return [best, *(one for one in tried if one != best)]


def start_of(steps: Sequence[Step]) -> Choice:
    """The values before the first of these steps."""
    found: Choice = {}
    for step in steps:
        for name, values in step.options.items():
            found.setdefault(name, step.start if step.is_ladder else values[0])
    return found


def check_ladders(steps: Sequence[Step]) -> None:
    """Raise UsageError unless each ladder has a value to start at, whatever is chosen before it."""
    for index, step in enumerate(steps):
        if not step.is_ladder:
            continue
        ((name, values),) = step.options.items()
        earlier = values_of(name, steps[:index])
        if not earlier and step.start is None:
            allowed = "expected a `start` beside it, since no earlier step chooses this option"
            raise UsageError(f"tuning.steps.{name}.ladder", values, allowed)
        if missing := [value for value in earlier if value not in values]:
            allowed = f"expected {toml_value(missing[0])} too, since an earlier step may choose it"
            raise UsageError(f"tuning.steps.{name}.ladder", values, allowed)


def ends_of(name: str, steps: Sequence[Step]) -> tuple[float, ...]:
    """The values at both ends of an option's list; none unless it has several numbers."""
    values = values_of(name, steps)
    if any(type(value) not in (int, float) for value in values) or len(set(values)) < 2:
        return ()
    last = next(step for step in reversed(steps) if name in step.options)
    ordered = last.options[name] if last.is_ladder else sorted(values)
    return ordered[0], ordered[-1]


def values_of(name: str, steps: Sequence[Step]) -> list[Any]:
    """The values that these steps list for an option, each once."""
    return each_once([value for step in steps for value in step.options.get(name, ())])


def each_once(values: Sequence[Any]) -> list[Any]:
    """The values without repetitions, in their order. Some may be lists, which no set can hold."""
    return [value for index, value in enumerate(values) if value not in values[:index]]


@dataclass(frozen=True, slots=True)
class Tuning:
    """The tables `tuning` and `tuned` of a suite file."""

    for_each: tuple[str, ...]
    base: dict[str, dict[str, Any]]
    steps: tuple[Step, ...]
    chosen: dict[str, Choice]
    on: dict[str, str]
    rank_by: str
    axes: dict[str, dict[str, Any]]

    def changes_for(self, labels: Mapping[str, str]) -> list[dict[str, dict[str, Any]]]:
        """The sections by which a trial differs from its experiment, besides the choice."""
        return [self.base, *(values.get(labels[axis], {}) for axis, values in self.axes.items())]

    def key(self, labels: Mapping[str, str]) -> str:
        """The name under which the choice for an experiment is stored."""
        return "-".join(labels[axis] for axis in self.for_each) or "all"

    def steps_for(self, labels: Mapping[str, str]) -> list[Step]:
        """The steps that choose the values for an experiment."""
        return [
            step
            for step in self.steps
            if all(labels[axis] in names for axis, names in step.only.items())
        ]


def read(
    table: Mapping[str, Any],
    axes: Mapping[str, Collection[str]],
    out: Path | None,
    usual_axes: Sequence[str] = (),
    forced: Collection[str] = (),
) -> Tuning | None:
    """The tuning of a suite file, or None if it has none. Raises UsageError.

    - axes: the labels of the values of each axis
    - out: the folder of the results
    - usual_axes: the default of `for_each`
    - forced: the options that overrides set, which are not tuned
    """
    if "tuning" not in table:
        if "tuned" in table:
            raise UsageError("tuned", table["tuned"], "it needs the table `tuning`")
        return None
    given = _with_first_step(table["tuning"])
    for_each = _for_each(given, axes, usual_axes)
    base = given.get("base", {})
    if not _is_table_of(base, dict):
        raise UsageError("tuning.base", base, "expected a table of sections")
    chosen = _choices("tuned", table) | (stored(out) if out is not None else {})
    steps = given.get("steps")
    if not isinstance(steps, list) or not steps:
        raise UsageError("tuning.steps", steps, STEPS)
    mine = {axis: axes[axis] for axis in for_each}
    others = {axis: labels for axis, labels in axes.items() if axis not in for_each}
    rank_by = given.get("rank_by", CYCLE_END)
    if rank_by not in (CYCLE_END, READY):
        raise UsageError("tuning.rank_by", rank_by, f"expected {CYCLE_END!r} or {READY!r}")
    return Tuning(
        for_each=tuple(for_each),
        base=base,
        steps=_without(forced, [_step(step, mine) for step in steps]),
        chosen=chosen,
        on=_on(given.get("on", {}), others),
        rank_by=rank_by,
        axes=_changes_by_axis(given.get("axes", {}), mine),
    )


def _with_first_step(given: Any) -> dict[str, Any]:
    """The table `tuning`, with the options that stand beside its keys as the first step."""
    allowed = (
        'expected a table with lists such as "learner.learning_rate" = [0.001, 0.01], or with '
        "for_each, base and steps, and optionally axes, on and rank_by"
    )
    if not isinstance(given, dict):
        raise UsageError("tuning", given, allowed)
    options = {name: value for name, value in given.items() if name not in KEYS}
    for name, value in options.items():
        if name.partition(".")[0] not in SECTIONS:
            raise UsageError(f"tuning.{name}", value, allowed)
    later = given.get("steps", [])
    if options and isinstance(later, list):
        return given | {"steps": [_dotted(options), *later]}
    return given


def _dotted(table: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    """Lists and ladders by 'section.option', also if TOML has read that name as nested tables."""
    options: dict[str, Any] = {}
    for name, value in table.items():
        if isinstance(value, dict) and "ladder" not in value:
            options |= _dotted(value, f"{prefix}{name}.")
        else:
            options[prefix + name] = value
    return options


def _for_each(
    given: Mapping[str, Any], axes: Collection[str], usual_axes: Sequence[str]
) -> list[str]:
    if "for_each" not in given:
        fixed = given["on"] if isinstance(given.get("on"), dict) else {}
        return [axis for axis in usual_axes if axis not in fixed]
    for_each = given["for_each"]
    known = [axis for axis in axes if axis != "seed"]
    if not isinstance(for_each, list) or not for_each or any(one not in known for one in for_each):
        raise UsageError("tuning.for_each", for_each, f"expected a list of {', '.join(known)}")
    return for_each


def _without(forced: Collection[str], steps: Sequence[Step]) -> tuple[Step, ...]:
    """The steps with their numbers, and without these options. Empty ones are left out."""
    remaining = []
    for number, step in enumerate(steps):
        options = {name: values for name, values in step.options.items() if name not in forced}
        if options:
            remaining.append(step._replace(options=options, number=number))
    return tuple(remaining)


def _changes_by_axis(given: Any, axes: Mapping[str, Collection[str]]) -> dict[str, dict[str, Any]]:
    if not _is_table_of(given, dict) or given.keys() - axes.keys():
        raise UsageError("tuning.axes", given, f"expected a table for any of {', '.join(axes)}")
    for axis, values in given.items():
        for label, sections in values.items():
            if file_label(label) not in axes[axis] or not _is_table_of(sections, dict):
                allowed = f"expected a table of sections for any of {', '.join(axes[axis])}"
                raise UsageError(f"tuning.axes.{axis}", label, allowed)
    return {
        axis: {file_label(name): sections for name, sections in values.items()}
        for axis, values in given.items()
    }


def stored(out: Path) -> dict[str, Choice]:
    """The choices in the folder of the results. Raises UsageError."""
    path = out / FILE
    return _choices(f"{path}: tuned", read_toml("-o", path)) if path.exists() else {}


def as_toml(chosen: Mapping[str, Choice]) -> str:
    """Choices as the table `tuned`."""
    lines = (toml_value({key: choice})[1:-1] for key, choice in chosen.items())
    return "\n".join(["[tuned]", *lines, ""])


def sections_of(choice: Choice) -> dict[str, dict[str, Any]]:
    """A choice as sections of a configuration."""
    found: dict[str, dict[str, Any]] = {}
    for name, value in choice.items():
        section, _, option = name.partition(".")
        found.setdefault(section, {})[option] = value
    return found


def _on(given: Any, axes: Mapping[str, Collection[str]]) -> dict[str, str]:
    if not isinstance(given, dict) or given.keys() - axes.keys():
        allowed = f"expected a table of axes that are not in for_each: {', '.join(axes) or 'none'}"
        raise UsageError("tuning.on", given, allowed)
    for axis, label in given.items():
        if file_label(label) not in list(axes[axis]):
            raise UsageError(f"tuning.on.{axis}", label, f"expected one of {', '.join(axes[axis])}")
    return {axis: file_label(name) for axis, name in given.items()}


def _step(given: Any, axes: Mapping[str, Collection[str]]) -> Step:
    if isinstance(given, dict):
        for name, value in given.items():
            if isinstance(value, dict) and "." in name and name not in axes:
                return _ladder(given, name, axes)
    return _grid(given, axes)


def _ladder(given: dict[str, Any], name: str, axes: Mapping[str, Collection[str]]) -> Step:
    field = f"tuning.steps.{name}"
    values = given[name].get("ladder")
    start = given[name].get("start")
    if given[name].keys() - {"ladder", "start"} or not isinstance(values, list) or not values:
        allowed = "expected a list, or a table such as {ladder = [1, 2, 4], start = 2}"
        raise UsageError(field, given[name], allowed)
    if len(given.keys() - axes.keys()) > 1:
        raise UsageError("tuning.steps", list(given), "expected no other option beside a ladder")
    step = _grid(given | {name: values}, axes)
    if any(values.count(value) > 1 for value in values):
        raise UsageError(f"{field}.ladder", values, "expected each value once")
    if start is not None and start not in values:
        raise UsageError(f"{field}.start", start, f"expected one of {toml_value(values)}")
    return step._replace(is_ladder=True, start=start)


def _grid(given: Any, axes: Mapping[str, Collection[str]]) -> Step:
    if not _is_table_of(given, list) or not all(given.values()):
        raise UsageError("tuning.steps", given, STEPS)
    only = {name: values for name, values in given.items() if name in axes}
    options = {name: values for name, values in given.items() if name not in axes}
    if not options or not _are_options(options):
        raise UsageError("tuning.steps", given, STEPS)
    for axis, names in only.items():
        if unknown := [name for name in names if file_label(name) not in list(axes[axis])]:
            allowed = f"expected one of {', '.join(axes[axis])}"
            raise UsageError(f"tuning.steps.{axis}", unknown[0], allowed)
    step = Step(options, {axis: [*map(file_label, names)] for axis, names in only.items()})
    if step.size > MOST_TRIALS:
        allowed = (
            f"expected at most {MOST_TRIALS} combinations of values in a step, not {step.size}"
        )
        raise UsageError("tuning.steps", list(options), allowed)
    return step


def _choices(name: str, table: Mapping[str, Any]) -> dict[str, Choice]:
    chosen = table.get("tuned", {})
    if not _is_table_of(chosen, dict):
        raise UsageError(name, chosen, "expected a table of tables")
    for key, choice in chosen.items():
        if not _are_options(choice):
            raise UsageError(f"{name}.{key}", choice, "expected quoted 'section.option' as keys")
    return {file_label(key): choice for key, choice in chosen.items()}


def _is_table_of(table: Any, kind: type) -> bool:
    return isinstance(table, dict) and all(isinstance(one, kind) for one in table.values())


def _are_options(names: Iterable[str]) -> bool:
    return all("." in name for name in names)
