"""Turns texts into what the model reads: tokens with their mask, or the words that occur in them."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from healmpi.datasets.data import MASK, TYPES, Dataset, Owned, dataset
from healmpi.datasets.lazy_rows import MOST_HELD_VALUES, selected
from healmpi.datasets.reading import Reading
from healmpi.datasets.sentences import words
from healmpi.datasets.sentences.options import CONTEXT
from healmpi.datasets.sentences.tokenizer import OF_MODEL, OWN, Tokenizer
from healmpi.datasets.targets import IGNORED, TOKENS
from healmpi.settings import plural

Texts = Sequence[Sequence[str]]
"""The text of each sample, in one column; or in two, for pairs of sentences."""

Split = Callable[[np.ndarray, Mapping[str, np.ndarray]], Dataset]
"""Creates the data set from a row for each sample and its extras, as `data.split` does."""

_AT_ONCE = 256  # texts in one call of a tokenizer


def tokenizer_of(reading: Reading) -> Tokenizer | None:
    """The tokenizer of a data set's texts: that of `data.tokenizer`, else that of the model."""
    if reading.settings.tokenizer:
        return Tokenizer(OWN, reading.settings.tokenizer)
    return Tokenizer(OF_MODEL, reading.pretrained) if reading.pretrained else None


def tokenizer_files(reading: Reading) -> tuple[Path, ...]:
    """`Data.tokenizer_files`."""
    return named.files() if (named := tokenizer_of(reading)) else ()


def dataset_of_texts(
    reading: Reading, texts: Texts, split: Split, is_public: np.ndarray | bool = False
) -> Dataset:
    """The data set of texts, for the model and the task of the run. Raises UsageError.

    - reading: its settings have the options `context` and `tokenizer`
    - is_public: bool [samples], whether all ranks have a sample under `data.local`
    """
    named = tokenizer_of(reading)
    tokenizer = named.load() if named else None
    if reading.wanted == TOKENS:
        found, how = _documents(reading, texts, tokenizer, split)
    elif reading.keeps_tokens:
        found, how = _padded(reading, texts, tokenizer, split, is_public)
    else:
        found, how = _bags(texts, tokenizer, split)
        if reading.settings.context != CONTEXT:
            found = found.noting("data.context has no effect, since this model gets all words")
    facts: dict[str, Any] = {"context": reading.settings.context} if reading.keeps_tokens else {}
    if named:
        facts["tokenizer"], by = named.place, f"by {named.place}"
    elif reading.wanted == TOKENS:
        by = "into characters"
    else:
        facts |= {"words": words.WORD.pattern, "word_number": words.RULE}
        by = "into hashed words"
    source = "; ".join(filter(None, (found.source, f"tokenized {by}{how}")))
    return replace(found, source=source, encoding=facts)


def _bags(texts: Texts, tokenizer: Any, split: Split) -> tuple[Dataset, str]:
    """For models that read numbers: whether each word occurs. Long texts are not truncated."""
    x = words.bags(
        [
            _ids(tokenizer, [column]) if tokenizer is not None else map(words.numbers_of, column)
            for column in texts
        ]
    )
    found = split(np.arange(len(x))[:, None], {})
    train, test = (selected(x, rows[:, 0]) for rows in (found.train_x[:], found.test_x[:]))
    if x.size <= MOST_HELD_VALUES:
        train, test = train[:], test[:]
    found = replace(found, train_x=train, test_x=test, input_shape=x.sample_shape)
    return found, ", each a feature of 0 or 1"


def _padded(
    reading: Reading, texts: Texts, tokenizer: Any, split: Split, is_public: np.ndarray | bool
) -> tuple[Dataset, str]:
    """A row of `data.context` tokens for each sample."""
    context = reading.settings.context
    if tokenizer is None:
        x, extras, lengths = _padded_words(texts, context)
        full = [*range(len(x))]
    else:
        least = tokenizer.num_special_tokens_to_add(pair=len(texts) > 1) + len(texts)
        if context < least:
            why = "since the tokenizer adds special tokens"
            raise reading.settings.refusal("context", f"expected at least {least}, {why}")
        x, extras = _padded_tokens(texts, context, tokenizer)
        full = np.flatnonzero(extras[MASK].all(axis=1)).tolist()
        lengths = [*map(len, _ids(tokenizer, [[one[at] for at in full] for one in texts]))]
    if (is_empty := ~extras[MASK].any(axis=1)).any():
        there = plural(int(is_empty.sum()), "text")
        raise reading.settings.refusal("tokenizer", f"it finds no token in {there}; remove these")
    found, cut = split(x, extras), np.zeros(len(x), bool)
    cut[full] = np.array(lengths, np.int64) > context
    return found.noting(_truncated(reading, cut, is_public)), ""


