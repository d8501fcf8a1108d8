"""Texts in npz files: checks what a tokenizer adds to the tokens, and derives next tokens.

Checks raise ValueError with a message that says what was expected.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import numpy as np

from healmpi.datasets import lazy_rows, padding
from healmpi.datasets.data import EXTRAS, MASK
from healmpi.datasets.lazy_rows import FixedRows, by_blocks, rowwise, selected
from healmpi.datasets.targets import IGNORED


class Part(NamedTuple):
    """The training or the test samples.

    - extras: arrays with the shape of x, by their names in `data.EXTRAS`
    - owners: the owner of each sample; None: unknown
    """

    x: lazy_rows.Samples
    y: np.ndarray
    extras: Mapping[str, np.ndarray]
    owners: np.ndarray | None

    def rows(self, kept: np.ndarray) -> Part:
        """The samples for which `kept` is true."""
        if kept.all():
            return self
        extras = {name: selected(one, kept) for name, one in self.extras.items()}
        owners = None if self.owners is None else self.owners[kept]
        return Part(selected(self.x, kept), selected(self.y, kept), extras, owners)


def extra(kind: str, name: str, array: np.ndarray, tokens: np.ndarray) -> np.ndarray:
    """An extra in the type of a Dataset. kind: one of `data.EXTRAS`; name: that in the file."""
    if array.shape != tokens.shape:
        raise ValueError(
            f"expected {name} in the shape of the tokens, {tokens.shape}; it has {array.shape}"
        )
    most, allowed = (1, "0 or 1") if kind == MASK else (2**31 - 1, "whole numbers from 0")
    if array.dtype.kind in "US":
        raise ValueError(f"expected {allowed} in {name}; it is {array.dtype}")
    if array.dtype != bool:
        for wrong in by_blocks(lambda v: v[~((v >= 0) & (v <= most) & (v == np.floor(v)))], array):
            if len(wrong):
                raise ValueError(f"expected {allowed} in {name}; it contains {wrong[0]}")
    return rowwise(lambda values: values.astype(bool if kind == MASK else np.int32), array)


def unused_note(names: Sequence[str]) -> str:
    """A sentence about unused arrays whose names suggest that a model needs them; else ''."""
    pattern = r"(?!special_tokens|.*(val|dev))(.*mask|.*(segment|type|position|input)_?ids|bbox)"
    if not (found := [name for name in names if re.match(pattern, name.lower())]):
        return ""
    return (
        f"{' and '.join(found)} {'is' if len(found) == 1 else 'are'} not used: a model gets only "
        f"the tokens and {', '.join(EXTRAS)}, and labels of {IGNORED} mark what is not scored"
    )


def masks_for(token: int, parts: list[np.ndarray]) -> list[np.ndarray]:
    """The attention masks of texts that are padded with a token, which may occur in them, too."""
    side = padding.side_of(lazy_rows.joined(parts), token, is_text_too=True) or padding.RIGHT
    return [padding.outside_run(tokens, token, side) for tokens in parts]


def next_tokens(part: Part, x_name: str, y_name: str) -> Part:
    """The samples with a target for each position, or IGNORED.

    Labels that repeat the tokens, as Hugging Face writes them, are shifted by one position.
    """
    tokens, labels = part.x if isinstance(part.x, FixedRows) else part.x[:], part.y
    for name, array in ((x_name, tokens), (y_name, labels)):
        what = f"{array.dtype} with the shape {array.shape}"
        if array.dtype.kind in "iu" and array.ndim == 2:
            if array.dtype.kind == "u" or array.min(initial=0) >= 0:
                continue
            if array is not tokens and all(by_blocks(_are_targets, array)):
                continue
            what = f"negative in places (down to {array.min()})"
        raise ValueError(
            "task.name = 'next-token' needs non-negative integer tokens with the shape "
            f"[samples, positions], and {IGNORED} for labels that do not count; {name} is {what}"
        )
    if tokens.shape != labels.shape:
        raise ValueError(
            f"expected a next token for each position; {x_name} has the shape {tokens.shape} but "
            f"{y_name} has {labels.shape}"
        )
    real = part.extras.get(MASK, padding.unpadded(tokens))
    is_repeated = labels is tokens or all(by_blocks(_repeat, labels, tokens, real))
    labels = rowwise(lambda y: y.astype(np.int64), labels)
    if not is_repeated:
        return part._replace(y=padding.without_padding(tokens, labels, real))
    if tokens.shape[1] < 2:
        raise ValueError(f"expected at least two tokens per sample; {x_name} has one")
    targets = rowwise(lambda y: y[:, 1:], labels)
    if MASK in part.extras:
        targets = rowwise(lambda y, on: np.where(on[:, :-1] & on[:, 1:], y, IGNORED), targets, real)
    extras = {name: rowwise(_without_last, one) for name, one in part.extras.items()}
    return Part(rowwise(_without_last, tokens), targets, extras, part.owners)


def _are_targets(labels: np.ndarray) -> bool:
    return bool(((labels >= 0) | (labels == IGNORED)).all())


def _repeat(labels: np.ndarray, tokens: np.ndarray, real: np.ndarray) -> bool:
    return bool((tokens == labels)[real & (labels.astype(np.int64) != IGNORED)].all())


def _without_last(rows: np.ndarray) -> np.ndarray:
    return rows[:, :-1]


def has_target(targets: np.ndarray) -> np.ndarray:
    """Whether each text has a target that is not IGNORED: bool [samples]."""
    if targets.min(initial=0) != IGNORED:
        return np.ones(len(targets), bool)
    return lazy_rows.gathered(lambda y: np.any(y != IGNORED, axis=1), targets)


def has_class(labels: list[np.ndarray], are_texts: bool) -> list[np.ndarray]:
    """For the labels of each part, whether they are a class and not IGNORED: bool [samples].

    In a table, IGNORED is a class like any other unless the others are numbered from 0 or 1.
    """
    if all(one.dtype.kind in "if" for one in labels):
        others = np.setdiff1d(np.concatenate(labels), [IGNORED])
        is_numbered = len(others) > 1 and others[0] in (0, 1) and (np.diff(others) == 1).all()
        if are_texts or is_numbered:
            return [one != IGNORED for one in labels]
    return [np.ones(len(one), bool) for one in labels]
