"""Distributes the training samples to the nodes.

Each sample belongs to exactly one node, and each node has at least one. Custom partitions are free
to leave out samples.

Sources:

- natural: Caldas et al. 2018 (LEAF)
- iid, shards: McMahan et al. 2017, section 3
- dirichlet: Hsu, Qi, Brown 2019, in the common form: for each class, the nodes' shares are sampled
- groups: He, Karimireddy, Jaggi 2022, where two cliques have five classes each

With a small alpha, 'dirichlet' can leave nodes without samples. `_fill_empty` gives each of them
one, so the partition is slightly less skewed than alpha implies.
"""

import heapq
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np

from healmpi import streams
from healmpi.datasets.data import Dataset
from healmpi.settings import NoSettings, Section, UsageError, option

Parts = tuple[np.ndarray, ...]
"""For each node the indices of its samples, int64."""


class Partition:
    """Base class of ways to distribute training samples to nodes.

    - name: value of `data.partition`
    - Settings: its options
    - needs_classes: whether each sample must have one class
    - needs_owners: whether samples must have owners; run.nodes = 0 then means one node per owner

    A custom partition defines `assign`.
    """

    name: ClassVar[str] = ""
    Settings: ClassVar[type[Section]] = NoSettings
    needs_classes: ClassVar[bool] = False
    needs_owners: ClassVar[bool] = False

    settings: Any

    def __init__(self, settings: Any):
        self.settings = settings

    def parts(self, data: Dataset, nodes: int, seed: int) -> Parts:
        """The samples of each node, as int64 arrays of indices. Each has at least one.

        - nodes: number of nodes
        - seed: seed of the run

        Equal arguments give equal partitions on every machine. Raises UsageError if the data do not
        fit, or if there are fewer samples than nodes.
        """
        if self.needs_classes and not data.has_classes:
            others = " or ".join(
                repr(name)
                for name, kind in PARTITIONS.items()
                if not kind.needs_classes and (data.owner_names or not kind.needs_owners)
            )
            allowed = f"this partition needs one class per sample, which the data set {data.name!r} does not have"
            raise UsageError("data.partition", self.name, f"{allowed}; use {others}")
        if self.needs_owners and not data.owner_names:
            allowed = (
                "this partition needs samples with owners: set data.owner to the column or array "
                "with the owner of each sample, or set data.folder to a folder with one file per owner"
            )
            raise UsageError("data.partition", self.name, allowed)
        if len(data.train_y) < nodes:
            allowed = f"at most the number of training samples, {len(data.train_y)}"
            raise UsageError("run.nodes", nodes, allowed)
        return self.assign(data, nodes, streams.generator(seed, "partition"))

    def assign(self, data: Dataset, nodes: int, rng: np.random.Generator) -> Parts:
        """The indices of the training samples of each node, at least one for each.

        A custom partition can leave out samples, and give a sample to several nodes.

        - data: the data set; it has at least as many training samples as there are nodes
        - rng: the only source of random numbers, so that all ranks get the same result
        """
        raise NotImplementedError


def _samples_of(owners: np.ndarray, count: int) -> list[np.ndarray]:
    """The indices of each owner's samples. owners: int64 [samples], from 0 to count - 1."""
    order = np.argsort(owners, kind="stable")
    return np.split(order, np.cumsum(np.bincount(owners, minlength=count))[:-1])


class Iid(Partition):
    """Random parts of equal size."""

    name: ClassVar[str] = "iid"

    def assign(self, data: Dataset, nodes: int, rng: np.random.Generator) -> Parts:
        return tuple(np.array_split(rng.permutation(len(data.train_y)), nodes))


class Natural(Partition):
    """Each node has the samples of one owner; with fewer nodes than owners, of several."""

    name: ClassVar[str] = "natural"
    needs_owners: ClassVar[bool] = True

    def assign(self, data: Dataset, nodes: int, rng: np.random.Generator) -> Parts:
        count = len(data.owner_names)
        if nodes > count:
            allowed = f"at most {count}, the number of sample owners; use 0 for one node per owner"
            raise UsageError("run.nodes", nodes, allowed)
        assert data.owners is not None
        owned = _samples_of(data.owners, count)
        if nodes == count:
            return tuple(owned)
        groups = np.array_split(rng.permutation(count), nodes)
        return tuple(np.concatenate([owned[owner] for owner in np.sort(group)]) for group in groups)


LEAST_ALPHA = 1e-300
"""Smallest alpha.

For tiny values of alpha, the node with the largest log(u) / alpha gets all samples of a label,
where u is uniform with 53 bits. Below 37 / 1.8e308 = 2e-307 these quotients are infinite, and the
last node always wins. From 1e-20 downwards each label has a single node anyway.
"""


