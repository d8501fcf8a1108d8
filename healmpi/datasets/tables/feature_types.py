"""Plans each feature column of a table as numbers, categories or times."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from healmpi.datasets.plan import EMPTY, Category, Feature, Features, Number, Time
from healmpi.datasets.scaling import origins
from healmpi.datasets.tables import dates
from healmpi.datasets.tables.samples import Samples

_FIRST_ROWS = 100
_SURELY_WIDE = 100
"""Numbers need no origin if, in the first rows, their size is at most so many times their range."""


def name_gaps(samples: Samples, places: Sequence[int]) -> int:
    """Give gaps in columns of texts a category of their own. Returns the number of all gaps."""
    counts = samples.spread.count(samples.columns.gaps(places)).tolist()
    all_rows = replace(samples.columns, rows=None)
    for place, count in zip(places, counts, strict=True):
        if count and (texts := samples.texts.get(place)):
            texts.rename(all_rows[place], texts.names, EMPTY)
    return sum(counts)


def planned(samples: Samples, places: Sequence[int]) -> Features:
    """The types of these columns."""
    first_rows = samples.columns.block(slice(_FIRST_ROWS))
    low = np.fmin.reduce(first_rows, initial=np.nan)
    high = np.fmax.reduce(first_rows, initial=np.nan)
    is_wide = np.maximum(-low, high) <= _SURELY_WIDE * (high - low)
    columns = (
        _feature(samples, place, is_wide[samples.columns.in_matrix[place]]) for place in places
    )
    return Features(tuple(columns), are_named=bool(samples.layout.names))


def _feature(samples: Samples, place: int, is_wide: bool) -> Feature:
    name = samples.layout.name(place)
    if texts := samples.texts.get(place):
        codes = sorted(range(len(texts.names)), key=texts.names.__getitem__)
        return Category(place, name, tuple(texts.names[code] for code in codes), tuple(codes))
    if place in samples.times:
        days = dates.features(samples[place], cycles=())[:, 0]
        return Time(place, name, _cycles(samples, samples[place]), _origin(samples, days))
    if is_wide and not samples.peers.is_local:
        return Number(place, name)
    return Number(place, name, _origin(samples, samples[place]))


def _origin(samples: Samples, column: np.ndarray) -> float:
    if samples.reading.unscaled:
        return 0.0
    return float(origins(column[~np.isnan(column), None], samples.peers)[0])


def _cycles(samples: Samples, column: np.ndarray) -> tuple[str, ...]:
    """Those of `dates.CYCLES` that vary in a column of times."""
    peers = samples.peers
    times = column[~np.isnan(column)]
    varying = []
    for cycle in dates.CYCLES:
        positions = np.unique(dates.positions(times, cycle)).tolist()
        if peers.any("checks", len(positions) > 1) or len(peers.union("extremes", positions)) > 1:
            varying.append(cycle)
    return tuple(varying)
