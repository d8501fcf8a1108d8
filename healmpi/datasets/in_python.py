"""Data that are given in Python: torch Datasets and pairs of arrays, alone or one for each node.

They are read like the arrays of an npz file, and give the same bits. But the axes of samples stay
in their order unless `data.channels` says otherwise, and the inputs of Datasets stay lazy.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, ClassVar, NamedTuple

import numpy as np

from healmpi.datasets import class_numbers, lazy_rows
from healmpi.datasets.arrow import given
from healmpi.datasets.data import Data, Dataset
from healmpi.datasets.lazy_rows import LazyRows, Samples
from healmpi.datasets.npz_file import LAST, Names, Npz, Read
from healmpi.datasets.python_shards import Shard, check_alike, is_per_node, shards_of
from healmpi.datasets.python_values import digest_of
from healmpi.datasets.targets import TOKENS
from healmpi.settings import NoSettings, UsageError


class Given(NamedTuple):
    """What `data_of` returns.

    - data: the class for `data.factory`
    - options: options that the data imply and the user has not set, by their full names
    - digest: SHA-256 of the data, in hexadecimal
    """

    data: type[Data]
    options: dict[str, Any]
    digest: str


def data_of(
    train: Any, test: Any = None, options: Mapping[str, Any] = {}, partitioner: Any = None
) -> Given:
    """Check data that are given in Python, and read their targets. Raises UsageError.

    - train, test: in one of the forms of python_shards.py or arrow/given.py; without `test`, a
      share of `train` is held out
    - options: the options that the user has set, by their full names, such as 'run.nodes'
    - partitioner: one of Flower Datasets that divides `train`; None: there is none
    """
    if partitioner is not None or given.has_tables(train):
        tables = given.class_of(train, test, partitioner)
        return Given(tables, _unset(_for_nodes(tables.nodes, options), options), tables.digest)
    parts = Parts.of(train, test)
    implied = {"data.scaling": "none"} | _for_nodes(len(parts.train) * parts.is_per_node, options)
    members = {"parts": parts, "task": parts.task(), "__module__": __name__}
    return Given(type("Data", (InPython,), members), _unset(implied, options), parts.digest())


def _for_nodes(nodes: int, options: Mapping[str, Any]) -> dict[str, Any]:
    """The options that the samples of each of so many nodes imply. Raises UsageError."""
    if not nodes:
        return {}
    why = f"since train is a list with the samples of each of {nodes} nodes"
    for name, wanted, same in (
        ("run.nodes", nodes, 0),
        ("data.partition", "natural", "natural"),
        ("partition.factory", "", ""),
    ):
        if options.get(name, wanted) not in (wanted, same):
            raise UsageError(name, options[name], f"expected {wanted!r}, {why}")
    return {"run.nodes": nodes, "data.partition": "natural"}


def _unset(implied: Mapping[str, Any], options: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in implied.items() if name not in options}


class Parts(NamedTuple):
    """The shards of the training part and of the test part, which may have none.

    - is_per_node, has_own_tests: whether the training part, and the test part, is a list
    - classes, note_on_classes: see class_numbers.Aligned
    """

    train: Sequence[Shard]
    test: Sequence[Shard]
    is_per_node: bool
    has_own_tests: bool
    classes: Mapping[int, str]
    note_on_classes: str

    @classmethod
    def of(cls, train: Any, test: Any) -> Parts:
        """The arguments are those of `data_of`. Raises UsageError."""
        is_list, has_own = is_per_node(train), is_per_node(test)
        if has_own and not (is_list and len(train) == len(test)):
            allowed = "expected one Dataset or pair of arrays"
            allowed += f", or a list of {len(train)} like train" if is_list else ", like train"
            raise UsageError("test", f"list of {len(test)}", allowed)
        shards = shards_of(train, "train"), [] if test is None else shards_of(test, "test")
        for other in (*shards[0], *shards[1]):
            check_alike(shards[0][0], other)
        if test is None and sum(len(one.y) for one in shards[0]) < 2:
            raise shards[0][0].refusal("expected at least two samples, since one is held out")
        aligned = class_numbers.aligned(*shards)
        return cls(aligned.train, aligned.test, is_list, has_own, aligned.classes, aligned.note)

    def task(self) -> str:
        """The task that `task.name = "auto"` selects: regression if a target is a fraction."""
        targets = (one.y for one in (*self.train, *self.test))
        has_fractions = any(y.dtype.kind == "f" and (y != np.floor(y)).any() for y in targets)
        return "regression" if has_fractions else Data.task

    def digest(self) -> str:
        """The SHA-256 of all shards, in hexadecimal."""
        digests = (np.array([one.digest for one in part]) for part in (self.train, self.test))
        return digest_of([*digests, np.array([self.is_per_node, self.has_own_tests])])

    def notes(self) -> list[str]:
        """Sentences for the user about test samples that may mislead."""
        if not self.test and any(one.is_random for one in self.train):
            return [
                "the held-out samples have the random transforms of train; pass test to score "
                "the models without them"
            ]
        if {one.digest for one in self.train} & {one.digest for one in self.test}:
            return ["test has the same samples as train, so the scores are too good"]
        return []


class InPython(Npz):
    """Base class of the classes that `data_of` makes.

    It is created with the options of 'npz', which are set as for a file: `Settings` would put them
    into `data.options`.
    """

    Settings = NoSettings  # type: ignore[assignment]
    name: ClassVar[str] = ""
    suffixes: ClassVar[tuple[str, ...]] = ()
    parts: Parts

    def files(self) -> tuple[Path, ...]:
        return ()

    def samples(self) -> int:
        return sum(len(one.y) for one in self.parts.train)

    def refused(self, allowed: str) -> UsageError:
        return UsageError("data", self.parts.train[0].kind, allowed)

    def load(self, seed: int) -> Dataset:
        """The samples; those of Datasets are not read yet."""
        data = self._from_arrays("python", self._given(), seed)
        how = "read lazily" if isinstance(data.train_x, LazyRows) else "in memory"
        source = "; ".join([how, *data.source.split("; ")[2:]])
        if isinstance(data.train_x, LazyRows) and not (self.unscaled or data.has_tokens):
            data = data.with_scaling()
        may_lack = data.train_x.ndim == 3 and not self.settings.channels
        data = replace(data, source=source, may_lack_channel=may_lack, digest=self.parts.digest())
        if self.parts.classes and data.has_classes:
            names = tuple(self.parts.classes[int(number)] for number in data.labels)
            data = replace(data, labels=names)
        return data.noting(self.parts.note_on_classes, *self.parts.notes())

    def _given(self) -> Read:
        """The parts as the arrays of a file."""
        parts, pairs, arrays = self.parts, [], dict[str, Any]()
        for name, shards, has_owners in (
            ("train", parts.train, parts.is_per_node),
            ("test", parts.test, parts.has_own_tests),
        ):
            if not shards:
                continue
            pair = Names(f"x_{name}", f"y_{name}", f"node_{name}" if has_owners else "")
            arrays[pair.x] = lazy_rows.joined([one.x for one in shards])
            like = parts.train[0].y.shape[1:]
            arrays[pair.y] = np.concatenate([one.y.reshape(len(one.y), *like) for one in shards])
            if has_owners:
                sizes = [len(one.y) for one in shards]
                arrays[pair.owner] = np.repeat(np.arange(len(shards)), sizes)
            pairs.append(pair)
        if self._are_tokens(pairs, [arrays[pair.x] for pair in pairs]) or self.wanted == TOKENS:
            arrays |= self._tokens({pair.x: arrays[pair.x] for pair in pairs})
        return Read(pairs, arrays, [], ())

    def _tokens(self, parts: Mapping[str, Samples]) -> Mapping[str, Samples]:
        """Tokens in memory if possible, since padding is found by looking at all of them."""
        needs_all = self.wanted == TOKENS or self.settings.pad_token >= 0
        if needs_all or lazy_rows.can_be_held(*parts.values()):
            held = {name: x[:] for name, x in parts.items()}
            if all(
                np.array_equal(x.read(slice(None), 1), held[name])
                for name, x in parts.items()
                if isinstance(x, LazyRows)
            ):
                return held
        what = "this task" if self.wanted == TOKENS else "data.pad_token"
        self.require(not needs_all, f"expected tokens without random transforms for {what}")
        return parts

    def _channels_last(self, name: str, x: Samples) -> bool:
        return x.ndim == 4 and self.settings.channels == LAST
