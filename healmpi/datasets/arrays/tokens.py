"""Arrays of tokens: checks what a tokenizer adds to them, and derives next tokens."""

from __future__ import annotations

import re
from collections.abc import Sequence

import numpy as np

from healmpi.datasets import corrections, lazy_rows, padding
from healmpi.datasets.arrays.named import Part
from healmpi.datasets.columns import X, Y
from healmpi.datasets.data import EXTRAS, MASK
from healmpi.datasets.lazy_rows import FixedRows, by_blocks, rowwise
from healmpi.datasets.reading import Reading
from healmpi.datasets.targets import IGNORED

_FOR_MODELS = re.compile(
    r"(?!special_tokens|.*(val|dev))(.*mask|.*(segment|type|position|input)_?ids|bbox)"
)


def with_extras(reading: Reading, parts: Sequence[Part]) -> list[Part]:
    """The parts with their extras in the types of a Dataset. Raises UsageError."""
    pad_token = reading.settings.pad_token
    if pad_token >= 0 and MASK in parts[0].columns:
        raise reading.settings.refusal("pad_token", f"expected -1, since the file has an {MASK}")
    if any(part.extras for part in parts):
        corrections.record(corrections.EXTRAS)
    for name in EXTRAS:
        lacking = [part.titles[X] for part in parts if name not in part.columns]
        reading.require(
            len(lacking) in (0, len(parts)),
            f"expected {name} for both parts or for neither; {', '.join(lacking)} has none",
        )
    typed = [
        part.adding({name: _extra(reading, part, name) for name in part.extras}) for part in parts
    ]
    if pad_token < 0:
        return typed
    # The pad token may occur within the texts, too.
    all_tokens = lazy_rows.joined([part.x for part in parts])
    side = padding.side_of(all_tokens, pad_token, is_text_too=True) or padding.RIGHT
    return [part.adding({MASK: padding.outside_run(part.x, pad_token, side)}) for part in typed]


def _extra(reading: Reading, part: Part, name: str) -> np.ndarray:
    array = part.columns[name]
    title = part.titles[name]
    reading.require(
        array.shape == part.x.shape,
        f"expected {title} in the shape of the tokens, {part.x.shape}; it has {array.shape}",
    )
    largest = 1 if name == MASK else 2**31 - 1
    allowed = "0 or 1" if name == MASK else "whole numbers from 0"
    reading.require(
        array.dtype.kind not in "US", f"expected {allowed} in {title}; it is {array.dtype}"
    )

    def wrong_in(values: np.ndarray) -> np.ndarray:
        return values[~((values >= 0) & (values <= largest) & (values == np.floor(values)))]

    if array.dtype != bool:
        for wrong in by_blocks(wrong_in, array):
            if len(wrong):
                raise reading.refused(f"expected {allowed} in {title}; it contains {wrong[0]}")
    return rowwise(lambda values: values.astype(bool if name == MASK else np.int32), array)


def unused_note(names: Sequence[str]) -> str:
    """A sentence about unused arrays whose names suggest that a model needs them; else ''."""
    needed = [name for name in names if _FOR_MODELS.match(name.lower())]
    if not needed:
        return ""
    return (
        f"{' and '.join(needed)} {'is' if len(needed) == 1 else 'are'} not used: a model gets only "
        f"the tokens and {', '.join(EXTRAS)}, and labels of {IGNORED} mark what is not scored"
    )


def with_next_tokens(reading: Reading, part: Part) -> Part:
    """The part with a target for each position, or IGNORED. Raises UsageError.

    Labels that repeat the tokens, as Hugging Face writes them, are shifted by one position.
    """
    tokens = part.x if isinstance(part.x, FixedRows) else part.x[:]
    _check_tokens(reading, part.titles[X], tokens, may_be_ignored=False)
    _check_tokens(reading, part.titles[Y], part.y, may_be_ignored=True)
    reading.require(
        tokens.shape == part.y.shape,
        f"expected a next token for each position; {part.titles[X]} has the shape {tokens.shape} "
        f"but {part.titles[Y]} has {part.y.shape}",
    )
    is_real = part.columns[MASK] if MASK in part.columns else padding.unpadded(tokens)
    is_repeated = part.y is part.x or all(by_blocks(_repeat, part.y, tokens, is_real))
    labels = rowwise(lambda y: y.astype(np.int64), part.y)
    if not is_repeated:
        return part.adding({Y: padding.without_padding(tokens, labels, is_real)})

    reading.require(
        tokens.shape[1] > 1, f"expected at least two tokens per sample; {part.titles[X]} has one"
    )
    targets = rowwise(lambda y: y[:, 1:], labels)
    if MASK in part.columns:
        targets = rowwise(_between_real_tokens, targets, is_real)
    extras = {name: rowwise(_without_last, part.columns[name]) for name in part.extras}
    return part.adding({X: rowwise(_without_last, tokens), Y: targets, **extras})


def _check_tokens(
    reading: Reading, title: str, array: np.ndarray | FixedRows, may_be_ignored: bool
) -> None:
    actual = f"{array.dtype} with the shape {array.shape}"
    if array.dtype.kind in "iu" and array.ndim == 2:
        if array.dtype.kind == "u" or array.min(initial=0) >= 0:
            return
        if may_be_ignored and all(by_blocks(_are_targets, array)):
            return
        actual = f"negative in places (down to {array.min()})"
    raise reading.refused(
        "task.name = 'next-token' needs non-negative integer tokens with the shape "
        f"[samples, positions], and {IGNORED} for labels that do not count; {title} is {actual}"
    )


def _are_targets(labels: np.ndarray) -> bool:
    return bool(((labels >= 0) | (labels == IGNORED)).all())


def _repeat(labels: np.ndarray, tokens: np.ndarray, is_real: np.ndarray) -> bool:
    return bool((tokens == labels)[is_real & (labels.astype(np.int64) != IGNORED)].all())


def _between_real_tokens(targets: np.ndarray, is_real: np.ndarray) -> np.ndarray:
    return np.where(is_real[:, :-1] & is_real[:, 1:], targets, IGNORED)


def _without_last(rows: np.ndarray) -> np.ndarray:
    return rows[:, :-1]
