"""Turns the samples that a reader has found into a Dataset, whatever their format."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

import numpy as np

from healmpi.datasets import lazy_rows, mismatches
from healmpi.datasets.census import Sites
from healmpi.datasets.data import Dataset, Owned, dataset, split
from healmpi.datasets.lazy_rows import joined, selected
from healmpi.datasets.reading import Reading
from healmpi.datasets.summaries import first_of


class Part(NamedTuple):
    """All samples, or the training samples, or the test samples. x and y may be lazy.

    - owners: an index into `Meaning.owners` for each sample, or -1 for a public test sample
    - extras: the arrays that come with tokens, see Dataset
    - is_test: for all samples, which are the test part; None: it is drawn
    - x_name, y_name: what the user calls the arrays
    """

    x: Any
    y: Any
    owners: np.ndarray | None = None
    extras: Mapping[str, Any] = {}
    is_test: np.ndarray | None = None
    x_name: str = "x"
    y_name: str = "y"

    @staticmethod
    def joined(parts: Sequence[Part]) -> Part:
        """The samples of parts with the same arrays, one after another."""
        first = parts[0]
        if len(parts) == 1:
            return first
        owners = [part.owners for part in parts if part.owners is not None]
        return first._replace(
            x=joined([part.x for part in parts]),
            y=joined([part.y for part in parts]),
            owners=np.concatenate(owners) if owners else None,
            extras={name: joined([part.extras[name] for part in parts]) for name in first.extras},
        )

    def only(self, is_chosen: np.ndarray) -> Part:
        """Some of the samples. is_chosen: bool [samples]."""
        if is_chosen.all():
            return self
        return self._replace(
            x=selected(self.x, is_chosen),
            y=selected(self.y, is_chosen),
            owners=None if self.owners is None else self.owners[is_chosen],
            extras={name: selected(extra, is_chosen) for name, extra in self.extras.items()},
            is_test=None if self.is_test is None else self.is_test[is_chosen],
        )


@dataclass(frozen=True, slots=True)
class Meaning:
    """What the numbers in the parts stand for. With `data.local` it is equal on all ranks.

    - classes, labels, notes: as in Dataset
    - owners: their names
    - file_order: if each owner has files of its own, `Sites.order`
    - source: the phrases of `Dataset.source`; empty ones are skipped
    - categories: the one-hot features of each column, by its name
    - fills: whether the features have gaps, which get the mean of the training samples
    - further: other fields of the Dataset
    """

    classes: int = 0
    labels: Sequence[str] = ()
    owners: Sequence[str] = ()
    file_order: Sequence[int] | None = None
    source: Sequence[str] = ()
    notes: Sequence[str] = ()
    categories: Mapping[str, slice] = field(default_factory=dict)
    fills: bool = False
    further: Mapping[str, Any] = field(default_factory=dict)


def assemble(reading: Reading, parts: Sequence[Part], meaning: Meaning, seed: int) -> Dataset:
    """The data set, with its gaps filled and its scaling. Raises UsageError."""
    data = divided(reading, parts, meaning, seed)
    data = data.noting(*mismatches.notes(data, meaning.categories))
    if meaning.fills:
        data = data.with_gaps_filled()
    if data.train_x.ndim == 4 and isinstance(data.test_x, lazy_rows.FixedRows):
        # No image may fail to decode during the run. Scaling reads the others.
        for _ in lazy_rows.blocks(data.test_x, len(data.test_x)):
            pass
    return data.with_scaling() if data.can_be_measured else data


def divided(
    reading: Reading,
    parts: Sequence[Part],
    meaning: Meaning,
    seed: int,
    keys: np.ndarray | None = None,
) -> Dataset:
    """The samples as a training part and a test part, not yet scaled. keys: as for `split`."""
    train = parts[0]
    test = parts[-1]
    sites = None if meaning.file_order is None else Sites(reading.peers, meaning.file_order)
    described: dict[str, Any] = {
        "classes": meaning.classes,
        "labels": meaning.labels,
        "source": "; ".join(filter(None, meaning.source)),
        "measures": False,
    }
    if len(parts) == 1:
        data = split(
            reading.name,
            train.x,
            train.y,
            test_fraction=reading.settings.test_fraction,
            seed=seed,
            owners=train.owners,
            owner_names=meaning.owners,
            is_test=train.is_test,
            extras=train.extras,
            letters=meaning.further.get("letters"),
            sites=sites,
            keys=keys,
            **described,
        )
    else:
        if train.owners is not None:
            described["owned"] = Owned(meaning.owners, train.owners, test.owners, sites)
        data = dataset(reading.name, train.x, train.y, test.x, test.y, **described)
        data = replace(data, train_extras=train.extras, test_extras=test.extras)
    remaining = set(data.owner_names)
    lost = first_of([name for name in meaning.owners if name not in remaining])
    note = f"owners without a training sample get no node: {lost}" if lost else ""
    return replace(data, **meaning.further).noting(*meaning.notes, note)
