"""The axes of a suite, and what their values are called if `--set` overrides their options."""

import copy
import re
import zlib
from collections.abc import Hashable, Mapping
from typing import Any, NamedTuple

from healmpi.config.catalogue import ALGORITHMS
from healmpi.files.stored_options import with_todays_values
from healmpi.settings import UsageError

SHORT = {"algorithm": ("run.algorithm", ""), "nodes": ("run.nodes", "n"), "seed": ("run.seed", "s")}
"""Axes with a short name: the option that each sets, and its prefix in names of experiments."""

LABEL = re.compile(r"[A-Za-z0-9._+]+(-[A-Za-z0-9._+]+)*")

MOST_LETTERS = 60
"""How much of the values of `--set` goes into a name."""

MOST_LETTERS_OF_NAME = 40
"""How much of a free name of a value goes into the names of files."""


class Value(NamedTuple):
    """A value of an axis.

    - label: what stands for it in the names of experiments and their files
    - sections: the sections of the configuration that it sets
    - name: what the user has called it, which can be any text; empty for a value of a list
    """

    label: str
    sections: dict[str, dict[str, Any]]
    name: str = ""


class Axis(NamedTuple):
    name: str
    values: tuple[Value, ...]

    @property
    def rank(self) -> int:
        """Sort key within an experiment's name: the number of nodes, then the seed, come last."""
        return {"nodes": 1, "seed": 2}.get(self.name, 0)

    @property
    def chooses_algorithm(self) -> bool:
        """Whether it is the axis `algorithm`, or its named values set the algorithm or its parts."""
        tables = [value.sections for value in self.values if value.name]
        return self.name == "algorithm" or any(
            table.get("rule") or table.get("topology") or "algorithm" in table.get("run", {})
            for table in tables
        )

    @property
    def changes_training(self) -> bool:
        """Whether its values differ in more than the seed and the faults."""
        options = {option for value in self.values for option in options_in(value.sections)}
        others = [name for name in options if name != "run.seed" and not name.startswith("faults.")]
        return self.name == "algorithm" or bool(others)

    @property
    def names(self) -> dict[str, str]:
        """What the user has called each value that has a name, by its label."""
        return {value.label: value.name for value in self.values if value.name}


class Place(NamedTuple):
    """A combination: the common sections, and the name and value on each axis."""

    base: dict[str, Any]
    labels: dict[str, str]
    values: list[Value]

    def changed(self, sections: dict[str, dict[str, Any]]) -> Place:
        """The same combination with further options, which take precedence."""
        return self._replace(values=[*self.values, Value("", sections)])

    def table(self) -> dict[str, Any]:
        """Its sections, without overrides. Raises UsageError."""
        table = copy.deepcopy(self.base)
        for value in self.values:
            for section, fields in value.sections.items():
                inner = table.setdefault(section, {})
                if not isinstance(inner, dict):
                    raise UsageError(f"base.{section}", inner, "expected a table")
                for name, given in fields.items():
                    # One entry of a table, such as rule.options.beta, leaves the others.
                    option, _, entry = name.partition(".")
                    if entry and isinstance(inner.get(option, {}), dict):
                        inner[option] = inner.get(option, {}) | {entry: given}
                    else:
                        inner[name] = given
        return table


def table_in(table: dict[str, Any], key: str) -> dict[str, Any]:
    """The table under a key, or an empty one. Raises UsageError."""
    found = table.get(key, {})
    if not isinstance(found, dict):
        raise UsageError(key, found, "expected a table")
    return found


def axes_of(table: Mapping[str, Any]) -> list[Axis]:
    """Read the table `axes`, in the order of an experiment's name. Raises UsageError."""
    axes = [_axis(name, values) for name, values in table.items()]
    return sorted(axes, key=lambda axis: axis.rank)


