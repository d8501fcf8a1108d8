"""Converts the feature columns of a table to float32. Texts become one-hot features."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from healmpi.learning.data import (
    origins,
)
from healmpi.learning.datasets.tables import dates
from healmpi.learning.datasets.tables.samples import Samples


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
    x = np.empty((len(samples.values), sum(widths)), np.float32)
    origin, end = np.zeros(sum(widths)), 0
    for at, one, width in zip(taken, texts, widths, strict=True):
        column, start, end = samples.values[:, at], end, end + width
        if one:
            x[:, start:end] = column[:, None] == np.argsort(one.names, kind="stable")
            continue
        if at in cycles:
            found = dates.features(column, cycles[at])
            column, x[:, start + 1 : end] = found[:, 0], found[:, 1:]
        if not samples.unscaled:
            origin[start] = origins(column[~np.isnan(column), None], samples.peers)[0]
        x[:, start] = column - origin[start]
    return x, origin


def letters(samples: Samples, taken: Sequence[int]) -> np.ndarray | None:
    """`Dataset.letters`. A letter or word in each column can be a window of a text."""
    places = [samples.columns.features[at] for at in taken]
    if not {*places} <= samples.texts.keys():
        return None
    texts = [text for place in places for text in sorted(samples.texts[place].names)]
    return np.unique(texts, return_inverse=True)[1].astype(np.float32)
