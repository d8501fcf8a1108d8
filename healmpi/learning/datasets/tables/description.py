"""Tells the user how a table was read."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import numpy as np

from healmpi.learning.datasets.tables import lost_lines
from healmpi.learning.datasets.tables.samples import Samples
from healmpi.learning.datasets.tables.selection import ALL_DIFFERENT
from healmpi.learning.targets import FLAGS, NUMBERS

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
    notes = [
        f"{samples.title(at)} {why} is left out; set "
        f"{samples.settings.extended('keep', [columns.features[at]])} to make each text a feature"
        for at, why in useless.items()
        if why == ALL_DIFFERENT
    ]
    doubts = (
        lost_lines.misspelled(columns.title(place), samples.texts[place])
        for at, place in enumerate(columns.features)
        if place in samples.texts and place not in columns.kept and at not in useless
    )
    notes += [*filter(None, doubts)][:_SHOWN_TEXTS]
    if samples.wanted not in (NUMBERS, FLAGS):
        labels = samples.texts[columns.label].names
        notes.append(lost_lines.lost("class", labels, samples.values[:, -1], whole))
    return notes if owners is None else [*notes, lost_lines.lost("owner", names, owners, whole)]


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
    if samples.units:
        listed = [f"{columns.title(place)} in {unit}" for place, unit in samples.units.items()]
        found.append(f"numbers with a unit: {', '.join(listed)}")
    if samples.marks:
        cells = ", ".join(f"{count} with {mark!r}" for mark, count in samples.marks.items())
        found.append(f"read as empty cells: {cells}")
    return found
