"""Applies a plan to named columns. It decides nothing, and does not know their format."""

from __future__ import annotations

import functools
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np

from healmpi.datasets import census, features, lazy_rows, mismatches
from healmpi.datasets.census import Sites
from healmpi.datasets.columns import Columns
from healmpi.datasets.data import Dataset, Owned, dataset, split
from healmpi.datasets.phrases import first_of
from healmpi.datasets.plan import (
    NONE,
    TEST,
    Classes,
    Coding,
    Features,
    Inputs,
    ListedLabels,
    NextTokens,
    Numbers,
    OneHot,
    Plan,
    Planned,
    Sentences,
    Targets,
    WholeSamples,
)
from healmpi.datasets.reading import Reading
from healmpi.datasets.scaling import for_scaling
from healmpi.datasets.sentences import encoding
from healmpi.datasets.targets import IGNORED


class _Samples(NamedTuple):
    """The usable rows of a part, in the types of a Dataset. x: for sentences, their texts."""

    x: Any
    y: np.ndarray
    extras: Mapping[str, np.ndarray]
    owners: np.ndarray | None
    is_test: np.ndarray | None
    is_public: np.ndarray


def assemble(reading: Reading, planned: Planned, seed: int) -> Dataset:
    """The data set. Raises UsageError."""
    plan = planned.plan
    parts = [_samples(plan, part.only(_usable(plan, part))) for part in planned.parts]
    del planned  # this frees the columns before the split copies the samples

    if isinstance(plan.inputs, Sentences):
        data = _described(_of_sentences(reading, plan, parts[0], seed), plan)
    else:
        data = _described(_divided(reading, plan, parts, seed), plan)
        data = _scaled(data.with_gaps_filled() if plan.gaps.are_filled else data, plan.inputs)
    return data.noting(*mismatches.of_targets(data), _lost_owners(data, plan))


def have_targets(targets: Targets | None, columns: Columns) -> np.ndarray:
    """Whether each row has a class, or a token that counts: bool [rows]."""
    if isinstance(targets, Classes):
        return targets.coding.numbers_in(columns) != NONE
    if isinstance(targets, NextTokens) and targets.may_be_ignored:
        return lazy_rows.gathered(lambda y: np.any(y != IGNORED, axis=1), columns[targets.column])
    return np.ones(len(columns), bool)


def _usable(plan: Plan, columns: Columns) -> np.ndarray:
    """Whether each row has a target, an owner, a part and all required cells: bool [rows]."""
    is_usable = have_targets(plan.targets, columns)
    is_usable &= columns.are_filled(plan.gaps.required)
    if (owners := _owners(plan, columns)) is not None:
        is_usable &= (owners != NONE) | columns.are_public()
    if isinstance(plan.split, Coding):
        is_usable &= plan.split.numbers_in(columns) != NONE
    return is_usable


def _samples(plan: Plan, columns: Columns) -> _Samples:
    extras = plan.inputs.extras if isinstance(plan.inputs, WholeSamples) else ()
    return _Samples(
        x=_inputs(plan.inputs, columns),
        y=_targets(plan.targets, columns),
        extras={name: columns[name] for name in extras},
        owners=_owners(plan, columns),
        is_test=plan.split.numbers_in(columns) == TEST if isinstance(plan.split, Coding) else None,
        is_public=columns.are_public(),
    )


def _owners(plan: Plan, columns: Columns) -> np.ndarray | None:
    """A test part may lack the column."""
    if plan.owners is None or plan.owners.coding.column not in columns:
        return None
    owners = plan.owners.coding.numbers_in(columns)
    owners[columns.are_public()] = NONE
    return owners


def _inputs(inputs: Inputs, columns: Columns) -> Any:
    if isinstance(inputs, Features):
        return features.encoded(inputs, columns)
    if isinstance(inputs, Sentences):
        return [columns[name].tolist() for name in inputs.columns]
    x = columns[inputs.column]
    if any(inputs.origin):
        return lazy_rows.changed(x, functools.partial(_less_origin, np.array(inputs.origin)))
    if inputs.dtype is None:
        return x
    return lazy_rows.changed(x, functools.partial(np.ascontiguousarray, dtype=inputs.dtype))


def _less_origin(origin: np.ndarray, x: np.ndarray) -> np.ndarray:
    """Features as float32, after their offsets were subtracted in float64."""
    shifted = np.array(x, np.float32, order="C")
    for feature in np.flatnonzero(origin):
        shifted[:, feature] = x[:, feature].astype(np.float64) - origin[feature]
    return shifted


