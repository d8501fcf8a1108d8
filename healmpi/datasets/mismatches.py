"""Notes on columns whose values do not meet across owners: another unit, -999, F against female.

Only each owner's counts, means and variances are used, which the ranks exchange for the scaling
anyway. Owners differ for good reasons too, so a difference must be gross, and is never refused.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from healmpi.datasets import census, features
from healmpi.datasets.census import OwnerMoments
from healmpi.datasets.data import Dataset
from healmpi.datasets.phrases import first_of
from healmpi.datasets.plan import EMPTY, Category, Features, Number, WholeSamples

_FEWEST_SAMPLES = 10
"""Fewer samples, of an owner or of a category, can differ by chance."""

_APART = 1.5
"""Ranges of so many deviations around two means must not touch. Pounds and kilograms do not."""

_WIDER = 3.0
"""Ratio of deviations that outliers cause. One -999 among 120 values of 110 (s.d. 25) gives 4."""

_OTHER_SCALE = 5.0
"""Ratio of the means and of the deviations of amounts, from which they have another unit."""

_NARROW = 0.5
_WITHOUT_LONG_TAIL = 1.5
"""Ratios of deviation to mean. With a long tail, the deviations of owners differ widely."""

_FREQUENT = 0.2
"""Share of an owner's samples from which it is odd that another owner lacks their category."""

_MOST_NOTES = 5

_WIDEST_ARRAY = 100
"""Longer rows of an array are pixels or embeddings, whose entries have no units of their own."""


def of_inputs(
    inputs: Features | WholeSamples, moments: OwnerMoments, owners: Sequence[str]
) -> list[str]:
    """Notes on the features. moments: those of the training samples of these owners."""
    comparison = _Comparison(moments, owners)
    if isinstance(inputs, WholeSamples):
        width = len(moments.mean)
        if width > _WIDEST_ARRAY:
            return []
        origins = inputs.origin or np.zeros(width)
        return _notes(
            {f"feature {at + 1}": comparison.numbers(at, origins[at]) for at in range(width)}
        )
    differences = {}
    for feature, span in features.spans(inputs):
        title = f"the column {feature.name or feature.column + 1}"
        if isinstance(feature, Number):
            differences[title] = comparison.numbers(span.start, feature.origin)
        elif isinstance(feature, Category):
            differences[title] = comparison.categories(span, feature.texts)
    return _notes(differences)


def of_targets(data: Dataset) -> list[str]:
    """Notes on the numbers to predict. splits/labels.py compares classes."""
    y = data.train_y
    if data.sites is None or data.owners is None or y.dtype != np.float32 or y.ndim != 2:
        return []
    if y.shape[1] > _WIDEST_ARRAY or data.peers.all("checks", np.isin(y, (0, 1)).all()):
        return []
    moments = census.owner_moments(data.peers, "sums of targets", y, data.owners)
    comparison = _Comparison(moments, data.owner_names)
    names = data.labels or range(1, y.shape[1] + 1)
    return _notes({f"the target {name}": comparison.numbers(at) for at, name in enumerate(names)})


def _notes(differences: dict[str, str]) -> list[str]:
    titles = [title for title, difference in differences.items() if difference]
    notes = [
        f"{title} differs between owners: {differences[title]}" for title in titles[:_MOST_NOTES]
    ]
    if further := titles[_MOST_NOTES:]:
        notes.append(f"owners also differ in {first_of(further)}")
    return notes


