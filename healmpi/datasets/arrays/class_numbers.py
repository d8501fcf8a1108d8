"""Gives a class the same number in all Datasets that are given in Python.

torchvision's ImageFolder numbers the folders that it finds, so an owner without cats calls dogs 0.
Its `class_to_idx` says so. Labels are changed only if Datasets contradict each other, and only if
it is certain that their items follow `class_to_idx`: a program may have renumbered them itself.

Subset, ConcatDataset, `target_transform` and wrappers of equal length are looked through. The
outputs follow the first Dataset with all classes, or else the sorted names.
"""

import itertools
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np

from healmpi.datasets.arrays.python_items import reads_like, rows_of, targets_of
from healmpi.datasets.arrays.python_shards import Shard, is_dataset
from healmpi.datasets.arrays.python_values import as_array
from healmpi.datasets.splits.labels import plain
from healmpi.plugins import global_generators

_MOST_WRAPPERS = 8
"""Number of custom Datasets around each other that are looked into; they may form a circle."""


class Aligned(NamedTuple):
    """Shards in which a number means one class.

    - classes: the name of each new number; empty if the labels are as they were given
    - note: a sentence for the user, or ''
    """

    train: Sequence[Shard]
    test: Sequence[Shard]
    classes: Mapping[int, str]
    note: str


class _Group(NamedTuple):
    """Samples of a shard that come from one Dataset.

    - rows: their places in the shard
    - names: the class of each number, as the Dataset states it; empty if it does not
    - is_certain: whether their labels are known to be these numbers
    """

    shard: Shard
    title: str
    rows: np.ndarray
    names: Mapping[int, str]
    is_certain: bool

    def used(self) -> dict[int, str]:
        """The classes that have samples, by their numbers."""
        y = self.shard.y[self.rows]
        numbers = np.flatnonzero(y.any(axis=0)) if _has_columns(y) else np.unique(y)
        return {int(number): self.names[number] for number in numbers.tolist()}


def aligned(train: Sequence[Shard], test: Sequence[Shard]) -> Aligned:
    """Renumber the labels of shards, if their Datasets contradict each other. Raises UsageError."""
    with global_generators.isolated():
        global_generators.seed_all(0)
        trained = [group for shard in train for group in _groups_of(shard)]
        tested = [group for shard in test for group in _groups_of(shard)]
    keys = _keys([*trained, *tested])
    learnt = {keys[name] for group in trained for name in group.names.values()}
    if learnt.isdisjoint(keys[name] for group in tested for name in group.names.values()):
        # Such test samples are useless unless these are other names for the same classes.
        tested = [group._replace(is_certain=False) for group in tested]
    groups = [*trained, *tested]

    contradiction = _contradiction([group for group in groups if group.is_certain], keys)
    if not contradiction:
        doubt = _contradiction(groups, keys)
        note = (
            f"by class_to_idx or classes, {doubt}; the labels are used as the items have them, so "
            "make sure that a number means one class everywhere"
        )
        return Aligned(train, test, {}, note if doubt else "")
    for group in groups:
        if _has_columns(group.shard.y) or not group.is_certain:
            why = "has a column for each class" if group.is_certain else "may use either numbering"
            raise group.shard.refusal(
                f"expected the same class_to_idx in all Datasets; {contradiction}. They cannot be "
                f"aligned, since {group.title} {why}"
            )

    classes = _common_numbering(groups, keys)
    targets = _renumbered(groups, keys, classes)
    return Aligned(
        [shard._replace(y=targets[shard.name]) for shard in train],
        [shard._replace(y=targets[shard.name]) for shard in test],
        classes,
        f"by class_to_idx, {contradiction}, so the classes were matched by their names",
    )


def _renumbered(
    groups: Sequence[_Group], keys: Mapping[str, str], classes: Mapping[int, str]
) -> dict[str, np.ndarray]:
    """The labels of each shard, by its name, with the numbers of `classes`."""
    numbers = {keys[name]: number for number, name in classes.items()}
    shards = {group.shard.name: group.shard for group in groups}
    targets = {name: shard.y.astype(np.int64) for name, shard in shards.items()}
    for group in groups:
        y = targets[group.shard.name]
        old, places = np.unique(y[group.rows], return_inverse=True)
        new = np.array([numbers[keys[group.names[number]]] for number in old.tolist()])
        y[group.rows] = new[places].reshape(-1, *y.shape[1:])
    return targets


def _keys(groups: Sequence[_Group]) -> dict[str, str]:
    """For each name of a class, a text that is the same for its other spellings."""
    numberings = {tuple(group.names.values()) for group in groups}
    # torchvision calls a digit '0 - zero' in MNIST, and '0' in EMNIST.
    keys = {
        name: plain(re.sub(r"^(\d) - [a-z]+$", r"\1", name))
        for name in itertools.chain(*numberings)
    }
    is_ambiguous = any(len({keys[name] for name in names}) < len(names) for names in numberings)
    return {name: name for name in keys} if is_ambiguous else keys


def _contradiction(groups: Sequence[_Group], keys: Mapping[str, str]) -> str:
    """Words about a number with two classes, or a class with two numbers; '' if there is none."""
    by_number: dict[int, tuple[str, str]] = {}
    by_class: dict[str, tuple[int, str]] = {}
    for group in groups:
        if not group.names:
            continue
        for number, name in group.used().items():
            other_name, title = by_number.setdefault(number, (name, group.title))
            if keys[other_name] != keys[name]:
                return f"{number} is {other_name!r} in {title} but {name!r} in {group.title}"
            other_number, title = by_class.setdefault(keys[name], (number, group.title))
            if other_number != number:
                return f"{name!r} is {other_number} in {title} but {number} in {group.title}"
    return ""


