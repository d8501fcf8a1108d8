"""Divides a table among owners with a partitioner of Flower Datasets."""

from __future__ import annotations

import copy
import inspect
import warnings
from collections.abc import Mapping, Sequence
from typing import Any

from healmpi.datasets.arrow import libraries
from healmpi.datasets.arrow.piece import Piece
from healmpi.files.text_tables.dialect import TableError
from healmpi.settings import UsageError, error_text

_END = "Partitioner"


def is_from_flower(value: Any, name: str) -> bool:
    """Whether a value is an instance of this class of Flower Datasets, which is not imported."""
    kinds = type(value).__mro__
    return any(
        kind.__name__ == name and kind.__module__.startswith("flwr_datasets") for kind in kinds
    )


def partitioner_named(name: str, options: Mapping[str, Any]) -> Any:
    """The partitioner that `data.partitioner` names. Raises UsageError."""
    try:
        module = libraries.partitioners()
    except TableError as error:
        raise UsageError("data.partitioner", name, f"expected {error}") from error
    kinds = {
        title.removesuffix(_END): getattr(module, title)
        for title in module.__all__
        if title != _END and not title.startswith(("Vertical", "IdToSize"))
    }
    wanted = name.replace("_", "").replace("-", "").casefold().removesuffix(_END.casefold())
    kind = next((kind for title, kind in kinds.items() if title.casefold() == wanted), None)
    if kind is None:
        raise UsageError("data.partitioner", name, f"expected one of {', '.join(kinds)}")
    try:
        return kind(**copy.deepcopy(dict(options)))
    except Exception as error:  # Flower checks its arguments only in part
        known = ", ".join(inspect.signature(kind).parameters)
        allowed = f"expected the arguments of {kind.__name__}: {known} ({error_text(error)})"
        raise UsageError("data.partitioner_options", dict(options), allowed) from error


def divided(partitioner: Any, pieces: Sequence[Piece], seed: int) -> list[Piece]:
    """The partitions of the rows of several pieces. Raises TableError.

    - partitioner: one without a data set; it is not changed
    - seed: that with which a FederatedDataset shuffles the rows first; -1: they are not shuffled
    """
    import pyarrow as pa

    with libraries.datasets() as datasets:
        try:
            table = pa.concat_tables(
                [piece.table for piece in pieces], promote_options="permissive"
            )
            rows = datasets.Dataset(table, fingerprint="healmpi")
            partitioner = copy.deepcopy(partitioner)
            partitioner.dataset = rows if seed < 0 else rows.shuffle(seed=seed)
        except (pa.ArrowException, TypeError, ValueError) as error:
            raise TableError(f"a table that Flower can divide ({error_text(error)})") from error
        return partitions(partitioner)


def partitions(partitioner: Any) -> list[Piece]:
    """What `load_partition` returns for each partition. Raises TableError."""
    name = type(partitioner).__name__
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # about draws that it repeats
            parts = [partitioner.load_partition(at) for at in range(partitioner.num_partitions)]
    except Exception as error:  # it may be the user's
        raise TableError(f"samples that {name} can divide ({error_text(error)})") from error
    for at, part in enumerate(parts):
        if not len(part):
            raise TableError(f"samples in each partition; {name} leaves partition {at} empty")
        if part.column_names != partitioner.dataset.column_names:
            raise TableError(f"partitions with all columns; {name} divides the columns")
    return [piece_of(part) for part in parts]


def owner_column(partitioner: Any) -> str:
    """The column whose values a partitioner takes for owners; '' if there is none."""
    by_owner = any(
        is_from_flower(partitioner, f"{prefix}NaturalId{_END}") for prefix in ("", "Grouped")
    )
    return str(partitioner._partition_by) if by_owner else ""


def piece_of(dataset: Any) -> Piece:
    """The rows of a Dataset of Hugging Face, in its order and with its features."""
    table = dataset.with_format("arrow")[:]
    return Piece(table.replace_schema_metadata(dataset.features.arrow_schema.metadata))
