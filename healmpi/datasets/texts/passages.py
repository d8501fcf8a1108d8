"""Cuts running texts into samples.

A sample is `data.context` tokens, and its targets are the tokens that follow each of them. Samples
do not overlap. The last samples of each text are its test part, unless there are files for that part.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace

import numpy as np

from healmpi.datasets import lazy_rows
from healmpi.datasets.assembly import Meaning, Part, assemble
from healmpi.datasets.data import Dataset, tested
from healmpi.datasets.reading import Reading
from healmpi.datasets.summaries import left_out
from healmpi.datasets.user_files import UserFiles


def load(
    reading: Reading,
    files: UserFiles,
    texts: Mapping[int, np.ndarray],
    meaning: Meaning,
    stays_on_disk: bool = False,
) -> Dataset:
    """The data set. texts: the tokens of the files here, by their indices. Raises UsageError."""
    context = reading.settings.context
    own_lengths = {index: len(text) for index, text in texts.items()}
    lengths = reading.peers.merged("numbers of samples", own_lengths)
    owners = files.owner_numbers
    train = []
    test = []
    for index, text in texts.items():
        samples = max(0, len(text) - 1) // context
        is_test = files.files[index].is_test
        if is_test is None:
            border = (samples - tested(samples, reading.settings.test_fraction)) * context
        else:
            border = 0 if is_test else samples * context
        if border:
            train.append((text[: border + 1], owners[index]))
        if border < samples * context:
            test.append((text[border : samples * context + 1], owners[index]))
    if not reading.peers.any("checks", [bool(train), bool(test)]).all():
        raise reading.settings.refusal(
            "context",
            "the texts are too short for one training sample and one test sample: the longest has "
            f"{max(lengths.values())} tokens; use a smaller number or longer texts",
        )
    too_short = {index: files.name(index) for index in lengths if lengths[index] <= context}
    why = f"a sample needs more than data.context = {context} tokens"
    of_owners = [name for index, name in too_short.items() if files.files[index].owner]
    meaning = replace(
        meaning,
        source=(*meaning.source, left_out([*files.left, *too_short.values()])),
        notes=files.noting(dict.fromkeys(of_owners, why)).notes,
        further={**meaning.further, "is_running_text": True},
    )
    parts = [_part(part, context, bool(meaning.owners), stays_on_disk) for part in (train, test)]
    return assemble(reading, parts, meaning, seed=0)


def _part(
    passages: Sequence[tuple[np.ndarray, int]], context: int, has_owners: bool, stays_on_disk: bool
) -> Part:
    """The samples of passages, each with its owner."""
    sizes = [(len(tokens) - 1) // context for tokens, _ in passages]
    owners = np.array([owner for _, owner in passages], np.int64).repeat(sizes)
    texts = [tokens for tokens, _ in passages] or [np.zeros(1, np.int64)]
    if not stays_on_disk:
        texts = [np.require(tokens, np.int64, "W") for tokens in texts]

    def samples(shifted: slice) -> lazy_rows.Samples:
        """x and y of a single text share its memory."""
        views = [tokens[shifted].reshape(-1, context) for tokens in texts]
        if not stays_on_disk:
            return lazy_rows.joined(views)
        rows = lazy_rows.joined([*map(lazy_rows.fixed, views)])
        return lazy_rows.changed(rows, lambda block: block.astype(np.int64, copy=False))

    return Part(samples(slice(-1)), samples(slice(1, None)), owners if has_owners else None)
