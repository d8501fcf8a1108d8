"""Arrays of tokens: checks what a tokenizer adds to them, and derives next tokens."""

from collections.abc import Sequence
from typing import Any

import numpy as np

from healmpi.datasets import corrections, lazy_rows, padding
from healmpi.datasets.assembly import Part
from healmpi.datasets.data import EXTRAS, MASK
from healmpi.datasets.lazy_rows import FixedRows, by_blocks, rowwise
from healmpi.datasets.reading import Reading
from healmpi.datasets.targets import IGNORED


def with_extras(reading: Reading, parts: Sequence[Part]) -> list[Part]:
    """The parts with their extras in the types of a Dataset. Raises UsageError."""
    pad_token = reading.settings.pad_token
    if pad_token >= 0 and MASK in parts[0].extras:
        raise reading.settings.refusal("pad_token", f"expected -1, since the file has an {MASK}")
    corrections.record(corrections.EXTRAS, parts[0].extras)
    for name in EXTRAS:
        lacking = [part.x_name for part in parts if name not in part.extras]
        allowed = f"expected {name} for both parts or for neither; {', '.join(lacking)} has none"
        reading.require(len(lacking) in (0, len(parts)), allowed)
    extras = [{name: _extra(reading, part, name) for name in part.extras} for part in parts]
    if pad_token >= 0:
        # The pad token may occur within the texts, too.
        all_tokens = lazy_rows.joined([part.x for part in parts])
        side = padding.side_of(all_tokens, pad_token, is_text_too=True) or padding.RIGHT
        masks = (padding.outside_run(part.x, pad_token, side) for part in parts)
        extras = [{MASK: mask, **own} for mask, own in zip(masks, extras, strict=True)]
    return [part._replace(extras=own) for part, own in zip(parts, extras, strict=True)]


def _extra(reading: Reading, part: Part, name: str) -> np.ndarray:
    array = part.extras[name]
    shapes = f"in the shape of the tokens, {part.x.shape}; it has {array.shape}"
    reading.require(array.shape == part.x.shape, f"expected {name} {shapes}")
    largest = 1 if name == MASK else 2**31 - 1
    allowed = f"expected {'0 or 1' if name == MASK else 'whole numbers from 0'} in {name}"
    reading.require(array.dtype.kind not in "US", f"{allowed}; it is {array.dtype}")

    def wrong_in(values: np.ndarray) -> np.ndarray:
        return values[~((values >= 0) & (values <= largest) & (values == np.floor(values)))]

    if array.dtype != bool:
        for wrong in filter(len, by_blocks(wrong_in, array)):
            raise reading.refused(f"{allowed}; it contains {wrong[0]}")
    return rowwise(lambda values: values.astype(bool if name == MASK else np.int32), array)


def with_next_tokens(reading: Reading, part: Part) -> Part:
    """The part with a target for each position, or IGNORED. Raises UsageError.

    Labels that repeat the tokens, as Hugging Face writes them, are shifted by one position.
    """
    tokens = part.x if isinstance(part.x, FixedRows) else part.x[:]
    _check_tokens(reading, part.x_name, tokens, least=0)
    _check_tokens(reading, part.y_name, part.y, least=IGNORED)
    shapes = f"{part.x_name} has the shape {tokens.shape} but {part.y_name} has {part.y.shape}"
    reading.require(
        tokens.shape == part.y.shape, f"expected a next token for each position; {shapes}"
    )
    is_real = part.extras.get(MASK, padding.unpadded(tokens))
    labels = rowwise(lambda y: y.astype(np.int64), part.y)
    if part.y is not part.x and not all(by_blocks(_repeat, labels, tokens, is_real)):
        return part._replace(x=tokens, y=padding.without_padding(tokens, labels, is_real))
    allowed = f"expected at least two tokens per sample; {part.x_name} has one"
    reading.require(tokens.shape[1] > 1, allowed)
    targets = rowwise(lambda y: y[:, 1:], labels)
    if MASK in part.extras:
        targets = rowwise(_between_real_tokens, targets, is_real)
    extras = {name: rowwise(lambda rows: rows[:, :-1], rows) for name, rows in part.extras.items()}
    return part._replace(x=rowwise(lambda rows: rows[:, :-1], tokens), y=targets, extras=extras)


def _check_tokens(reading: Reading, title: str, array: Any, least: int) -> None:
    """least: the one negative number that is allowed, or 0."""
    actual = f"{array.dtype} with the shape {array.shape}"
    if array.dtype.kind in "iu" and array.ndim == 2:
        if array.dtype.kind == "u" or all(by_blocks(lambda y: (y[y < 0] == least).all(), array)):
            return
        actual = f"negative in places (down to {array.min()})"
    raise reading.refused(
        "task.name = 'next-token' needs non-negative integer tokens with the shape "
        f"[samples, positions], and {IGNORED} for labels that do not count; {title} is {actual}"
    )


def _repeat(labels: np.ndarray, tokens: np.ndarray, is_real: np.ndarray) -> bool:
    return bool((tokens == labels)[is_real & (labels != IGNORED)].all())


def _between_real_tokens(targets: np.ndarray, is_real: np.ndarray) -> np.ndarray:
    return np.where(is_real[:, :-1] & is_real[:, 1:], targets, IGNORED)
