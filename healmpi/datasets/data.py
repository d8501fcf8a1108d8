"""The interface of data sets, and functions that split, scale and check them. Uses only numpy.

Samples stay in the type in which they are stored; only `Dataset.scaled` creates floats. They may
also be read only when they are needed (lazy_rows.py), as may targets that are tokens.
"""

from __future__ import annotations

import math
import os.path
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple

import numpy as np

from healmpi import streams
from healmpi.datasets import census, gaps, lazy_rows, uncorrected_data
from healmpi.datasets.census import Census, Sites
from healmpi.datasets.lazy_rows import FixedRows, LazyRows, Samples, may_vary, selected
from healmpi.datasets.ranks import ALONE, Peers
from healmpi.datasets.scaling import for_scaling, moments
from healmpi.datasets.scaling import imprecision as imprecision
from healmpi.datasets.scaling import origins as origins
from healmpi.datasets.splits.windows import Parts, refuse_windows, split_windows
from healmpi.datasets.targets import CLASSES, IGNORED
from healmpi.plugins.finding import path_of
from healmpi.settings import NoSettings, Section, SectionType, UsageError, option, plural
from healmpi.state import record

if TYPE_CHECKING:
    import torch

EXTRAS = MASK, TYPES, POSITIONS = "attention_mask", "token_type_ids", "position_ids"
"""Arrays that can come with tokens. A network gets them as arguments with these names."""

MOST_CLASSES = 10_000

_SHOWN_CLASSES = 10

_LONGEST_LABEL = 40

FEW_CLASSES = 20
"""Up to this number of classes, labels are accepted even with only one or two samples per class.

With more classes and so few samples of each, the column probably does not contain labels.
"""

PREDICTS = "set task.name = 'regression' to predict numbers"
"""Advice for labels that are numbers but do not look like classes."""


