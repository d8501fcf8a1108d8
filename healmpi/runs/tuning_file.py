"""Reads what a suite file says about tuning: what is tried, and what has been chosen.

    [tuning]
    for_each = ["algorithm", "network"]     # one choice for each combination of these axes
    [tuning.base.data]                      # what differs in all trials
    validation_fraction = 0.2
    [[tuning.steps]]                        # a step tries all combinations of its values
    "learner.learning_rate" = [0.1, 0.03, 0.3]
    [[tuning.steps]]                        # ... with the best values of the steps before
    "learner.local_steps" = [5, 20]
    [[tuning.steps]]
    algorithm = ["heal"]                    # a step for some values of an axis only
    "elevator.hub_count" = [5, 10]
    [tuned]
    gossip-lan = {"learner.learning_rate" = 0.3, "learner.local_steps" = 5}

An option has the first value of its list until its step has chosen one.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from healmpi.settings import UsageError, read_toml, toml_value

FILE = "tuned.toml"
"""In the folder of the results: choices that take the place of those in the suite file."""

MOST_TRIALS = 1000
"""Limit for the combinations of values in a step."""

STEPS = "expected [[tuning.steps]] tables that map a quoted 'section.option' to a list of values"

Choice = dict[str, Any]
"""A value for each tuned option, by 'section.option'."""


class Step(NamedTuple):
    """The values that a step tries for each option, and the values of axes that it is for."""

    options: dict[str, list[Any]]
    only: dict[str, list[str]]

    def candidates(self, best: Choice) -> list[Choice]:
        """What the step tries. The best choice so far comes first, so that it wins ties."""
        values = itertools.product(*self.options.values())
        tried = (best | dict(zip(self.options, one, strict=True)) for one in values)
        return [best, *(one for one in tried if one != best)]


def start_of(steps: Sequence[Step]) -> Choice:
    """The values before the first of these steps."""
    found: Choice = {}
    for step in steps:
        for name, values in step.options.items():
            found.setdefault(name, values[0])
    return found


@dataclass(frozen=True, slots=True)
class Tuning:
    """The tables `tuning` and `tuned` of a suite file."""

    for_each: tuple[str, ...]
    base: dict[str, dict[str, Any]]
    steps: tuple[Step, ...]
    chosen: dict[str, Choice]

    def key(self, labels: Mapping[str, str]) -> str:
        """The name under which the choice for an experiment is stored."""
        return "-".join(labels[axis] for axis in self.for_each)

    def steps_for(self, labels: Mapping[str, str]) -> list[Step]:
        """The steps that choose the values for an experiment."""
        return [
            step
            for step in self.steps
            if all(labels[axis] in names for axis, names in step.only.items())
        ]

    def choice_for(self, labels: Mapping[str, str]) -> Choice:
        """The stored choice for an experiment. Raises UsageError if there is none."""
        if (key := self.key(labels)) not in self.chosen:
            allowed = f"expected values for {key}; run the same command with --tune first"
            raise UsageError("tuned", key, allowed)
        return self.chosen[key]


def read(
    table: Mapping[str, Any], axes: Mapping[str, Collection[str]], out: Path | None
) -> Tuning | None:
    """The tuning of a suite file, or None if it has none. Raises UsageError.

    - axes: the names of the values of each axis
    - out: the folder of the results
    """
    if "tuning" not in table:
        if "tuned" in table:
            raise UsageError("tuned", table["tuned"], "it needs the table `tuning`")
        return None
    given = table["tuning"]
    if not isinstance(given, dict) or given.keys() - {"for_each", "base", "steps"}:
        raise UsageError("tuning", given, "expected a table with for_each, base and steps")
    for_each, known = given.get("for_each"), [axis for axis in axes if axis != "seed"]
    if not isinstance(for_each, list) or not for_each or any(one not in known for one in for_each):
        raise UsageError("tuning.for_each", for_each, f"expected a list of {', '.join(known)}")
    base = given.get("base", {})
    if not _is_table_of(base, dict):
        raise UsageError("tuning.base", base, "expected a table of sections")
    chosen = _choices("tuned", table) | (stored(out) if out is not None else {})
    steps = given.get("steps")
    if not isinstance(steps, list) or not steps:
        raise UsageError("tuning.steps", steps, STEPS)
    mine = {axis: axes[axis] for axis in for_each}
    return Tuning(tuple(for_each), base, tuple(_step(one, mine) for one in steps), chosen)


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


def _step(given: Any, axes: Mapping[str, Collection[str]]) -> Step:
    if not _is_table_of(given, list) or not all(given.values()):
        raise UsageError("tuning.steps", given, STEPS)
    only = {name: values for name, values in given.items() if name in axes}
    options = {name: values for name, values in given.items() if name not in axes}
    if not options or not _are_options(options):
        raise UsageError("tuning.steps", given, STEPS)
    for axis, names in only.items():
        if unknown := [name for name in names if name not in list(axes[axis])]:
            allowed = f"expected one of {', '.join(axes[axis])}"
            raise UsageError(f"tuning.steps.{axis}", unknown[0], allowed)
    if (count := math.prod(map(len, options.values()))) > MOST_TRIALS:
        allowed = f"expected at most {MOST_TRIALS} combinations of values in a step, not {count}"
        raise UsageError("tuning.steps", list(options), allowed)
    return Step(options, only)


def _choices(name: str, table: Mapping[str, Any]) -> dict[str, Choice]:
    chosen = table.get("tuned", {})
    if not _is_table_of(chosen, dict):
        raise UsageError(name, chosen, "expected a table of tables")
    for key, choice in chosen.items():
        if not _are_options(choice):
            raise UsageError(f"{name}.{key}", choice, "expected quoted 'section.option' as keys")
    return dict(chosen)


def _is_table_of(table: Any, kind: type) -> bool:
    return isinstance(table, dict) and all(isinstance(one, kind) for one in table.values())


def _are_options(names: Iterable[str]) -> bool:
    return all("." in name for name in names)