class Dirichlet(Partition):
    """Label skew: the nodes' shares of each class follow a Dirichlet distribution."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'dirichlet'."""

        title: ClassVar[str] = "data"
        alpha: float = option(
            0.5,
            "'dirichlet': concentration parameter. Small values give skewed partitions, "
            "large values even ones.",
            low=LEAST_ALPHA,
            high=1e6,
        )

    name: ClassVar[str] = "dirichlet"
    needs_classes: ClassVar[bool] = True
    settings: Settings

    def assign(self, data: Dataset, nodes: int, rng: np.random.Generator) -> Parts:
        labels = data.train_y
        owner = np.empty(len(labels), np.int64)
        for label in np.unique(labels):
            members = rng.permutation(np.flatnonzero(labels == label))
            shares = rng.dirichlet(np.full(nodes, self.settings.alpha))
            # Round the borders instead of the sizes, so that the sizes add up. The last border is
            # set explicitly, since the sum of the shares is not exactly 1.
            borders = np.rint(np.cumsum(shares) * len(members)).clip(0, len(members))
            borders[-1] = len(members)
            sizes = np.diff(borders, prepend=0).astype(np.int64)
            owner[members] = np.repeat(np.arange(nodes), sizes)
        return tuple(_fill_empty(_samples_of(owner, nodes)))


class Shards(Partition):
    """Samples sorted by label and cut into shards of equal size. Each node gets some of them."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'shards'."""

        title: ClassVar[str] = "data"
        shards_per_node: int = option(
            2, "'shards': number of label shards per node.", low=1, high=1000
        )

    name: ClassVar[str] = "shards"
    needs_classes: ClassVar[bool] = True
    settings: Settings

    def assign(self, data: Dataset, nodes: int, rng: np.random.Generator) -> Parts:
        labels = data.train_y
        each = self.settings.shards_per_node
        shards = nodes * each
        if len(labels) < shards:
            reason = f"there are {len(labels)} training samples for {nodes} nodes"
            allowed = f"at most {len(labels) // nodes}: {reason}"
            raise self.settings.refusal("shards_per_node", allowed)
        runs = np.array_split(np.argsort(labels, kind="stable"), shards)
        order = rng.permutation(shards).reshape(nodes, each)
        return tuple(np.concatenate([runs[shard] for shard in chosen]) for chosen in order)


class LabelGroups(Partition):
    """Groups of nodes, each with its own classes. Within a group the samples are IID."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'groups'."""

        title: ClassVar[str] = "data"
        label_groups: int = option(
            2,
            "'groups': number of groups of nodes. Each group has its own classes.",
            low=1,
            high=1000,
        )

    name: ClassVar[str] = "groups"
    needs_classes: ClassVar[bool] = True
    settings: Settings

    def assign(self, data: Dataset, nodes: int, rng: np.random.Generator) -> Parts:
        labels = data.train_y
        groups = self.settings.label_groups
        if groups > nodes:
            raise self.settings.refusal("label_groups", f"at most run.nodes ({nodes})")
        borders = np.arange(groups + 1)
        classes = np.unique(labels)
        of_groups = np.split(classes, len(classes) * borders[1:-1] // groups)
        parts: list[np.ndarray] = []
        for of_group, count in zip(of_groups, np.diff(nodes * borders // groups), strict=True):
            members = rng.permutation(np.flatnonzero(np.isin(labels, of_group)))
            parts += np.array_split(members, count)
        return tuple(_fill_empty(parts))


PARTITIONS: dict[str, type[Partition]] = {kind.name: kind for kind in Partition.__subclasses__()}
"""The partitions of this file by name."""


def checked(parts: Any, samples: int, nodes: int) -> Parts:
    """Check the result of a custom partition and convert it to int64 arrays.

    - samples: number of training samples

    Raises ValueError with a message that says what was expected.
    """
    if not isinstance(parts, (tuple, list)):
        raise ValueError(f"return a list of arrays, not {type(parts).__name__}")
    arrays = tuple(np.asarray(part) for part in parts)
    if len(arrays) != nodes:
        raise ValueError(f"return an array for each of {nodes} nodes, not {len(arrays)}")
    for node, part in enumerate(arrays):
        if part.ndim != 1 or part.dtype.kind not in "iu" or not len(part):
            allowed = "return at least one index for each node, as an array of whole numbers"
            raise ValueError(f"{allowed}; node {node} has {part.dtype} {part.shape}")
        if part.min() < 0 or part.max() >= samples:
            has = f"node {node} has {part.min()} to {part.max()}"
            raise ValueError(f"return indices from 0 to {samples - 1}; {has}")
    return tuple(part.astype(np.int64) for part in arrays)


def label_counts(labels: np.ndarray, parts: Sequence[np.ndarray], classes: int) -> np.ndarray:
    """Number of samples of each class in each part: int64 [len(parts), classes]."""
    counts = np.zeros((len(parts), classes), np.int64)
    for row, part in zip(counts, parts, strict=True):
        row[:] = np.bincount(labels[part], minlength=classes)
    return counts


def _fill_empty(parts: list[np.ndarray]) -> list[np.ndarray]:
    """Give each empty part one sample, in the order of nodes.

    Each takes the last sample of the part that is currently the largest. In a tie, the node with
    the smallest id gives it.
    """
    largest = [(-len(part), node) for node, part in enumerate(parts)]
    heapq.heapify(largest)
    for node in [node for node, part in enumerate(parts) if len(part) == 0]:
        size, largest_node = largest[0]
        assert size < -1, "there are at least as many samples as parts"
        parts[node] = parts[largest_node][-1:].copy()
        parts[largest_node] = parts[largest_node][:-1]
        heapq.heapreplace(largest, (size + 1, largest_node))
    return parts