def _targets(targets: Targets | None, columns: Columns) -> np.ndarray:
    match targets:
        case Classes():
            return targets.coding.numbers_in(columns)
        case OneHot():
            marks = [columns[name] for name in targets.columns]
            return np.column_stack([*marks, np.ones(len(columns))]).argmax(axis=1)
        case Numbers():
            numbers = np.column_stack([columns[name] for name in targets.columns])
            return np.ascontiguousarray(numbers, np.float32)
        case ListedLabels():
            flags = np.zeros((len(targets.lists), len(targets.names)), np.float32)
            for code, labels in enumerate(targets.lists):
                flags[code, list(labels)] = 1
            return flags[columns[targets.column].astype(np.int64)]
        case NextTokens():
            return columns[targets.column]
    return np.zeros((len(columns), 1), np.float32)  # the tokens of the sentences will replace them


def _class_count(targets: Targets | None) -> int:
    if isinstance(targets, OneHot):
        return len(targets.columns) + 1
    return targets.count if isinstance(targets, Classes | NextTokens) else 0


def _of_sentences(reading: Reading, plan: Plan, samples: _Samples, seed: int) -> Dataset:
    def divided(x: np.ndarray, extras: Mapping[str, np.ndarray]) -> Dataset:
        return _divided(reading, plan, [samples._replace(x=x, extras=extras)], seed)

    return encoding.dataset_of_texts(reading, samples.x, divided, samples.is_public)


def _divided(reading: Reading, plan: Plan, parts: Sequence[_Samples], seed: int) -> Dataset:
    """The samples as a training part and a test part, not yet scaled."""
    classes = _class_count(plan.targets)
    labels = plan.targets.names if plan.targets else ()
    source = "; ".join(filter(None, plan.description))
    owner_names = plan.owners.names if plan.owners else ()
    sites = None
    if plan.owners and plan.owners.file_order is not None:
        sites = Sites(reading.peers, plan.owners.file_order)

    if plan.split is None:
        train, test = parts
        owned = None
        if train.owners is not None:
            owned = Owned(owner_names, train.owners, test.owners, sites)
        data = dataset(
            reading.name,
            train.x,
            train.y,
            test.x,
            test.y,
            classes,
            labels,
            source,
            owned,
            measures=False,
        )
        return replace(data, train_extras=train.extras, test_extras=test.extras)

    (samples,) = parts
    return split(
        reading.name,
        samples.x,
        samples.y,
        classes,
        test_fraction=0.0 if isinstance(plan.split, Coding) else plan.split,
        seed=seed,
        labels=labels,
        source=source,
        owners=samples.owners,
        owner_names=owner_names,
        is_test=samples.is_test,
        extras=samples.extras,
        letters=features.letters(plan.inputs) if isinstance(plan.inputs, Features) else None,
        sites=sites,
        measures=False,
    )


def _described(data: Dataset, plan: Plan) -> Dataset:
    """The data with what the plan knows about their features, labels and owners."""
    if isinstance(plan.inputs, Features):
        names = features.names(plan.inputs) if plan.inputs.are_named else ()
        data = replace(data, features=names, origin=features.origin(plan.inputs))
    if isinstance(plan.inputs, WholeSamples) and plan.inputs.origin:
        data = replace(data, origin=np.array(plan.inputs.origin))
    if isinstance(plan.targets, Classes) and plan.targets.are_exact:
        data = replace(data, has_exact_labels=True)
    if plan.owners and not plan.owners.own_tests:
        data = replace(data, test_owners=None)
    return data.noting(*plan.notes)


def _scaled(data: Dataset, inputs: Features | WholeSamples) -> Dataset:
    """The data with their scaling. The sums that it needs also show where owners differ."""
    if data.train_x.dtype == np.int64 or lazy_rows.may_vary(data.train_x):
        return data
    if data.sites is None or data.owners is None or data.train_x.ndim != 2:
        return data.with_scaling()
    moments = census.owner_moments(data.peers, "sums of features", data.train_x, data.owners)
    mean, std = for_scaling(moments.mean, np.sqrt(moments.variance))
    measured = moments
    if data.train_gaps is not None:
        measured = census.without_gaps(moments, data.peers, data.train_gaps, data.owners)
    notes = mismatches.of_inputs(inputs, measured, data.owner_names)
    return replace(data, mean=mean, std=std).noting(*notes)


def _lost_owners(data: Dataset, plan: Plan) -> str:
    """A note on owners that have no training sample; '' if there are none."""
    if plan.owners is None:
        return ""
    remaining = set(data.owner_names)
    lost = [name for name in plan.owners.names if name not in remaining]
    return f"owners without a training sample get no node: {first_of(lost)}" if lost else ""
