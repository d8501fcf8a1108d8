"""Uses Hugging Face's datasets and Flower Datasets, which divides a table among owners.

By default the first counts downloads on a server of Amazon and asks a further server about the data
set, and the second sends telemetry. Both are switched off.
"""

import contextlib
import copy
import inspect
import os
import warnings
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import pyarrow as pa

from healmpi.datasets.arrow.kinds import is_from_flower
from healmpi.datasets.arrow.piece import Piece, from_extra
from healmpi.files.text_tables.dialect import TableError
from healmpi.settings import UsageError, error_text, installing

_END = "Partitioner"
_WITHOUT_SCRIPTS = 4
"""First version of datasets that cannot run the code of a data set."""

_INSTALL = "python -m pip install seaborn && python -m pip install --no-deps flwr-datasets"
"""It declares an older version of datasets than it works with."""


@contextlib.contextmanager
def quiet_datasets(is_offline: bool = False) -> Iterator[Any]:
    """Context manager: yield the package datasets. Raises TableError."""
    with from_extra("datasets"):
        import datasets
        from huggingface_hub import constants as hub
    if int(datasets.__version__.partition(".")[0]) < _WITHOUT_SCRIPTS:
        raise TableError(f"a version of datasets that runs no scripts; {installing('datasets')}")
    switches = [
        (hub, "HF_HUB_DISABLE_TELEMETRY", True),
        (datasets.config, "HF_UPDATE_DOWNLOAD_COUNTS", False),
        (datasets.config, "USE_PARQUET_EXPORT", False),
    ]
    if is_offline:
        switches += [(hub, "HF_HUB_OFFLINE", True), (datasets.config, "HF_HUB_OFFLINE", True)]
    with contextlib.ExitStack() as undo:
        for module, name, value in switches:
            undo.callback(setattr, module, name, getattr(module, name))
            setattr(module, name, value)
        yield datasets


def partitioners() -> Any:
    """The module with the partitioners of Flower Datasets. Raises TableError."""
    os.environ["FLWR_TELEMETRY_ENABLED"] = "0"
    try:
        from flwr_datasets import partitioner
        from flwr_datasets.common import telemetry
    except ImportError as error:
        advice = f"{installing('datasets')}; then run {_INSTALL}"
        raise TableError(f"the package {error.name} for Flower's partitions; {advice}") from error
    # The user's program may have imported it before. It sends from a thread, so this stays.
    telemetry.FLWR_TELEMETRY_ENABLED = "0"
    return partitioner


def partitioner_named(name: str, options: Mapping[str, Any]) -> Any:
    """The partitioner that `data.partitioner` names. Raises TableError and UsageError."""
    module = partitioners()
    titles = [title.removesuffix(_END) for title in module.__all__]
    titles = [title for title in titles if title and not title.startswith(("Vertical", "IdToSize"))]
    wanted = name.replace("_", "").replace("-", "").casefold().removesuffix(_END.casefold())
    title = next((title for title in titles if title.casefold() == wanted), "")
    if not title:
        raise UsageError("data.partitioner", name, f"expected one of {', '.join(titles)}")
    kind = getattr(module, title + _END)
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
    with quiet_datasets() as datasets:
        try:
            tables = [piece.table for piece in pieces]
            table = pa.concat_tables(tables, promote_options="permissive")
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
        with warnings.catch_warnings(action="ignore"):  # about draws that it repeats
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
    names = f"NaturalId{_END}", f"GroupedNaturalId{_END}"
    by_owner = any(is_from_flower(partitioner, name) for name in names)
    return str(partitioner._partition_by) if by_owner else ""


def piece_of(dataset: Any) -> Piece:
    """The rows of a Dataset of Hugging Face, in its order and with its features."""
    table = dataset.with_format("arrow")[:]
    return Piece(table.replace_schema_metadata(dataset.features.arrow_schema.metadata))
