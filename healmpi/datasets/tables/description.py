"""Tells the user how a table was read."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

import numpy as np

from healmpi.datasets.tables import lost_lines, text_columns
from healmpi.datasets.tables.samples import Samples
from healmpi.datasets.tables.selection import ALL_DIFFERENT
from healmpi.datasets.targets import FLAGS, NUMBERS

_MANY_LOST = 0.05
"""Share of the samples from which those with gaps get a note."""

_SHOWN_FEATURES, _SHOWN_TEXTS, _LONGEST_NAME = 12, 5, 40
"""Limits for the description of the data: features listed, texts per feature, length of a name."""


def notes(
    samples: Samples,
    useless: Mapping[int, str],
    whole: np.ndarray,
    owners: np.ndarray | None,
    names: Sequence[str],
) -> list[str]:
    """Notes on doubtful texts, and on columns, classes and owners that are left out.

    - useless, whole: what `selection.useless` and `selection.whole` return
    - owners, names: the owner of each sample, and the owners' names
    """
    columns = samples.columns
    unused = _unused_dates(samples)
    notes = [
        f"{samples.title(at)} {why} is left out; set "
        f"{samples.settings.extended('keep', [columns.features[at]])} to make each text a feature, "
        f"or data.text = {columns.named(columns.features[at])!r} to learn from its words instead"
        for at, why in useless.items()
        if why == ALL_DIFFERENT and columns.features[at] not in unused
    ]
    if columns.unused:
        notes.append(
            f"only the texts are learnt from, so {_some([*map(columns.title, columns.unused)])} "
            f"{'is' if len(columns.unused) == 1 else 'are'} left out"
        )
    elif unused and not columns.sentences:
        notes.append(
            f"the dates or times in {', '.join(map(columns.title, unused))} are not read as such; "
            f"set {samples.settings.extended('dates', unused)} to make features of their time"
        )
    doubts = (
        lost_lines.misspelled(columns.title(place), samples.texts[place])
        for at, place in enumerate(columns.features)
        if place in samples.texts and place not in columns.kept and at not in useless
    )
    notes += [*filter(None, doubts)][:_SHOWN_TEXTS]
    lost = (
        [] if owners is None else [lost_lines.lost(samples.spread, "owner", names, owners, whole)]
    )
    if columns.labels and samples.wanted not in (NUMBERS, FLAGS):
        labels = samples.texts[columns.label].names
        lost.insert(
            0, lost_lines.lost(samples.spread, "class", labels, samples.values[:, -1], whole)
        )
    labelled = ~np.isnan(samples.values[:, len(columns.features) :]).any(axis=1)
    count, total = samples.spread.count(labelled & ~whole), samples.spread.size()
    if not any(lost) and count > max(1, _MANY_LOST * total):
        lost.append(
            f"empty cells remove {count} of {total} samples; set data.gaps = 'fill' to keep them"
        )
    return notes + lost


def _some(titles: Sequence[str]) -> str:
    more = len(titles) - _SHOWN_FEATURES
    return ", ".join(titles[:_SHOWN_FEATURES]) + f" and {more} more" * (more > 0)


def _unused_dates(samples: Samples) -> list[int]:
    """Columns with dates in their first lines that are categories, numbers or left out."""
    columns, found = samples.columns, []
    for place in sorted({*range(columns.width)} - columns.kept - columns.dropped):
        if place in (*columns.labels, columns.owner, columns.part):
            continue
        digits = re.search("date|datum", columns.name(place), re.IGNORECASE) is not None
        if digits or place in samples.texts or place not in columns.features:
            cells = [*dict.fromkeys(columns.head(samples.table, place))]
            if len(cells) > 1 and text_columns.are_dates(cells[:_SHOWN_FEATURES], digits=digits):
                found.append(place)
    return samples.peers.union("checks", found)


def phrases(samples: Samples, taken: Sequence[int], hot: int) -> list[str]:
    """Phrases that describe what the columns contain and how numbers were read.

    Only the first few features are listed. A text column is listed with its first few texts.

    - hot: number of one-hot columns before the last one
    """
    columns, texts = samples.columns, samples.texts
    label, last = ", ".join(map(columns.title, columns.labels)), columns.label + 1
    found = [f"label: {f'columns {last - hot} to {last}, one-hot' if hot else label}"]
    if columns.guess and not hot:
        found.append(columns.guess)
    if columns.sentences:
        text = f"text: {' and '.join(map(columns.title, columns.sentences))}"
        return [*found, text] if columns.labels else [text]
    shown = []
    for at in taken[: _SHOWN_FEATURES if columns.names else 0]:
        place = columns.features[at]
        name = columns.names[place][:_LONGEST_NAME] or f"column {place + 1}"
        if place in texts:
            there = sorted(texts[place].names)
            some = ", ".join(text[:_LONGEST_NAME] for text in there[:_SHOWN_TEXTS])
            more = f" and {len(there) - _SHOWN_TEXTS} more" if there[_SHOWN_TEXTS:] else ""
            name += f" (one-hot: {some}{more})"
        shown.append(name)
    rest = len(taken) - len(shown)
    spread = [samples.title(at) for at in taken if columns.features[at] in texts]
    if columns.names:
        more = f" and {rest} more column{'s' if rest > 1 else ''}" if rest else ""
        found.append(f"features: {', '.join(shown)}{more}")
    elif spread:
        found.append(f"one-hot encoded: {', '.join(spread)}")
    if times := [at for at in taken if columns.features[at] in samples.times]:
        found.append(f"dates: {', '.join(_date(samples, at) for at in times)}")
    if samples.units:
        listed = [f"{columns.title(place)} in {unit}" for place, unit in samples.units.items()]
        found.append(f"numbers with a unit: {', '.join(listed)}")
    if samples.marks:
        cells = ", ".join(f"{count} with {mark!r}" for mark, count in samples.marks.items())
        found.append(f"read as empty cells: {cells}")
    return found


def _date(samples: Samples, at: int) -> str:
    """How a column of times was read, and its features."""
    order = samples.times[samples.columns.features[at]]
    features = " + ".join(["time", *samples.cycles(at)])
    return f"{samples.title(at)}{f' written {order}' if order else ''} as {features}"
