"""The robust averaging rules. m is the number of models, f of which may be Byzantine.

The base classes are in robust_base.py. The subclasses of `Centred` start from the model of
the node that averages, so only peers can use them.
"""

import itertools
import math
from collections.abc import Iterable
from dataclasses import dataclass
from typing import ClassVar

import numpy as np

from healmpi.algorithms.averages.robust_base import (
    Centred,
    Robust,
    mean_of,
    nearest,
    tolerated_option,
)
from healmpi.settings import Section, option

# Rules that treat each parameter separately. Source of both rules: Yin et al. 2018,
# "Byzantine-robust distributed learning".


class Median(Robust):
    """The median of each parameter; of an even number of models the mean of the middle two."""

    name: ClassVar[str] = "median"
    elementwise: ClassVar[bool] = True

    def robust(self, models: np.ndarray, bad: int) -> np.ndarray:
        aside = (len(models) - 1) // 2
        return mean_of(np.sort(models, axis=0)[aside : len(models) - aside])


class TrimmedMean(Robust):
    """The mean of each parameter without its f smallest and f largest values."""

    name: ClassVar[str] = "trimmed_mean"
    elementwise: ClassVar[bool] = True

    def robust(self, models: np.ndarray, bad: int) -> np.ndarray:
        return mean_of(np.sort(models, axis=0)[bad : len(models) - bad])


# The mean of selected models.


class MultiKrum(Robust):
    """The mean of the m - f models that are closest to their m - f - 2 nearest ones.

    Source: Blanchard et al. 2017, "Machine learning with adversaries".
    """

    name: ClassVar[str] = "multi_krum"

    def max_byzantine(self, count: int) -> int:
        return (count - 3) // 2

    def chosen(self, count: int, bad: int) -> int:
        """Return how many models are averaged."""
        return count - bad

    def robust(self, models: np.ndarray, bad: int) -> np.ndarray:
        count = len(models)
        if count < 3:
            return mean_of(models)
        # The first distance of each row is that of a model to itself.
        scores = np.sort(self.distances(models), axis=1)[:, 1 : max(1, count - bad - 2) + 1].sum(
            axis=1
        )
        return mean_of(models[nearest(scores, self.chosen(count, bad))])


class Krum(MultiKrum):
    """The model that is closest to its m - f - 2 nearest ones."""

    name: ClassVar[str] = "krum"

    def chosen(self, count: int, bad: int) -> int:
        return 1


MOST_SUBSETS = 20_000


class Mda(Robust):
    """The mean of the m - f models that are closest together.

    This is the subset with the smallest diameter (largest distance between two of its models). If
    there are more than MOST_SUBSETS choices, it compares only subsets that consist of one model and
    its nearest neighbours.

    Sources: Rousseeuw 1985; El-Mhamdi et al. 2018, "The hidden vulnerability of distributed
    learning" (minimum diameter averaging).
    """

    name: ClassVar[str] = "mda"

    def robust(self, models: np.ndarray, bad: int) -> np.ndarray:
        count, apart = len(models), self.distances(models)
        subsets: Iterable[tuple[int, ...]] = itertools.combinations(range(count), count - bad)
        if math.comb(count, bad) > MOST_SUBSETS:
            subsets = [tuple(nearest(row, count - bad).tolist()) for row in apart]
        best = min(subsets, key=lambda some: float(apart[np.ix_(some, some)].max()))
        return mean_of(models[list(best)])


# A centre that distant models hardly move.


STEPS, SMALLEST, ENOUGH = 100, 1e-6, 1e-7
"""Largest number of iterations; smallest distance; relative length of a step that ends them."""


class GeometricMedian(Robust):
    """The point with the smallest sum of distances to all models.

    It is computed by the smoothed Weiszfeld algorithm. Source: Pillutla et al. 2022, "Robust
    aggregation for federated learning" (RFA).
    """

    name: ClassVar[str] = "geometric_median"

    def robust(self, models: np.ndarray, bad: int) -> np.ndarray:
        table = models.astype(np.float64)
        point = table.mean(axis=0)
        for _ in range(STEPS):
            # Row by row: a temporary table would be as large as all models.
            shares = 1.0 / np.maximum(SMALLEST, np.sqrt(self.squares(row - point for row in table)))
            shares /= shares.sum()
            before, point = point, _sum(shares, table)
            moved, length = self.squares(np.stack([point - before, point]))
            if moved <= ENOUGH**2 * max(1.0, length):
                break
        return point