def _axis(name: str, given: Any) -> Axis:
    if isinstance(given, dict) and given and all(isinstance(called, str) for called in given):
        values = [
            Value(file_label(called), _sections(name, called, sections), called)
            for called, sections in given.items()
        ]
    elif isinstance(given, list) and given and (name in SHORT or "." in name):
        field, before = SHORT.get(name, (name, name.rpartition(".")[2]))
        section, _, item = field.partition(".")
        values = [
            Value(_label(name, f"{before}{value}"), {section: {item: value}}) for value in given
        ]
    else:
        lists = f"a list is allowed only for {', '.join(SHORT)} or a quoted 'section.option'"
        allowed = f"expected a table that maps each value's name to its sections; {lists}"
        raise UsageError(f"axes.{name}", given, allowed)
    labels = [value.label for value in values]
    if len(set(labels)) < len(labels):
        raise UsageError(f"axes.{name}", labels, "expected each value once")
    return Axis(name, tuple(values))


def file_label(name: Any) -> Any:
    """The label of a value with this name. What is not text is left for the caller to refuse."""
    if not isinstance(name, str) or LABEL.fullmatch(name):
        return name
    words = re.findall(r"[A-Za-z0-9]+", name[:MOST_LETTERS_OF_NAME])
    # The checksum tells names apart that differ only in other characters.
    return "_".join([*words, f"{zlib.crc32(ascii(name).encode()):08x}"])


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


# Overrides.


def options_in(sections: Mapping[str, Any]) -> dict[str, Any]:
    """'section.field' -> value. Each entry of a table, such as `rule.options`, is an option."""
    return _flat(with_todays_values(sections))


def _flat(table: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    options: dict[str, Any] = {}
    for name, value in table.items():
        is_table = isinstance(value, Mapping)
        options |= _flat(value, f"{prefix}{name}.") if is_table else {prefix + name: value}
    return options


def replaced_in(value: Value, overrides: Mapping[str, Any]) -> list[str]:
    """The options that a value sets, and to which the overrides give another value."""
    own = options_in(value.sections)
    return [option for option in own if own[option] != overrides.get(option, own[option])]


def labels_under(axis: Axis, overrides: Mapping[str, Any]) -> dict[str, str]:
    """For the label of each value, the one that it has with these overrides.

    A value loses its label if the overrides replace the option that the axis is named after, or
    all that tells it from another value. Values that have become the same get the same label.
    """
    options = {value.label: options_in(value.sections) for value in axis.values}
    remaining = {
        label: {option: value for option, value in own.items() if option not in overrides}
        for label, own in options.items()
    }
    # Twins differ only in what the overrides set.
    twins_of: dict[Hashable, list[Value]] = {}
    for value in axis.values:
        twins_of.setdefault(_hashable(remaining[value.label]), []).append(value)
    named_option, _ = _option_and_prefix(axis.name)
    labels = {}
    for twins in twins_of.values():
        first = twins[0].label
        own = [options[twin.label] for twin in twins]
        forced = {name: overrides[name] for name in overrides if any(name in one for one in own)}
        unchanged = [twin.label for twin in twins if forced.items() <= options[twin.label].items()]
        has_merged = any(one != options[first] for one in own)
        origin = f"-from-{first}" if remaining[first] else ""
        new_label = unchanged[0] if unchanged else _label_of(axis.name, forced) + origin
        for twin in twins:
            is_misnamed = named_option in replaced_in(twin, overrides)
            stays = twin.label in unchanged or not (has_merged or is_misnamed)
            labels[twin.label] = twin.label if stays else new_label
    return labels


def _hashable(value: Any) -> Hashable:
    """A key that is equal for equal values."""
    if isinstance(value, dict):
        return frozenset((name, _hashable(entry)) for name, entry in value.items())
    if isinstance(value, list | tuple):
        return tuple(map(_hashable, value))
    return value if isinstance(value, Hashable) else id(value)


def _label_of(axis: str, options: Mapping[str, Any]) -> str:
    named_option, prefix = _option_and_prefix(axis)
    words = [
        f"{prefix if option == named_option else option.rpartition('.')[2]}{value}"
        for option, value in options.items()
    ]
    return "-".join(re.findall(r"[A-Za-z0-9._+]+", " ".join(words)[:MOST_LETTERS]))


def _option_and_prefix(axis: str) -> tuple[str, str]:
    return SHORT.get(axis, (axis, axis.rpartition(".")[2]))
