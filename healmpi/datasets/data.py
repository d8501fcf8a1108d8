"""The interface of data sets, and functions that split, scale and check them. Uses only numpy.

Samples stay in the type in which they are stored; only `Dataset.scaled` creates floats. They may
also be read only when they are needed (lazy_rows.py), as may targets that are tokens.
"""

import math
import os.path
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple

import numpy as np

from healmpi import streams
from healmpi.datasets import census, corrections, lazy_rows, summaries
from healmpi.datasets.census import Census, Sites
from healmpi.datasets.lazy_rows import FixedRows, LazyRows, Samples, may_vary, selected
from healmpi.datasets.ranks import ALONE, Peers
from healmpi.datasets.scaling import for_scaling, moments
from healmpi.datasets.splits import copies
from healmpi.datasets.splits.windows import refuse_windows, split_windows
from healmpi.datasets.targets import CLASSES, IGNORED
from healmpi.plugins.finding import path_of
from healmpi.settings import NoSettings, Section, UsageError, option
from healmpi.state import record

if TYPE_CHECKING:
    import torch

MASK = "attention_mask"
TYPES = "token_type_ids"
POSITIONS = "position_ids"
EXTRAS = (MASK, TYPES, POSITIONS)
"""Arrays that can come with tokens. A network gets them as arguments with these names."""

