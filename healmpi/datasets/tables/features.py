"""Converts the feature columns of a table to float32. Texts become one-hot features."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from healmpi.datasets.data import (
    origins,
)
from healmpi.datasets.tables import dates
from healmpi.datasets.tables.samples import Samples

_CACHED_VALUES, _FIRST_ROWS = 2**15, 100


def names(samples: Samples, taken: Sequence[int]) -> tuple[str, ...]:
    """The names of the features that `encoded` returns; empty without a header."""
    found: list[str] = []
    for at in taken if samples.columns.names else ():
        place = samples.columns.features[at]
        name, texts = samples.columns.names[place], samples.texts.get(place)
        if place in samples.times:
            found += dates.names(name, samples.cycles(at))
        else:
            found += [f"{name}={text}" for text in sorted(texts.names)] if texts else [name]
    return tuple(found)


def encoded(samples: Samples, taken: Sequence[int]) -> tuple[np.ndarray, np.ndarray]:
    """The features, float32 [samples, features], and `Dataset.origin`.

    A column of texts becomes a feature for each text. Gaps in numbers stay NaN.
    """
    texts = [samples.texts.get(samples.columns.features[at]) for at in taken]
    cycles = {
        at: samples.cycles(at) for at in taken if samples.columns.features[at] in samples.times
    }
    widths = [
        len(one.names) if one else 1 + 2 * len(cycles.get(at, ()))
        for at, one in zip(taken, texts, strict=True)
    ]
    starts, origin = np.cumsum([0, *widths]), np.zeros(sum(widths))
    codes = np.full(sum(widths), np.nan)  # of the texts that features stand for
    timed, may_be_crowded = {}, _may_be_crowded(samples)
    for at, one, start, width in zip(taken, texts, starts, widths, strict=False):
        column = samples.values[:, at]
        if one:
            codes[start : start + width] = np.argsort(one.names, kind="stable")
            continue
        if at in cycles:
            found = timed[start] = dates.features(column, cycles[at])
            column = found[:, 0]
        if not samples.unscaled and (at in cycles or may_be_crowded[at]):
            origin[start] = origins(column[~np.isnan(column), None], samples.peers)[0]
    x = np.empty((len(samples.values), sum(widths)), np.float32)
    sources, is_hot = np.repeat(np.array(taken, np.int64), widths), ~np.isnan(codes)
    # Going through the columns one by one would load the same memory again and again.
    step = max(1, _CACHED_VALUES // max(1, len(sources)))
    for first in range(0, len(x), step):
        rows = samples.values[first : first + step].take(sources, axis=1)
        rows -= origin
        x[first : first + step] = np.where(is_hot, rows == codes, rows) if is_hot.any() else rows
    for start, found in timed.items():
        x[:, start : start + found.shape[1]] = found - origin[start : start + found.shape[1]]
    return x, origin


def _may_be_crowded(samples: Samples) -> np.ndarray:
    """For each column, whether `origins` must look at it. The first rows rule out most."""
    first = samples.values[:_FIRST_ROWS]
    low, high = (one.reduce(first, initial=np.nan) for one in (np.fmin, np.fmax))
    return samples.peers.is_local | ~(np.maximum(-low, high) <= 100 * (high - low))


def letters(samples: Samples, taken: Sequence[int]) -> np.ndarray | None:
    """`Dataset.letters`. A letter or word in each column can be a window of a text."""
    places = [samples.columns.features[at] for at in taken]
    if not {*places} <= samples.texts.keys():
        return None
    texts = [text for place in places for text in sorted(samples.texts[place].names)]
    return np.unique(texts, return_inverse=True)[1].astype(np.float32)
