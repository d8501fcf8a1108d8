"""Tells apart the forms in which data are given in Python, and reads each shard.

a Dataset                         any object with `__len__` and `__getitem__`; items are (x, y)
(x, y)                            arrays, tensors, tables or lists with a row for each sample
[shard, shard, ...]               one of these two for each node
[(x, label), (x, label), ...]     a Dataset too, since a single label cannot be a shard's
"""

from collections.abc import Mapping
from typing import Any, NamedTuple

import numpy as np

from healmpi.datasets.arrays.python_items import Items
from healmpi.datasets.arrays.python_values import as_array, digest_of
from healmpi.datasets.arrays.targets import first_unusable
from healmpi.datasets.lazy_rows import Samples
from healmpi.settings import UsageError

_FORMS = (
    "expected a torch Dataset, a pair of arrays (x, y), or a list with one of these for each node"
)
_REFUSED = {
    "DataLoader": "pass its `.dataset`; healmpi makes the batches, see learner.batch_size",
    "IterableDataset": "nodes read samples by index, which an IterableDataset does not allow",
}


class Shard(NamedTuple):
    """The samples of a Dataset or of a pair of arrays.

    - name: for messages, such as 'train[3]'
    - kind: the name of its type
    - x, y: inputs and targets, in the types in which they are given
    - digest: their SHA-256
    - is_random: whether the inputs have random transforms
    - columns: the names of the features, if they come from a table
    - dataset: the Dataset; None for arrays
    """

    name: str
    kind: str
    x: Samples
    y: np.ndarray
    digest: str
    is_random: bool = False
    columns: tuple[str, ...] = ()
    dataset: Any = None

    def refusal(self, allowed: str) -> UsageError:
        """The exception to raise if the shard cannot be used."""
        return UsageError(self.name, self.kind, allowed)


def is_dataset(value: Any) -> bool:
    """Whether a value is meant as a Dataset, although it may be of a kind that is refused."""
    if _derives_from(value, "Dataset", "DataLoader"):
        return True
    is_other = isinstance(value, list | tuple | range | str | bytes | Mapping | type)
    is_array = hasattr(value, "__array__") or hasattr(value, "toarray")
    has_items = hasattr(value, "__len__") and hasattr(value, "__getitem__")
    return has_items and not (is_other or is_array)


def is_per_node(value: Any) -> bool:
    """Whether a value is a list of shards."""
    if not isinstance(value, list | tuple):
        return False
    return any(map(is_dataset, value)) or (_has_pairs(value) and not _has_labelled_items(value))


def shards_of(value: Any, name: str) -> list[Shard]:
    """The shards of a list, or the value as the only one. Raises UsageError."""
    if is_per_node(value):
        return [_shard(shard, f"{name}[{node}]") for node, shard in enumerate(value)]
    return [_shard(value, name)]


def check_alike(first: Shard, other: Shard) -> None:
    """Raise UsageError unless two shards can be parts of one data set."""
    expected = _traits(first)
    for what, actual in _traits(other).items():
        if actual != expected[what]:
            has = f"it has {actual}, but {first.name} has {expected[what]}"
            raise other.refusal(f"expected {what}; {has}")
    if first.columns and other.columns:
        for column, first_column in zip(other.columns, first.columns, strict=True):
            if column != first_column:
                has = f"it has {column!r} where {first.name} has {first_column!r}"
                raise other.refusal(f"expected the same columns in the same order; {has}")


def _traits(shard: Shard) -> dict[str, object]:
    return {
        "samples of equal shape": shard.x.shape[1:],
        # Bytes beside floats are most likely images of which only some were scaled.
        "samples of one type": "uint8" if shard.x.dtype == np.uint8 else "other numbers",
        "targets of equal shape": () if shard.y.shape[1:] == (1,) else shard.y.shape[1:],
        "targets of one type": "texts" if shard.y.dtype.kind in "US" else "numbers",
    }


def _derives_from(value: Any, *names: str) -> bool:
    """Whether a value is an instance of one of these classes of torch."""
    kinds = type(value).__mro__
    return any(kind.__name__ in names and kind.__module__.startswith("torch.") for kind in kinds)


def _has_pairs(values: Any) -> bool:
    """Whether all entries are pairs that begin with more than a number."""
    return bool(values) and all(
        isinstance(entry, list | tuple) and len(entry) == 2 and not _is_single(entry[0])
        for entry in values
    )


def _has_labelled_items(values: Any) -> bool:
    """Whether a value is a list of pairs (x, label)."""
    return isinstance(values, list | tuple) and _has_pairs(values) and _is_single(values[0][1])


def _is_single(value: Any) -> bool:
    return np.isscalar(value) or getattr(value, "ndim", None) == 0


def _shard(value: Any, name: str) -> Shard:
    kind = type(value).__name__
    for refused_kind, allowed in _REFUSED.items():
        if _derives_from(value, refused_kind):
            raise UsageError(name, kind, allowed)
    if is_dataset(value) or _has_labelled_items(value):
        items = Items(value, name)
        return Shard(name, kind, items.x, items.y, items.digest, items.is_random, dataset=value)
    if not isinstance(value, list | tuple):
        raise UsageError(name, kind, _FORMS)
    if len(value) != 2:
        raise UsageError(name, kind, f"{_FORMS}; its length is {len(value)}")
    inputs, targets = value
    try:
        x, y = _arrays(inputs, targets)
    except ValueError as error:
        raise UsageError(name, "(x, y)", str(error)) from error
    columns = tuple(column for column in getattr(inputs, "columns", ()) if isinstance(column, str))
    columns = columns if x.shape[1:] == (len(columns),) else ()
    return Shard(name, "(x, y)", x, y, digest_of([x, y]), columns=columns)


def _arrays(inputs: Any, targets: Any) -> tuple[np.ndarray, np.ndarray]:
    """A pair as arrays with a row for each sample. Raises ValueError."""
    if hasattr(inputs, "toarray"):
        raise ValueError("expected a dense array; x is sparse, so pass x.toarray()")
    x = as_array(inputs, "x")
    y = as_array(targets, "y", has_texts=True)
    if not x.size:
        raise ValueError(f"expected at least one sample; x is empty, with the shape {x.shape}")
    if y.shape[:1] != x.shape[:1] or not x.ndim:
        shapes = f"x has the shape {x.shape}, but y has {y.shape}"
        raise ValueError(f"expected a target for each sample; {shapes}")
    for name, array in (("x", x), ("y", y)):
        if (place := first_unusable(array)) is not None:
            has = f"{name}{list(place)} is {array[place]}"
            raise ValueError(f"expected numbers that are finite in float32; {has}")
    return x, y