class _Comparison:
    """Compares each owner with a typical one. Its methods return '' if nothing is odd."""

    def __init__(self, moments: OwnerMoments, owners: Sequence[str]):
        # With gaps, an owner has a count for each feature.
        counts = np.broadcast_to(moments.counts.reshape(len(owners), -1), moments.means.shape)
        is_large = counts.max(axis=1, initial=0) >= _FEWEST_SAMPLES
        self._owners = np.array(owners)[is_large]
        self._counts = counts[is_large]
        self._means = moments.means[is_large]
        self._deviations = np.sqrt(moments.variances[is_large])

    def numbers(self, feature: int, origin: float = 0.0) -> str:
        """How the values of a feature differ. origin: what was subtracted from them."""
        has_enough = self._counts[:, feature] >= _FEWEST_SAMPLES
        owners = self._owners[has_enough]
        if len(owners) < 2:
            return ""
        means = self._means[has_enough, feature] + origin
        deviations = self._deviations[has_enough, feature]
        typical = np.argsort(means, kind="stable")[len(means) // 2]
        is_odd = _are_unlike(means, deviations, means[typical], deviations[typical])
        is_odd |= _are_unlike(means[typical], deviations[typical], means, deviations)
        if not is_odd.any():
            return ""

        def values(owner: int) -> str:
            return f"{means[owner]:.4g} (s.d. {deviations[owner]:.3g}) in {owners[owner]}"

        odd = first_of([*map(values, np.flatnonzero(is_odd).tolist())])
        return (
            f"it is {odd}, but {values(typical)}; check its unit, and whether a number such as "
            "-999 marks gaps (in tables, data.missing names it)"
        )

    def categories(self, span: slice, texts: Sequence[str]) -> str:
        """Which frequent texts an owner has in place of those of the typical one."""
        if len(self._owners) < 2:
            return ""
        shares = self._means[:, span]
        has_text = (shares > 0) & (np.array(texts) != EMPTY)  # nobody has spelt a gap
        typical = (shares @ has_text.sum(axis=0)).argmax()
        for owner in range(len(shares)):
            only_own = has_text[owner] & ~has_text[typical]
            only_typical = has_text[typical] & ~has_text[owner]
            if self._are_many(owner, span, only_own) and self._are_many(
                typical, span, only_typical
            ):
                own = first_of([repr(texts[at]) for at in np.flatnonzero(only_own).tolist()])
                usual = first_of([repr(texts[at]) for at in np.flatnonzero(only_typical).tolist()])
                return (
                    f"{self._owners[owner]} has {own} where {self._owners[typical]} has {usual}; "
                    "if they mean the same, spell them the same way"
                )
        return ""

    def _are_many(self, owner: int, span: slice, is_unmatched: np.ndarray) -> bool:
        """Whether too many of an owner's samples have these texts for another to lack them by chance."""
        shares = self._means[owner, span][is_unmatched]
        repeats = shares.sum() * self._counts[owner, span.start] - len(shares)
        return bool(shares.sum() >= _FREQUENT and repeats >= max(_FEWEST_SAMPLES, 3 * len(shares)))


def _are_unlike(
    mean: np.ndarray, deviation: np.ndarray, usual_mean: np.ndarray, usual_deviation: np.ndarray
) -> np.ndarray:
    """Whether values lie apart from the usual ones, have outliers, or are a multiple of them."""
    is_apart = np.abs(mean - usual_mean) > _APART * (deviation + usual_deviation)
    is_apart &= ~np.isclose(mean, usual_mean, atol=0)

    is_wider = (usual_deviation > 0) & (deviation > _WIDER * usual_deviation)
    # A long tail raises the mean with the deviation, but a negative mark lowers it.
    is_lowered = (mean < usual_mean) & (deviation > np.abs(usual_mean))
    is_usually_narrow = usual_deviation < _NARROW * np.abs(usual_mean)
    has_outliers = is_wider & (
        is_lowered | (is_usually_narrow & (deviation > _NARROW * np.abs(mean)))
    )

    are_amounts = (deviation < _WITHOUT_LONG_TAIL * mean) & (
        usual_deviation < _WITHOUT_LONG_TAIL * usual_mean
    )
    is_multiple = (mean > _OTHER_SCALE * usual_mean) & (deviation > _OTHER_SCALE * usual_deviation)
    return is_apart | has_outliers | (are_amounts & is_multiple)
