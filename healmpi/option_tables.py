"""Turns a program's options, which may contain classes and functions, into the tables of TOML."""

import contextlib
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import numpy as np

from healmpi.files.nesting import DEEPEST, TooDeep
from healmpi.files.stored_options import with_todays_values
from healmpi.plugins.finding import path_of
from healmpi.plugins.objects import offered
from healmpi.settings import UsageError, read_toml

File = str | os.PathLike[str]

Table = dict[str, Any]

OPTIONS = {
    "model": "model.factory",
    "rule": "rule.factory",
    "topology": "topology.factory",
    "average": "rule.average",
    "task": "task.factory",
    "partition": "partition.factory",
}
"""Arguments that take a class or function, and the options that they set."""

LONGEST_RANGE = 1_000_000
"""A range costs nothing until it is turned into a list. No run has more nodes than this."""


def plain(
    value: Any, leaf: Callable[[str, Any], Any] = lambda name, value: value, name: str = ""
) -> Any:
    """A copy of a value with the types of TOML.

    - leaf: converts anything else, given the name of its option

    Raises UsageError.
    """
    if isinstance(value, Mapping):
        return {
            str(key): plain(entry, leaf, f"{name}.{key}".lstrip("."))
            for key, entry in value.items()
        }
    if isinstance(value, np.floating):
        return float(str(value))  # np.float32(0.1) means 0.1, not 0.10000000149
    if isinstance(value, np.generic):
        return value.item()
    if isinstance(value, np.ndarray) and not value.ndim:
        return plain(value[()], leaf, name)
    if isinstance(value, range) and value[LONGEST_RANGE:]:
        raise UsageError(name, value, f"expected at most {LONGEST_RANGE:,} values")
    if isinstance(value, list | tuple | range | np.ndarray):
        return [plain(element, leaf, name) for element in value]
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    return value if isinstance(value, bool | int | float | str) else leaf(name, value)


def nested(options: Mapping[str, Any]) -> Table:
    """Options with dots in their names as tables. Raises UsageError if one is set twice."""
    tables: Table = {}
    for key, value in flat(options).items():
        *path, last = key.split(".")
        if len(path) >= DEEPEST:
            raise UsageError("options", f"{key:.40}...", str(TooDeep()))
        inner = tables
        for part in path:
            inner = inner.setdefault(part, {})
            if not isinstance(inner, dict):
                raise UsageError(key, value, f"{part} is set already, and is no table")
        if last in inner:
            raise UsageError(key, value, "expected a table, since it has options")
        inner[last] = value
    return tables


def flat(options: Mapping[str, Any], above: str = "", depth: int = 2) -> Table:
    """Options by their full names, such as 'run.nodes'. An option that is a table stays one."""
    by_name: Table = {}
    for key, value in options.items():
        depth_left = depth - key.count(".") - 1
        is_section = isinstance(value, Mapping) and depth_left > 0
        path = f"{above}{key}"
        added = flat(value, f"{path}.", depth_left) if is_section else {path: value}
        for name in added.keys() & by_name.keys():
            raise UsageError(name, added[name], f"it is set twice, also to {by_name[name]!r}")
        by_name |= added
    return by_name


def merged(table: Mapping[str, Any], over: Mapping[str, Any]) -> Table:
    """Nested tables, in which those of `over` take precedence."""
    combined = dict(table)
    for key, value in over.items():
        are_tables = isinstance(value, Mapping) and isinstance(combined.get(key), Mapping)
        combined[key] = merged(combined[key], value) if are_tables else value
    return combined


class CodeOffering:
    """Makes tables in which texts stand for classes and functions. All methods raise UsageError.

    - stack: until it is closed, the configuration finds what these texts name
    """

    def __init__(self, stack: contextlib.ExitStack):
        self._stack = stack

    def values(self, given: Any) -> Any:
        """A copy of a value in which classes and functions are replaced by texts."""

        def text(name: str, value: Any) -> Any:
            is_code = callable(value) or name in OPTIONS.values()
            return self._stack.enter_context(offered(name, value)) if is_code else value

        return plain(given, text)

    def table(self, options: Mapping[str, Any]) -> Table:
        """A dictionary of options as nested tables, with today's spelling of values."""
        return with_todays_values(nested(self.values(options)))


def read(
    options: Mapping[str, Any] | File | None, offering: CodeOffering
) -> tuple[Table, Path | None]:
    """The tables of a dictionary or a TOML file, and the folder of the file. Raises UsageError."""
    if options is None or isinstance(options, Mapping):
        return offering.table(options or {}), None
    if not isinstance(options, str | os.PathLike):
        raise UsageError("options", options, "expected a dictionary, or the path of a TOML file")
    path = path_of(os.fspath(options))
    return with_todays_values(read_toml("options", path)), path.parent
