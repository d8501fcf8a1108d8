"""The base classes of robust averaging rules, which tolerate some Byzantine models.

They ignore weights, because a weight is what its sender claims. The bits of a result depend neither
on the number of ranks nor on slices. The rules are in robust.py, with their sources.
"""

import math
import zlib
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np

from healmpi import streams
from healmpi.algorithms.averaging import BLOCK, Average, sum_in_order
from healmpi.settings import Section, option

NOTHING, NNM, BUCKETING = "nothing", "nnm", "bucketing"


def tolerated_option() -> Any:
    """Return the option `rule.tolerated`."""
    return option(
        0.2,
        "f: how many Byzantine models a robust rule should tolerate in one average. A value "
        "below 1 is a share of the models. If there are too few models for f, the rule uses the "
        "largest number that it can tolerate.",
        low=0.0,
        high=1_000_000.0,
    )


@dataclass(frozen=True, slots=True)
class RobustSettings(Section):
    """Options of robust averages."""

    title: ClassVar[str] = "rule"
    tolerated: float = tolerated_option()
    before: str = option(
        NOTHING,
        "Step before a robust average. 'nnm': replace each model by the mean of its "
        "nearest neighbours. 'bucketing': replace the models by means of small random "
        "groups. Rules that start from the node's own model have no such step.",
        choices=(NOTHING, NNM, BUCKETING),
    )


class Robust(Average):
    """An average that tolerates f Byzantine models.

    Elementwise rules treat each coordinate separately. Rules that use distances, and all rules with
    a step before the average (`rule.before`), depend on whole models.
    """

    Settings: ClassVar[type[Section]] = RobustSettings
    elementwise: ClassVar[bool] = False

    def __init__(self, settings: Any = None):
        super().__init__(settings or RobustSettings())
        alone = getattr(self.settings, "before", NOTHING) == NOTHING
        self.elementwise = type(self).elementwise and alone  # type: ignore[misc]  # per instance
        self.measures = not self.elementwise  # type: ignore[misc]

    def max_byzantine(self, count: int) -> int:
        # Fewer than half, unless a rule tolerates less.
        return (count - 1) // 2

    def expected_byzantine(self, count: int) -> int:
        wanted = self.settings.tolerated
        return math.ceil(wanted * count - 1e-9) if wanted < 1 else int(wanted)

    def byzantine_count(self, count: int) -> int:
        """Return f for this number of models."""
        return max(0, min(self.max_byzantine(count), self.expected_byzantine(count)))

    def average(self, vectors: Sequence[np.ndarray], weights: Sequence[int]) -> np.ndarray:
        table, bad = np.stack(vectors), self.byzantine_count(len(vectors))
        if not self.elementwise:
            table = BEFORE[self.settings.before](self, table, bad)
            # There may be fewer models now, with the same number of Byzantine ones.
            bad = min(bad, max(0, self.max_byzantine(len(table))))
        return self.robust(table, bad).astype(np.float32)

    def robust(self, models: np.ndarray, bad: int) -> np.ndarray:
        """Return the average: [size], of any float type.

        - models: float32 [m, size], m > 0
        - bad: f, which is at most what the rule tolerates

        In a hub group, `models` is this rank's slice. Use `total` and the methods below for sums
        over whole models.
        """
        raise NotImplementedError

    def squares(self, rows: Iterable[np.ndarray]) -> np.ndarray:
        """Return the squared lengths of vectors: float64 [rows]. rows: float64 [floats] each."""
        return self.total(np.square(row) for row in rows)

    def distances(self, models: np.ndarray) -> np.ndarray:
        """Return the squared distances between all pairs: float64 [m, m].

        models: float32 [m, floats].
        """
        count = len(models)
        found = np.zeros((count, count))
        if count > 1:
            found[np.tril_indices(count, -1)] = self.total_of(_apart(models))
        return found + found.T


def _apart(models: np.ndarray) -> np.ndarray:
    """Return squared distances by blocks: float64 [pairs, blocks].

    Each model is paired with all models before it.
    """
    count, size = models.shape
    table = np.zeros((count, -(-size // BLOCK), BLOCK))
    table.reshape(count, -1)[:, :size] = models
    parts = []
    for number in range(1, count):
        apart = table[:number] - table[number]
        parts.append(np.einsum("ijk,ijk->ij", apart, apart))
    return np.concatenate(parts)


class Centred(Robust):
    """A robust average that starts from the node's own model, which the node can trust.

    Only rules in which peers exchange models can use it.
    """

    centred: ClassVar[bool] = True

    def around(
        self, own: np.ndarray, vectors: Sequence[np.ndarray], weights: Sequence[int]
    ) -> np.ndarray:
        apart = np.subtract(np.stack(vectors), own, dtype=np.float64)
        lengths = np.sqrt([np.square(row).sum() for row in apart])
        return self.moved(own, apart, lengths, self.byzantine_count(len(vectors))).astype(
            np.float32
        )

    def moved(
        self, own: np.ndarray, apart: np.ndarray, lengths: np.ndarray, bad: int
    ) -> np.ndarray:
        """Return the new model: [size], of any float type.

        - own: the node's model, float32 [size]
        - apart: each model minus `own`, float64 [m, size]
        - lengths: lengths of these differences
        - bad: f, which is at most what the rule tolerates
        """
        raise NotImplementedError


def ignores_sparse_changes(average: Average) -> bool:
    """Whether a rule discards a change to a weight if only a few of the models have it."""
    is_mixed = getattr(getattr(average, "settings", None), "before", NOTHING) == NNM
    return isinstance(average, Robust) and type(average).elementwise and not is_mixed


def mean_of(models: np.ndarray) -> np.ndarray:
    """Return the mean of models, added in their order: float32 [size]."""
    result = sum_in_order(list(models), [1] * len(models))
    result /= np.float32(len(models))
    return result


def nearest(row: np.ndarray, count: int) -> np.ndarray:
    """Return the indices of the `count` smallest numbers, ascending.

    Ties go to the smaller index.
    """
    return np.sort(np.argsort(row, kind="stable")[:count])


# Steps before an average.


def _nnm(rule: Robust, models: np.ndarray, bad: int) -> np.ndarray:
    """Replace each model by the mean of the m - f models nearest to it, including itself.

    This is nearest neighbour mixing (Allouah et al. 2023).
    """
    return np.stack(
        [mean_of(models[nearest(row, len(models) - bad)]) for row in rule.distances(models)]
    )


def _bucketing(rule: Robust, models: np.ndarray, bad: int) -> np.ndarray:
    """Bucketing (Karimireddy et al. 2022): return means of m / 2f random models each.

    The buckets are made smaller if there would be too few means for the rule to tolerate f
    Byzantine ones. They are the same on all ranks.
    """
    count = len(models)
    size = count // (2 * bad) if bad else 1
    while size > 1 and rule.max_byzantine(-(-count // size)) < bad:
        size -= 1
    if size < 2:
        return models
    key = streams.keys(
        zlib.crc32(rule.total(models.astype(np.float64)).data), "bucketing", [(count,)]
    )
    order = streams.orders(key, 0, np.array([count]), count)[0]
    return np.stack(
        [mean_of(models[np.sort(order[first : first + size])]) for first in range(0, count, size)]
    )


BEFORE: dict[str, Callable[[Robust, np.ndarray, int], np.ndarray]] = {
    NOTHING: lambda rule, models, bad: models,
    NNM: _nnm,
    BUCKETING: _bucketing,
}
"""The steps before an average: the rule, models float32 [m, size] and f -> float32 [any, size]."""
