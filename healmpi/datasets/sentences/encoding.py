"""Turns texts into what the model reads: tokens with their mask, or the words that occur in them."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from healmpi.datasets.assembly import Meaning, Part, divided
from healmpi.datasets.data import MASK, TYPES, Dataset
from healmpi.datasets.lazy_rows import MOST_HELD_VALUES, selected
from healmpi.datasets.reading import Reading
from healmpi.datasets.sentences import words
from healmpi.datasets.sentences.options import CONTEXT
from healmpi.datasets.sentences.tokenizer import OF_MODEL, OWN, Tokenizer
from healmpi.datasets.splits import copies
from healmpi.datasets.targets import IGNORED, TOKENS
from healmpi.settings import plural

Texts = Sequence[Sequence[str]]
"""The text of each sample, in one column; or in two, for pairs of sentences."""

_AT_ONCE = 256  # texts in one call of a tokenizer


def tokenizer_of(reading: Reading) -> Tokenizer | None:
    """The tokenizer of a data set's texts: that of `data.tokenizer`, else that of the model."""
    if reading.settings.tokenizer:
        return Tokenizer(OWN, reading.settings.tokenizer)
    return Tokenizer(OF_MODEL, reading.pretrained) if reading.pretrained else None


def tokenizer_files(reading: Reading) -> tuple[Path, ...]:
    """`Data.tokenizer_files`."""
    tokenizer = tokenizer_of(reading)
    return tokenizer.files() if tokenizer else ()


def dataset_of_texts(reading: Reading, part: Part, meaning: Meaning, seed: int) -> Dataset:
    """The data set of texts, for the model and the task of the run. Raises UsageError.

    - reading: its settings have the options `context` and `tokenizer`
    - part: all samples; its x is Texts
    """
    texts = part.x
    numbers: dict[tuple[str, ...], int] = {}
    rows = np.array([numbers.setdefault(row, len(numbers)) for row in zip(*texts, strict=True)])
    keys = copies.keys_of(rows, part.y)

    def split(x: np.ndarray, extras: Mapping[str, np.ndarray]) -> Dataset:
        return divided(reading, [part._replace(x=x, extras=extras)], meaning, seed, keys)

    indices = np.arange(len(rows))[:, None]  # they stand for texts that are encoded after the split
    named = tokenizer_of(reading)
    tokenizer = named.load() if named else None
    if reading.wanted == TOKENS:
        uncut = split(indices, {})
        data = _documents(reading, texts, tokenizer, uncut, meaning)
        detail = f", from {plural(sum(uncut.sizes), 'text')}"
    elif reading.keeps_tokens:
        padded = _padded(reading, texts, tokenizer)
        data = split(padded.x, padded.extras)
        data = data.noting(_truncated(reading, padded.is_truncated, part.owners))
        detail = ""
    else:
        data = _bags(texts, tokenizer, split(indices, {}))
        detail = ", each a feature of 0 or 1"
        if reading.settings.context != CONTEXT:
            data = data.noting("data.context has no effect, since this model gets all words")

    facts: dict[str, Any] = {"context": reading.settings.context} if reading.keeps_tokens else {}
    if named:
        facts["tokenizer"] = named.place
        method = f"by {named.place}"
    elif reading.wanted == TOKENS:
        method = "into characters"
    else:
        facts |= {"words": words.WORD.pattern, "word_number": words.RULE}
        method = "into hashed words"
    source = "; ".join(filter(None, (data.source, f"tokenized {method}{detail}")))
    return replace(data, source=source, encoding=facts)


def _ids(tokenizer: Any, texts: Texts) -> Iterator[list[int]]:
    """All tokens of each sample."""
    for first in range(0, len(texts[0]), _AT_ONCE):
        block = (list(column[first : first + _AT_ONCE]) for column in texts)
        yield from tokenizer(*block, verbose=False)["input_ids"]


def _bags(texts: Texts, tokenizer: Any, data: Dataset) -> Dataset:
    """For models that read numbers: whether each word occurs, in place of each text's index."""
    if tokenizer is None:
        x = words.bags([map(words.numbers_of, column) for column in texts])
    else:
        x = words.bags([_ids(tokenizer, [column]) for column in texts])
    train_x = selected(x, data.train_x[:].ravel())
    test_x = selected(x, data.test_x[:].ravel())
    if x.size <= MOST_HELD_VALUES:
        train_x = train_x[:]
        test_x = test_x[:]
    return replace(data, train_x=train_x, test_x=test_x, input_shape=x.sample_shape)


# Texts that are one row of tokens each.


class _Rows(NamedTuple):
    """Tokens, int64 [samples, context]; their extras; and bool [samples], which texts were longer."""

    x: np.ndarray
    extras: dict[str, np.ndarray]
    is_truncated: np.ndarray


def _padded(reading: Reading, texts: Texts, tokenizer: Any) -> _Rows:
    """A row of `data.context` tokens for each sample."""
    context = reading.settings.context
    if tokenizer is None:
        rows = _padded_words(texts, context)
    else:
        least = tokenizer.num_special_tokens_to_add(pair=len(texts) > 1) + len(texts)
        if context < least:
            allowed = f"expected at least {least}, since the tokenizer adds special tokens"
            raise reading.settings.refusal("context", allowed)
        rows = _padded_tokens(texts, context, tokenizer)
    is_empty = ~rows.extras[MASK].any(axis=1)
    if is_empty.any():
        problem = f"it finds no token in {plural(int(is_empty.sum()), 'text')}; remove these"
        raise reading.settings.refusal("tokenizer", problem)
    return rows


