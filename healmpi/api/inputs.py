"""Turns what a program passes, dictionaries and live objects, into the tables of a TOML file."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from healmpi.api.call import File
from healmpi.config import earlier_names
from healmpi.datasets.arrow.flower import is_from_flower
from healmpi.datasets.in_python import Given, InPython, data_of
from healmpi.plugins.finding import path_of
from healmpi.plugins.objects import offered
from healmpi.settings import UsageError, read_toml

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

NAMED = {
    "model": "model.name",
    "rule": "rule.name",
    "topology": "topology.name",
    "task": "task.name",
    "partition": "data.partition",
}
"""The options that these arguments set if they are the name of something that healmpi has."""

IMPLIED = ("run.nodes", "data.partition", "partition.factory", "data.scaling")
"""The options that data in Python can imply."""


def plain(
    value: Any, leaf: Callable[[str, Any], Any] = lambda name, value: value, name: str = ""
) -> Any:
    """A copy of a value with the types of TOML.

    - leaf: converts anything else, given the name of its option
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


@dataclass(frozen=True, slots=True)
class Objects:
    """The live objects of an experiment.

    - code: classes and functions by the name of their argument; None: not given
    """

    code: Mapping[str, Any]
    train: Any = None
    test: Any = None

    def described(self) -> list[str]:
        """The arguments that were given, in short."""
        given = {**self.code, "train": self.train, "test": self.test}
        return [f"{name}={_in_short(value)}" for name, value in given.items() if value is not None]

    @contextlib.contextmanager
    def offering(self) -> Iterator[Offering]:
        """Context manager: inside it, the configuration finds the objects that were offered."""
        with contextlib.ExitStack() as stack:
            yield Offering(self, stack)


def _in_short(argument: Any) -> str:
    return repr(argument) if isinstance(argument, str) else getattr(argument, "__name__", "...")


class Offering:
    """Makes tables in which texts stand for live objects. All methods raise UsageError."""

    def __init__(self, objects: Objects, stack: contextlib.ExitStack):
        self._objects = objects
        self._stack = stack
        self._data: dict[str, Given] = {}

    def values(self, given: Any) -> Any:
        """A copy of a value in which classes and functions are replaced by texts."""

        def text(name: str, value: Any) -> Any:
            is_code = callable(value) or name in OPTIONS.values()
            return self._stack.enter_context(offered(name, value)) if is_code else value

        return plain(given, text)

    def table(self, options: Mapping[str, Any]) -> Table:
        """A dictionary of options as nested tables, with today's names."""
        return earlier_names.renamed(nested(self.values(options)))

    def with_objects(self, table: Table) -> Table:
        """The tables, with the options that name the objects and those that the data imply."""
        partitioner = self._objects.code.get("partition")
        if not is_from_flower(partitioner, "Partitioner"):
            partitioner = None
        table = merged(table, self.table(self._options_of_code(partitioner)))
        if self._objects.train is not None:
            return self._with_data(table, partitioner)
        if self._objects.test is not None:
            raise UsageError("train", None, "expected training samples, since test is given")
        if partitioner is not None:
            advice = "for files, name the partitioner in data.partitioner"
            raise UsageError("train", None, f"expected the table to divide; {advice}")
        return table

    def _options_of_code(self, partitioner: Any) -> Table:
        """The options that name classes and functions. Flower's partitioner goes with the data."""
        options: Table = {}
        for argument, value in self._objects.code.items():
            if argument not in OPTIONS:
                raise UsageError(
                    argument, value, f"unknown argument; known are {', '.join(OPTIONS)}"
                )
            is_name = isinstance(value, str) and ":" not in value and argument in NAMED
            if value is not None and value is not partitioner:
                option = NAMED[argument] if is_name else OPTIONS[argument]
                options[option] = value
        return options

    def _with_data(self, table: Table, partitioner: Any) -> Table:
        # The data are read once for all experiments of a suite that distribute them alike.
        options = {name: value for name, value in flat(table).items() if name in IMPLIED}
        key = repr(options)
        if key not in self._data:
            self._data[key] = data_of(self._objects.train, self._objects.test, options, partitioner)
        given = self._data[key]
        text = self._stack.enter_context(offered("data.factory", given.data, given.digest))
        implied = {**given.options, "data.factory": text}
        if issubclass(given.data, InPython) and _regresses_by_default(flat(table), given):
            implied["task.scale_targets"] = False  # the user's network predicts in the user's unit
        return merged(table, nested(implied))


def _regresses_by_default(options: Mapping[str, Any], given: Given) -> bool:
    """Whether the task is regression, and the user has not said how its targets are scaled."""
    task = options.get("task.factory") or options.get("task.name", "auto")
    name = given.data.task if task == "auto" else task
    return name == "regression" and "task.scale_targets" not in options


def read(options: Mapping[str, Any] | File | None, offering: Offering) -> tuple[Table, Path | None]:
    """The tables of a dictionary or a TOML file, and the folder of the file. Raises UsageError."""
    if options is None or isinstance(options, Mapping):
        return offering.table(options or {}), None
    if not isinstance(options, str | os.PathLike):
        raise UsageError("options", options, "expected a dictionary, or the path of a TOML file")
    path = path_of(os.fspath(options))
    return earlier_names.renamed(read_toml("options", path)), path.parent