MOST_CLASSES = 10_000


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

    Shipped data sets are in `datasets/formats/`.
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
        """Load the samples, the same on every rank. A memory map among them stays on disk.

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


_OF_A_SPLIT = (
    *("train_x", "train_y", "train_extras", "train_gaps", "owners", "owner_names"),
    *("test_x", "test_y", "test_extras", "test_owners", "census", "is_drawn"),
)
"""The fields of a Dataset that change when a validation set is split off."""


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
    - has_random_training: whether the training samples have random transforms
    - is_benchmark: whether it is a well-known data set, in which copies of a sample are not sought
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
    has_random_training: bool = False
    is_benchmark: bool = False

    def __post_init__(self) -> None:
        """Check the arrays. Raises ValueError."""
        self._check_samples("train", self.train_x)
        self._check_targets("train", self.train_y, len(self.train_x))
        self._check_samples("test", self.test_x)
        self._check_targets("test", self.test_y, len(self.test_x))
        self._check_labels()
        if not (np.isfinite(self.mean).all() and np.isfinite(self.std).all()):
            raise ValueError("all values of train_x must be finite numbers")
        for name in (*self.train_extras, *self.test_extras):
            if name not in EXTRAS or not self.has_tokens:
                raise ValueError(f"only tokens have extras, and only {EXTRAS}; there is {name!r}")
            _check_extra("train", name, self.train_extras, self.train_x.shape)
            _check_extra("test", name, self.test_extras, self.test_x.shape)

    def _check_samples(self, part: str, x: Samples) -> None:
        is_like_training = x.dtype == self.train_x.dtype and x.shape[1:] == self.train_x.shape[1:]
        is_filled = x.size or self.census is not None or self.peers.is_local
        if x.dtype not in (np.uint8, np.float32, np.int64) or not (is_like_training and is_filled):
            raise ValueError(
                f"{part}_x is {x.dtype} {x.shape}; it must be a non-empty uint8 or float32 array "
                "(int64 for tokens), with the same type and sample shape in the training and test "
                "parts"
            )

    def _check_targets(self, part: str, y: np.ndarray, samples: int) -> None:
        if y.dtype not in (np.int64, np.float32) or y.shape != (samples, *self.train_y.shape[1:]):
            raise ValueError(
                f"{part}_y must be int64 for classes or float32 for numbers, with an entry for "
                f"each of {samples} samples; it is {y.dtype} {y.shape}"
            )
        if y.dtype == np.float32 or not len(y):
            if not np.isfinite(y).all():
                raise ValueError(f"all values of {part}_y must be finite numbers")
            return
        if isinstance(y, FixedRows) and y.known is not None:
            return  # a share of targets that were checked
        if y.ndim == 2 and y.min() == IGNORED:
            y = lazy_rows.gathered(_counting_extremes, y)
            if not len(y):
                raise ValueError(f"{part}_y must have a target that is not {IGNORED}")
        if y.min() < 0 or y.max() >= self.classes:
            allowed = f"labels must be whole numbers below {self.classes}, the number of classes"
            raise ValueError(f"{allowed}; {part}_y contains {y.min()} to {y.max()}")

    def _check_labels(self) -> None:
        count = self.classes or math.prod(self.train_y.shape[1:])
        if self.labels and len(self.labels) != count:
            raise ValueError(
                f"labels must contain a name for each of the {count} "
                f"{'classes' if self.classes else 'targets'}; it has {len(self.labels)} entries"
            )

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
    def can_be_measured(self) -> bool:
        """Whether the training samples are no tokens, and the same in each read."""
        return self.train_x.dtype != np.int64 and not may_vary(self.train_x)

    @property
    def has_tokens(self) -> bool:
        """Whether each sample is a row of tokens."""
        return self.train_x.dtype == np.int64 and len(self.input_shape) == 1

    @property
    def has_position_targets(self) -> bool:
        """Whether each token of a sample has a token or a class as its target."""
        has_same_shape = self.train_y.shape[1:] == self.input_shape
        return self.has_tokens and self.train_y.dtype == np.int64 and has_same_shape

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
    def has_own_tests(self) -> bool:
        """Whether any owner of training samples has test samples too, on any rank."""
        if self.census is not None:
            return bool(self.census.test.any())
        return self.test_owners is not None and bool((self.test_owners >= 0).any())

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
            owner_names=tuple(names[owner] for owner in known),
        )

    def with_validation(self, fraction: float, seed: int) -> Dataset:
        """A copy whose test part is replaced by a validation set, split off the training samples.

        Samples are scaled as before. Gaps are filled anew, from the remaining samples.

        - fraction: share of the training samples to split off; with owners, it applies to each
          owner
        - seed: seed of the run
        """
        if self.has_random_training:
            allowed = "expected 0, since held-out samples would have the random transforms of train"
            advice = "pass your validation samples as test"
            raise UsageError("data.validation_fraction", fraction, f"{allowed}; {advice}")
        x = self.train_x
        if self.train_gaps is not None:
            x = np.where(self.train_gaps, np.float32("nan"), x[:])
        with self.peers.together():
            divided = split(
                self.name,
                x,
                self.train_y,
                self.classes,
                test_fraction=fraction,
                seed=streams.whole(seed, "validation"),
                labels=self.labels,
                owners=self.owners,
                owner_names=self.owner_names,
                extras=self.train_extras,
                letters=self.letters,
                sites=self.sites,
                measures=False,
                is_benchmark=self.is_benchmark or self.is_running_text,
            )
            if self.train_gaps is not None:
                divided = divided.with_gaps_filled()

        _, validation_samples = divided.sizes
        _, test_samples = self.sizes
        remark = (
            f"scores are computed on {validation_samples} validation samples; the test part with "
            f"{test_samples} samples is not used"
        )
        source = f"{self.source}; {remark}" if self.source else remark
        changed = {name: getattr(divided, name) for name in _OF_A_SPLIT}
        return replace(self, **changed, source=source).noting(*divided.notes)

    def tested_on(self, rows: np.ndarray) -> Dataset:
        """A copy with only these test samples."""
        return replace(
            self,
            test_x=selected(self.test_x, rows),
            test_y=selected(self.test_y, rows),
            test_owners=None if self.test_owners is None else self.test_owners[rows],
            test_extras=_selected_extras(self.test_extras, rows),
            census=self.census and self.census.tested_on(self.test_y[rows]),
        )

    def noting(self, *notes: str) -> Dataset:
        """A copy with more notes. Empty and repeated ones are skipped."""
        return replace(self, notes=tuple(dict.fromkeys(filter(None, (*self.notes, *notes)))))

    def with_gaps_filled(self) -> Dataset:
        """A copy in which each NaN is the mean of that feature in the training samples, or 0.

        Unlike the median, the mean follows from each owner's counts and sums.
        """
        train_x = self.train_x[:]
        test_x = self.test_x[:]
        gaps = np.isnan(train_x)

        def sums(rows: Any) -> np.ndarray:
            known = ~gaps[rows]
            return np.stack([known.sum(axis=0), train_x[rows].sum(0, np.float64, where=known)])

        if self.sites is None or self.owners is None:
            counts, totals = sums(slice(None))
        else:
            own = {owner: sums(rows) for owner, rows in census.rows_by_owner(self.owners)}
            counts, totals = np.sum([*self.peers.merged("sums of features", own).values()], axis=0)
        means = (totals / np.maximum(counts, 1)).astype(np.float32)
        test_x = np.where(np.isnan(test_x), means, test_x)
        return replace(self, train_x=np.where(gaps, means, train_x), test_x=test_x, train_gaps=gaps)

    def with_scaling(self) -> Dataset:
        """A copy that is scaled by the moments of its training samples, which are all read."""
        per_feature = self.train_x.ndim == 2
        if self.sites is None or self.owners is None:
            mean, std = moments(self.train_x, per_feature)
        else:
            mean, variance = census.moments(
                self.peers, "sums of features", self.train_x, self.owners, per_feature
            )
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
            return summaries.summary(
                self.name, sizes.tolist(), self.input_shape, self.labels, source
            )
        return summaries.line(self.name, sum(self.sizes), self._contents(), source)

    def _contents(self) -> str:
        """Describe a sample whose target is not one class."""
        if self.train_x.dtype == self.train_y.dtype == np.int64:
            return f"{self.input_shape[0]} tokens, {self.classes} different tokens"
        inputs = summaries.shape_text(self.input_shape)
        targets = math.prod(self.train_y.shape[1:])
        if self.train_y.dtype == np.int64:
            return f"{inputs}, {targets} labels of {self.classes} classes"
        return f"{inputs}, {summaries.numbers_text(targets, self._has_flags(), self.labels)}"

    def _has_flags(self) -> bool:
        """Whether the targets of all ranks are 0 or 1."""
        if self.census is not None:
            return self.census.are_flags
        return all(np.isin(y, (0, 1)).all() for y in (self.train_y, self.test_y))


def _check_extra(part: str, name: str, extras: Mapping[str, Any], shape: tuple[int, ...]) -> None:
    extra = extras.get(name, ())
    if not isinstance(extra, FixedRows):
        extra = np.asarray(extra)
    if extra.shape != shape or extra.dtype.kind not in "biu" or extra.min(initial=0) < 0:
        allowed = f"whole numbers from 0 in the shape of {part}_x, {shape}"
        raise ValueError(f"{part}_extras must have {name!r}: {allowed}")


def _selected_extras(extras: Mapping[str, np.ndarray], rows: np.ndarray) -> dict[str, np.ndarray]:
    return {name: selected(extra, rows) for name, extra in extras.items()}


def _counting_extremes(y: np.ndarray) -> np.ndarray:
    """The least and the largest of the targets other than IGNORED; empty if there are none."""
    counting = y[y != IGNORED]
    return np.array([counting.min(), counting.max()]) if len(counting) else counting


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
    keys: np.ndarray | None = None,
    is_benchmark: bool = False,
) -> Dataset:
    """Create a data set with a random test part. Neither part is ever empty.

    Neither overlapping windows of a text nor copies of a sample lie in both parts (splits/).

    - x, y, labels, source: as in Dataset; at least two samples
    - test_fraction: share of the samples in the test part; with owners, it applies to each owner
    - seed: seed of the run
    - owners: int64 [samples], the owner of each sample, counted from 0; None: unknown
    - is_test: bool [samples], whether each sample is in the test part; None: choose at random
    - extras: the arrays that come with tokens, see Dataset
    - letters, is_benchmark: as in Dataset
    - keys: a number for each sample that only its copies share, if x does not show them
    - sites: as in Dataset; the samples of an owner follow each other, in the order of `sites`
    - measures: whether to compute the scaling
    """
    note = ""
    if is_test is not None:
        train = np.flatnonzero(~is_test)
        test = np.flatnonzero(is_test)
    elif sites and sites.peers.is_local:
        assert owners is not None
        refuse_windows(sites.peers, as_written(x, letters), owners, owner_names)
        train, test = _own_at_random(sites, owners, len(owner_names), test_fraction, seed)
    else:
        order = streams.generator(seed, "split").permutation(len(y))
        train, test, note = _drawn(name, as_written(x, letters), owners, test_fraction, order)

    if is_test is None and not (note or is_benchmark) and lazy_rows.can_be_held(x):
        if keys is None:
            train, test = copies.regrouped(x, copies.keys_of(x, y), owners, train, test)
        else:
            train, test = copies.regrouped(None, keys, owners, train, test)
    data = dataset(
        name,
        train_x=selected(x, train),
        train_y=selected(y, train),
        test_x=selected(x, test),
        test_y=selected(y, test),
        classes=classes,
        labels=labels,
        source=source,
        owned=None if owners is None else Owned(owner_names, owners[train], owners[test], sites),
        measures=measures,
    )
    return replace(
        data,
        train_extras=_selected_extras(extras or {}, train),
        test_extras=_selected_extras(extras or {}, test),
        notes=(note,) if note else (),
        is_drawn=is_test is None,
        letters=letters,
        is_benchmark=is_benchmark,
    )


def _drawn(
    name: str, x: Samples, owners: np.ndarray | None, test_fraction: float, order: np.ndarray
) -> tuple[np.ndarray, np.ndarray, str]:
    """Training samples, test samples, and a note if they are windows of a text."""
    parts = split_windows(name, x, owners, lambda count: tested(count, test_fraction), order)
    if parts.train is None or parts.test is None:
        return *_at_random(order, test_fraction, owners), parts.note
    corrections.record(corrections.OVERLAPS)
    return parts.train, parts.test, parts.note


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
    counts = np.array([tested(size, test_fraction) for size in sizes.tolist()])
    if not counts.any():
        # No owner has a sample to spare, so some owners give up their only one.
        with_sample = np.flatnonzero(sizes)
        giving_up = with_sample[: tested(len(with_sample), test_fraction)]
        counts[giving_up] = 1
    by_owner = order[np.argsort(owners[order], kind="stable")]
    starts = np.cumsum(sizes) - sizes
    place_in_owner = np.arange(len(order)) - np.repeat(starts, sizes)
    is_test = place_in_owner < np.repeat(counts, sizes)
    return by_owner[~is_test], by_owner[is_test]


def _own_at_random(
    sites: Sites, owners: np.ndarray, count: int, test_fraction: float, seed: int
) -> tuple[np.ndarray, np.ndarray]:
    """This rank's training and test samples in the split of all, which needs only their numbers."""
    order = np.array(sites.order or range(count))
    all_owners = np.repeat(order, census.sizes(sites.peers, owners, count)[order])
    is_here = np.isin(all_owners, owners)
    if not np.array_equal(all_owners[is_here], owners):
        raise ValueError("the samples must be in the order of their owners")
    drawn = streams.generator(seed, "split").permutation(len(all_owners))
    train, test = _at_random(drawn, test_fraction, all_owners)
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
    data = Dataset(
        name=name,
        train_x=train_x,
        train_y=train_y,
        test_x=test_x,
        test_y=test_y,
        classes=classes,
        input_shape=(1, *train_x.shape[1:]) if train_x.ndim == 3 else train_x.shape[1:],
        mean=np.zeros((), np.float32),
        std=np.ones((), np.float32),
        labels=tuple(labels),
        source=source,
        sites=owned.sites if owned else None,
    )
    if owned and data.peers.is_local:
        data = _with_census(data, owned)
    elif owned:
        data = data.owned_by(owned.names, owned.train, owned.test)
    return data.with_scaling() if measures and data.can_be_measured else data