class Data:
    """Base class of data sets that `data.dataset` or `data.factory` can name.

    - name: value of `data.dataset`; only for shipped data sets
    - Settings: its options
    - images: whether its samples can be images of 28 x 28 pixels, which lenet5 needs
    - model: model that `model.name = "auto"` selects
    - task: task that `task.name = "auto"` selects
    - wanted: the kind of targets that the task needs, one of `targets.KINDS`; set before `load`
    - unscaled: whether `data.scaling` is 'none', so that values must not change; set before `load`
    - keeps_tokens: whether whole numbers are tokens, which stay int64; set before `load`
    - pretrained: `model.pretrained` if the run uses it, for its tokenizer; set before `load`
    - suffixes: if only `data.file` is set, files with these suffixes are read as this data set; ''
      stands for all other files
    - reads_locally: whether `load` can work with `data.local` (docs/local.md)
    - peers: the ranks with which `load` must then agree; set before `load`

    Shipped data sets are in `datasets/`.
    """

    name: ClassVar[str] = ""
    Settings: ClassVar[type[Section]] = NoSettings
    images: ClassVar[bool] = False
    model: ClassVar[str] = "mlp"
    task: ClassVar[str] = "classification"
    suffixes: ClassVar[tuple[str, ...]] = ()
    reads_locally: ClassVar[bool] = False

    settings: Any
    peers: Peers = ALONE
    wanted: str = CLASSES
    unscaled: bool = False
    keeps_tokens: bool = False
    pretrained: str = ""

    def __init__(self, settings: Any):
        self.settings = settings

    def load(self, seed: int) -> Dataset:
        """Load the samples.

        - seed: `data.split_seed`, or that of the run; it determines the split and any generated samples

        Raises UsageError if files are missing or malformed.
        """
        raise NotImplementedError

    def augment(self, x: torch.Tensor, targets: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Randomly transform a batch of training samples. Called each time a batch is used.

        - x: the samples, scaled as the model gets them
        - targets: their targets

        Random numbers must come from the global generators of torch, numpy or Python.
        """
        return x, targets

    def files(self) -> tuple[Path, ...]:
        """The user's files that `load` reads, in a fixed order. Their SHA-256 is recorded.

        Raises UsageError if a file is missing.
        """
        return ()

    def tokenizer_files(self) -> tuple[Path, ...]:
        """Like `files`, for a tokenizer that is not among them."""
        return ()

    def summary(self) -> str:
        """One line that describes the samples without loading them; '' if they must be loaded."""
        return ""

    def samples(self) -> int:
        """A rough number of training samples, without loading them. Used to estimate costs."""
        return 10_000

    def test_samples(self) -> int:
        """The most test samples that are scored unless `data.test_samples` is set; 0: all."""
        return 0


@record
@dataclass(frozen=True, slots=True)
class Dataset:
    """Training samples and test samples as stored, and the values that scale them.

    - train_x, test_x: images, uint8 or float32 [samples, rows, columns] or [samples, channels,
      rows, columns]; tokens, int64 [samples, positions], which are never scaled; else float32
      [samples, features]; LazyRows can stand for these arrays
    - train_y, test_y: targets, as the task needs them (targets.py): classes, int64 [samples] with
      0 <= y < classes; tokens, int64 [samples, positions], with IGNORED where none counts; or
      numbers, float32 [samples, ...]; FixedRows can stand for tokens, and for the extras
    - classes: number of classes, or of different tokens; 0: the targets are numbers
    - input_shape: shape of a scaled sample, for example (57,) or (1, 28, 28)
    - mean, std: float32, scalars for images, else [features]; computed from the training samples;
      std is never 0
    - labels: names of the classes in their order; empty: 0, 1 and so on
    - source: a short description of how a file was read
    - owners: int64 [training samples], the owner of each sample, counted from 0; None: unknown
    - test_owners: int64 [test samples], the owner of each test sample; -1: an owner without
      training samples
    - owner_names: name of each owner; each has at least one training sample
    - augment: `Data.augment` if the data set defines it
    - features: name of each feature; empty: unknown
    - origin: float64, offsets that were subtracted from the features in the file, see `origins`
    - train_extras, test_extras: for tokens, any of EXTRAS by name: whole numbers or booleans in the
      shape of train_x and test_x. Learners stack them behind the tokens (learners/text_inputs.py)
    - is_running_text: whether the tokens are cut from running texts, so that none is padding
    - notes: sentences about the data that the user must see; each is printed on its own line
    - is_drawn: whether `split` chose the test part; if not, it is compared with the training part
    - has_exact_labels: whether the user says that labels spelled almost alike are different classes
    - letters: if all features are one-hot columns, float32 [features]: a number for the text that
      each stands for, the same in all columns
    - may_lack_channel: whether samples have two axes, and a custom network gets the first axis of
      `input_shape` only if it fails without
    - digest: SHA-256 in hexadecimal of samples that do not come from files; '': none
    - encoding: how texts became samples, for the users of an exported model
    - sites: set if each owner has files of its own. With `data.local` the arrays have only the
      samples of this rank's owners and of a public test file, so they can be empty
    - census: with `data.local`, the numbers of the samples of all owners; else None
    - train_gaps: bool in the shape of train_x, the values that `with_gaps_filled` has put in
    """

    name: str
    train_x: Samples
    train_y: np.ndarray
    test_x: Samples
    test_y: np.ndarray
    classes: int
    input_shape: tuple[int, ...]
    mean: np.ndarray
    std: np.ndarray
    labels: tuple[str, ...] = ()
    source: str = ""
    owners: np.ndarray | None = None
    owner_names: tuple[str, ...] = ()
    test_owners: np.ndarray | None = None
    augment: Callable[[torch.Tensor, torch.Tensor], Any] | None = None
    features: tuple[str, ...] = ()
    origin: np.ndarray | float = 0.0
    train_extras: Mapping[str, np.ndarray] = field(default_factory=dict)
    test_extras: Mapping[str, np.ndarray] = field(default_factory=dict)
    is_running_text: bool = False
    notes: tuple[str, ...] = ()
    is_drawn: bool = False
    has_exact_labels: bool = False
    letters: np.ndarray | None = None
    may_lack_channel: bool = False
    digest: str = ""
    encoding: Mapping[str, Any] = field(default_factory=dict)
    sites: Sites | None = None
    census: Census | None = None
    train_gaps: np.ndarray | None = None

    def __post_init__(self) -> None:
        """Check the arrays. Raises ValueError."""
        train, test = (self.train_x, self.train_y), (self.test_x, self.test_y)
        for part, (x, y) in (("train", train), ("test", test)):
            is_like = x.dtype == self.train_x.dtype and x.shape[1:] == self.train_x.shape[1:]
            is_filled = x.size or self.census is not None
            if x.dtype not in (np.uint8, np.float32, np.int64) or not (is_like and is_filled):
                raise ValueError(
                    f"{part}_x is {x.dtype} {x.shape}; it must be a non-empty uint8 or float32 array (int64 for "
                    "tokens), with the same type and sample shape in the training and test parts"
                )
            wanted = x.shape[:1] + self.train_y.shape[1:]
            if y.dtype not in (np.int64, np.float32) or y.shape != wanted:
                raise ValueError(
                    f"{part}_y must be int64 for classes or float32 for numbers, with an entry for "
                    f"each of {len(x)} samples; it is {y.dtype} {y.shape}"
                )
            if y.dtype == np.float32 or not len(y):
                if not np.isfinite(y).all():
                    raise ValueError(f"all values of {part}_y must be finite numbers")
                continue
            if isinstance(y, FixedRows) and y.known is not None:
                continue  # a share of targets that were checked
            if y.ndim == 2 and y.min() == IGNORED and not len(y := _counting_extremes(y)):
                raise ValueError(f"{part}_y must have a target that is not {IGNORED}")
            if y.min() < 0 or y.max() >= self.classes:
                allowed = (
                    f"labels must be whole numbers below {self.classes}, the number of classes"
                )
                raise ValueError(f"{allowed}; {part}_y contains {y.min()} to {y.max()}")
        named = self.classes or math.prod(self.train_y.shape[1:])
        if self.labels and len(self.labels) != named:
            what = f"{named} {'classes' if self.classes else 'targets'}"
            has = f"it has {len(self.labels)} entries"
            raise ValueError(f"labels must contain a name for each of the {what}; {has}")
        if not (np.isfinite(self.mean).all() and np.isfinite(self.std).all()):
            raise ValueError("all values of train_x must be finite numbers")
        self._check_extras()

    def _check_extras(self) -> None:
        parts = ("train", self.train_x, self.train_extras), ("test", self.test_x, self.test_extras)
        for name in (*self.train_extras, *self.test_extras):
            if name not in EXTRAS or not self.has_tokens:
                raise ValueError(f"only tokens have extras, and only {EXTRAS}; there is {name!r}")
            for part, x, extras in parts:
                one: Any = extras.get(name, ())
                one = one if isinstance(one, FixedRows) else np.asarray(one)
                if one.shape != x.shape or one.dtype.kind not in "biu" or one.min(initial=0) < 0:
                    allowed = f"whole numbers from 0 in the shape of {part}_x, {x.shape}"
                    raise ValueError(f"{part}_extras must have {name!r}: {allowed}")

    @property
    def peers(self) -> Peers:
        """The ranks that have the samples of the other owners."""
        return self.sites.peers if self.sites else ALONE

    @property
    def sizes(self) -> tuple[int, int]:
        """The numbers of training samples and of test samples, on all ranks together."""
        if self.census is None:
            return len(self.train_y), len(self.test_y)
        return int(self.census.train.sum()), int(self.census.test.sum()) + self.census.public

    @property
    def is_lazy(self) -> bool:
        """Whether the training samples are read when they are needed."""
        return isinstance(self.train_x, LazyRows)

    @property
    def may_vary(self) -> bool:
        """Whether the training or the test samples may differ from read to read."""
        return may_vary(self.train_x) or may_vary(self.test_x)

    @property
    def has_tokens(self) -> bool:
        """Whether each sample is a row of tokens."""
        return self.train_x.dtype == np.int64 and len(self.input_shape) == 1

    @property
    def has_position_targets(self) -> bool:
        """Whether each token of a sample has a token or a class as its target."""
        is_like = self.train_y.shape[1:] == self.input_shape
        return self.has_tokens and self.train_y.dtype == np.int64 and is_like

    @property
    def has_ignored(self) -> bool:
        """Whether some targets do not count."""
        parts = self.train_y, self.test_y
        return self.train_y.dtype == np.int64 and any(y.min(initial=0) == IGNORED for y in parts)

    @property
    def has_classes(self) -> bool:
        """Whether each sample has one class."""
        return self.train_y.ndim == 1 and self.train_y.dtype == np.int64

    @property
    def has_characters(self) -> bool:
        """Whether the tokens of samples and targets are the characters in `labels`."""
        has_tokens = self.train_x.dtype == self.train_y.dtype == np.int64
        return has_tokens and not self.has_classes and {*map(len, self.labels)} == {1}

    def class_sizes(self, targets: np.ndarray) -> np.ndarray:
        """Number of targets of each class: int64 [classes]; empty if there are no classes."""
        if not self.has_classes:
            return np.zeros(0, np.int64)
        return np.bincount(targets, minlength=self.classes)

    def owned_by(
        self, names: Sequence[str], owners: np.ndarray, test_owners: np.ndarray | None
    ) -> Dataset:
        """A copy of the data set with owners assigned. Owners without training samples are dropped.

        - names: names of all owners
        - owners, test_owners: as in Dataset, but as indices into `names`
        """
        known = np.unique(owners)
        numbers = np.full(len(names) + 1, -1)
        numbers[known] = np.arange(len(known))
        return replace(
            self,
            owners=numbers[owners],
            test_owners=None if test_owners is None else numbers[test_owners],
            owner_names=tuple(names[one] for one in known),
        )

    def with_validation(self, fraction: float, seed: int) -> Dataset:
        """A copy whose test part is replaced by a validation set, split off the training samples.

        Samples are scaled as before. Gaps are filled anew, from the remaining samples.

        - fraction: share of the training samples to split off; with owners, it applies to each
          owner
        - seed: seed of the run
        """
        x = self.train_x
        if self.train_gaps is not None:
            x = np.where(self.train_gaps, np.float32("nan"), x[:])
        seed = streams.whole(seed, "validation")
        owners, more = (self.owners, self.owner_names), (self.train_extras, self.letters)
        how = self.classes, fraction, seed, self.labels, "", *owners, None, *more
        with self.peers.together():
            found = split(self.name, x, self.train_y, *how, self.sites, measures=False)
            if self.train_gaps is not None:
                found = found.with_gaps_filled()
        what = (
            f"scores are computed on {found.sizes[1]} validation samples; the test part with "
            f"{self.sizes[1]} samples is not used"
        )
        kept = "input_shape", "mean", "std", "augment", "features", "origin", "is_running_text"
        same = {
            name: getattr(self, name) for name in (*kept, "may_lack_channel", "digest", "encoding")
        }
        source = f"{self.source}; {what}" if self.source else what
        return replace(found, **same, source=source, notes=self.notes).noting(*found.notes)

    def tested_on(self, rows: np.ndarray) -> Dataset:
        """A copy with only these test samples."""
        return replace(
            self,
            test_x=selected(self.test_x, rows),
            test_y=selected(self.test_y, rows),
            test_owners=None if self.test_owners is None else self.test_owners[rows],
            test_extras={name: selected(one, rows) for name, one in self.test_extras.items()},
            census=self.census and self.census.tested_on(self.test_y[rows]),
        )

    def noting(self, *notes: str) -> Dataset:
        """A copy with more notes. Empty and repeated ones are skipped."""
        return replace(self, notes=tuple(dict.fromkeys(filter(None, (*self.notes, *notes)))))

    def with_gaps_filled(self) -> Dataset:
        """A copy in which each NaN is the mean of that feature in the training samples."""
        return replace(self, **gaps.filled(self.train_x, self.test_x, self.sites, self.owners))

    def with_scaling(self) -> Dataset:
        """A copy that is scaled by the moments of its training samples, which are all read."""
        per_feature = self.train_x.ndim == 2
        if self.sites is None or self.owners is None:
            mean, std = moments(self.train_x, per_feature)
        else:
            how = self.train_x, self.owners, per_feature
            mean, variance = census.moments(self.peers, "sums of features", *how)
            mean, std = for_scaling(mean, np.sqrt(variance))
        return replace(self, mean=mean, std=std)

    def without_scaling(self) -> Dataset:
        """A copy for which `scaled` leaves the values unchanged."""
        return replace(self, mean=np.zeros((), np.float32), std=np.ones((), np.float32))

    def scaled(self, x: np.ndarray) -> np.ndarray:
        """(x - mean) / std, as a new float32 array [len(x), *input_shape]. Tokens are unchanged."""
        if x.dtype == np.int64:
            return x if self.has_tokens else x.reshape(len(x), *self.input_shape)
        values = x.astype(np.float32)
        values -= self.mean
        values /= self.std
        return values.reshape(len(x), *self.input_shape)

    def summary(self) -> str:
        """One line that describes the data set. It does not depend on the seed."""
        owners = f"{len(self.owner_names)} owners" if self.owner_names else ""
        source = "; ".join(filter(None, (owners, self.source)))
        if self.has_classes:
            sizes = self.class_sizes(self.train_y) + self.class_sizes(self.test_y)
            if self.census is not None:
                sizes = self.census.classes
            return summary(self.name, sizes.tolist(), self.input_shape, self.labels, source)
        count = sum(self.sizes)
        if self.train_x.dtype == self.train_y.dtype == np.int64:
            what = f"{self.input_shape[0]} tokens, {self.classes} different tokens"
        elif self.train_y.dtype == np.int64:
            targets = math.prod(self.train_y.shape[1:])
            what = f"{_shape_text(self.input_shape)}, {targets} labels of {self.classes} classes"
        else:
            targets = math.prod(self.train_y.shape[1:])
            flags = all(np.isin(y, (0, 1)).all() for y in (self.train_y, self.test_y))
            flags = flags if self.census is None else self.census.are_flags
            kind, rest = ("binary label", "to predict") if flags else ("number", "to predict")
            what = f"{_shape_text(self.input_shape)}, {plural(targets, kind)} {rest}"
            if self.labels:
                what += f": {_listed([label[:_LONGEST_LABEL] for label in self.labels])}"
        return _line(f"{self.name}: {count} samples of {what}", source)


def _counting_extremes(y: np.ndarray) -> np.ndarray:
    """Some of the targets other than IGNORED, among them the least and the largest."""

    def of_block(block: np.ndarray) -> np.ndarray:
        found = block[block != IGNORED]
        return np.array([found.min(), found.max()]) if len(found) else found

    return lazy_rows.gathered(of_block, y)


def summary(
    name: str,
    sizes: Sequence[int],
    shape: Sequence[int],
    labels: Sequence[str] = (),
    source: str = "",
) -> str:
    """One line that describes a data set.

    - name, labels, source: as in Dataset
    - sizes: number of samples of each class
    - shape: shape of a sample
    """
    classes = []
    for number, size in enumerate(sizes):
        label = str(labels[number] if labels else number)
        known = f" = {label[:_LONGEST_LABEL]}" if label != str(number) else ""
        classes.append(f"{number}{known} ({size})")
    what = f"{_shape_text(shape)}, {len(sizes)} classes: {_listed(classes)}"
    return _line(f"{name}: {sum(sizes)} samples of {what}", source)


def _shape_text(shape: Sequence[int]) -> str:
    several = f"{' x '.join(map(str, shape))} values"
    return plural(shape[0], "feature") if len(shape) == 1 else several


def _listed(items: Sequence[str]) -> str:
    more = f" and {len(items) - _SHOWN_CLASSES} more" if len(items) > _SHOWN_CLASSES else ""
    return ", ".join(items[:_SHOWN_CLASSES]) + more


def _line(text: str, source: str) -> str:
    line = f"{text}{'; ' if source else ''}{source}"
    return "".join(letter if letter.isprintable() else " " for letter in line)


def split(
    name: str,
    x: Samples,
    y: np.ndarray,
    classes: int,
    test_fraction: float,
    seed: int,
    labels: Sequence[str] = (),
    source: str = "",
    owners: np.ndarray | None = None,
    owner_names: Sequence[str] = (),
    is_test: np.ndarray | None = None,
    extras: Mapping[str, np.ndarray] | None = None,
    letters: np.ndarray | None = None,
    sites: Sites | None = None,
    measures: bool = True,
) -> Dataset:
    """Create a data set with a random test part. Neither part is ever empty.

    Overlapping windows of a text never lie in both parts (splits/windows.py).

    - x, y, labels, source: as in Dataset; at least two samples
    - test_fraction: share of the samples in the test part; with owners, it applies to each owner
    - seed: seed of the run
    - owners: int64 [samples], the owner of each sample, counted from 0; None: unknown
    - is_test: bool [samples], whether each sample is in the test part; None: choose at random
    - extras: the arrays that come with tokens, see Dataset
    - letters: as in Dataset
    - sites: as in Dataset; the samples of an owner follow each other, in the order of `sites`
    - measures: whether to compute the scaling
    """
    note = ""
    if is_test is not None:
        test, train = np.flatnonzero(is_test), np.flatnonzero(~is_test)
    elif sites and sites.peers.is_local:
        assert owners is not None
        refuse_windows(sites.peers, as_written(x, letters), owners, owner_names)
        train, test = _own_at_random(sites, owners, len(owner_names), test_fraction, seed)
    else:
        order = streams.generator(seed, "split").permutation(len(y))
        rows = as_written(x, letters)
        try:
            parts = split_windows(name, rows, owners, lambda n: tested(n, test_fraction), order)
        except UsageError:
            if not uncorrected_data.tolerates(uncorrected_data.OVERLAPS):
                raise
            parts = Parts()
        note = parts.note
        if (
            parts.train is None
            or parts.test is None
            or uncorrected_data.tolerates(uncorrected_data.OVERLAPS)
        ):
            train, test = _at_random(order, test_fraction, owners)
        else:
            train, test = parts.train, parts.test
    samples = selected(x, train), selected(y, train), selected(x, test), selected(y, test)
    owned = None if owners is None else Owned(owner_names, owners[train], owners[test], sites)
    found = dataset(name, *samples, classes, labels, source, owned, measures)
    more = [
        {name: selected(one, rows) for name, one in (extras or {}).items()}
        for rows in (train, test)
    ]
    return replace(
        found,
        train_extras=more[0],
        test_extras=more[1],
        notes=(note,) if note else (),
        is_drawn=is_test is None,
        letters=letters,
    )


def as_written(x: Samples, letters: np.ndarray | None) -> Samples:
    """Samples with one number for each one-hot column. letters: as in Dataset."""
    if letters is None or not len(x):
        return x
    return np.broadcast_to(letters, x.shape)[x[:] > 0].reshape(len(x), -1)


def _at_random(
    order: np.ndarray, test_fraction: float, owners: np.ndarray | None
) -> tuple[np.ndarray, np.ndarray]:
    """Training and test samples. The test samples are the first of each owner in `order`."""
    if owners is None:
        count = tested(len(order), test_fraction)
        return order[count:], order[:count]
    sizes = np.bincount(owners)
    counts = np.array([tested(size, test_fraction) for size in sizes])
    if not counts.any():
        # No owner has a sample to spare, so some owners give up their only one.
        there = np.flatnonzero(sizes)
        counts[there[: tested(len(there), test_fraction)]] = 1
    order = order[np.argsort(owners[order], kind="stable")]
    rank = np.arange(len(order)) - np.repeat(np.cumsum(sizes) - sizes, sizes)
    first = rank < np.repeat(counts, sizes)
    return order[~first], order[first]


def _own_at_random(
    sites: Sites, owners: np.ndarray, count: int, test_fraction: float, seed: int
) -> tuple[np.ndarray, np.ndarray]:
    """This rank's training and test samples in the split of all, which needs only their numbers."""
    order = np.array(sites.order or range(count))
    everyone = np.repeat(order, census.sizes(sites.peers, owners, count)[order])
    is_here = np.isin(everyone, owners)
    if not np.array_equal(everyone[is_here], owners):
        raise ValueError("the samples must be in the order of their owners")
    drawn = streams.generator(seed, "split").permutation(len(everyone))
    train, test = _at_random(drawn, test_fraction, everyone)
    places = np.cumsum(is_here) - 1
    return places[train[is_here[train]]], places[test[is_here[test]]]


def tested(samples: int, test_fraction: float) -> int:
    """How many of `samples` go to the test part. With two or more, neither part is empty."""
    return max(0, min(max(1, round(samples * test_fraction)), samples - 1))


class Owned(NamedTuple):
    """The owners of the samples of two parts.

    - names, train, test: the arguments of `Dataset.owned_by`; -1: a public test sample
    - sites: as in Dataset
    """

    names: Sequence[str]
    train: np.ndarray
    test: np.ndarray | None
    sites: Sites | None = None


def dataset(
    name: str,
    train_x: Samples,
    train_y: np.ndarray,
    test_x: Samples,
    test_y: np.ndarray,
    classes: int,
    labels: Sequence[str] = (),
    source: str = "",
    owned: Owned | None = None,
    measures: bool = True,
) -> Dataset:
    """Create a data set from its two parts. The arguments are those of Dataset and `split`.

    Lazy samples that may vary are not read, so they are scaled only after `Dataset.with_scaling`.
    """
    shape = (1, *train_x.shape[1:]) if train_x.ndim == 3 else train_x.shape[1:]
    parts = train_x, train_y, test_x, test_y
    unscaled = np.zeros((), np.float32), np.ones((), np.float32)
    known = name, *parts, classes, shape, *unscaled, tuple(labels), source
    if owned is None:
        data = Dataset(*known)
    elif owned.sites is None or not owned.sites.peers.is_local:
        data = Dataset(*known, sites=owned.sites).owned_by(*owned[:3])
    else:
        names, owners, peers = tuple(owned.names), owned.train, owned.sites.peers
        others = np.full(len(test_y), -1) if owned.test is None else owned.test
        has_classes = train_y.ndim == 1 and train_y.dtype == np.int64
        counts = census.take(
            peers, names, classes * has_classes, (train_y, owners), (test_y, others)
        )
        data = Dataset(*known, owners, names, others, sites=owned.sites, census=counts)
    is_read = train_x.dtype != np.int64 and not may_vary(train_x)
    return data.with_scaling() if is_read and measures else data


def numbered(
    labels: np.ndarray, peers: Peers = ALONE, count: int = 0
) -> tuple[np.ndarray, tuple[str, ...]]:
    """Convert labels to classes 0, 1 and so on.

    - labels: texts, booleans or numbers, [samples]
    - count: with `data.local`, the number of samples of all ranks

    Returns int64 [samples] and the names of the classes, in the order of the sorted labels. Raises
    ValueError with a message that says what was expected.
    """
    distinct, classes = np.unique(labels, return_inverse=True)
    count = count or len(labels)
    if distinct.dtype.kind == "f":
        whole = np.isfinite(distinct) & (distinct == np.floor(distinct))
        if not whole.all():
            raise ValueError(
                f"labels must be text or whole numbers, but one is {distinct[~whole][0]:g}; {PREDICTS}"
            )
    if peers.is_local:
        _refuse_measurements(distinct, count)
        peers.gather("checks", None)  # no rank sends its labels if one has measurements
        every = np.unique(np.concatenate(peers.gather("categories and classes", distinct)))
        distinct, classes = every, np.searchsorted(every, distinct)[classes]
    names = tuple(str(int(one) if distinct.dtype.kind == "f" else one) for one in distinct)
    if len(names) < 2:
        raise ValueError(f"expected labels with at least two classes; all labels are {names[0]!r}")
    if len(names) > MOST_CLASSES:
        raise ValueError(
            f"expected at most {MOST_CLASSES} different labels; there are {len(names)}"
        )
    _refuse_measurements(distinct, count)
    return classes.astype(np.int64).reshape(-1), names


def _refuse_measurements(distinct: np.ndarray, count: int) -> None:
    if len(distinct) > max(FEW_CLASSES, count / 3):
        there = f"there are {len(distinct)} different values in {count} samples"
        advice = f"; {PREDICTS}" if distinct.dtype.kind in "iuf" else ""
        raise ValueError(f"the labels look like measurements, not classes: {there}{advice}")


# Options that several data sets share.


def test_fraction_option() -> Any:
    """The option `data.test_fraction`."""
    return option(
        0.1,
        "Share of the samples that forms the common test set, if the data set has no "
        "test part of its own.",
        above=0.0,
        high=0.9,
    )


def located(settings: SectionType) -> SectionType:
    """The settings, with the paths of files in the configuration's folder resolved.

    Paths that exist in the current folder do not change.
    """
    found = {}
    for item in fields(settings):
        text = getattr(settings, item.name)
        if item.metadata.get("path") and (path := path_of(text)) != Path(os.path.expanduser(text)):
            found[item.name] = str(path)
    return replace(settings, **found) if found else settings


def existing_file(settings: Section, name: str = "file") -> Path:
    """The path of the file that the option `name` names. Raises UsageError if it does not exist."""
    text = getattr(settings, name)
    path = path_of(text)
    if not text or not path.is_file():
        raise settings.refusal(name, "expected an existing file")
    return path