CLIPPING_STEPS = 3


class CentredClipping(Robust):
    """The median plus the mean of the models' clipped differences from it.

    Differences are clipped to their median length, and the step is repeated three times. The
    publication starts from the previous average and has a fixed radius. This version keeps no state
    and needs no configured radius.

    Source: Karimireddy, He, Jaggi 2021, "Learning from history for Byzantine robust optimization".
    """

    name: ClassVar[str] = "centred_clipping"

    def robust(self, models: np.ndarray, bad: int) -> np.ndarray:
        table = models.astype(np.float64)
        centre = np.median(table, axis=0)
        for _ in range(CLIPPING_STEPS):
            apart = table - centre
            lengths = np.sqrt(self.squares(apart))
            radius = np.median(lengths)
            centre = centre + (
                np.minimum(1.0, radius / np.maximum(lengths, SHORTEST))[:, None] * apart
            ).mean(axis=0)
        return centre


# Starting from the node's own model.


class Nna(Centred):
    """The mean of the m - f models that are closest to the node's model, including it.

    Source: Farhadkhani et al. 2023, "Robust collaborative learning with linear gradient overhead"
    (nearest neighbour averaging, MoNNA).
    """

    name: ClassVar[str] = "nna"

    def moved(
        self, own: np.ndarray, apart: np.ndarray, lengths: np.ndarray, bad: int
    ) -> np.ndarray:
        return own + apart[nearest(lengths, len(lengths) - bad)].mean(axis=0)


@dataclass(frozen=True, slots=True)
class ClippedGossipSettings(Section):
    """Options of ClippedGossip."""

    title: ClassVar[str] = "rule"
    tolerated: float = tolerated_option()
    clip_radius: float = option(
        0.0,
        "ClippedGossip's tau: distance beyond which another model is clipped. 0: derived from "
        "the distances of all but the f furthest models.",
        low=0.0,
    )


class ClippedGossip(Centred):
    """The node's model plus the mean of the models' clipped differences from it.

    Source: He, Karimireddy, Jaggi 2022, "Byzantine-robust decentralized learning via ClippedGossip"
    (arXiv 2202.01545):

        x_i <- x_i + sum over j of w_ij clip(x_j - x_i, tau_i)

    All models have the same weight, w = 1 / m. The publication's theoretical radius depends on
    which nodes are honest. Its practical radius, used here, ignores the f most distant models:
    tau^2 is the sum of the other squared distances, divided by f.
    """

    name: ClassVar[str] = "clipped_gossip"
    Settings: ClassVar[type[Section]] = ClippedGossipSettings

    def moved(
        self, own: np.ndarray, apart: np.ndarray, lengths: np.ndarray, bad: int
    ) -> np.ndarray:
        radius = self.settings.clip_radius
        if not radius:
            radius = (
                math.sqrt(np.square(np.sort(lengths)[: len(lengths) - bad]).sum() / bad)
                if bad
                else math.inf
            )
        return _clipped(own, apart, lengths, radius)


class CsPlus(Centred):
    """Like `clipped_gossip`, with the 2f largest differences clipped to the next one.

    This radius tolerates more Byzantine models. Source: Gaucher, Dieuleveut, Hendrikx 2025,
    "Unified breakdown analysis for Byzantine robust gossip" (ICML).
    """

    name: ClassVar[str] = "cs_plus"

    def moved(
        self, own: np.ndarray, apart: np.ndarray, lengths: np.ndarray, bad: int
    ) -> np.ndarray:
        # `lengths` includes the own model, with distance 0.
        radius = float(np.sort(lengths)[max(0, len(lengths) - 2 * bad - 1)]) if bad else math.inf
        return _clipped(own, apart, lengths, radius)


SHORTEST = 1e-30
"""Smallest length, to avoid a division by 0."""


def _clipped(own: np.ndarray, apart: np.ndarray, lengths: np.ndarray, radius: float) -> np.ndarray:
    """Move the own model by the mean of all differences, each clipped to the length `radius`."""
    shares = np.minimum(1.0, radius / np.maximum(lengths, SHORTEST))
    return own + _sum(shares, apart) / len(apart)


def _sum(shares: np.ndarray, rows: np.ndarray) -> np.ndarray:
    """Return the sum of shares times rows, in order: float64 [floats]. Uses no temporary table."""
    result = shares[0] * rows[0]
    for share, row in zip(shares[1:], rows[1:], strict=True):
        result += share * row
    return result
