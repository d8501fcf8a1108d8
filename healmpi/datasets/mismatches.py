"""Notes on columns whose values do not meet across owners: another unit, -999, F against female.

Only each owner's counts, means and deviations are used. Owners differ for good reasons too, so a
difference must be gross, and is never refused.
"""

import warnings
from collections.abc import Mapping, Sequence

import numpy as np

from healmpi.datasets.census import rows_by_owner
from healmpi.datasets.data import Dataset
from healmpi.datasets.lazy_rows import Samples, may_vary
from healmpi.datasets.summaries import first_of

_FEWEST_SAMPLES = 10
_MOST_SAMPLES = 10_000
_MOST_NOTES = 5
_WIDEST_ARRAY = 100
"""Longer rows of an array are pixels or embeddings, whose entries have no units of their own."""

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


def notes(data: Dataset, categories: Mapping[str, slice]) -> list[str]:
    """Notes on the features and the numbers to predict, if each owner has files of its own."""
    differences: dict[str, str] = {}
    if (moments := _of_owners(data, data.train_x, data.features, data.origin)) is not None:
        differences |= _of_columns(data.owner_names, "column", data.features, moments)
        for name, span in categories.items():
            texts = [feature.removeprefix(f"{name}=") for feature in data.features[span]]
            how = _of_texts(data.owner_names, texts, moments[..., span])
            differences[f"the column {name}"] = how
    if (moments := _of_owners(data, data.train_y, data.labels, 0.0)) is not None:
        differences |= _of_columns(data.owner_names, "target", data.labels, moments)
    found = [f"{title} differs between owners: {how}" for title, how in differences.items() if how]
    return found[:_MOST_NOTES]


def _of_owners(
    data: Dataset, x: Samples, names: Sequence[str], offsets: np.ndarray | float
) -> np.ndarray | None:
    """`_moments` of each owner: [owners, 3, columns]; None if x has no columns to compare."""
    is_table = x.ndim == 2 and x.dtype == np.float32 and not may_vary(x)
    if data.sites is None or not is_table or (x.shape[1] > _WIDEST_ARRAY and not names):
        return None
    assert data.owners is not None
    own = {
        owner: _moments(x[rows[:_MOST_SAMPLES]], offsets)
        for owner, rows in rows_by_owner(data.owners)
    }
    return np.array([*data.peers.merged("sums of features", own).values()])


def _of_columns(
    owners: Sequence[str], what: str, names: Sequence[str], moments: np.ndarray
) -> dict[str, str]:
    """`_of_numbers` for each column that has other values than 0 and 1, by its title."""
    counts, means, deviations = moments.transpose(1, 2, 0)
    is_flag = np.isclose(deviations**2, means * (1 - means)).all(axis=1)
    differences = {}
    for at in np.flatnonzero(~is_flag).tolist():
        title = f"the {what} {names[at] if names else at + 1}"
        differences[title] = _of_numbers(owners, counts[at], means[at], deviations[at])
    return differences


def _moments(x: np.ndarray, offsets: np.ndarray | float) -> np.ndarray:
    """For each column, the number of values that are no gaps, their mean and their deviation."""
    with warnings.catch_warnings(action="ignore"):  # of columns that have only gaps
        means = np.nanmean(x, axis=0, dtype=float) + offsets
        return np.stack([(~np.isnan(x)).sum(axis=0), means, np.nanstd(x, axis=0, dtype=float)])


def _of_numbers(
    owners: Sequence[str], counts: np.ndarray, means: np.ndarray, deviations: np.ndarray
) -> str:
    """How the values of some owners differ from those of a typical one; '' if they do not."""
    large = np.flatnonzero(counts >= _FEWEST_SAMPLES)
    if len(large) < 2:
        return ""
    typical = large[np.argsort(means[large], kind="stable")[len(large) // 2]]
    is_odd = _are_unlike(means, deviations, means[typical], deviations[typical])
    is_odd |= _are_unlike(means[typical], deviations[typical], means, deviations)

    def values(owner: int) -> str:
        return f"{means[owner]:.4g} (s.d. {deviations[owner]:.3g}) in {owners[owner]}"

    odd = first_of([*map(values, large[is_odd[large]])])
    advice = "check its unit, and whether a number such as -999 marks gaps (data.missing)"
    return odd and f"it is {odd}, but {values(typical)}; {advice}"


def _of_texts(owners: Sequence[str], texts: Sequence[str], moments: np.ndarray) -> str:
    """Which frequent texts an owner has in place of those of the typical one; '' if none."""
    counts, shares, _ = moments.transpose(1, 0, 2)
    has_text = (shares > 0) & (np.array(texts) != "(empty)")
    typical = (shares @ has_text.sum(axis=0)).argmax()

    def unmatched(owner: int, other: int) -> str:
        is_own = has_text[owner] & ~has_text[other]
        share = shares[owner, is_own].sum()
        repeats = share * counts[owner, 0] - is_own.sum()
        are_many = share >= _FREQUENT and repeats >= max(_FEWEST_SAMPLES, 3 * is_own.sum())
        own = [repr(texts[at]) for at in np.flatnonzero(is_own).tolist()]
        return first_of(own) if are_many else ""

    for owner, name in enumerate(owners):
        if (own := unmatched(owner, typical)) and (usual := unmatched(typical, owner)):
            return f"{name} has {own} where {owners[typical]} has {usual}; spell them the same way"
    return ""


def _are_unlike(
    mean: np.ndarray, deviation: np.ndarray, usual_mean: np.ndarray, usual_deviation: np.ndarray
) -> np.ndarray:
    """Whether values lie apart from the usual ones, have outliers, or are a multiple of them."""
    is_apart = np.abs(mean - usual_mean) > _APART * (deviation + usual_deviation)
    is_apart &= ~np.isclose(mean, usual_mean, atol=0)
    is_wider = (usual_deviation > 0) & (deviation > _WIDER * usual_deviation)
    # A long tail raises the mean with the deviation, but a negative mark lowers it.
    is_lowered = (mean < usual_mean) & (deviation > np.abs(usual_mean))
    is_widened = (usual_deviation < _NARROW * abs(usual_mean)) & (deviation > _NARROW * abs(mean))
    is_multiple = (mean > _OTHER_SCALE * usual_mean) & (deviation > _OTHER_SCALE * usual_deviation)
    is_multiple &= deviation < _WITHOUT_LONG_TAIL * mean
    is_multiple &= usual_deviation < _WITHOUT_LONG_TAIL * usual_mean
    return is_apart | (is_wider & (is_lowered | is_widened)) | is_multiple
