"""Turns the arguments `train` and `test` of an experiment into a class for `data.factory`."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from healmpi.datasets.data import Data
from healmpi.datasets.formats.arrays import InPython
from healmpi.datasets.formats.tables import GivenTables
from healmpi.settings import UsageError


class Given(NamedTuple):
    """What `data_of` returns.

    - data: the class for `data.factory`
    - options: options that the data imply and the user has not set, by their full names
    - digest: SHA-256 of the data, in hexadecimal
    """

    data: type[Data]
    options: dict[str, Any]
    digest: str


def data_of(
    train: Any, test: Any = None, options: Mapping[str, Any] = {}, partitioner: Any = None
) -> Given:
    """Check data that are given in Python, and read their targets. Raises UsageError.

    - train, test: in one of the forms of python_shards.py or arrow/given.py; without `test`, a
      share of `train` is held out
    - options: the options that the user has set, by their full names, such as 'run.nodes'
    - partitioner: one of Flower Datasets that divides `train`; None: there is none
    """
    from healmpi.datasets.arrays.in_python import Parts
    from healmpi.datasets.arrow.kinds import has_tables

    if partitioner is not None or has_tables(train):
        from healmpi.datasets.arrow import given

        tables = given.tables_of(train, test, partitioner)
        kind = type("Data", (GivenTables,), {"tables": tables, "__module__": __name__})
        return Given(kind, _unset(_for_nodes(tables.nodes, options), options), tables.digest)
    parts = Parts.of(train, test)
    nodes = len(parts.train) if parts.is_per_node else 0
    implied = {"data.scaling": "none"} | _for_nodes(nodes, options)
    kind = type("Data", (InPython,), {"parts": parts, "task": parts.task(), "__module__": __name__})
    return Given(kind, _unset(implied, options), parts.digest())


def is_partitioner(value: Any) -> bool:
    """Whether a value is a partitioner of Flower Datasets."""
    from healmpi.datasets.arrow.kinds import is_from_flower

    return is_from_flower(value, "Partitioner")


def _for_nodes(nodes: int, options: Mapping[str, Any]) -> dict[str, Any]:
    """The options that the samples of each of so many nodes imply. Raises UsageError."""
    if not nodes:
        return {}
    why = f"since train is a list with the samples of each of {nodes} nodes"
    for name, wanted, same in (
        ("run.nodes", nodes, 0),
        ("data.partition", "natural", "natural"),
        ("partition.factory", "", ""),
    ):
        if options.get(name, wanted) not in (wanted, same):
            raise UsageError(name, options[name], f"expected {wanted!r}, {why}")
    return {"run.nodes": nodes, "data.partition": "natural"}


def _unset(implied: Mapping[str, Any], options: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in implied.items() if name not in options}
