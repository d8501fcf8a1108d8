"""Finds the classes among labels, for all formats."""

from typing import Any

import numpy as np

from healmpi.datasets.data import MOST_CLASSES
from healmpi.datasets.ranks import ALONE, Peers

FEW_CLASSES = 20
"""Up to this number of classes, labels are accepted even with only one or two samples per class.

With more classes and so few samples of each, the column probably does not contain labels.
"""

PREDICTS = "set task.name = 'regression' to predict numbers"
"""Advice for labels that are numbers but do not look like classes."""


class NoClasses(ValueError):
    """Labels cannot be classes. The message says what was expected."""


def classes_of(labels: np.ndarray, peers: Peers = ALONE, count: int = 0) -> dict[Any, str]:
    """The different labels in ascending order, each with the name of its class.

    - labels: texts, booleans or numbers
    - count: the number of samples of all ranks; 0: that of the labels

    Raises NoClasses.
    """
    distinct = np.unique(labels)
    count = count or len(labels)
    if distinct.dtype.kind == "f":
        is_whole = np.isfinite(distinct) & (distinct == np.floor(distinct))
        if not is_whole.all():
            fraction = peers.quoted(distinct[~is_whole][0].item())
            raise NoClasses(f"labels must be text or whole numbers, not {fraction}; {PREDICTS}")
    if peers.is_local:
        _refuse_measurements(distinct, count)
        peers.gather("checks", None)  # no rank sends its labels if one has measurements
        distinct = np.unique(np.concatenate(peers.gather("categories and classes", distinct)))
    names = [str(int(label) if distinct.dtype.kind == "f" else label) for label in distinct]
    if len(names) < 2:
        raise NoClasses(f"expected labels with at least two classes; all labels are {names[0]!r}")
    if len(names) > MOST_CLASSES:
        raise NoClasses(f"expected at most {MOST_CLASSES} different labels; there are {len(names)}")
    _refuse_measurements(distinct, count)
    return dict(zip(distinct.tolist(), names, strict=True))


def _refuse_measurements(distinct: np.ndarray, count: int) -> None:
    if len(distinct) <= max(FEW_CLASSES, count / 3):
        return
    problem = (
        f"the labels look like measurements, not classes: there are {len(distinct)} different "
        f"values in {count} samples"
    )
    raise NoClasses(f"{problem}; {PREDICTS}" if distinct.dtype.kind in "iuf" else problem)