def _common_numbering(groups: Sequence[_Group], keys: Mapping[str, str]) -> Mapping[int, str]:
    """That of the first Dataset with all classes; else they are sorted, as ImageFolder does."""
    names: dict[str, str] = {}
    for group in groups:
        for name in group.used().values():
            names.setdefault(keys[name], name)
    for group in groups:
        if names.keys() <= {keys[name] for name in group.names.values()}:
            return group.names
    return dict(enumerate(sorted(names.values())))


def _has_columns(y: np.ndarray) -> bool:
    """Whether a sample has several targets, as with one-hot labels."""
    return y.size > len(y)


# What a Dataset states.


def _groups_of(shard: Shard) -> list[_Group]:
    rows = np.arange(len(shard.y))
    whole = _Group(shard, shard.name, rows, {}, False)
    has_numbers = shard.dataset is not None and shard.y.dtype.kind not in "US"
    return [*_groups(whole, shard.dataset, rows, _MOST_WRAPPERS)] if has_numbers else [whole]


def _groups(group: _Group, dataset: Any, items: np.ndarray, wrappers: int) -> Iterator[_Group]:
    """Divide samples by the Datasets that they come from.

    - items: the index of each sample of the group in `dataset`
    - wrappers: how many further custom Datasets to look into
    """
    if (indices := rows_of(dataset)) is not None:
        yield from _groups(group, dataset.dataset, indices[items], wrappers)
        return
    if reads_like(dataset, "ConcatDataset"):
        starts = np.array([0, *dataset.cumulative_sizes])
        places = np.searchsorted(starts, items, side="right") - 1
        for place in np.unique(places).tolist():
            is_here = places == place
            part = group._replace(title=f"part {place} of {group.title}", rows=group.rows[is_here])
            inner_items = items[is_here] - starts[place]
            yield from _groups(part, dataset.datasets[place], inner_items, wrappers)
        return
    y = group.shard.y[group.rows]
    names = _stated_names(dataset)
    inner = _wrapped(dataset)
    inner_names = _inner_names(inner, wrappers)
    if names or not inner_names:
        has_numbers = isinstance(getattr(dataset, "class_to_idx", None), Mapping)
        is_certain = has_numbers and _has_own_targets(dataset, items, y)
        yield group._replace(names=names, is_certain=is_certain) if _fit(y, names) else group
    elif _passes_labels_on(dataset, inner, items, y):
        yield from _groups(group, inner, items, wrappers - 1)
    else:
        yield group._replace(names=inner_names) if _fit(y, inner_names) else group


def _stated_names(dataset: Any) -> dict[int, str]:
    """The class of each label, by `class_to_idx` and `target_transform`, or else by `classes`."""
    numbers = getattr(dataset, "class_to_idx", None)
    if not isinstance(numbers, Mapping):
        classes = getattr(dataset, "classes", None)
        are_texts = isinstance(classes, list | tuple) and {*map(type, classes)} == {str}
        numbers = {name: number for number, name in enumerate(classes or ())} if are_texts else {}
    transform = getattr(dataset, "target_transform", None) or int
    try:
        names = {_number(transform(number)): str(name) for name, number in numbers.items()}
    except Exception:  # the user's function need not accept classes without samples
        return {}
    return names if len(names) == len(numbers) else {}


def _number(label: Any) -> int:
    """The number in a label, which may be one-hot."""
    array = as_array(label, "label")
    return int(array.argmax() if array.size > 1 else array.item())


def _fit(y: np.ndarray, names: Mapping[int, str]) -> bool:
    """Whether targets can be these classes."""
    if not _has_columns(y):
        return bool(np.isin(y, [*names]).all())
    return y.ndim == 2 and {*names} == {*range(y.shape[1])} and bool(np.isin(y, (0, 1)).all())


def _has_own_targets(dataset: Any, items: np.ndarray, y: np.ndarray) -> bool:
    """False if items differ from `targets`, as in a subclass of ImageFolder that merges classes."""
    if getattr(dataset, "target_transform", None) is not None or _has_columns(y):
        return True
    targets = targets_of(dataset)
    return targets.shape != (len(dataset),) or np.array_equal(targets[items], y.reshape(-1))


def _wrapped(dataset: Any) -> Any:
    """The only Dataset among the attributes of a custom one; else None."""
    attributes = getattr(dataset, "__dict__", {}).values()
    # A Sequential of transforms has items too.
    inner = [value for value in attributes if is_dataset(value) and not callable(value)]
    return inner[0] if len(inner) == 1 else None


def _inner_names(dataset: Any, wrappers: int) -> dict[int, str]:
    """What the outermost Dataset with names states, in a chain of wrappers."""
    if dataset is None or not wrappers:
        return {}
    if reads_like(dataset, "ConcatDataset"):
        return _inner_names(dataset.datasets[0], wrappers)
    return _stated_names(dataset) or _inner_names(_wrapped(dataset), wrappers - 1)


def _passes_labels_on(outer: Any, inner: Any, items: np.ndarray, y: np.ndarray) -> bool:
    """Whether items of a wrapper have their labels y inside too. One of each class is read."""
    _, firsts = np.unique(y, axis=0, return_index=True)
    try:
        return len(inner) == len(outer) and all(
            np.array_equal(as_array(inner[int(items[row])][1], "label").ravel(), y[row].ravel())
            for row in firsts
        )
    except Exception:  # only the outer Dataset must have pairs (x, y)
        return False
