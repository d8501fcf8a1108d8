"""Converts the feature columns of a plan to float32."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np

from healmpi.datasets.columns import Columns
from healmpi.datasets.plan import Category, Feature, Features, Time
from healmpi.datasets.tables import dates

_CACHED_VALUES = 2**15


def names_of(feature: Feature) -> list[str]:
    """The name of each feature that a column becomes."""
    if isinstance(feature, Category):
        return [f"{feature.name}={text}" for text in feature.texts]
    if isinstance(feature, Time):
        return dates.names(feature.name, feature.cycles)
    return [feature.name]


def spans(features: Features) -> Iterator[tuple[Feature, slice]]:
    """Each column, and where its features lie in a sample."""
    start = 0
    for feature in features.columns:
        end = start + len(names_of(feature))
        yield feature, slice(start, end)
        start = end


def names(features: Features) -> tuple[str, ...]:
    """The names of all features."""
    return tuple(name for feature in features.columns for name in names_of(feature))


def origin(features: Features) -> np.ndarray:
    """`Dataset.origin`."""
    offsets = np.zeros(len(names(features)))
    for feature, span in spans(features):
        if not isinstance(feature, Category):
            offsets[span.start] = feature.origin
    return offsets


def letters(features: Features) -> np.ndarray | None:
    """`Dataset.letters`. A letter or word in each column can be a window of a text."""
    texts: list[str] = []
    for feature in features.columns:
        if not isinstance(feature, Category):
            return None
        texts += feature.texts
    return np.unique(texts, return_inverse=True)[1].astype(np.float32)


def encoded(features: Features, columns: Columns) -> np.ndarray:
    """The samples, float32 [rows, features]. Gaps in numbers stay NaN."""
    offsets = origin(features)
    sources = np.empty(len(offsets), np.int64)
    codes = np.full(len(offsets), np.nan)
    for feature, span in spans(features):
        sources[span] = columns.in_matrix[feature.column]
        if isinstance(feature, Category):
            codes[span] = feature.codes
    is_one_hot = ~np.isnan(codes)

    # Going through the columns one by one would load the same memory again and again.
    x = np.empty((len(columns), len(offsets)), np.float32)
    step = max(1, _CACHED_VALUES // len(sources))
    for first in range(0, len(x), step):
        rows = slice(first, first + step)
        block = columns.block(rows).take(sources, axis=1)
        block -= offsets
        x[rows] = np.where(is_one_hot, block == codes, block) if is_one_hot.any() else block

    for feature, span in spans(features):
        if isinstance(feature, Time):
            x[:, span] = dates.features(columns[feature.column], feature.cycles) - offsets[span]
    return x
