"""Finds lines of a csv file that are no samples, doubtful texts, and lost classes and owners."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import numpy as np

from healmpi.datasets.splits.labels import plain
from healmpi.datasets.tables.cells import Texts
from healmpi.datasets.tables.columns import FEWEST_COUNTED, Columns
from healmpi.datasets.tables.spread import Spread

_HEADER_LINES = 2
"""Number of lines below the names that may belong to the header, as in exports of surveys."""

_REPEATED = 3
"""A column has categories if its texts occur this many times on average."""

_RARE = 0.05
"""Largest share of the lines that are headers."""

_FEWEST_SUMMED = 10
"""Number of values above 0 that a line of sums must add up."""

_SHOWN = 5


def further_header(
    columns: Columns, values: np.ndarray, texts: Mapping[int, Texts], rows: Sequence[int]
) -> str:
    """A sentence about a line that belongs to a header but was read as a sample; '' if none does.

    Such a line repeats the name of the label column. Or it follows the names, has no number, and
    has in each column of categories a text that no sample has.

    - values, texts: as `CellReader.read` returns them
    - rows: number of lines of each file
    """
    if columns.label not in texts or columns.label in columns.kept:
        return ""
    places, labels = [*columns.features, *columns.labels], texts[columns.label]
    is_name = np.full(len(values), False)
    if (name := columns.name(columns.label)) in labels.names:
        is_name = values[:, -1] == labels.names.index(name)
    # Names that occur again further down were taken for a sample.
    is_first = values[:, -1] == values[0, -1]
    is_suspect = is_name | (is_first & (not columns.names and is_first.mean() < _RARE))
    starts = np.cumsum([0, *rows[:-1]])[:, None] + np.arange(_HEADER_LINES)
    is_suspect[starts[starts < len(values)]] = True
    suspects = np.flatnonzero(is_suspect & ~np.isnan(values[:, -1]))
    others, categories = np.count_nonzero(~is_suspect), 0
    for at, place in enumerate(places):
        if not len(suspects):
            return ""
        cells = values[suspects, at]
        if place not in texts:
            suspects = suspects[np.isnan(cells)]
        elif others >= max(FEWEST_COUNTED, _REPEATED * len(texts[place].names)):
            suspects = suspects[~np.isin(cells, values[~is_suspect, at])]
            categories += 1
    if categories < 2:
        suspects = suspects[is_name[suspects]]
    if not len(suspects):
        return ""
    code = int(values[suspects[0], -1])
    return (
        f"line {labels.lines[code]} looks like a further header, not like a sample with the label "
        f"{labels.names[code]!r}"
    )


def totals(
    columns: Columns, values: np.ndarray, texts: Mapping[int, Texts], rows: Sequence[int]
) -> int | None:
    """The index of a file whose last line has the sums of the others; None if there is none.

    The arguments are those of `further_header`.
    """
    places = [*columns.features, *columns.labels]
    numbers = [at for at, place in enumerate(places) if place not in texts]
    for file, own in enumerate(np.split(values, np.cumsum(rows[:-1], dtype=np.int64))):
        filled = [at for at in numbers if len(own) > FEWEST_COUNTED and own[-1, at] > 0]
        are_sums = (
            np.isclose(own[-1, at], np.nansum(own[:-1, at]), rtol=1e-3)
            and (np.abs(own[:-1, at]) * 2 < own[-1, at])[~np.isnan(own[:-1, at])].all()
            for at in filled
        )
        # In sparse counts, one value can be the sum of a few others by chance.
        if filled and all(are_sums) and (own[:-1, filled] > 0).sum() >= _FEWEST_SUMMED:
            return file
    return None


def misspelled(title: str, texts: Texts) -> str:
    """A note if two texts of a feature column are probably the same word; else ''."""
    known: dict[str, str] = {}
    for name, line in zip(texts.names, texts.lines, strict=True):
        if (other := known.setdefault(plain(name), name)) != name and len(name) > 1:
            return (
                f"line {line}, {title}: {name!r} and {other!r} are different features; if they "
                "mean the same, spell them the same way"
            )
    return ""


def lost(
    spread: Spread, what: str, names: Sequence[str], codes: np.ndarray, used: np.ndarray
) -> str:
    """A note on classes or owners that lose most of their samples; '' if none does.

    - what: 'class' or 'owner'
    - codes: for each sample of the file its index in `names`; NaN or -1: none
    - used: bool, the samples that are not left out
    """
    before, after = (spread.sizes(one, len(names)) for one in (codes, np.where(used, codes, -1)))
    count = spread.size()
    found = [
        f"{before[at] - after[at]} of the {before[at]} samples of the {what} {names[at]!r}"
        if after[at]
        else f"the whole {what} {names[at]!r} ({before[at]} of {count} samples)"
        for at in np.flatnonzero(2 * after < before).tolist()
    ]
    if not found:
        return ""
    more = f" and {len(found) - _SHOWN} more" if found[_SHOWN:] else ""
    return (
        f"empty cells remove {', '.join(found[:_SHOWN])}{more}; fill the cells, or add their "
        "column to data.drop; data.gaps = 'fill' fills them"
    )
