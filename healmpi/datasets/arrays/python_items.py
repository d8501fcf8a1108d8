"""Reads a map-style data set of torch, or any object with `__len__` and `__getitem__`, lazily.

Its targets are kept, since partitions and tasks need them before the run. Its inputs are read again
for each batch, and each item is checked whenever it is read.
"""

import math
import sys
from collections.abc import Iterator
from typing import Any, NamedTuple

import numpy as np

from healmpi.datasets.arrays.python_values import as_array, digest_of
from healmpi.datasets.arrays.targets import first_unusable
from healmpi.datasets.lazy_rows import BLOCK_VALUES, LazyRows
from healmpi.plugins import global_generators
from healmpi.settings import UsageError, error_text

_TRIED = 32
"""Number of items that are read several times before the run, to see what is random in them."""


class _Tensors(NamedTuple):
    """What a TensorDataset, or a Subset of one, reads from. rows: that of each item."""

    inputs: np.ndarray
    targets: np.ndarray
    rows: np.ndarray


class Items:
    """The items (x, y) of a data set.

    - x: its inputs
    - y: its targets, [items, ...], numbers or texts
    - digest: SHA-256 of the targets and of the inputs that were read at the start. If the data set
      states its targets, as torchvision's do, these are only _TRIED inputs
    - is_random: whether the inputs depend on the global generators
    """

    def __init__(self, dataset: Any, name: str):
        """Read the targets. name: of the data set, for messages. Raises UsageError."""
        self._dataset = dataset
        self._name = name
        try:
            count = len(dataset)
        except Exception as error:
            raise self._refusal(f"its __len__ failed ({error_text(error)})") from error
        if not count:
            raise self._refusal("expected at least one sample; it is empty")
        tried = np.unique(np.linspace(0, count - 1, _TRIED).astype(np.int64))
        with global_generators.isolated():
            global_generators.seed_all(0)
            x, y = self._item(0)
            self._shape = x.shape
            self._dtype = x.dtype
            self._target = y
            self._tensors = _tensors_of(dataset)
            self.x = LazyRows(self._inputs, np.arange(count), x.shape, x.dtype)
            stated = _stated_targets(dataset)
            if stated is not None and len(stated) == count and self._has(tried, stated[tried]):
                self.y = stated
                inputs = digest_of(self._scan(tried, []))
            else:
                targets: list[np.ndarray] = []
                inputs = digest_of(self._scan(np.arange(count), targets))
                self.y = np.concatenate(targets)
        self.digest = digest_of([np.array(inputs), self.y])
        first_read = self._digest_with(tried, seed=0)
        if self._digest_with(tried, seed=0) != first_read:
            raise self._refusal(
                "its items differ each time they are read, whatever the seed; take random numbers "
                "from the global generators of torch, numpy or Python"
            )
        self.is_random = self._digest_with(tried, seed=_TRIED) != first_read

    def _digest_with(self, indices: np.ndarray, seed: int) -> str:
        """The digest of these inputs, each read with a seed of its own from `seed` on."""
        return digest_of(self.x.read(indices[at : at + 1], seed + at) for at in range(len(indices)))

    def _refusal(self, allowed: str) -> UsageError:
        return UsageError(self._name, type(self._dataset).__name__, allowed)

    def _scan(self, indices: np.ndarray, targets: list[np.ndarray]) -> Iterator[np.ndarray]:
        """The inputs of these items, block by block. Their targets are appended to `targets`."""
        rows = max(1, BLOCK_VALUES // math.prod(self._shape))
        for first in range(0, len(indices), rows):
            x, y = self._read(indices[first : first + rows])
            targets.append(y)
            yield x

    def _has(self, indices: np.ndarray, targets: np.ndarray) -> bool:
        """Whether these items have these targets."""
        return all(
            np.array_equal(self._item(at)[1], y)
            for at, y in zip(indices.tolist(), targets, strict=True)
        )

    def _inputs(self, indices: np.ndarray) -> np.ndarray:
        """The inputs of these items. Raises UsageError unless they still have their targets."""
        x, y = self._read(indices)
        known = self.y[indices]
        if np.array_equal(y, known):
            return x
        # The last bits of a computed target can depend on the number of threads.
        is_same = np.isclose(y, known) if known.dtype.kind == "f" else y == known
        if not is_same.all():
            index = indices[np.argwhere(~is_same)[0, 0]]
            raise self._refusal(
                f"item {index} had another target when it was read before; expected targets that "
                "are neither random nor changed during the run"
            )
        return x

    def _read(self, indices: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """The inputs and targets of these items, as new arrays. Raises UsageError."""
        if self._tensors is not None:
            inputs, targets, rows = self._tensors
            x = inputs[rows[indices]].reshape(-1, *self._shape)
            y = targets[rows[indices]]
        else:
            x = np.empty((len(indices), *self._shape), self._dtype)
            of_items = []
            for row, index in enumerate(indices.tolist()):
                sample, target = self._item(index)
                self._check_like_first(index, sample, target)
                # Both are copied at once, since a data set may use their memory again.
                x[row] = sample
                of_items.append(target.copy())
            y = np.array(of_items)
        for name, array in (("x", x), ("y", y)):
            if (place := first_unusable(array)) is not None:
                has = f"{name} of item {indices[place[0]]} contains {array[place]}"
                raise self._refusal(f"expected numbers that are finite in float32; {has}")
        return x, y

    def _item(self, index: int) -> tuple[np.ndarray, np.ndarray]:
        """The input and the target of an item. Raises UsageError."""
        try:
            item = self._dataset[index]
        except (Exception, SystemExit) as error:
            raise self._refusal(f"reading item {index} failed ({error_text(error)})") from error
        if not (isinstance(item, tuple | list) and len(item) == 2):
            what = "a dictionary" if hasattr(item, "keys") else f"of the type {type(item).__name__}"
            what = f"a sequence of {len(item)}" if isinstance(item, tuple | list) else what
            raise self._refusal(f"expected items that are pairs (x, y); item {index} is {what}")
        try:
            x = as_array(item[0], f"x of item {index}")
            y = as_array(item[1], f"y of item {index}", has_texts=True)
        except ValueError as error:
            raise self._refusal(str(error)) from error
        if not x.size:
            raise self._refusal(f"expected at least one feature; x of item {index} is empty")
        return np.atleast_1d(x), y

    def _check_like_first(self, index: int, x: np.ndarray, y: np.ndarray) -> None:
        first = self._target
        for name, shape, wanted in (("x", x.shape, self._shape), ("y", y.shape, first.shape)):
            if shape != wanted:
                has = f"{name} of item {index} has {shape}, but that of item 0 has {wanted}"
                raise self._refusal(f"expected items of equal shape; {has}; resize or pad them")
        are_floats = x.dtype.kind == self._dtype.kind == "f"
        if not (are_floats or np.can_cast(x.dtype, self._dtype)):
            has = f"x of item {index} is {x.dtype}, but that of item 0 is {self._dtype}"
            raise self._refusal(f"expected items of one type; {has}")
        if (y.dtype.kind in "US") != (first.dtype.kind in "US"):
            has = f"y of item {index} is {y.dtype}, but that of item 0 is {first.dtype}"
            raise self._refusal(f"expected items of one type; {has}")


def reads_like(dataset: Any, name: str) -> bool:
    """Whether a data set reads its items with the code of this class of torch.utils.data."""
    kind = getattr(sys.modules.get("torch.utils.data"), name, None)
    return kind is not None and type(dataset).__getitem__ is kind.__getitem__


def rows_of(subset: Any) -> np.ndarray | None:
    """The indices of a Subset, from 0; None for other data sets, or unless all are valid."""
    if not reads_like(subset, "Subset") or not hasattr(subset.dataset, "__len__"):
        return None
    rows = np.asarray(subset.indices)
    count = len(subset.dataset)
    is_valid = rows.dtype.kind in "iu" and rows.shape == (len(subset),) and rows.size
    is_inside = is_valid and -count <= rows.min() and rows.max() < count
    return rows.astype(np.int64) % count if is_inside else None


def _tensors_of(dataset: Any) -> _Tensors | None:
    """The tensors of a TensorDataset or of a Subset of one; else None.

    With them a batch takes one call instead of one for each item.
    """
    if (rows := rows_of(dataset)) is not None and (inner := _tensors_of(dataset.dataset)):
        return inner._replace(rows=inner.rows[rows])
    if not reads_like(dataset, "TensorDataset"):
        return None
    try:
        x, y = (tensor.detach().numpy() for tensor in dataset.tensors)
    except AttributeError, TypeError:  # numpy cannot share their memory, as on a GPU
        return None
    return _Tensors(x, y, np.arange(len(x))) if len(x) == len(y) == len(dataset) else None


def _stated_targets(dataset: Any) -> np.ndarray | None:
    """The targets of torchvision's data sets, which spares decoding all images; else None.

    Any other `targets` may differ from what `__getitem__` returns.
    """
    if (rows := rows_of(dataset)) is not None:
        inner = _stated_targets(dataset.dataset)
        return inner[rows] if inner is not None and rows.max() < len(inner) else None
    if reads_like(dataset, "ConcatDataset"):
        parts = [part for part in map(_stated_targets, dataset.datasets) if part is not None]
        return np.concatenate(parts) if len(parts) == len(dataset.datasets) else None
    home = getattr(type(dataset).__getitem__, "__module__", None) or ""
    is_transformed = getattr(dataset, "target_transform", None) is not None
    if is_transformed or not home.startswith("torchvision.datasets."):
        return None
    targets = targets_of(dataset)
    return targets.copy() if targets.ndim == 1 and targets.dtype.kind in "iu" else None


def targets_of(dataset: Any) -> np.ndarray:
    """The numbers in the attribute `targets` of a data set; an empty array of floats if none."""
    try:
        return as_array(getattr(dataset, "targets", None), "targets")
    except ValueError:
        return np.zeros(0)
