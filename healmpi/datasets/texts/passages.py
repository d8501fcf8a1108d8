"""Cuts running texts into samples.

A sample is `data.context` tokens, and its targets are the tokens that follow each of them. Samples
do not overlap. The last samples of each text are its test part, unless there are files for that part.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np

from healmpi.datasets.columns import IS_PUBLIC, OWNER, Columns, X, Y
from healmpi.datasets.data import tested
from healmpi.datasets.lazy_rows import Samples
from healmpi.datasets.phrases import first_of, left_out
from healmpi.datasets.plan import NONE, Coding, NextTokens, Owners, Plan, WholeSamples
from healmpi.datasets.user_files import UserFiles


class Passage(NamedTuple):
    """Consecutive samples of one text.

    - tokens: a view of their inputs, and of the token that follows the last one
    - samples: their number, at least 1
    - owner: an index into `UserFiles.owners`, or NONE
    """

    tokens: np.ndarray
    samples: int
    owner: int


def of_parts(
    settings: Any, files: UserFiles, texts: Mapping[int, np.ndarray]
) -> tuple[list[Passage], list[Passage]]:
    """The passages of the training part, and those of the test part.

    - settings: a section with the options `context` and `test_fraction`
    - texts: the tokens of the files that are here, by the indices of these
    """
    context = settings.context
    owners = files.owner_numbers
    train = []
    test = []
    for index, text in texts.items():
        samples = max(0, len(text) - 1) // context
        is_test = files.files[index].is_test
        if is_test is None:
            test_samples = tested(samples, settings.test_fraction)
        elif is_test:
            test_samples = samples
        else:
            test_samples = 0
        train_samples = samples - test_samples

        border = train_samples * context
        end = samples * context
        if train_samples:
            train.append(Passage(text[: border + 1], train_samples, owners[index]))
        if test_samples:
            test.append(Passage(text[border : end + 1], test_samples, owners[index]))
    return train, test


def owners_of(files: UserFiles, file_order: tuple[int, ...] | None) -> Owners:
    """The owners of files that have some. file_order: as in Owners."""
    return Owners(Coding.counting(OWNER, range(len(files.owners))), files.owners, file_order)


def plan_for(
    files: UserFiles,
    lengths: Mapping[int, int],
    *,
    context: int,
    targets: NextTokens,
    owners: Owners | None,
    description: Sequence[str],
) -> Plan:
    """The plan for texts. lengths: the number of tokens in each file of any rank, by its index."""
    too_short = [index for index, length in lengths.items() if length <= context]
    left = [*files.left, *(files.files[index].path.name for index in too_short)]
    return Plan(
        inputs=WholeSamples(),
        targets=targets,
        split=None,
        owners=owners,
        description=(*description, left_out(left)),
        notes=(*files.notes, _note_on_short_files(files, too_short, context)),
    )


def _note_on_short_files(files: UserFiles, too_short: Sequence[int], context: int) -> str:
    """A note on those of these files that are an owner's; '' if there are none."""
    names = [files.name(index) for index in too_short if files.files[index].owner]
    if not names:
        return ""
    return (
        f"{first_of(names)} {'is' if len(names) == 1 else 'are'} left out, since a sample needs "
        f"more than data.context = {context} tokens"
    )


def columns_of(plan: Plan, part: Sequence[Passage], x: Samples, y: Samples) -> Columns:
    """The columns of a part. x, y: its inputs and targets, int64 [samples, context]."""
    columns = Columns({X: x, Y: y})
    if plan.owners is None:
        return columns
    owners = np.array([passage.owner for passage in part], np.int32)
    owners = owners.repeat([passage.samples for passage in part])
    return columns.adding({OWNER: owners, IS_PUBLIC: owners == NONE})
