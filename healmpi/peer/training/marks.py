"""The digests by which peers recognize that their loaders give the same batches.

A pass has a *mark* for its batches 0, 1, 3, 7, 15 and so on, since data may begin alike and differ
later. But random augmentations and masks make batches of the same samples differ. So if a loader is
known to read its data set in order, a few samples with fixed random numbers stand for it.
"""

import hashlib
import io
import itertools
import pickle
import random
import secrets
from collections.abc import Sequence
from typing import Any

import numpy as np
import torch
from torch.utils.data import IterableDataset, SequentialSampler

from healmpi.peer.board import MARK_DIGITS, Cursor
from healmpi.peer.stages import generators
from healmpi.peer.training.reseeding import parts_of

SAMPLES = 16


class _Pickler(pickle.Pickler):
    """Writes equal values as equal bytes, wherever they lie in memory."""

    def persistent_id(self, value: Any) -> Any:
        if not isinstance(value, torch.Tensor):
            return None
        values = value.detach().to_dense().cpu().flatten().contiguous()
        return (*value.shape, hashlib.sha256(values.view(torch.uint8).numpy()).digest())


def mark_of(value: Any) -> str:
    """A random one for a value that cannot be compared."""
    data = io.BytesIO()
    pickler = _Pickler(data)
    pickler.fast = True  # or it would tell whether equal parts are one object
    try:
        pickler.dump(value)
    except Exception:  # a user's class may raise anything
        return secrets.token_hex(MARK_DIGITS // 2)
    return hashlib.sha256(data.getbuffer()).hexdigest()[:MARK_DIGITS]


def is_due(index: int, marks: str) -> bool:
    """Whether the batch with this index has the next mark."""
    return index + 1 == 2 ** (len(marks) // MARK_DIGITS)


def agree(one: Cursor, other: Cursor) -> bool:
    """Whether two loaders have given the same batches, as far as both are read."""
    shorter, longer = sorted((one.marks, other.marks), key=len)
    return one.has_marks and other.has_marks and longer.startswith(shorter)


def can_sample(loaders: Sequence[Any]) -> bool:
    """Whether these loaders read in order from data sets that lose nothing by a look."""
    return bool(loaders) and all(map(_can_sample, loaders))


def _can_sample(loader: Any) -> bool:
    if getattr(loader, "collate_fn", None) is None:
        return False
    if isinstance(loader.dataset, IterableDataset):
        return _package_of(loader.dataset) == "datasets"
    parts = [*parts_of([loader])]
    is_usual = all(_package_of(part) in ("torch", "accelerate") for part in parts)
    return is_usual and any(isinstance(part, SequentialSampler) for part in parts)


def _package_of(value: Any) -> str:
    package, _, _ = type(value).__module__.partition(".")
    return package


def of_samples(loaders: Sequence[Any]) -> str:
    """The mark of loaders that `can_sample` allows, or '' if their samples cannot be read so."""
    states = generators.states_of()
    try:
        random.seed(0)
        np.random.seed(0)
        torch.default_generator.manual_seed(0)
        return mark_of([*map(_sampled, loaders)])
    except Exception:  # a user's functions may need a worker, or a whole batch
        return ""
    finally:
        generators.restore(states)


def _sampled(loader: Any) -> tuple[int, Any]:
    dataset = loader.dataset
    if isinstance(dataset, IterableDataset):
        return 0, loader.collate_fn([*itertools.islice(dataset, SAMPLES)])
    indices = np.linspace(0, len(dataset) - 1, SAMPLES).round().astype(int).tolist()
    return len(loader), loader.collate_fn([dataset[index] for index in indices])
