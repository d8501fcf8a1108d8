"""Gives `Task.measure` the outputs of the whole test set at once, since it may compute no mean.

If they do not fit into memory, or cannot be joined, it gets batches. A trial must then show that it
returns means over samples.
"""

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
import torch
from torch.utils._pytree import tree_leaves, tree_map

from healmpi.datasets import lazy_rows
from healmpi.datasets.data import Dataset
from healmpi.learning.task import Task, measured
from healmpi.learning.trial_samples import trial_samples
from healmpi.settings import UsageError

MOST_OUTPUTS = 2**26
"""Largest number of outputs of a model that are joined, 256 MB."""

FEWEST_TRIAL_SAMPLES, MOST_TRIAL_SAMPLES = 3, 48

ROUNDING = 1e-3
"""Largest relative difference between two ways of computing a mean."""

Predict = Callable[[np.ndarray, np.ndarray], tuple[Any, torch.Tensor]]
"""Stored samples and their targets -> the arguments of `Task.measure`, from a new network."""


def joined(batches: Sequence[Any]) -> Any:
    """The outputs of several batches as those of one. Each is a tensor, or a container of tensors."""
    return tree_map(lambda *parts: torch.cat(parts), *batches)


def is_needed(task: Task, data: Dataset, batch_size: int, predict: Predict) -> bool:
    """Whether batches of test samples are to be joined. All ranks find the same.

    Raises UsageError if they cannot be, although the task may need it.
    """
    census = data.census
    count = len(data.test_y) if census is None or census.public else int(max(census.test))
    # Padded texts are measured one by one, see ignored_targets.py.
    if count <= batch_size or data.has_ignored or not task.may_need_all_samples:
        return False
    x, y = _spread_samples(data, max(FEWEST_TRIAL_SAMPLES, min(batch_size, MOST_TRIAL_SAMPLES)))
    third = len(y) // 3
    parts = [predict(x[rows], y[rows]) for rows in (slice(third), slice(third, None)) if third]
    parts = parts or [predict(x, y)]
    if not all(_has_rows(outputs, len(targets)) for outputs, targets in parts):
        why = "the outputs of the network are not tensors with a row for each sample"
    elif (size := count * sum(one[0].numel() for one in tree_leaves(parts[0][0]))) > MOST_OUTPUTS:
        why = f"the test set has {size:,} outputs, and at most {MOST_OUTPUTS:,} are kept"
    else:
        return True
    if task.scores[0] in task.further_scores:
        allowed = f"it is computed on all test samples at once, but {why}"
        raise UsageError("task.score", task.scores[0].name, f"{allowed}; see data.test_samples")
    if not _returns_means(task, predict(x, y), parts):
        raise UsageError(
            "task.factory",
            task.factory,
            f"its measure(outputs, targets) gets batches, since {why}; so it must return means "
            "over samples, from which evaluate(means) computes the scores",
        )
    return False


def _spread_samples(data: Dataset, count: int) -> tuple[np.ndarray, np.ndarray]:
    """Samples from all over the test set, which may be sorted by class."""
    if data.census is not None:
        return trial_samples(data, count)
    rows = np.linspace(0, len(data.test_y) - 1, count).astype(np.int64)
    return lazy_rows.selected(data.test_x, rows)[:], lazy_rows.selected(data.test_y, rows)[:]


def _has_rows(outputs: Any, count: int) -> bool:
    return all(torch.is_tensor(one) and one.shape[:1] == (count,) for one in tree_leaves(outputs))


def _returns_means(task: Task, whole: tuple[Any, Any], parts: Sequence[tuple[Any, Any]]) -> bool:
    """Whether what is measured on a batch is the weighted mean of what is measured on its parts."""
    of_parts = [measured(task, *part) for part in parts]
    sizes = [len(targets) for _, targets in parts]
    for name, value in measured(task, *whole).items():
        mean = np.average([found[name] for found in of_parts], axis=0, weights=sizes)
        if not np.allclose(mean, value, rtol=ROUNDING, atol=1e-6):
            return False
    return True
