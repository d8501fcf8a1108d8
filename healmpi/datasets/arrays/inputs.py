"""Checks and plans a column of whole samples, of an npz file or of a table.

It has the shape [samples, features], [samples, rows, columns] or [samples, channels, rows,
columns]; the channels may also come last. Images of the type uint8 keep it, tokens become int64,
and everything else becomes float32. All functions raise UsageError.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from healmpi.datasets import lazy_rows
from healmpi.datasets.arrays import tokens
from healmpi.datasets.arrays.named import Part
from healmpi.datasets.arrays.names import TOKEN_IDS, by_part
from healmpi.datasets.columns import X, Y
from healmpi.datasets.formats.options import LAST
from healmpi.datasets.lazy_rows import LazyRows, Samples
from healmpi.datasets.plan import WholeSamples
from healmpi.datasets.reading import Reading
from healmpi.datasets.scaling import origins
from healmpi.datasets.targets import TOKENS
from healmpi.settings import UsageError

_USUAL_CHANNELS = (1, 3, 4)


def check_shape(reading: Reading, part: Part) -> None:
    """Refuse samples that are no numbers, have too many axes, or are not as many as the labels."""
    x = part.x
    name = part.titles[X]
    reading.require(x.dtype.kind not in "US", f"expected numbers; {name} is {x.dtype}")
    actual = f"{name} has the shape {x.shape}"
    advice = f"; for a single feature, save {name}.reshape(-1, 1)" if x.ndim == 1 else ""
    reading.require(
        x.ndim in (2, 3, 4), f"expected samples with one to three axes each; {actual}{advice}"
    )
    reading.require(x.size, f"expected at least one sample with at least one feature; {actual}")
    if Y not in part.columns or not part.y.ndim:
        return
    first_axes = part.y.shape[:2]
    count = max(first_axes) if 1 in first_axes else first_axes[0]
    if count != len(x):
        allowed = f"expected as many labels as samples; {name} has {len(x)} but {part.titles[Y]} has {count}"
        if x.shape[-1] == count:
            allowed += f"; the samples seem to be on the last axis of {name}, "
            allowed += f"so save numpy.moveaxis({name}, -1, 0) instead"
        raise reading.refused(allowed)


def has_channels_last(reading: Reading, part: Part, channels: str) -> bool:
    """Whether the channels of images are the last axis. channels: as `data.channels`."""
    if part.x.ndim != 4:
        return False
    if channels:
        return channels == LAST
    first, middle, last = part.x.shape[1:]
    if first not in _USUAL_CHANNELS or last not in _USUAL_CHANNELS:
        return last in _USUAL_CHANNELS
    if middle not in (first, last):
        raise reading.settings.refusal(
            "channels",
            f"the channel axis is ambiguous, since {part.titles[X]} has the shape {part.x.shape}; "
            "use 'first' or 'last'",
        )
    return bool(middle != last)


def are_tokens(reading: Reading, parts: Sequence[Part]) -> bool:
    """Whether the samples are rows of whole numbers that the model or their name makes tokens."""
    if not (reading.keeps_tokens or by_part([parts[0].titles[X]], TOKEN_IDS)):
        return False
    samples = [part.columns.arrays[X] for part in parts]
    return all(x.ndim == 2 and x.dtype.kind in "iu" for x in samples)


def shaped(reading: Reading, parts: Sequence[Part], has_channels_last: bool) -> list[Part]:
    """The parts with the channels of images first, and with the extras that tokens need."""
    if has_channels_last:
        parts = [part.adding({X: lazy_rows.changed(part.x, _channels_first)}) for part in parts]
    shapes = " and ".join(f"{part.titles[X]} has {part.x.shape[1:]}" for part in parts)
    reading.require(
        parts[0].x.shape[1:] == parts[-1].x.shape[1:], f"expected samples of equal shape; {shapes}"
    )
    has_tokens = are_tokens(reading, parts)
    if reading.peers.is_local and (has_tokens or reading.wanted == TOKENS):
        why = "since the padding of tokens is found by looking at the samples of all owners"
        raise UsageError("data.local", True, f"expected false with arrays of tokens, {why}")
    if has_tokens:
        return tokens.with_extras(reading, parts)
    if reading.settings.pad_token >= 0:
        raise reading.settings.refusal("pad_token", "expected -1, since the samples are not tokens")
    return [part.without_extras() for part in parts]


def planned(reading: Reading, parts: Sequence[Part]) -> WholeSamples:
    """The type of the samples. parts: only the rows that are used."""
    stored = [part.columns.arrays[X] for part in parts]
    if all(x.ndim > 2 and x.dtype == np.uint8 for x in stored):
        return WholeSamples(dtype=np.uint8)
    if are_tokens(reading, parts):
        return WholeSamples(dtype=np.int64, extras=tuple(parts[0].extras))
    for part in parts:
        check_finite(reading, part.titles[X], part.x)
    is_precise = stored[0].dtype != np.float32 and stored[0].dtype.itemsize >= 4
    if stored[0].ndim > 2 or not is_precise or reading.unscaled:
        return WholeSamples(dtype=np.float32)
    x = parts[0].x
    origin = origins(_extremes(x) if isinstance(x, LazyRows) else x.astype(float), reading.peers)
    return WholeSamples(dtype=np.float32, origin=tuple(origin.tolist()))


def check_finite(reading: Reading, name: str, numbers: Samples) -> None:
    """Refuse numbers that float32 does not have. Samples that may vary check themselves."""
    if numbers.dtype.kind != "f" or lazy_rows.may_vary(numbers):
        return
    first_row = 0
    for block in lazy_rows.blocks(numbers, len(numbers)):
        with np.errstate(over="ignore"):
            is_finite = np.isfinite(block.astype(np.float32, copy=False))
        if not is_finite.all():
            row, *within = np.argwhere(~is_finite)[0].tolist()
            entry = f"{name}{[first_row + row, *within]}"
            raise reading.refused(
                f"expected numbers that are finite in float32; {entry} is {block[row, *within]}"
            )
        first_row += len(block)


def _channels_first(x: np.ndarray) -> np.ndarray:
    return np.ascontiguousarray(np.moveaxis(x, -1, 1))


def _extremes(x: LazyRows) -> np.ndarray:
    """All that `origins` needs of each feature: its least, largest and worst rounded value."""
    extremes = np.zeros((0, x.shape[1]))
    for block in lazy_rows.blocks(x, len(x)):
        rows = np.concatenate([extremes, block], dtype=np.float64)
        worst = np.abs(rows.astype(np.float32) - rows).argmax(axis=0)
        extremes = np.stack([rows.min(axis=0), rows.max(axis=0), rows[worst, range(len(worst))]])
    return extremes