def _with_census(data: Dataset, owned: Owned) -> Dataset:
    """The samples of this rank with their owners, and with the numbers of those of all ranks."""
    test_owners = np.full(len(data.test_y), -1) if owned.test is None else owned.test
    counts = census.take(
        data.peers,
        owned.names,
        classes=data.classes if data.has_classes else 0,
        train=(data.train_y, owned.train),
        test=(data.test_y, test_owners),
    )
    names = tuple(owned.names)
    return replace(
        data, owners=owned.train, owner_names=names, test_owners=test_owners, census=counts
    )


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


def located[SectionType: Section](settings: SectionType) -> SectionType:
    """The settings, with the paths of files in the configuration's folder resolved.

    Paths that exist in the current folder do not change.
    """
    resolved = {}
    for declared in fields(settings):
        if not declared.metadata.get("path"):
            continue
        text = getattr(settings, declared.name)
        path = path_of(text)
        if path != Path(os.path.expanduser(text)):
            resolved[declared.name] = str(path)
    return replace(settings, **resolved) if resolved else settings


def existing_file(settings: Section, name: str = "file") -> Path:
    """The path of the file that the option `name` names. Raises UsageError if it does not exist."""
    text = getattr(settings, name)
    path = path_of(text)
    if not text or not path.is_file():
        raise settings.refusal(name, "expected an existing file")
    return path
