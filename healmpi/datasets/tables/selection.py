"""Finds the columns of a table that carry no information, and the rows that lack a cell."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from healmpi.datasets import corrections
from healmpi.datasets.formats.options import FILL
from healmpi.datasets.tables import roles
from healmpi.datasets.tables.agreement import IDS_DIFFERENT, MOST_DIFFERENT, drop_or_keep
from healmpi.datasets.tables.decisions import Question, undecided
from healmpi.datasets.tables.layout import FEWEST_COUNTED, Layout
from healmpi.datasets.tables.samples import Samples
from healmpi.datasets.targets import CLASSES

_SHOWN = 10

_COUNTED = 0.9
"""Least share of the rows whose number follows that of the row before."""

ALL_DIFFERENT = "with a different text in nearly every sample"


def useless(samples: Samples) -> dict[int, str]:
    """The features without information, each with the reason. Raises UsageError."""
    layout = samples.layout
    numbers = {}
    texts = {}
    for place in layout.features:
        if place == layout.owner:
            texts[place] = "with the sample owners"
        elif place == layout.part:
            texts[place] = "with the train/test split (which is applied)"
        elif place in samples.texts:
            texts[place] = _useless_texts(samples, place)
        else:
            numbers[place] = _useless_numbers(samples, place)
    return {place: reason for place, reason in (numbers | texts).items() if reason}


def _useless_texts(samples: Samples, place: int) -> str:
    different = len(samples.texts[place].names)
    is_gap = np.isnan(samples[place])
    has_gap_category = samples.settings.gaps == FILL and samples.spread.count(is_gap) > 0
    if different < (1 if has_gap_category else 2):
        return "with a constant value"
    if place in samples.layout.kept:
        return ""
    if is_own_id(samples, place):
        return "with sample names"
    if different < max(FEWEST_COUNTED, MOST_DIFFERENT * samples.spread.count(~is_gap)):
        return ""
    corrections.record(corrections.DIFFERENT_TEXTS)
    return ALL_DIFFERENT


def _useless_numbers(samples: Samples, place: int) -> str:
    layout = samples.layout
    column = samples[place]
    if samples.peers.all("checks", np.isnan(column[:1]).all() and np.isnan(column).all()):
        return "with only empty cells"
    if place in layout.kept:
        return ""
    if is_own_id(samples, place):
        return "with sample ids"
    if samples.peers.is_local:
        return ""  # `agreement.about_ids` has asked about the others
    if _counts(column, place, layout) or _counts_beside_other_rows(samples, place):
        return "with sample ids"
    if _may_be_id(column, place, layout):
        problem = f"{layout.title(place)} could be a sample id or a feature"
        raise undecided(samples.settings, drop_or_keep(samples.settings, layout, place, problem))
    return ""


def complete_rows(samples: Samples, required: Sequence[int], is_labelled: np.ndarray) -> np.ndarray:
    """Whether each row has its label and all required features: bool [rows].

    Raises UsageError if fewer than half of the samples are left, or only one class.
    """
    layout = samples.layout
    is_complete = is_labelled & samples.columns.are_filled(required)
    left = samples.spread.count(is_complete)
    total = samples.spread.size()
    are_few = 2 * left < total
    if left == total or not (are_few or (left > 1 and _leaves_one_class(samples, is_complete))):
        return is_complete
    gaps = samples.columns.gaps(required)
    gap_counts = dict(zip(required, samples.spread.count(gaps).tolist(), strict=True))
    if not any(gap_counts.values()):
        return is_complete

    worst, *others = sorted(required, key=lambda place: -gap_counts[place])[:_SHOWN]
    problem = f"only {left} of {total} samples have no empty cell"
    if not are_few:
        problem += ", all of one class"
    problem += f"; {layout.title(worst)} has the most empty cells"
    if further := [layout.title(place) for place in others if 4 * gap_counts[place] > total]:
        problem += f", then {', '.join(further)}"
    ways = f"set {samples.settings.extended('drop', [worst])} to leave it out, or data.gaps = 'fill' to fill the gaps"
    raise undecided(samples.settings, Question(problem, ways, {"gaps": FILL}, "gaps filled"))


def _leaves_one_class(samples: Samples, is_complete: np.ndarray) -> bool:
    if samples.reading.wanted != CLASSES or not samples.layout.labels:
        return False
    labels = samples[samples.layout.label]
    count = len(samples.texts[samples.layout.label].names)
    before = samples.spread.sizes(labels, count)
    after = samples.spread.sizes(np.where(is_complete, labels, -1), count)
    return bool(np.count_nonzero(before) > 1 and np.count_nonzero(after) == 1)


def is_own_id(samples: Samples, place: int) -> bool:
    """Whether a column is named like an id and has a different whole number for each sample.

    The numbers can also be indices of texts. With `data.local`, others need only differ in a file.
    """
    if not roles.like_id(samples.layout.name(place)):
        return False
    column = samples[place]
    if samples.spread.count(~np.isnan(column)) < 2:
        return False
    if place in samples.texts:
        return samples.spread.sizes(column, len(samples.texts[place].names)).max() == 1
    if samples.peers.is_local:
        all_differ = samples.spread.by_file(
            "checks", column, lambda own: _share_of_different(own) == 1
        )
        return all(all_differ.values())
    return _share_of_different(column[~np.isnan(column)]) == 1


def _share_of_different(column: np.ndarray) -> float:
    """Ratio of distinct values to samples; 0 unless all values are whole numbers."""
    return len(np.unique(column)) / len(column) if (column == np.floor(column)).all() else 0.0


def _counts(column: np.ndarray, place: int, layout: Layout) -> bool:
    """Whether a column numbers the samples.

    Such a column counts up from 0 or 1, line by line. The order does not matter if the column is
    named like an id, or if it is the first column of a table without a header.
    """
    if len(column) < FEWEST_COUNTED:
        return False
    if column[0] in (0, 1) and column[2] == column[0] + 2 and (np.diff(column) == 1).all():
        return True
    if layout.names and roles.is_id(layout.names[place]):
        return _share_of_different(column) > IDS_DIFFERENT
    if layout.names or place or column.min() not in (0, 1):
        return False
    return np.array_equal(np.sort(column), np.arange(len(column)) + column.min())


def _counts_beside_other_rows(samples: Samples, place: int) -> bool:
    """Whether a column numbers the samples, apart from rows that have no number or no label.

    Examples are a last row with means, and a row that was emptied or deleted.
    """
    layout, column = samples.layout, samples[place]
    is_named = roles.like_id(layout.name(place))
    may_be_unordered = is_named or (roles.is_id(layout.name(place)) if layout.names else place == 0)
    if not may_be_unordered and not (np.diff(column[: 5 * FEWEST_COUNTED]) == 1).any():
        return False  # most columns, which are then not read
    is_filled = ~np.isnan(column)
    is_labelled = samples.columns.are_filled(layout.labels)
    for cells in (column[is_filled], column[is_filled & is_labelled]):
        is_named_id = is_named and len(cells) > 1 and _share_of_different(cells) == 1
        if is_named_id or _counts(cells, place, layout) or _counts_up_mostly(cells):
            corrections.record(corrections.ROW_NUMBERS)
            return True
    return False


def _counts_up_mostly(cells: np.ndarray) -> bool:
    """Whether numbers count up from the start, with few of them missing."""
    if len(cells) < FEWEST_COUNTED or cells[0] not in (0, 1, 2):
        return False
    steps = np.diff(cells)
    return bool((steps >= 1).all() and not (steps % 1).any() and (steps == 1).mean() >= _COUNTED)


def _may_be_id(column: np.ndarray, place: int, layout: Layout) -> bool:
    """Whether an unnamed first column has large whole numbers that are nearly all different."""
    if layout.names or place or len(column) < 5 * FEWEST_COUNTED or np.isnan(column).any():
        return False
    return column.min() >= 1000 and _share_of_different(column) > IDS_DIFFERENT
