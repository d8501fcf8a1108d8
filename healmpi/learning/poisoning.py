"""Poisoned training samples of Byzantine nodes: flipped labels and backdoors.

Sources: flipped labels, Tolpegin et al. 2020; a trigger in the corner of images, Gu et al. 2017
(BadNets); backdoors in federated learning, Bagdasaryan et al. 2020. The form of the trigger and the
share of samples with it are choices of healmpi, since they must suit any data set.
"""

import functools

import numpy as np

from healmpi.datasets import lazy_rows
from healmpi.datasets.data import Dataset
from healmpi.datasets.lazy_rows import LazyRows, Samples

FLIPPED, BACKDOOR = "flipped", "backdoor"
"""Ways to poison the samples of a job.

- FLIPPED: each label y becomes `classes - 1 - y`
- BACKDOOR: every second sample has the trigger and the label TARGET
"""

TARGET = 0
"""The class that a backdoored model predicts for samples with the trigger."""

IMAGE_SHARE, FEATURE_SHARE = 7, 10
"""The trigger covers 1/7 of an image's rows and columns, or 1/10 of the features."""


def with_trigger(dataset: Dataset, x: np.ndarray) -> np.ndarray:
    """Copies of stored samples with the trigger.

    In images the trigger is a square in the bottom right corner, as bright as the brightest pixel
    of the training set. In other data the last features are set to their maxima in the training
    set.
    """
    found, train = x.copy(), dataset.train_x
    if isinstance(train, LazyRows):
        train = train.maxima
    if len(dataset.input_shape) > 1:
        rows, columns = (max(1, size // IMAGE_SHARE) for size in x.shape[-2:])
        found[..., -rows:, -columns:] = train.max()
    else:
        last = max(1, x.shape[-1] // FEATURE_SHARE)
        found[..., -last:] = train[..., -last:].max(axis=0)
    return found


def poisoned(dataset: Dataset, indices: np.ndarray, how: str) -> tuple[np.ndarray, np.ndarray]:
    """The training samples and labels of a node, poisoned.

    - indices: the node's indices into the training samples
    - how: FLIPPED, BACKDOOR, or '' for the true samples
    """
    return poisoned_rows(dataset, dataset.train_x[indices], dataset.train_y[indices], how)


def poisoned_rows(
    dataset: Dataset, x: np.ndarray, y: np.ndarray, how: str, places: np.ndarray | None = None
) -> tuple[np.ndarray, np.ndarray]:
    """Some samples and labels of a node, poisoned. The arrays may be changed.

    - places: the place of each among the node's samples; None: these are all, in their order
    """
    if how == FLIPPED:
        return x, dataset.classes - 1 - y
    if how == BACKDOOR:
        rows = slice(None, None, 2) if places is None else places % 2 == 0
        y[rows] = TARGET
        x[rows] = with_trigger(dataset, x[rows])
    return x, y


def backdoor_test_set(dataset: Dataset) -> tuple[Samples, np.ndarray]:
    """The test samples with the trigger, and labels that show whether the backdoor works.

    The label is TARGET. Samples whose true class is TARGET get another label, since predicting
    TARGET for them is no evidence of a backdoor.
    """
    x = lazy_rows.changed(dataset.test_x, functools.partial(with_trigger, dataset))
    return x, np.where(dataset.test_y == TARGET, dataset.classes - 1, TARGET)


def backdoor_success(hits: np.ndarray, tested: np.ndarray) -> float:
    """Share of the samples with the trigger that a model classifies as TARGET.

    - hits: int64 [classes], correct predictions on the samples of `backdoor_test_set`
    - tested: int64 [classes], number of test samples of each class

    Samples of the class TARGET do not count. Returns NaN if there are no others.
    """
    others = int(tested.sum() - tested[TARGET])
    return int(hits[TARGET]) / others if others else float("nan")
