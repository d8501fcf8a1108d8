"""Turns what a program passes, dictionaries and live objects, into the tables of a TOML file."""

import contextlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from healmpi.datasets.formats.arrays import InPython
from healmpi.datasets.formats.in_python import Given, data_of, is_partitioner
from healmpi.option_tables import OPTIONS, CodeOffering, Table, flat, merged, nested
from healmpi.option_tables import plain as plain
from healmpi.option_tables import read as read
from healmpi.plugins.objects import offered
from healmpi.settings import UsageError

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


class Offering(CodeOffering):
    """Also offers the arguments and data of an experiment. All methods raise UsageError."""

    def __init__(self, objects: Objects, stack: contextlib.ExitStack):
        super().__init__(stack)
        self._objects = objects
        self._data: dict[str, Given] = {}

    def with_objects(self, table: Table) -> Table:
        """The tables, with the options that name the objects and those that the data imply."""
        partitioner = self._objects.code.get("partition")
        if not is_partitioner(partitioner):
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
