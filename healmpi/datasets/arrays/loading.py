"""Checks whole samples and their targets, from files, tables or Python, and makes them a Dataset.

Samples have the shape [samples, features], [samples, rows, columns] or [samples, channels, rows,
columns]; the channels may also come last. Images of the type uint8 keep it, tokens become int64,
and everything else becomes float32. All functions raise UsageError.
"""

import functools
from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from healmpi.datasets import lazy_rows
from healmpi.datasets.arrays import targets, tokens
from healmpi.datasets.arrays.names import TOKEN_IDS, by_part
from healmpi.datasets.assembly import Meaning, Part, assemble
from healmpi.datasets.data import Dataset
from healmpi.datasets.lazy_rows import LazyRows
from healmpi.datasets.reading import Reading
from healmpi.datasets.scaling import origins
from healmpi.datasets.summaries import left_out
from healmpi.datasets.targets import TOKENS
from healmpi.settings import UsageError, plural

_USUAL_CHANNELS = (1, 3, 4)


def load(
    reading: Reading,
    parts: Sequence[Part],
    meaning: Meaning,
    seed: int,
    channels: str,
    left: Sequence[str] = (),
) -> Dataset:
    """The data set of all samples, or of a training part and a test part.

    - meaning: without a source, it gets the names of the arrays
    - channels: as `data.channels`
    - left: what the caller has left out
    """
    for part in parts:
        check_shape(reading, part)
    has_channels_last = _has_channels_last(reading, parts[0], channels)
    if has_channels_last:
        parts = [part._replace(x=lazy_rows.changed(part.x, _channels_first)) for part in parts]
    shapes = " and ".join(f"{part.x_name} has {part.x.shape[1:]}" for part in parts)
    reading.require(
        parts[0].x.shape[1:] == parts[-1].x.shape[1:], f"expected samples of equal shape; {shapes}"
    )
    has_tokens = are_tokens(reading, parts)
    if reading.peers.is_local and (has_tokens or reading.wanted == TOKENS):
        why = "since the padding of tokens is found by looking at the samples of all owners"
        raise UsageError("data.local", True, f"expected false with arrays of tokens, {why}")
    samples = " and ".join(part.x_name for part in parts)
    if has_tokens:
        samples += f", with {', '.join(parts[0].extras)}" if parts[0].extras else ""
        parts = tokens.with_extras(reading, parts)
    elif reading.settings.pad_token >= 0:
        raise reading.settings.refusal("pad_token", "expected -1, since the samples are not tokens")
    else:
        left = [*left, *parts[0].extras]
        parts = [part._replace(extras={}) for part in parts]
    count = sum(len(part.x) for part in parts)
    parts, classes, labels = targets.typed(reading, parts, has_tokens)
    if unlabelled := count - sum(len(part.x) for part in parts):
        left = [*left, f"{plural(unlabelled, 'sample')} without a target"]
    parts, origin = _typed(reading, parts, has_tokens)
    heading = f"samples: {samples}; labels: {' and '.join(part.y_name for part in parts)}"
    turned = "channels last" if has_channels_last else ""
    meaning = replace(
        meaning,
        classes=classes,
        labels=meaning.labels or labels,
        source=(*(meaning.source or [heading]), turned, left_out(left)),
        further={**meaning.further, "origin": origin},
    )
    return assemble(reading, parts, meaning, seed)


def are_tokens(reading: Reading, parts: Sequence[Part]) -> bool:
    """Whether the samples are rows of whole numbers that the model or their name makes tokens."""
    are_meant = reading.keeps_tokens or bool(by_part([parts[0].x_name], TOKEN_IDS))
    return are_meant and all(part.x.ndim == 2 and part.x.dtype.kind in "iu" for part in parts)


def check_shape(reading: Reading, part: Part, where: str = "") -> None:
    """Refuse arrays that cannot be samples and their targets. where: the end of each message."""
    x = part.x
    reading.require(x.dtype.kind not in "US", f"expected numbers; {part.x_name} is {x.dtype}")
    actual = f"{part.x_name} has the shape {x.shape}{where}"
    reading.require(x.ndim in (2, 3, 4), f"expected samples with one to three axes each; {actual}")
    reading.require(x.size, f"expected at least one sample with at least one feature; {actual}")
    is_one_row = part.y.shape[:1] == (1,) and len(x) > 1
    count = part.y.size if is_one_row or not part.y.ndim else len(part.y)
    counts = f"{part.x_name} has {len(x)} but {part.y_name} has {count}{where}"
    reading.require(count == len(x), f"expected as many labels as samples; {counts}")


def _has_channels_last(reading: Reading, part: Part, channels: str) -> bool:
    if part.x.ndim != 4 or channels:
        return part.x.ndim == 4 and channels == "last"
    first, middle, last = part.x.shape[1:]
    if first not in _USUAL_CHANNELS or last not in _USUAL_CHANNELS:
        return last in _USUAL_CHANNELS
    if middle not in (first, last):
        problem = f"the channel axis is ambiguous, since {part.x_name} has the shape {part.x.shape}"
        raise reading.settings.refusal("channels", f"{problem}; use 'first' or 'last'")
    return bool(middle != last)


def _channels_first(x: np.ndarray) -> np.ndarray:
    return np.ascontiguousarray(np.moveaxis(x, -1, 1))


def _typed(
    reading: Reading, parts: Sequence[Part], has_tokens: bool
) -> tuple[list[Part], np.ndarray | float]:
    """The parts with samples in the types of a Dataset, and `Dataset.origin`."""
    x = parts[0].x
    dtype: type = np.int64 if has_tokens else np.float32
    if all(part.x.ndim > 2 and part.x.dtype == np.uint8 for part in parts):
        dtype = np.uint8
    origin: np.ndarray | float = 0.0
    for part in parts:
        targets.check_finite(reading, part.x_name, part.x)
    is_precise = x.dtype != np.float32 and x.dtype.itemsize >= 4
    if dtype == np.float32 and x.ndim == 2 and is_precise and not reading.unscaled:
        rows = _extremes(x) if isinstance(x, LazyRows) else x.astype(float)
        origin = origins(rows, reading.peers)
    convert = functools.partial(_converted, dtype, origin)
    return [part._replace(x=lazy_rows.changed(part.x, convert)) for part in parts], origin


def _converted(dtype: type, origin: np.ndarray | float, x: np.ndarray) -> np.ndarray:
    """Samples in a type, after the offsets of their features were subtracted in float64."""
    converted: np.ndarray = np.ascontiguousarray(x, dtype)
    for feature in np.flatnonzero(origin):
        converted[:, feature] = x[:, feature].astype(np.float64) - np.take(origin, feature)
    return converted


def _extremes(x: LazyRows) -> np.ndarray:
    """All that `origins` needs of each feature: its least, largest and worst rounded value."""
    extremes = np.zeros((0, x.shape[1]))
    for block in lazy_rows.blocks(x, len(x)):
        rows = np.concatenate([extremes, block], dtype=np.float64)
        worst = np.abs(rows.astype(np.float32) - rows).argmax(axis=0)
        extremes = np.stack([rows.min(axis=0), rows.max(axis=0), rows[worst, range(len(worst))]])
    return extremes
