"""Turns texts into what the model reads: tokens with their mask, or the words that occur in them."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from healmpi.datasets.assembly import Meaning, Part, divided
from healmpi.datasets.data import MASK, TYPES, Dataset, Owned, dataset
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
    keys = copies.keys_of(rows, part.y) if len(numbers) >= copies.FEWEST_DIFFERENT else None
    is_public = False if part.owners is None else part.owners < 0

    def split(x: np.ndarray, extras: Mapping[str, np.ndarray]) -> Dataset:
        return divided(reading, [part._replace(x=x, extras=extras)], meaning, seed, keys)

    named = tokenizer_of(reading)
    tokenizer = named.load() if named else None
    if reading.wanted == TOKENS:
        data, text_count = _documents(reading, texts, tokenizer, split)
        detail = f", from {plural(text_count, 'text')}"
    elif reading.keeps_tokens:
        data = _padded(reading, texts, tokenizer, split, is_public)
        detail = ""
    else:
        data = _bags(texts, tokenizer, split)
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


def _split_indices(split: Split, count: int) -> tuple[Dataset, np.ndarray, np.ndarray]:
    """A data set in which indices stand for the texts, and its training and test indices."""
    data = split(np.arange(count)[:, None], {})
    return data, data.train_x[:].ravel(), data.test_x[:].ravel()


def _ids(tokenizer: Any, texts: Texts) -> Iterator[list[int]]:
    """All tokens of each sample."""
    for first in range(0, len(texts[0]), _AT_ONCE):
        block = (list(column[first : first + _AT_ONCE]) for column in texts)
        yield from tokenizer(*block, verbose=False)["input_ids"]


def _bags(texts: Texts, tokenizer: Any, split: Split) -> Dataset:
    """For models that read numbers: whether each word occurs. Long texts are not truncated."""
    if tokenizer is None:
        x = words.bags([map(words.numbers_of, column) for column in texts])
    else:
        x = words.bags([_ids(tokenizer, [column]) for column in texts])
    data, train_rows, test_rows = _split_indices(split, len(x))
    train_x = selected(x, train_rows)
    test_x = selected(x, test_rows)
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


def _padded(
    reading: Reading, texts: Texts, tokenizer: Any, split: Split, is_public: np.ndarray | bool
) -> Dataset:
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
    data = split(rows.x, rows.extras)
    return data.noting(_truncated(reading, rows.is_truncated, is_public))


def _truncated(reading: Reading, is_truncated: np.ndarray, is_public: np.ndarray | bool) -> str:
    """A note that counts the truncated texts of all ranks; '' if there are none."""
    truncated_and_all = np.stack([is_truncated, np.ones_like(is_truncated)])
    public = (truncated_and_all & is_public).sum(axis=1)
    own = truncated_and_all.sum(axis=1) - public
    truncated, texts = (reading.peers.total("numbers of truncated texts", own) + public).tolist()
    if not truncated:
        return ""
    return (
        f"{truncated} of {plural(texts, 'text')} {'is' if truncated == 1 else 'are'} truncated to "
        f"data.context = {reading.settings.context} tokens"
    )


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


class _Vocabulary(NamedTuple):
    """The number of different tokens, the one that pads, and the characters if these are the tokens."""

    size: int
    pad: int
    letters: tuple[str, ...] = ()


class _Pieces(NamedTuple):
    """Tokens and next tokens, int64 [samples, context], and the number of samples of each text."""

    x: np.ndarray
    y: np.ndarray
    counts: np.ndarray


def _documents(reading: Reading, texts: Texts, tokenizer: Any, split: Split) -> tuple[Dataset, int]:
    """Cut each text into samples, which all lie in the same part. Also counts the texts."""
    context = reading.settings.context
    tokens, vocabulary = _all_tokens(reading, texts, tokenizer)
    uncut, train_rows, test_rows = _split_indices(split, len(tokens))
    train = _pieces([tokens[row] for row in train_rows], context, vocabulary.pad)
    test = _pieces([tokens[row] for row in test_rows], context, vocabulary.pad)
    if not reading.peers.any("checks", [len(train.x) > 0, len(test.x) > 0]).all():
        allowed = "expected training texts and test texts of at least two tokens"
        raise reading.settings.refusal("text", allowed)

    owned = None
    if uncut.owners is not None and uncut.test_owners is not None:
        train_owners = np.repeat(uncut.owners, train.counts)
        test_owners = np.repeat(uncut.test_owners, test.counts)
        owned = Owned(uncut.owner_names, train_owners, test_owners, uncut.sites)
    data = dataset(
        uncut.name,
        train.x,
        train.y,
        test.x,
        test.y,
        classes=vocabulary.size,
        labels=vocabulary.letters,
        source=uncut.source,
        owned=owned,
    )
    data = replace(
        data,
        train_extras={MASK: train.y != IGNORED},
        test_extras={MASK: test.y != IGNORED},
        is_drawn=uncut.is_drawn,
        notes=uncut.notes,
    )
    return data, sum(uncut.sizes)


def _all_tokens(
    reading: Reading, texts: Texts, tokenizer: Any
) -> tuple[list[np.ndarray], _Vocabulary]:
    """The tokens of each sample as int32; without a tokenizer, its characters."""
    if tokenizer is not None:
        tokens = [np.array(ids, np.int32) for ids in _ids(tokenizer, texts)]
        return tokens, _Vocabulary(len(tokenizer), pad=tokenizer.pad_token_id)
    documents = ["\n".join(sentences) for sentences in zip(*texts, strict=True)]
    letters = tuple(reading.peers.union("characters", set[str]().union(*documents)))
    numbers = {letter: number for number, letter in enumerate(letters)}
    tokens = [np.fromiter(map(numbers.__getitem__, text), np.int32) for text in documents]
    return tokens, _Vocabulary(len(letters), pad=0, letters=letters)


def _pieces(texts: Sequence[np.ndarray], context: int, pad: int) -> _Pieces:
    # The first token of a text is no target.
    lengths = np.array([max(0, len(text) - 1) for text in texts], np.int64)
    counts = (lengths + context - 1) // context
    starts = (np.cumsum(counts) - counts) * context
    x = np.full(counts.sum() * context, pad, np.int64)
    y = np.full(len(x), IGNORED, np.int64)
    for text, start, length in zip(texts, starts, lengths, strict=True):
        x[start : start + length] = text[:-1]
        y[start : start + length] = text[1:]
    return _Pieces(x.reshape(-1, context), y.reshape(-1, context), counts)
