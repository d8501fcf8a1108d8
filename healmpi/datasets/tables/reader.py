"""Converts a table with one row per sample to a data set.

columns.py decides which column contains the labels, and cells.py reads the cells. All other columns
are features: numbers, booleans, or texts, which become one feature for each different text
(one-hot). A unit is removed if all cells of a column have it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

import numpy as np

from healmpi.datasets import uncorrected_data
from healmpi.datasets.census import Sites
from healmpi.datasets.data import Dataset, split
from healmpi.datasets.sentences import encoding
from healmpi.datasets.tables import (
    description,
    features,
    lost_lines,
    selection,
    sentence_columns,
    targets,
)
from healmpi.datasets.tables.samples import Samples
from healmpi.datasets.tables.selection import ALL_DIFFERENT
from healmpi.datasets.tables.spread import Spread
from healmpi.datasets.targets import FLAGS, NUMBERS
from healmpi.settings import plural


def dataset_of(samples: Samples, name: str, seed: int, sites: Sites | None) -> Dataset:
    """Create the data set. name, sites: as in Dataset."""
    spread, found, rows = samples.spread, samples.spread.found, samples.rows
    header = lost_lines.further_header(samples.columns, samples.values, samples.texts, rows)
    if header and not uncorrected_data.tolerates(header):
        way = samples.settings.extended("keep", [samples.columns.label])
        raise samples.settings.unusable(f"{header}; remove the line, or set {way} to use it")
    if (
        file := lost_lines.totals(samples.columns, samples.values, samples.texts, rows)
    ) is not None:
        total = f"the last line of {found.files[file].path.name} has the sums of the other lines"
        if not uncorrected_data.tolerates(total):
            raise samples.settings.unusable(f"{total}; remove it")
    parts = selection.parts(samples)
    owners, names = selection.owners(samples)
    files = spread.files
    is_public = np.array([one.is_public for one in found.files])[files]
    if samples.settings.folder or found.files[1:]:
        if names and found.owners:
            allowed = "the folder already has one file per owner; leave this option empty"
            raise samples.settings.refusal("owner", allowed)
        if found.owners:
            names = found.owners
            owners = np.array(found.owner_numbers)[files]
        elif owners is not None:
            owners[is_public] = -1
        if found.files[0].is_test is not None:
            if samples.settings.split != "":
                allowed = (
                    "the files already are a training and a test part; leave this option empty"
                )
                raise samples.settings.refusal("split", allowed)
            parts = np.array([one.is_test for one in found.files], np.int64)[files]
    selection.check_roles(samples)

    # Remove columns before samples, so that an empty column does not remove all samples.
    columns, useless = samples.columns, selection.useless(samples)
    left = [*columns.left, *found.left, *(f"{samples.title(at)} {useless[at]}" for at in useless)]
    left += [plural(samples.comments, "comment line")] if samples.comments else []
    taken = [at for at in range(len(columns.features)) if at not in useless]
    used = np.full(len(samples.values), True)
    if columns.sentences:
        taken, used = [], sentence_columns.have_text(samples.sentences)
        left += _counted(spread, ~used, "without a text")
    for assigned, why in (
        (owners, "without an owner"),
        (parts, "in neither the training nor the test part"),
    ):
        if assigned is not None:
            is_left = used & (assigned < 0) & ~is_public
            left += _counted(spread, is_left, why)
            used &= ~is_left
    samples.keep(used)
    whole = selection.whole(samples, taken)
    unlabelled = np.isnan(samples.values[:, len(columns.features) :]).any(axis=1)
    left += _counted(spread, unlabelled, "without a label")
    left += _counted(spread, ~whole & ~unlabelled, "with empty cells")
    notes = description.notes(
        samples, useless, whole, None if owners is None else owners[used], names
    )
    samples.keep(whole)
    used[used] = whole
    count = spread.size()
    owners, parts = (None if one is None else one[used] for one in (owners, parts))
    said, there = f"left out: {', '.join(left)}", plural(count, "sample")
    way = "; data.text names a column of texts" if ALL_DIFFERENT in useless.values() else ""
    samples.settings.require(taken or columns.sentences, f"no feature column remains; {said}{way}")
    samples.settings.require(count > 1, f"{there} left; at least 2 are needed; {said}")

    filled = selection.name_gaps(samples, taken)
    hot = []
    labels: tuple[str, ...]
    if not columns.labels:
        y, labels = np.zeros((len(samples.values), 1), np.float32), ()  # the texts have the targets
    elif samples.wanted in (NUMBERS, FLAGS):
        y, labels = targets.numbers_or_flags(samples)
    elif hot := targets.one_hot(samples, taken):
        last = samples.values[:, -1] == samples.texts[columns.label].names.index("1")
        y = np.column_stack([samples.values[:, hot], last]).argmax(axis=1)
        labels = tuple(columns.names[-len(hot) - 1 :])
        taken = taken[: -len(hot)]
    else:
        y, labels = targets.classes(samples)
        same = targets.repeated(samples, taken, y)
        left += [f"{samples.title(at)} with a copy of the labels" for at in same]
        taken = [at for at in taken if at not in same]
    source = description.phrases(samples, taken, len(hot))
    source += [f"{plural(filled, 'gap')} filled"] if filled else []
    source += [f"left out: {', '.join(left)}"] if left else []
    x, origin = features.encoded(samples, taken)
    named = features.names(samples, taken)
    del samples.values  # free memory before the data are copied again
    has_both = parts is None or 0 < spread.count(parts > 0) < count
    samples.settings.require(has_both, "the training part or the test part has no samples")
    classes = 0 if y.dtype == np.float32 else len(labels) or len(hot) + 1
    share, is_test = samples.settings.test_fraction, None if parts is None else parts > 0
    said = "; ".join(source)
    how = share, seed, labels, said, owners, names, is_test

    def parted(x: np.ndarray, extras: Mapping[str, np.ndarray]) -> Dataset:
        letters = features.letters(samples, taken) if taken else None
        return split(name, x, y, classes, *how, extras, letters, sites, measures=not filled)

    if columns.sentences:
        texts = [column[used].tolist() for column in samples.sentences]
        data = encoding.dataset_of_texts(samples.data, texts, parted, is_public[used])
    else:
        data = parted(x, {})
    if filled:
        data = data.with_gaps_filled().with_scaling()
    if columns.guess and not hot:
        notes.insert(0, f"the labels are {columns.title(columns.label)}: {columns.guess}")
    is_exact = columns.label in columns.kept
    data = replace(data, features=named, origin=origin, has_exact_labels=is_exact)
    return data.noting(*notes)


def _counted(spread: Spread, left: np.ndarray, why: str) -> list[str]:
    """A phrase that counts the samples marked in `left`, bool [samples]; [] if there are none."""
    return [f"{plural(count, 'sample')} {why}"] if (count := spread.count(left)) else []
