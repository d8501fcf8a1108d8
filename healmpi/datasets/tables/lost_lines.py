"""Finds lines of a table that are no samples, doubtful texts, and lost classes and owners."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from healmpi.datasets.phrases import first_of
from healmpi.datasets.splits.labels import plain
from healmpi.datasets.tables.cells import Texts
from healmpi.datasets.tables.layout import FEWEST_COUNTED
from healmpi.datasets.tables.samples import Samples
from healmpi.datasets.tables.spread import Spread

_HEADER_LINES = 2
"""Number of lines below the names that may belong to the header, as in exports of surveys."""

_REPEATED = 3
"""A column has categories if its texts occur this many times on average."""

_RARE = 0.05
"""Largest share of the lines that are headers."""

_FEWEST_SUMMED = 10
"""Number of values above 0 that a line of sums must add up."""


def refuse_others_than_samples(samples: Samples) -> None:
    """Raise UsageError for a further header, or a line of totals."""
    header = _further_header(samples)
    word = samples.table.row_word
    if header:
        way = samples.settings.extended("keep", [samples.layout.label])
        raise samples.settings.unusable(f"{header}; remove the {word}, or set {way} to use it")
    if file := _file_with_totals(samples):
        problem = f"the last {word} of {file} has the sums of the other {word}s"
        raise samples.settings.unusable(f"{problem}; remove it")


def _further_header(samples: Samples) -> str:
    """A sentence about a line that belongs to a header but was read as a sample; '' if none does.

    Such a line repeats the name of the label column. Or it follows the names, has no number, and
    has in each column of categories a text that no sample has.
    """
    layout = samples.layout
    if layout.label not in samples.texts or layout.label in layout.kept:
        return ""
    texts = samples.texts[layout.label]
    labels = samples[layout.label]
    is_name = np.full(len(labels), False)
    if (name := layout.name(layout.label)) in texts.names:
        is_name = labels == texts.names.index(name)
    # Names that occur again further down were taken for a sample.
    is_like_first = labels == labels[0]
    is_suspect = is_name | (is_like_first & (not layout.names and is_like_first.mean() < _RARE))
    first_lines = np.cumsum([0, *samples.spread.rows[:-1]])[:, None] + np.arange(_HEADER_LINES)
    is_suspect[first_lines[first_lines < len(labels)]] = True

    suspects = np.flatnonzero(is_suspect & ~np.isnan(labels))
    others = np.count_nonzero(~is_suspect)
    category_columns = 0
    for place in layout.places:
        if not len(suspects):
            return ""
        column = samples[place]
        if place not in samples.texts:
            suspects = suspects[np.isnan(column[suspects])]
        elif others >= max(FEWEST_COUNTED, _REPEATED * len(samples.texts[place].names)):
            suspects = suspects[~np.isin(column[suspects], column[~is_suspect])]
            category_columns += 1
    if category_columns < 2:
        suspects = suspects[is_name[suspects]]
    if not len(suspects):
        return ""
    code = int(labels[suspects[0]])
    return f"{texts.lines[code]} looks like a further header, not like a sample with the label {texts.names[code]!r}"


def _file_with_totals(samples: Samples) -> str:
    """The name of a file whose last line has the sums of the others; '' if there is none."""
    numbers = [samples[place] for place in samples.layout.places if place not in samples.texts]
    end = 0
    for file, count in zip(samples.files.files, samples.spread.rows, strict=True):
        end += count
        if count <= FEWEST_COUNTED:
            continue
        columns = [column[end - count : end] for column in numbers if column[end - 1] > 0]
        # In sparse counts, one value can be the sum of a few others by chance.
        summands = ((column[:-1] > 0).sum() for column in columns)
        if all(map(_ends_with_sum, columns)) and sum(summands) >= _FEWEST_SUMMED:
            return file.path.name
    return ""


def _ends_with_sum(column: np.ndarray) -> bool:
    last = column[-1]
    others = column[:-1]
    return bool(
        np.isclose(last, np.nansum(others), rtol=1e-3) and not (2 * np.abs(others) >= last).any()
    )


def misspelled(title: str, texts: Texts) -> str:
    """A note if two texts of a feature column are probably the same word; else ''."""
    known: dict[str, str] = {}
    for name, line in zip(texts.names, texts.lines, strict=True):
        if (other := known.setdefault(plain(name), name)) != name and len(name) > 1:
            return (
                f"{line}, {title}: {name!r} and {other!r} are different features; if they "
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
    before = spread.sizes(codes, len(names))
    after = spread.sizes(np.where(used, codes, -1), len(names))
    count = spread.size()
    losses = [
        f"{before[code] - after[code]} of the {before[code]} samples of the {what} {names[code]!r}"
        if after[code]
        else f"the whole {what} {names[code]!r} ({before[code]} of {count} samples)"
        for code in np.flatnonzero(2 * after < before).tolist()
    ]
    if not losses:
        return ""
    return (
        f"empty cells remove {first_of(losses)}; fill the cells, or add their column to data.drop; "
        "data.gaps = 'fill' fills them"
    )
