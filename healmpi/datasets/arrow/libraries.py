"""Imports Hugging Face's datasets and Flower Datasets so that they report to nobody.

By default the first counts downloads on a server of Amazon and asks a further server about the data
set, and the second sends telemetry.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from typing import Any

from healmpi.datasets.arrow.piece import from_extra
from healmpi.files.text_tables.dialect import TableError
from healmpi.settings import installing

_WITHOUT_SCRIPTS = 4
"""First version of datasets that cannot run the code of a data set."""

_FLOWER = "python -m pip install seaborn && python -m pip install --no-deps flwr-datasets"
"""It declares an older version of datasets than it works with."""


@contextlib.contextmanager
def datasets(is_offline: bool = False) -> Iterator[Any]:
    """Context manager: yield the package datasets. Raises TableError."""
    with from_extra("datasets"):
        import datasets as package
        from huggingface_hub import constants as hub
    if int(package.__version__.partition(".")[0]) < _WITHOUT_SCRIPTS:
        raise TableError(f"a version of datasets that runs no scripts; {installing('datasets')}")
    switches = [
        (hub, "HF_HUB_DISABLE_TELEMETRY", True),
        (package.config, "HF_UPDATE_DOWNLOAD_COUNTS", False),
        (package.config, "USE_PARQUET_EXPORT", False),
    ]
    if is_offline:
        switches += [(hub, "HF_HUB_OFFLINE", True), (package.config, "HF_HUB_OFFLINE", True)]
    with contextlib.ExitStack() as undo:
        for module, name, value in switches:
            undo.callback(setattr, module, name, getattr(module, name))
            setattr(module, name, value)
        yield package


def partitioners() -> Any:
    """The module with the partitioners of Flower Datasets. Raises TableError."""
    os.environ["FLWR_TELEMETRY_ENABLED"] = "0"
    try:
        from flwr_datasets import partitioner
        from flwr_datasets.common import telemetry
    except ImportError as error:
        advice = f"{installing('datasets')}; then run {_FLOWER}"
        raise TableError(f"the package {error.name} for Flower's partitions; {advice}") from error
    # The user's program may have imported it before. It sends from a thread, so this stays.
    telemetry.FLWR_TELEMETRY_ENABLED = "0"
    return partitioner
