"""Data that are given in Python: torch Datasets and pairs of arrays, alone or one for each node.

They are read like the arrays of an npz file, and give the same bits. But the axes of samples stay
in their order unless `data.channels` says otherwise, and the inputs of Datasets stay lazy.

Only the test loss of very large samples can differ in its last bits. Random transforms of test
samples get the same draws in every evaluation.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np

from healmpi.datasets import corrections, lazy_rows
from healmpi.datasets.arrays import class_numbers, loading
from healmpi.datasets.arrays.python_shards import Shard, check_alike, is_per_node, shards_of
from healmpi.datasets.arrays.python_values import digest_of
from healmpi.datasets.assembly import Meaning, Part
from healmpi.datasets.data import Data, Dataset
from healmpi.datasets.lazy_rows import LazyRows
from healmpi.datasets.reading import Reading
from healmpi.datasets.splits import copies
from healmpi.datasets.targets import TOKENS
from healmpi.settings import UsageError


class Parts(NamedTuple):
    """The shards of the training part and of the test part, which may have none.

    - is_per_node, has_own_tests: whether the training part, and the test part, is a list
    - classes, note_on_classes: see class_numbers.Aligned
    """

    train: Sequence[Shard]
    test: Sequence[Shard]
    classes: Mapping[int, str]
    note_on_classes: str
    is_per_node: bool
    has_own_tests: bool

    @classmethod
    def of(cls, train: Any, test: Any) -> Parts:
        """Read data in one of the forms of python_shards.py. Raises UsageError."""
        is_list = is_per_node(train)
        has_own_tests = is_per_node(test)
        if has_own_tests and not (is_list and len(train) == len(test)):
            allowed = "expected one Dataset or pair of arrays"
            allowed += f", or a list of {len(train)} like train" if is_list else ", like train"
            raise UsageError("test", f"list of {len(test)}", allowed)
        train_shards = shards_of(train, "train")
        test_shards = [] if test is None else shards_of(test, "test")
        for shard in (*train_shards, *test_shards):
            check_alike(train_shards[0], shard)
        if test is None and sum(len(shard.y) for shard in train_shards) < 2:
            raise train_shards[0].refusal("expected at least two samples, since one is held out")
        if test is None and any(shard.is_random for shard in train_shards):
            problem = "held-out samples would have its random transforms"
            raise train_shards[0].refusal(f"{problem}; pass test too, a Dataset without them")
        trained = {shard.digest for shard in train_shards}
        for shard in test_shards:
            if shard.digest in trained:
                raise shard.refusal(copies.SAME_PARTS)
        return cls(*class_numbers.aligned(train_shards, test_shards), is_list, has_own_tests)

    @classmethod
    def returned(cls, value: Any) -> Parts:
        """Read what a factory has returned: `train`, or the tuple (train, test)."""
        is_pair = isinstance(value, tuple) and len(value) == 2
        has_test = is_pair and (is_per_node(value) or is_per_node(value[0]))
        return cls.of(*value) if has_test else cls.of(value, None)

    def refused(self, allowed: str) -> UsageError:
        """The error for data that cannot be used."""
        return UsageError("data", self.train[0].kind, allowed)

    def task(self) -> str:
        """The task that `task.name = "auto"` selects: regression if a target is a fraction."""
        targets = (shard.y for shard in (*self.train, *self.test))
        has_fractions = any(y.dtype.kind == "f" and (y != np.floor(y)).any() for y in targets)
        return "regression" if has_fractions else Data.task

    def digest(self) -> str:
        """The SHA-256 of all shards, in hexadecimal."""
        digests = (np.array([shard.digest for shard in part]) for part in (self.train, self.test))
        return digest_of([*digests, np.array([self.is_per_node, self.has_own_tests])])


def load(reading: Reading, given: Parts, seed: int) -> Dataset:
    """The data set; the samples of Datasets are not read yet. Raises UsageError."""
    target_shape = given.train[0].y.shape[1:]
    parts = [_joined("train", given.train, target_shape, given.is_per_node)]
    if given.test:
        parts.append(_joined("test", given.test, target_shape, given.has_own_tests))
    if loading.are_tokens(reading, parts) or reading.wanted == TOKENS:
        parts = _with_tokens_in_memory(reading, parts)
    # Choosing rows of a large memory map leaves them on disk.
    samples = parts[0].x if given.test else lazy_rows.unread(parts[0].x)
    notes = [given.note_on_classes]
    if any(shard.is_random for shard in given.test):
        notes.append("test has random transforms, which can lower the scores")
    meaning = Meaning(
        owners=[*map(str, range(len(given.train)))] if given.is_per_node else (),
        source=["read lazily" if isinstance(samples, LazyRows) else "in memory"],
        notes=notes,
    )
    data = loading.load(reading, parts, meaning, seed, reading.settings.channels or "first")
    if lazy_rows.may_vary(data.train_x) and not (reading.unscaled or data.has_tokens):
        data = data.with_scaling()
    corrections.record(corrections.CLASS_NUMBERS, given.classes)
    if given.classes and data.has_classes:
        data = replace(data, labels=tuple(given.classes[int(number)] for number in data.labels))
    return replace(
        data,
        may_lack_channel=data.train_x.ndim == 3 and not reading.settings.channels,
        digest=given.digest(),
        has_random_training=any(shard.is_random for shard in given.train),
    )


def _joined(
    name: str, shards: Sequence[Shard], target_shape: tuple[int, ...], are_nodes: bool
) -> Part:
    sizes = [len(shard.y) for shard in shards]
    return Part(
        x=lazy_rows.joined([shard.x for shard in shards]),
        y=np.concatenate([shard.y.reshape(len(shard.y), *target_shape) for shard in shards]),
        owners=np.repeat(np.arange(len(shards)), sizes) if are_nodes else None,
        x_name=f"x_{name}",
        y_name=f"y_{name}",
    )


def _is_read_alike(part: Part, held: Part) -> bool:
    """Whether another seed gives the same samples."""
    return not isinstance(part.x, LazyRows) or np.array_equal(part.x.read(slice(None), 1), held.x)


def _with_tokens_in_memory(reading: Reading, parts: list[Part]) -> list[Part]:
    """Tokens are read now if possible, since padding is found by looking at all of them."""
    needs_all = reading.wanted == TOKENS or reading.settings.pad_token >= 0
    if needs_all or lazy_rows.can_be_held(*(part.x for part in parts)):
        held = [part._replace(x=part.x[:]) for part in parts]
        if all(map(_is_read_alike, parts, held, strict=True)):
            return held
    purpose = "this task" if reading.wanted == TOKENS else "data.pad_token"
    reading.require(not needs_all, f"expected tokens without random transforms for {purpose}")
    return parts
