"""Tells the user how a table was read."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

import numpy as np

from healmpi.datasets.phrases import first_of
from healmpi.datasets.plan import Category, Feature, Features, OneHot, Owners, Targets, Time
from healmpi.datasets.tables import lost_lines, text_columns
from healmpi.datasets.tables.samples import Samples
from healmpi.datasets.tables.selection import ALL_DIFFERENT
from healmpi.datasets.targets import FLAGS, NUMBERS
from healmpi.settings import plural

_MANY_LOST = 0.05
"""Share of the samples from which those with gaps get a note."""

_SHOWN_FEATURES = 12
_SHOWN_TEXTS = 5
_LONGEST_NAME = 40


def notes_on_columns(samples: Samples, useless: Mapping[int, str]) -> Iterator[str]:
    """Notes on doubtful texts, and on columns that are left out. useless: with the reasons."""
    layout = samples.layout
    unused_dates = _unused_dates(samples)
    for place, reason in useless.items():
        if reason == ALL_DIFFERENT and place not in unused_dates:
            yield (
                f"{layout.title(place)} {reason} is left out; set "
                f"{samples.settings.extended('keep', [place])} to make each text a feature, "
                f"or data.text = {layout.named(place)!r} to learn from its words instead"
            )
    if layout.unused:
        titles = first_of([*map(layout.title, layout.unused)], _SHOWN_FEATURES)
        yield f"only the texts are learnt from, so {titles} {'is' if len(layout.unused) == 1 else 'are'} left out"
    elif unused_dates and not layout.sentences:
        yield (
            f"the dates or times in {', '.join(map(layout.title, unused_dates))} are not read as such; "
            f"set {samples.settings.extended('dates', unused_dates)} to make features of their time"
        )
    doubts = (
        lost_lines.misspelled(layout.title(place), samples.texts[place])
        for place in layout.features
        if place in samples.texts and place not in layout.kept and place not in useless
    )
    yield from list(filter(None, doubts))[:_SHOWN_TEXTS]


def _unused_dates(samples: Samples) -> list[int]:
    """Columns with dates in their first lines that are categories, numbers or left out."""
    layout = samples.layout
    settled = {*layout.kept, *layout.dropped, *layout.labels, layout.owner, layout.part}
    numbers = set(layout.features).difference(samples.texts)
    with_dates = []
    for place in set(range(layout.width)).difference(settled):
        is_called_date = re.search("date|datum", layout.name(place), re.IGNORECASE) is not None
        if is_called_date or place not in numbers:
            cells = list(dict.fromkeys(layout.head(samples.table, place)))
            if len(cells) > 1 and text_columns.are_dates(
                cells[:_SHOWN_FEATURES], digits=is_called_date
            ):
                with_dates.append(place)
    return samples.peers.union("checks", with_dates)


def notes_on_gaps(
    samples: Samples, owners: Owners | None, is_labelled: np.ndarray, is_complete: np.ndarray
) -> list[str]:
    """Notes on the classes, owners or many samples that empty cells remove."""
    spread = samples.spread
    label = samples.layout.label
    notes = []
    if samples.layout.labels and samples.reading.wanted not in (NUMBERS, FLAGS):
        notes.append(
            lost_lines.lost(
                spread, "class", samples.texts[label].names, samples[label], is_complete
            )
        )
    if owners is not None:
        codes = np.where(
            samples.columns.are_public(), -1, owners.coding.numbers_in(samples.columns)
        )
        notes.append(lost_lines.lost(spread, "owner", owners.names, codes, is_complete))
    lost = spread.count(is_labelled & ~is_complete)
    total = spread.size()
    if not any(notes) and lost > max(1, _MANY_LOST * total):
        notes.append(
            f"empty cells remove {lost} of {total} samples; set data.gaps = 'fill' to keep them"
        )
    return notes


def of_labels(samples: Samples, targets: Targets | None) -> list[str]:
    """Phrases that name the label columns."""
    layout = samples.layout
    if isinstance(targets, OneHot):
        return [f"label: columns {targets.columns[0] + 1} to {layout.label + 1}, one-hot"]
    return (
        [f"label: {', '.join(map(layout.title, layout.labels))}", layout.guess] if targets else []
    )


def of_features(samples: Samples, features: Features) -> Iterator[str]:
    """Phrases on the first few features, and on how numbers were read."""
    layout = samples.layout
    if features.are_named:
        shown = ", ".join(map(_with_texts, features.columns[:_SHOWN_FEATURES]))
        further = len(features.columns) - _SHOWN_FEATURES
        yield f"features: {shown}" + (
            f" and {plural(further, 'more column')}" if further > 0 else ""
        )
    elif places := [
        feature.column for feature in features.columns if isinstance(feature, Category)
    ]:
        yield f"one-hot encoded: {', '.join(map(layout.title, places))}"
    if times := [
        _of_time(samples, feature) for feature in features.columns if isinstance(feature, Time)
    ]:
        yield f"dates: {', '.join(times)}"
    if units := [f"{layout.title(place)} in {unit}" for place, unit in samples.units.items()]:
        yield f"numbers with a unit: {', '.join(units)}"


def of_marks(samples: Samples) -> str:
    """A phrase that counts the marks for gaps; '' if there are none."""
    cells = ", ".join(f"{count} with {mark!r}" for mark, count in samples.marks.items())
    return f"read as empty cells: {cells}" if cells else ""


def _with_texts(feature: Feature) -> str:
    name = feature.name[:_LONGEST_NAME] or f"column {feature.column + 1}"
    if not isinstance(feature, Category):
        return name
    return f"{name} (one-hot: {first_of([text[:_LONGEST_NAME] for text in feature.texts], _SHOWN_TEXTS)})"


def _of_time(samples: Samples, time: Time) -> str:
    order = samples.times[time.column]
    written = f" written {order}" if order else ""
    return f"{samples.layout.title(time.column)}{written} as {' + '.join(['time', *time.cycles])}"
