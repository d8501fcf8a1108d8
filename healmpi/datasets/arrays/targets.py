"""Checks the targets of whole samples, and gives them the types of a Dataset.

Labels are whole numbers, texts or booleans, one for each sample, or one-hot. All functions raise
UsageError.
"""

from collections.abc import Sequence

import numpy as np

from healmpi.datasets import corrections, lazy_rows
from healmpi.datasets.arrays import tokens
from healmpi.datasets.assembly import Part
from healmpi.datasets.classes import NoClasses, classes_of
from healmpi.datasets.lazy_rows import Samples
from healmpi.datasets.reading import Reading
from healmpi.datasets.scaling import imprecision
from healmpi.datasets.targets import FLAGS, IGNORED, NUMBERS, TOKENS

Typed = tuple[list[Part], int, Sequence[str]]
"""The samples that have a target, and `classes` and `labels` as in Dataset."""


def typed(reading: Reading, parts: Sequence[Part], has_tokens: bool) -> Typed:
    """The parts with the targets that the task needs."""
    if reading.wanted in (NUMBERS, FLAGS):
        return [part._replace(y=_numbers(reading, part)) for part in parts], 0, ()
    if reading.wanted == TOKENS:
        return _next_tokens(reading, [tokens.with_next_tokens(reading, part) for part in parts])
    labelled = [part._replace(y=_labels(reading, part)) for part in parts]
    return _classes(reading, labelled, has_tokens)


def as_text(array: np.ndarray) -> np.ndarray:
    """An array of strings, also from bytes."""
    is_encoded = array.dtype.kind == "S"
    return np.char.decode(array, "utf-8", "replace") if is_encoded else array.astype(str)


def check_finite(reading: Reading, name: str, numbers: Samples) -> None:
    """Refuse numbers that float32 does not have. Samples that may vary check themselves."""
    if numbers.dtype.kind != "f" or lazy_rows.may_vary(numbers):
        return
    first_row = 0
    for block in lazy_rows.blocks(numbers, len(numbers)):
        if (place := first_unusable(block)) is not None:
            entry = f"{name}{[first_row + place[0], *place[1:]]}"
            value = reading.peers.quoted(block[place].item())
            allowed = "expected numbers that are finite in float32"
            raise reading.refused(f"{allowed}; {entry} is {value}")
        first_row += len(block)


def first_unusable(array: np.ndarray) -> tuple[int, ...] | None:
    """The place of the first number that is not finite in float32; None if there is none."""
    if array.dtype.kind != "f" or not array.size:
        return None
    largest = np.finfo(np.float32).max
    if -largest <= array.min() and array.max() <= largest:
        return None
    return tuple(map(int, np.argwhere(~(np.abs(array) <= largest))[0]))


def _numbers(reading: Reading, part: Part) -> np.ndarray:
    y = part.y
    name = part.y_name
    reading.require(y.dtype.kind not in "US", f"expected numbers to predict; {name} is {y.dtype}")
    if y.ndim == 1 or y.shape == (1, len(part.x)):
        y = y.reshape(-1, 1)
    reading.require(
        y.ndim >= 2 and len(y) == len(part.x),
        f"expected one or several numbers for each sample; {name} has the shape {y.shape}",
    )
    if reading.wanted == FLAGS and len(wrong := y[~np.isin(y, (0, 1))]):
        raise reading.refused(
            "expected 0 or 1 for each label of a sample with task.name = 'multi-label'; "
            f"{name} contains {reading.peers.quoted(wrong[0].item())}"
        )
    check_finite(reading, name, y)
    files = np.add(part.owners, 1) if part.owners is not None and reading.peers.is_local else None
    if problem := imprecision(y, reading.peers, files):
        raise reading.refused(problem)
    return np.ascontiguousarray(y, np.float32)


def _labels(reading: Reading, part: Part) -> np.ndarray:
    y = part.y
    if y.ndim == 2 and y.size == len(part.x):
        y = y.reshape(-1)
    elif y.ndim == 2 and np.isin(y, (0, 1)).all() and (y.sum(axis=1) == 1).all():
        y = y.argmax(axis=1)
    reading.require(
        y.shape == (len(part.x),),
        f"expected one label per sample, as an array with one axis or one-hot; {part.y_name} "
        f"has the shape {part.y.shape}; for several targets per sample, "
        "set task.name = 'multi-label' or 'regression'; masks need a task of your own",
    )
    return as_text(y) if y.dtype.kind == "S" else y


def _classes(reading: Reading, parts: list[Part], has_tokens: bool) -> Typed:
    types = " and ".join(f"{part.y_name} is {part.y.dtype}" for part in parts)
    are_texts = {part.y.dtype.kind == "U" for part in parts}
    reading.require(len(are_texts) == 1, f"expected labels of one type; {types}")
    if _marks_no_class(reading, np.concatenate([part.y for part in parts]), has_tokens):
        corrections.record(corrections.IGNORED_LABEL)
        parts = _remaining(reading, parts, [part.y != IGNORED for part in parts])
    labels = np.concatenate([part.y for part in parts])
    public = 0 if parts[-1].owners is None else int((parts[-1].owners < 0).sum())
    count = reading.peers.total("numbers of samples", len(labels) - public) + public
    try:
        names = classes_of(labels, reading.peers, count)
    except NoClasses as error:
        raise reading.refused(f"{error} ({' and '.join(part.y_name for part in parts)})") from error
    known = np.array(list(names))
    occur = reading.peers.any("categories and classes", [np.isin(known, part.y) for part in parts])
    lacking = f"no label of {parts[-1].y_name} is in {parts[0].y_name}"
    reading.require(occur.all(axis=0).any(), f"expected the same classes in both parts; {lacking}")
    numbered = [part._replace(y=np.searchsorted(known, part.y)) for part in parts]
    return numbered, len(names), tuple(names.values())


def _marks_no_class(reading: Reading, labels: np.ndarray, has_tokens: bool) -> bool:
    """Whether IGNORED occurs, and is no class: beside tokens, or classes that count from 0 or 1."""
    if labels.dtype.kind not in "if" or IGNORED not in labels:
        return False
    allowed = f"expected no label {IGNORED} with data.local; remove these samples"
    reading.require(not reading.peers.is_local, allowed)
    others = np.setdiff1d(labels, [IGNORED])
    are_counted = len(others) > 1 and others[0] in (0, 1) and (np.diff(others) == 1).all()
    return has_tokens or bool(are_counted)


def _next_tokens(reading: Reading, parts: list[Part]) -> Typed:
    lengths = {part.x.shape[1] for part in parts}
    reading.require(len(lengths) == 1, "expected training and test samples of equal length")
    if any(part.y.min(initial=0) == IGNORED for part in parts):
        counts = [
            lazy_rows.gathered(lambda y: (y != IGNORED).any(axis=1), part.y) for part in parts
        ]
        parts = _remaining(reading, parts, counts)
    largest = max(int(array.max()) for part in parts for array in (part.x, part.y))
    return parts, largest + 1, ()


def _remaining(reading: Reading, parts: list[Part], have_targets: list[np.ndarray]) -> list[Part]:
    """The samples that have a target, unless they are too few."""
    fewest = 2 if len(parts) == 1 else 1
    for part, has_target in zip(parts, have_targets, strict=True):
        reading.require(
            has_target.sum() >= min(fewest, len(has_target)),
            f"expected training and test samples with a target that is neither {IGNORED} nor "
            f"padding; {part.y_name} has {has_target.sum()}",
        )
    return list(map(Part.only, parts, have_targets, strict=True))
