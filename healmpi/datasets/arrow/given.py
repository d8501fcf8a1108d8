"""Tables that the user's code hands over: from a custom class, or as `train` and `test`.

a table                       a DataFrame, a pyarrow Table or a Dataset of Hugging Face
[table, table, ...]           one for each node
{"train": table, ...}         named like the files of a folder; a DatasetDict is one
a FederatedDataset            its partitions are the nodes
"""

import hashlib
from collections.abc import Mapping
from typing import Any, NamedTuple

import pyarrow as pa

from healmpi.datasets.arrow import flower, values
from healmpi.datasets.arrow.kinds import is_from_flower, is_table
from healmpi.datasets.arrow.piece import Piece
from healmpi.datasets.user_files import part_of
from healmpi.files.text_tables.dialect import TableError
from healmpi.settings import UsageError, error_text

_FORMS = "a pyarrow Table, a DataFrame, a Dataset of Hugging Face or a dictionary of columns"


class Tables(NamedTuple):
    """Tables in memory.

    - pieces: the tables, named like the files of a folder
    - kind: what messages call them
    - digest: their SHA-256
    - nodes: the number of nodes that they imply; 0: any
    - owner_column: a column that is no feature, since the tables are the partitions by it
    """

    pieces: Mapping[str, Piece]
    kind: str
    digest: str
    nodes: int = 0
    owner_column: str = ""


def tables_of(train: Any, test: Any, partitioner: Any = None) -> Tables:
    """Copy the tables. partitioner: one of Flower, which divides `train`. Raises UsageError."""
    kind = type(train).__name__
    try:
        if is_from_flower(train, "FederatedDataset"):
            if partitioner is not None:
                raise TableError("no argument `partition`, since it has partitioners of its own")
            partitioner, others = _federated(train)
            shards = flower.partitions(partitioner)
            test = _test_split(others) if test is None else test
        elif partitioner is not None:
            shards, test = _divided(train, test, partitioner)
        else:
            shards = [*map(piece_of, train)] if isinstance(train, list) else []
        pieces = _per_node(shards, test) if shards else pieces_of(train)
        if test is not None and not shards:
            if "" not in pieces:
                raise TableError("no argument `test`; add the test table to the dictionary")
            pieces = {"train": pieces[""], "test": piece_of(test)}
    except TableError as error:
        raise UsageError("train", kind, f"expected {error}") from error
    column = flower.owner_column(partitioner)
    digest = hashlib.sha256(f"{digest_of(pieces)} {column}".encode()).hexdigest()
    return Tables(pieces, kind, digest, len(shards), column)


def pieces_of(value: Any) -> dict[str, Piece]:
    """A table, or a dictionary of them, by name. Raises TableError."""
    tables = [*value.values()] if isinstance(value, Mapping) else []
    if tables and all(is_table(table) or isinstance(table, Mapping) for table in tables):
        return {str(name): piece_of(table) for name, table in value.items()}
    return {"": piece_of(value)}


def piece_of(value: Any) -> Piece:
    """A copy of a table of any library. Raises TableError."""
    if not (is_table(value) or isinstance(value, Mapping)):
        raise TableError(f"{_FORMS}, not {type(value).__name__}")
    if hasattr(value, "with_format"):
        if value.format["type"] == "custom":
            advice = "apply it with map, since a transform is not stored in the table"
            raise TableError(f"a Dataset without set_transform or with_transform; {advice}")
        return flower.piece_of(value)
    try:
        if isinstance(value, pa.Table) or hasattr(value, "to_arrow"):
            return Piece(value if isinstance(value, pa.Table) else value.to_arrow())
        columns = [*value.items()]
        if not isinstance(value, Mapping):  # of the index of pandas, only named levels are data
            names = [name for name in value.index.names if name not in (None, *value.columns)]
            columns[:0] = [(name, value.index.get_level_values(name)) for name in names]
        arrays = [_column(cells) for _, cells in columns]
        return Piece(pa.table(arrays, [str(name) for name, _ in columns]))
    except (pa.ArrowException, TypeError, ValueError) as error:
        raise TableError(f"columns of equal length ({error_text(error)})") from error


def digest_of(pieces: Mapping[str, Piece]) -> str:
    """The SHA-256 of the names, values and classes of pieces, in hexadecimal."""
    contents = []
    for name, piece in pieces.items():
        classes = piece.classes()
        of_columns = [classes.get(column, []) for column in piece.table.column_names]
        contents.append((name, values.digest_of(piece.table), of_columns))
    return hashlib.sha256(repr(contents).encode()).hexdigest()


def _column(cells: Any) -> Any:
    if isinstance(cells, pa.Array | pa.ChunkedArray):
        return cells
    if isinstance(cells, str | bytes):
        raise TypeError("a column is a single text")
    if getattr(cells, "ndim", 1) > 1:
        return pa.array(cells.tolist())
    if str(getattr(cells, "dtype", "object")) != "object":
        return pa.array(cells, from_pandas=True)
    gaps = cells.isna() if hasattr(cells, "isna") else [False] * len(cells)
    return values.column_of([None if gap else cell for cell, gap in zip(cells, gaps, strict=True)])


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
    flower.partitioners()
    if isinstance(train, Mapping) and "train" in train:
        test = _test_split(train) if test is None else test
        train = train["train"]
    if not partitioner.is_dataset_assigned():
        return flower.divided(partitioner, [piece_of(train)], -1), test
    if partitioner.dataset is not train:
        raise TableError("the data set that is assigned to the partitioner")
    return flower.partitions(partitioner), test


def _federated(federated: Any) -> tuple[Any, dict[str, Any]]:
    """The partitioner of a FederatedDataset's training split, and its other splits."""
    flower.partitioners()
    with flower.quiet_datasets():
        try:
            partitioners = federated.partitioners  # this downloads the data set
        except Exception as error:  # the readers of many formats raise many kinds
            raise TableError(f"a data set that can be loaded ({error_text(error)})") from error
    if "train" not in partitioners and len(partitioners) != 1:
        raise TableError(f"a partitioner for 'train'; there are {', '.join(partitioners)}")
    split = "train" if "train" in partitioners else next(iter(partitioners))
    others = {name: rows for name, rows in federated._dataset.items() if name != split}
    return partitioners[split], others


def _test_split(splits: Mapping[str, Any]) -> Any:
    """The test split; the validation split if that has no labels; None if there is neither."""
    for name in (name for part in ("test", "val") for name in splits if part_of(name) == part):
        piece = piece_of(splits[name])
        if not any(piece.table[column].unique().to_pylist() == [-1] for column in piece.classes()):
            return splits[name]
    return None
