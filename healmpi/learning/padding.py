"""Finds the padding of texts, moves it, and takes it out of the targets. Uses only numpy.

All arrays have the shape [samples, positions]. `real` is bool, and false at the padding.
"""

from __future__ import annotations

import numpy as np

from healmpi.learning.targets import IGNORED

LEFT, RIGHT = "left", "right"

_FEWEST_TEXTS, _SMALLEST_SHARE = 3, 0.05
"""How many texts must end with one token twice, or begin so, to look padded."""

_EXCESS = 4
"""How many times their share must exceed that of the token elsewhere. In running text it is lower."""

NOT_IN_LAZY_TOKENS = (
    "this model needs the padding of the texts, which cannot be found in tokens that have random "
    "transforms or are too many to be read at once"
)


def run_of(is_token: np.ndarray, side: str) -> np.ndarray:
    """Keep only the true values that reach the left or the right edge without a gap."""
    step = 1 if side == LEFT else -1
    return np.logical_and.accumulate(is_token[:, ::step], axis=1)[:, ::step]


def side_of(tokens: np.ndarray, token: int, is_text_too: bool) -> str:
    """The side on which texts are padded with this token; '' if they are not.

    - is_text_too: whether the token may also begin or end a text, so that only a repetition shows
      padding
    """
    left, right = (run_of(tokens == token, side).sum(axis=1) for side in (LEFT, RIGHT))
    side, lengths = (LEFT, left) if left.sum() > right.sum() else (RIGHT, right)
    if side == LEFT and is_text_too and left.max() == 1:
        side, lengths = RIGHT, right
    return side if lengths.max() > is_text_too else ""


def suspect(tokens: np.ndarray) -> int | None:
    """A token that fills the edge of many texts to different lengths, and is rare elsewhere."""
    for side, edge in ((RIGHT, tokens[:, -2:]), (LEFT, tokens[:, :2])):
        values, counts = np.unique(edge[edge[:, 0] == edge[:, -1], 0], return_counts=True)
        if counts.max(initial=0) < max(_FEWEST_TEXTS, _SMALLEST_SHARE * len(tokens)):
            continue
        token = int(values[counts.argmax()])
        run = run_of(tokens == token, side)
        lengths, share = run.sum(axis=1), counts.max() / len(tokens)
        if (
            lengths.max() > max(2, lengths.min())
            and share > _EXCESS * (tokens[~run] == token).mean()
        ):
            return token
    return None


def only_fills(tokens: np.ndarray, token: int) -> bool:
    """Whether a token is repeated at one edge of the texts, and occurs nowhere else."""
    is_token, side = tokens == token, side_of(tokens, token, is_text_too=True)
    return bool(side) and np.array_equal(run_of(is_token, side), is_token)


def filler(tokens: np.ndarray, real: np.ndarray) -> int | None:
    """The token at the padding; None if there is no padding, or if its tokens differ."""
    found = tokens[~real]
    return int(found[0]) if len(found) and (found == found[0]).all() else None


def last_tokens(tokens: np.ndarray, real: np.ndarray) -> np.ndarray:
    """The last token of each text: [samples]."""
    return tokens[np.arange(len(tokens)), -1 - real[:, ::-1].argmax(axis=1)]


def order_for(real: np.ndarray, side: str, closes_gaps: bool) -> np.ndarray:
    """For `take_along_axis`: the order of the positions that has the padding on this side.

    - closes_gaps: whether padding in the middle of a text is moved too
    """
    moved = ~real if closes_gaps else run_of(~real, LEFT if side == RIGHT else RIGHT)
    return np.argsort(moved if side == RIGHT else ~moved, axis=1, kind="stable")


def are_next_tokens(tokens: np.ndarray, targets: np.ndarray) -> bool:
    """Whether each target that counts is the token of the next position."""
    if targets.dtype != np.int64 or targets.shape != tokens.shape or tokens.shape[1] < 2:
        return False
    counts = targets[:, :-1] != IGNORED
    return bool((targets[:, :-1] == tokens[:, 1:])[counts].all())


def without_padding(tokens: np.ndarray, targets: np.ndarray, real: np.ndarray) -> np.ndarray:
    """The targets with IGNORED at the padding, and where the padding is the next token."""
    counts, behind = real.copy(), run_of(~real, RIGHT)
    if are_next_tokens(tokens, targets) and (token := filler(targets, ~behind)) is not None:
        last = np.arange(len(real)), -1 - real[:, ::-1].argmax(axis=1)
        counts[last] &= targets[last] != token
    return np.where(counts, targets, IGNORED)