def _truncated(reading: Reading, is_truncated: np.ndarray, owners: np.ndarray | None) -> str:
    """A note that counts the truncated texts of all ranks; '' if there are none."""
    truncated_and_all = np.stack([is_truncated, np.ones_like(is_truncated)])
    public = 0 if owners is None else truncated_and_all[:, owners < 0].sum(axis=1)
    own = truncated_and_all.sum(axis=1) - public
    truncated, texts = (reading.peers.total("numbers of truncated texts", own) + public).tolist()
    what = f"{truncated} of {plural(texts, 'text')} {'is' if truncated == 1 else 'are'} truncated"
    return f"{what} to data.context = {reading.settings.context} tokens" if truncated else ""


def _padded_tokens(texts: Texts, context: int, tokenizer: Any) -> _Rows:
    """The tokens and the extras that a tokenizer returns."""
    samples = len(texts[0])
    x = np.empty((samples, context), np.int64)
    extras = {MASK: np.empty(x.shape, bool)}
    if TYPES in tokenizer.model_input_names:
        extras[TYPES] = np.empty(x.shape, np.int32)
    for first in range(0, samples, _AT_ONCE):
        rows = slice(first, first + _AT_ONCE)
        block = tokenizer(
            *(list(column[rows]) for column in texts),
            return_attention_mask=True,
            padding="max_length",
            truncation=True,
            max_length=context,
        )
        x[rows] = block["input_ids"]
        for name, extra in extras.items():
            extra[rows] = block[name]

    # Only a text that fills its row can be longer.
    full_rows = np.flatnonzero(extras[MASK].all(axis=1)).tolist()
    full_texts = [[column[row] for row in full_rows] for column in texts]
    is_truncated = np.zeros(samples, bool)
    is_truncated[full_rows] = [len(tokens) > context for tokens in _ids(tokenizer, full_texts)]
    return _Rows(x, extras, is_truncated)


def _padded_words(texts: Texts, context: int) -> _Rows:
    """Each word is a token. A pair of sentences shares the room."""
    are_pairs = len(texts) > 1
    x = np.zeros((len(texts[0]), context), np.int64)
    types = np.zeros(x.shape, np.int32)
    is_truncated = np.zeros(len(x), bool)
    for row, sentences in enumerate(zip(*texts, strict=True)):
        first = words.numbers_of(sentences[0])
        second = words.numbers_of(sentences[1]) if are_pairs else []
        is_truncated[row] = len(first) + len(second) > context
        room_for_first = max(context - len(second), (context + 1) // 2)
        first = first[:room_for_first]
        tokens = (first + second)[:context]
        x[row, : len(tokens)] = tokens
        types[row, len(first) : len(tokens)] = 1
    extras: dict[str, np.ndarray] = {MASK: x > 0}
    if are_pairs:
        extras[TYPES] = types
    return _Rows(x, extras, is_truncated)


# Texts whose own tokens are the targets.


def _documents(
    reading: Reading, texts: Texts, tokenizer: Any, uncut: Dataset, meaning: Meaning
) -> Dataset:
    """Cut each text into samples, which all lie in one part. uncut: has the texts' indices."""
    if tokenizer is None:
        tokens, letters = _characters(reading, texts)
        meaning = replace(meaning, classes=len(letters), labels=letters)
    else:
        tokens = [np.array(ids, np.int32) for ids in _ids(tokenizer, texts)]
        meaning = replace(meaning, classes=len(tokenizer), labels=())
    pad = 0 if tokenizer is None else tokenizer.pad_token_id
    parts = [
        _pieces([tokens[row] for row in x[:].ravel()], owners, reading.settings.context, pad)
        for x, owners in ((uncut.train_x, uncut.owners), (uncut.test_x, uncut.test_owners))
    ]
    if not reading.peers.any("checks", [len(part.x) > 0 for part in parts]).all():
        allowed = "expected training texts and test texts of at least two tokens"
        raise reading.settings.refusal("text", allowed)
    drawn = {"is_drawn": uncut.is_drawn}
    meaning = replace(meaning, owners=uncut.owner_names, notes=uncut.notes, further=drawn)
    return divided(reading, parts, meaning, seed=0)


def _characters(reading: Reading, texts: Texts) -> tuple[list[np.ndarray], list[str]]:
    """The characters of each sample as int32, and those that these numbers stand for."""
    documents = ["\n".join(sentences) for sentences in zip(*texts, strict=True)]
    letters = reading.peers.union("characters", set[str]().union(*documents))
    numbers = {letter: number for number, letter in enumerate(letters)}
    return [np.fromiter(map(numbers.__getitem__, text), np.int32) for text in documents], letters


def _pieces(texts: Sequence[np.ndarray], owners: np.ndarray | None, context: int, pad: int) -> Part:
    """Tokens and next tokens, int64 [samples, context]. owners: of each text."""
    # The first token of a text is no target.
    lengths = np.array([max(0, len(text) - 1) for text in texts], np.int64)
    counts = (lengths + context - 1) // context
    starts = (np.cumsum(counts) - counts) * context
    x = np.full((counts.sum(), context), pad, np.int64)
    y = np.full(x.shape, IGNORED, np.int64)
    for text, start, length in zip(texts, starts, lengths, strict=True):
        x.flat[start : start + length] = text[:-1]
        y.flat[start : start + length] = text[1:]
    return Part(x, y, None if owners is None else owners.repeat(counts), {MASK: y != IGNORED})
