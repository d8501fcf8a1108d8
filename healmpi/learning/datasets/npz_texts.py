"""Texts in npz files: checks what a tokenizer adds to the tokens, and derives next tokens.

Checks raise ValueError with a message that says what was expected.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import numpy as np

from healmpi.learning import lazy_rows, padding
from healmpi.learning.data import EXTRAS, MASK
from healmpi.learning.targets import IGNORED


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
        extras = {name: one[kept] for name, one in self.extras.items()}
        owners = None if self.owners is None else self.owners[kept]
        return Part(lazy_rows.selected(self.x, kept), self.y[kept], extras, owners)


def extra(kind: str, name: str, array: np.ndarray, tokens: np.ndarray) -> np.ndarray:
    """An extra in the type of a Dataset. kind: one of `data.EXTRAS`; name: that in the file."""
    if array.shape != tokens.shape:
        raise ValueError(
            f"expected {name} in the shape of the tokens, {tokens.shape}; it has {array.shape}"
        )
    most, allowed = (1, "0 or 1") if kind == MASK else (2**31 - 1, "whole numbers from 0")
    if array.dtype.kind in "US":
        raise ValueError(f"expected {allowed} in {name}; it is {array.dtype}")
    values = array.astype(np.int8) if array.dtype == bool else array
    if len(wrong := values[~((values >= 0) & (values <= most) & (values == np.floor(values)))]):
        raise ValueError(f"expected {allowed} in {name}; it contains {wrong[0]}")
    return array.astype(bool if kind == MASK else np.int32)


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
    side = padding.side_of(np.concatenate(parts), token, is_text_too=True) or padding.RIGHT
    return [~padding.run_of(tokens == token, side) for tokens in parts]


def next_tokens(part: Part, x_name: str, y_name: str) -> Part:
    """The samples with a target for each position, or IGNORED.

    Labels that repeat the tokens, as Hugging Face writes them, are shifted by one position.
    """
    tokens, labels = part.x[:], part.y
    for name, array in ((x_name, tokens), (y_name, labels)):
        what = f"{array.dtype} with the shape {array.shape}"
        if array.dtype.kind in "iu" and array.ndim == 2:
            if (array if array is tokens else array[array != IGNORED]).min(initial=0) >= 0:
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
    real = part.extras.get(MASK, np.ones(tokens.shape, bool))
    labels = labels.astype(np.int64)
    if not (tokens == labels)[real & (labels != IGNORED)].all():
        return part._replace(y=padding.without_padding(tokens, labels, real))
    if tokens.shape[1] < 2:
        raise ValueError(f"expected at least two tokens per sample; {x_name} has one")
    targets = np.where(real[:, :-1] & real[:, 1:], labels[:, 1:], IGNORED)
    extras = {name: one[:, :-1] for name, one in part.extras.items()}
    return Part(tokens[:, :-1], targets, extras, part.owners)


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
