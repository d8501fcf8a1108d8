"""Picks the data set that `data.dataset = "auto"` stands for."""

from typing import Any

from healmpi.config.catalogue import DATASETS
from healmpi.config.sections import DEFAULT_DATASET


def reader_of(section: Any, wants_tokens: bool) -> str:
    """The name of the data set for the section `data`. wants_tokens: whether the task does."""
    if not (section.file or section.folder):
        return DEFAULT_DATASET
    from healmpi.datasets.detection import format_of

    return format_of(section, DATASETS, wants_tokens)
