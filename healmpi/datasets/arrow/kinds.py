"""Tells whether a file or a value is a table, without importing a library for tables."""

import re
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from healmpi.files.text_tables import packed

_TABLES = ("pyarrow.Table", "pandas.DataFrame", "polars.DataFrame", "datasets.Dataset")
_LEAF = re.compile(rb'"user_data"\s*:|^\W*(?:users|num_samples|hierarchies)"\s*:\s*\[')


def is_leaf(path: Path) -> bool:
    """Whether a JSON file is one of LEAF, and so no table. One that cannot be read counts as such."""
    try:
        with packed.opened(path) as stream:
            return bool(_LEAF.search(stream.read(2**20)))
    except OSError, ValueError:
        return True


def is_table(value: Any) -> bool:
    """Whether a value is a table of a library."""
    names = (name.split(".") for name in _TABLES)
    kinds = (getattr(sys.modules.get(module), name, None) for module, name in names)
    return isinstance(value, tuple(filter(None, kinds)))


def is_from_flower(value: Any, name: str) -> bool:
    """Whether a value is an instance of this class of Flower Datasets."""
    kinds = (kind for kind in type(value).__mro__ if kind.__module__.startswith("flwr_datasets"))
    return any(kind.__name__ == name for kind in kinds)


def has_tables(train: Any) -> bool:
    """Whether the argument `train` has one of the forms of given.py."""
    if isinstance(train, list) and train and all(map(is_table, train)):
        # Two DataFrames with different columns are the inputs and the targets.
        first, last = (
            sorted(map(str, table.column_names if hasattr(table, "num_rows") else table.columns))
            for table in (train[0], train[-1])
        )
        return len(train) != 2 or (first == last and train[0] is not train[1] and "0" not in first)
    is_named = isinstance(train, Mapping) and bool(train) and all(map(is_table, train.values()))
    return is_table(train) or is_named or is_from_flower(train, "FederatedDataset")