def _truncated(reading: Reading, cut: np.ndarray, is_public: np.ndarray | bool) -> str:
    """A note that counts the truncated texts of all ranks; '' if there are none."""
    marks = np.stack([cut, np.ones_like(cut)])
    public = (marks & is_public).sum(axis=1)
    own = marks.sum(axis=1) - public
    count, texts = (reading.peers.total("numbers of truncated texts", own) + public).tolist()
    return bool(count) * (
        f"{count} of {plural(texts, 'text')} {'is' if count == 1 else 'are'} truncated to "
        f"data.context = {reading.settings.context} tokens"
    )


def _padded_tokens(
    texts: Texts, context: int, tokenizer: Any
) -> tuple[np.ndarray, dict[str, np.ndarray]]:
    """The tokens, int64 [samples, context], and the extras that the tokenizer returns."""
    shape = len(texts[0]), context
    found = {"input_ids": np.empty(shape, np.int64), MASK: np.empty(shape, bool)}
    if TYPES in tokenizer.model_input_names:
        found[TYPES] = np.empty(shape, np.int32)
    how = {"padding": "max_length", "truncation": True, "max_length": context}
    for first in range(0, shape[0], _AT_ONCE):
        rows = slice(first, first + _AT_ONCE)
        block = tokenizer(*(list(one[rows]) for one in texts), return_attention_mask=True, **how)
        for name, array in found.items():
            array[rows] = block[name]
    return found.pop("input_ids"), found


def _padded_words(
    texts: Texts, context: int
) -> tuple[np.ndarray, dict[str, np.ndarray], list[int]]:
    """Like `_padded_tokens`, and the whole length of each sample. A pair shares the room."""
    x, lengths = np.zeros((len(texts[0]), context), np.int64), []
    types = np.zeros(x.shape, np.int32)
    for at, sample in enumerate(zip(*texts, strict=True)):
        first, second = *map(words.numbers_of, sample), *[list[int]()] * (2 - len(sample))
        lengths.append(len(first) + len(second))
        first = first[: max(context - len(second), (context + 1) // 2)]
        row = (first + second)[:context]
        x[at, : len(row)], types[at, len(first) : len(row)] = row, 1
    return x, {MASK: x > 0} | ({TYPES: types} if len(texts) > 1 else {}), lengths


def _ids(tokenizer: Any, texts: Texts) -> Iterator[list[int]]:
    """All tokens of each sample."""
    for first in range(0, len(texts[0]), _AT_ONCE):
        block = (list(one[first : first + _AT_ONCE]) for one in texts)
        yield from tokenizer(*block, verbose=False)["input_ids"]


# Texts whose own tokens are the targets.


def _documents(reading: Reading, texts: Texts, tokenizer: Any, split: Split) -> tuple[Dataset, str]:
    """Each text is cut into samples, which all lie in the same part."""
    letters: tuple[str, ...] = ()
    if tokenizer is None:
        whole = ["\n".join(sample) for sample in zip(*texts, strict=True)]
        letters = tuple(reading.peers.union("characters", set[str]().union(*whole)))
        numbers = {letter: number for number, letter in enumerate(letters)}
        tokens = [np.fromiter(map(numbers.__getitem__, text), np.int32) for text in whole]
        size, pad = len(letters), 0
    else:
        tokens = [np.array(one, np.int32) for one in _ids(tokenizer, texts)]
        size, pad = len(tokenizer), tokenizer.pad_token_id
    found, context = split(np.arange(len(tokens))[:, None], {}), reading.settings.context
    parts = [[tokens[row] for row in x[:][:, 0]] for x in (found.train_x, found.test_x)]
    (x, y, counts), (test_x, test_y, test_counts) = (_pieces(one, context, pad) for one in parts)
    if not reading.peers.any("checks", [len(x) > 0, len(test_x) > 0]).all():
        allowed = "expected training texts and test texts of at least two tokens"
        raise reading.settings.refusal("text", allowed)
    owned = None
    if found.owners is not None and found.test_owners is not None:
        owners = np.repeat(found.owners, counts), np.repeat(found.test_owners, test_counts)
        owned = Owned(found.owner_names, *owners, found.sites)
    cut = dataset(found.name, x, y, test_x, test_y, size, letters, found.source, owned)
    masks = {MASK: y != IGNORED}, {MASK: test_y != IGNORED}
    cut = replace(cut, train_extras=masks[0], test_extras=masks[1], is_drawn=found.is_drawn)
    return cut, f", from {plural(sum(found.sizes), 'text')}"


def _pieces(
    texts: Sequence[np.ndarray], context: int, pad: int
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Tokens and next tokens, int64 [samples, context], and the number of samples of each text."""
    counts = np.array([-(-max(0, len(text) - 1) // context) for text in texts], np.int64)
    x, y = (np.full(counts.sum() * context, one, np.int64) for one in (pad, IGNORED))
    for text, first in zip(texts, (np.cumsum(counts) - counts) * context, strict=True):
        there = slice(first, first + len(text[1:]))
        x[there], y[there] = text[:-1], text[1:]
    return x.reshape(-1, context), y.reshape(-1, context), counts
