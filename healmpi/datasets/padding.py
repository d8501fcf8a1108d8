"""Finds the padding of texts, moves it, and takes it out of the targets. Uses only numpy.

All arrays have the shape [samples, positions]. `real` is bool, and false at the padding. Where an
array is `Rows`, it may be FixedRows, and is looked at by blocks.

Repeated end tokens at the edge of texts are padding too; only a mask or labels can tell a text's
own end token from them. The shipped models give the results of the unpadded texts, on whichever
side the padding is.
"""

from typing import Any

import numpy as np

from healmpi.datasets.lazy_rows import by_blocks, gathered, rowwise
from healmpi.datasets.targets import IGNORED

Rows = Any

LEFT = "left"
RIGHT = "right"

_FEWEST_TEXTS = 3
_SMALLEST_SHARE = 0.05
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


def is_all(flags: Rows) -> bool:
    """Whether all values are true."""
    if isinstance(flags, np.ndarray) and flags.size and not any(flags.strides):
        return bool(flags.flat[0])  # as from `unpadded`
    return all(by_blocks(np.all, flags))


def contains(tokens: Rows, token: int) -> bool:
    """Whether a token occurs."""
    return any(by_blocks(lambda block: (block == token).any(), tokens))


def outside_run(tokens: Rows, token: int, side: str) -> Rows:
    """`real` for texts that are padded with this token on this side."""
    return rowwise(lambda block: ~run_of(block == token, side), tokens)


def _lengths(tokens: Rows, token: int, side: str) -> np.ndarray:
    """How often each text has the token at this edge: [samples]."""

    def of_block(block: np.ndarray) -> np.ndarray:
        lengths = np.zeros(len(block), np.int32)
        begun = block[:, 0 if side == LEFT else -1] == token
        lengths[begun] = run_of(block[begun] == token, side).sum(axis=1)
        return lengths

    return gathered(of_block, tokens)


def _count(tokens: Rows, token: int) -> int:
    return sum(by_blocks(lambda block: int(np.count_nonzero(block == token)), tokens))


def side_of(tokens: Rows, token: int, is_text_too: bool) -> str:
    """The side on which texts are padded with this token; '' if they are not.

    - is_text_too: whether the token may also begin or end a text, so that only a repetition shows
      padding
    """
    left = _lengths(tokens, token, LEFT)
    right = _lengths(tokens, token, RIGHT)
    of_text = 1 if is_text_too else 0
    if left.sum() > right.sum() and left.max() > of_text:
        return LEFT
    return RIGHT if right.max() > of_text else ""


def suspect(tokens: Rows) -> int | None:
    """A token that fills the edge of many texts to different lengths, and is rare elsewhere."""

    def doubled(block: np.ndarray) -> list[np.ndarray]:
        return [edge[edge[:, 0] == edge[:, -1], 0] for edge in (block[:, -2:], block[:, :2])]

    for side, *of_blocks in zip((RIGHT, LEFT), *by_blocks(doubled, tokens), strict=True):
        values, counts = np.unique(np.concatenate(of_blocks), return_counts=True)
        if counts.max(initial=0) < max(_FEWEST_TEXTS, _SMALLEST_SHARE * len(tokens)):
            continue
        token = int(values[counts.argmax()])
        lengths = _lengths(tokens, token, side)
        share = counts.max() / len(tokens)
        if lengths.max() > max(2, lengths.min()):
            filled = int(lengths.sum())
            share_elsewhere = (_count(tokens, token) - filled) / (tokens.size - filled)
            if share > _EXCESS * share_elsewhere:
                return token
    return None


def only_fills(tokens: Rows, token: int) -> bool:
    """Whether a token is repeated at one edge of the texts, and occurs nowhere else."""
    side = side_of(tokens, token, is_text_too=True)
    return bool(side) and int(_lengths(tokens, token, side).sum()) == _count(tokens, token)


def filler(tokens: Rows, real: Rows) -> int | None:
    """The token at the padding; None if there is no padding, or if its tokens differ."""
    if is_all(real):
        return None
    fillers: set[int] = set()
    for padded in by_blocks(lambda block, kept: block[~kept], tokens, real):
        if len(padded):
            fillers |= {int(padded.min()), int(padded.max())}
        if len(fillers) > 1:
            return None
    return fillers.pop()


def last_tokens(tokens: np.ndarray, real: np.ndarray) -> np.ndarray:
    """The last token of each text: [samples]."""
    return tokens[np.arange(len(tokens)), -1 - real[:, ::-1].argmax(axis=1)]


def order_for(real: np.ndarray, side: str, closes_gaps: bool) -> np.ndarray:
    """For `take_along_axis`: the order of the positions that has the padding on this side.

    - closes_gaps: whether padding in the middle of a text is moved too
    """
    moved = ~real if closes_gaps else run_of(~real, LEFT if side == RIGHT else RIGHT)
    return np.argsort(moved if side == RIGHT else ~moved, axis=1, kind="stable")


def are_next_tokens(tokens: Rows, targets: Rows) -> bool:
    """Whether each target that counts is the token of the next position."""
    if targets.dtype != np.int64 or targets.shape != tokens.shape or tokens.shape[1] < 2:
        return False

    def in_block(x: np.ndarray, y: np.ndarray) -> np.bool_:
        return ((y[:, :-1] == x[:, 1:]) | (y[:, :-1] == IGNORED)).all()

    return all(by_blocks(in_block, tokens, targets))


def without_padding(tokens: Rows, targets: Rows, real: Rows) -> Rows:
    """The targets with IGNORED at the padding, and where the padding is the next token."""
    if is_all(real):
        return targets
    token = None
    if are_next_tokens(tokens, targets):
        token = filler(targets, rowwise(lambda kept: ~run_of(~kept, RIGHT), real))

    def of_block(y: np.ndarray, kept: np.ndarray) -> np.ndarray:
        counts = kept.copy()
        if token is not None:
            last = np.arange(len(kept)), -1 - kept[:, ::-1].argmax(axis=1)
            counts[last] &= y[last] != token
        return np.where(counts, y, IGNORED)

    return rowwise(of_block, targets, real)


def unpadded(tokens: Rows) -> np.ndarray:
    """`real` for texts without padding. It is read-only, and takes no memory."""
    return np.broadcast_to(True, tokens.shape)
