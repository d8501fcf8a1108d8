"""Checks and plans the targets of whole samples. All functions raise UsageError.

Labels are whole numbers, texts or booleans, one for each sample, or one-hot.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from healmpi.datasets import corrections, lazy_rows
from healmpi.datasets.arrays import inputs, tokens
from healmpi.datasets.arrays.named import Part, titles_of
from healmpi.datasets.assembly import have_targets
from healmpi.datasets.classes import PREDICTS, NoClasses, classes_of
from healmpi.datasets.columns import OWNER, X, Y
from healmpi.datasets.plan import Classes, Coding, NextTokens, Numbers, Targets
from healmpi.datasets.reading import Reading
from healmpi.datasets.scaling import imprecision
from healmpi.datasets.targets import FLAGS, IGNORED, NUMBERS, TOKENS


def shaped(reading: Reading, parts: Sequence[Part]) -> list[Part]:
    """The parts with their targets in the shape that the task needs."""
    if reading.wanted in (NUMBERS, FLAGS):
        return [part.adding({Y: _rows_of_numbers(reading, part)}) for part in parts]
    if reading.wanted != TOKENS:
        return [part.adding({Y: _single_labels(reading, part)}) for part in parts]
    shifted = [tokens.with_next_tokens(reading, part) for part in parts]
    reading.require(
        shifted[0].x.shape[1] == shifted[-1].x.shape[1],
        f"expected samples of equal length; {titles_of(parts, Y)} differ",
    )
    return shifted


def planned(reading: Reading, parts: Sequence[Part]) -> Targets:
    """What the targets are. parts: after `shaped`."""
    if reading.wanted == TOKENS:
        return _next_tokens(reading, parts)
    if reading.wanted not in (NUMBERS, FLAGS):
        return _classes(reading, parts)
    for part in parts:
        _check_numbers(reading, part)
    return Numbers((Y,))


def _rows_of_numbers(reading: Reading, part: Part) -> np.ndarray:
    y = part.y
    name = part.titles[Y]
    reading.require(y.dtype.kind not in "US", f"expected numbers to predict; {name} is {y.dtype}")
    if y.ndim == 1 or y.shape == (1, len(part.x)):
        y = y.reshape(-1, 1)
    reading.require(
        y.ndim >= 2 and len(y) == len(part.x),
        f"expected one or several numbers for each sample; {name} has the shape {y.shape}",
    )
    return y


def _check_numbers(reading: Reading, part: Part) -> None:
    y = part.y
    if reading.wanted == FLAGS and len(wrong := y[~np.isin(y, (0, 1))]):
        raise reading.refused(
            "expected 0 or 1 for each label of a sample with task.name = 'multi-label'; "
            f"{part.titles[Y]} contains {wrong[0]}"
        )
    inputs.check_finite(reading, part.titles[Y], y)
    files = part.columns[OWNER] + 1 if reading.peers.is_local else None
    if problem := imprecision(y, reading.peers, files):
        raise reading.refused(problem)


def _single_labels(reading: Reading, part: Part) -> np.ndarray:
    y = part.y
    if y.ndim == 2 and 1 in y.shape:
        y = y.reshape(-1)
    elif y.ndim == 2 and np.isin(y, (0, 1)).all() and (y.sum(axis=1) == 1).all():
        y = y.argmax(axis=1)
    reading.require(
        y.shape == (len(part.x),),
        f"expected one label per sample, as an array with one axis or one-hot; {part.titles[Y]} "
        f"has the shape {part.y.shape}; for several targets per sample, "
        "set task.name = 'multi-label' or 'regression'"
        + ("; masks need a task of your own with targets = 'numbers'" if y.ndim > 2 else ""),
    )
    return np.char.decode(y, "utf-8", "replace") if y.dtype.kind == "S" else y


def _classes(reading: Reading, parts: Sequence[Part]) -> Classes:
    for part in parts:
        _check_whole_numbers(reading, part)
    labels = [part.y for part in parts]
    if _marks_no_class(reading, parts):
        labels = [y[y != IGNORED] for y in labels]
        _check_remaining(reading, parts, [len(y) for y in labels])

    public = int(parts[-1].columns.are_public().sum())  # every rank has these
    count = reading.peers.total("numbers of samples", sum(map(len, labels)) - public) + public
    types = " and ".join(f"{part.titles[Y]} is {part.y.dtype}" for part in parts)
    reading.require(
        len({y.dtype.kind == "U" for y in labels}) == 1, f"expected labels of one type; {types}"
    )
    try:
        names = classes_of(np.concatenate(labels), reading.peers, count)
    except NoClasses as error:
        raise reading.refused(f"{error} ({titles_of(parts, Y)})") from error

    occur = reading.peers.any("categories and classes", [np.isin(list(names), y) for y in labels])
    reading.require(
        occur.all(axis=0).any(),
        f"expected the same classes in both parts; no label of {parts[-1].titles[Y]} is in {parts[0].titles[Y]}",
    )
    return Classes(Coding.counting(Y, names), len(names), tuple(names.values()))


def _check_whole_numbers(reading: Reading, part: Part) -> None:
    y = part.y
    if y.dtype.kind != "f":
        return
    is_whole = np.isfinite(y) & (y == np.floor(y))
    if not is_whole.all():
        row = int(is_whole.argmin())
        raise reading.refused(
            f"labels must be text or whole numbers, but {part.titles[Y]}[{row}] is {y[row]}; {PREDICTS}"
        )


def _marks_no_class(reading: Reading, parts: Sequence[Part]) -> bool:
    """Whether IGNORED occurs, and is no class: beside tokens, or classes that count from 0 or 1."""
    if not all(part.y.dtype.kind in "if" for part in parts):
        return False
    labels = np.concatenate([part.y for part in parts])
    if IGNORED not in labels:
        return False
    reading.require(
        not reading.peers.is_local,
        f"expected no label {IGNORED} with data.local; remove these samples",
    )
    others = np.setdiff1d(labels, [IGNORED])
    count_up = len(others) > 1 and others[0] in (0, 1) and (np.diff(others) == 1).all()
    if not (count_up or inputs.are_tokens(reading, parts)):
        return False
    corrections.record(corrections.IGNORED_LABEL)
    return True


def _next_tokens(reading: Reading, parts: Sequence[Part]) -> NextTokens:
    may_be_ignored = any(part.y.min(initial=0) == IGNORED for part in parts)
    without_count = NextTokens(0, may_be_ignored=may_be_ignored)
    used = [part.columns.only(have_targets(without_count, part.columns)) for part in parts]
    _check_remaining(reading, parts, [len(columns) for columns in used])
    arrays = [columns[name] for columns in used for name in (X, Y)]
    largest = max(int((array[:] if lazy_rows.may_vary(array) else array).max()) for array in arrays)
    return NextTokens(largest + 1, may_be_ignored=may_be_ignored)


def _check_remaining(reading: Reading, parts: Sequence[Part], remaining: Sequence[int]) -> None:
    """Refuse too few samples with a target. remaining: their number in each part."""
    fewest = 2 if len(parts) == 1 else 1
    for part, count in zip(parts, remaining, strict=True):
        reading.require(
            count >= min(fewest, len(part.columns)),
            f"expected training and test samples with a target that is neither {IGNORED} nor "
            f"padding; {part.titles[Y]} has {count}",
        )
