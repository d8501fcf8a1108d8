"""Tables as the arguments `train` and `test` of an experiment, and Flower's objects beside them.

a table                       a DataFrame, a pyarrow Table or a Dataset of Hugging Face
[table, table, ...]           one for each node
{"train": table, ...}         named like the files of a folder; a DatasetDict is one
a FederatedDataset            its partitions are the nodes
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import Any, NamedTuple

from healmpi.datasets.arrow import custom, flower, libraries
from healmpi.datasets.arrow.custom import is_table, piece_of
from healmpi.datasets.arrow.piece import Piece
from healmpi.datasets.user_files import part_of
from healmpi.files.text_tables.dialect import TableError
from healmpi.settings import UsageError, error_text


class Tables(NamedTuple):
    """What the arguments hold.

    - pieces: the tables, named like the files of a folder
    - nodes: the number of nodes that they imply; 0: any
    - kind: the type of `train`, for messages
    - owner_column: as in Source
    """

    pieces: Mapping[str, Piece]
    nodes: int
    kind: str
    owner_column: str
    digest: str


def has_tables(train: Any) -> bool:
    """Whether `train` has one of the forms of this module."""
    if isinstance(train, list) and train and all(map(is_table, train)):
        # Two DataFrames with different columns are the inputs and the targets.
        first = _names(train[0])
        last = _names(train[-1])
        return len(train) != 2 or (first == last and train[0] is not train[1] and "0" not in first)
    is_named = custom.are_tables(train) and all(map(is_table, train.values()))
    return is_table(train) or is_named or flower.is_from_flower(train, "FederatedDataset")


def tables_of(train: Any, test: Any, partitioner: Any = None) -> Tables:
    """Copy the tables. Raises UsageError.

    - partitioner: one of Flower, which divides `train`; None: there is none
    """
    kind = type(train).__name__
    try:
        if flower.is_from_flower(train, "FederatedDataset"):
            if partitioner is not None:
                raise TableError("no argument `partition`, since it has partitioners of its own")
            partitioner, own_test = _federated(train, test is None)
            shards = flower.partitions(partitioner)
            pieces = _per_node(shards, own_test if test is None else test)
        elif partitioner is not None:
            shards, test = _divided(train, test, partitioner)
            pieces = _per_node(shards, test)
        elif isinstance(train, list):
            shards = [*map(piece_of, train)]
            pieces = _per_node(shards, test)
        else:
            shards = []
            pieces = custom.pieces_of(train)
            if test is not None and "" not in pieces:
                raise TableError("no argument `test`; add the test table to the dictionary")
            if test is not None:
                pieces = {"train": pieces[""], "test": piece_of(test)}
    except TableError as error:
        raise UsageError("train", kind, f"expected {error}") from error
    column = flower.owner_column(partitioner)
    digest = hashlib.sha256(f"{custom.digest_of(pieces)} {column}".encode()).hexdigest()
    return Tables(pieces, len(shards), kind, column, digest)


def _names(table: Any) -> list[str]:
    return sorted(map(str, table.column_names if hasattr(table, "num_rows") else table.columns))


def _per_node(shards: list[Piece], test: Any) -> dict[str, Piece]:
    """The tables of the nodes, and one test table or one for each node."""
    if test is None:
        return {str(node): shard for node, shard in enumerate(shards)}
    pieces = {f"{node}-train": shard for node, shard in enumerate(shards)}
    if not isinstance(test, list):
        return pieces | {"test": piece_of(test)}
    if len(test) != len(shards):
        raise TableError(f"one test table, or a list of {len(shards)}; there are {len(test)}")
    return pieces | {f"{node}-test": piece_of(table) for node, table in enumerate(test)}


def _divided(train: Any, test: Any, partitioner: Any) -> tuple[list[Piece], Any]:
    """The partitions of a table, or of the training split of a DatasetDict, and the test table."""
    libraries.partitioners()
    if isinstance(train, Mapping) and "train" in train:
        if test is None:
            test = train.get(_test_split(train))
        train = train["train"]
    if not partitioner.is_dataset_assigned():
        return flower.divided(partitioner, [piece_of(train)], -1), test
    if partitioner.dataset is not train:
        raise TableError("the data set that is assigned to the partitioner")
    return flower.partitions(partitioner), test


def _federated(federated: Any, wants_test: bool) -> tuple[Any, Any]:
    """The partitioner of a FederatedDataset's training split, and its test split or None."""
    libraries.partitioners()
    with libraries.datasets():
        try:
            partitioners = federated.partitioners  # this downloads the data set
        except Exception as error:  # the readers of many formats raise many kinds
            raise TableError(f"a data set that can be loaded ({error_text(error)})") from error
    if "train" not in partitioners and len(partitioners) != 1:
        raise TableError(f"a partitioner for 'train'; there are {', '.join(partitioners)}")
    split = "train" if "train" in partitioners else next(iter(partitioners))
    others = {name: rows for name, rows in federated._dataset.items() if name != split}
    return partitioners[split], others.get(_test_split(others)) if wants_test else None


def _test_split(splits: Mapping[str, Any]) -> str:
    """The name of the test split; that of the validation split if the first has no labels."""
    for part in ("test", "val"):
        for name in (name for name in splits if part_of(name) == part):
            piece = piece_of(splits[name])
            typed = filter(piece.classes, piece.table.column_names)
            if not any(piece.table[column].unique().to_pylist() == [-1] for column in typed):
                return name
    return ""
