"""Plans a table in which one column has whole samples: images, tokens or arrays with several axes.

Label, owner, split and gaps are those of any table. Only the types of the samples and of their
targets are decided as for an npz file. All functions raise UsageError.

Unlike in other tables, a label NA is a class like any other, unless `data.missing` names it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np

from healmpi.datasets.arrays import inputs, tokens
from healmpi.datasets.arrays import targets as array_targets
from healmpi.datasets.arrays.named import Part
from healmpi.datasets.assembly import have_targets
from healmpi.datasets.columns import IS_PUBLIC, Columns, X, Y
from healmpi.datasets.formats.options import FILL, FIRST, TableSettings
from healmpi.datasets.plan import NONE, TEST, Classes, Coding, Owners, Targets, WholeSamples
from healmpi.datasets.reading import Reading
from healmpi.datasets.tables import targets
from healmpi.datasets.tables.cells import looked_up, marked_numbers
from healmpi.datasets.tables.layout import Layout
from healmpi.datasets.tables.layout_finder import LayoutFinder
from healmpi.datasets.tables.samples import Samples
from healmpi.datasets.tables.sentence_columns import profile_of
from healmpi.datasets.tables.table import Table
from healmpi.datasets.targets import FLAGS, TOKENS
from healmpi.datasets.user_files import in_order

IMAGES = "images"
ARRAYS = "arrays"


class WholeColumns(NamedTuple):
    """The columns of a table whose cells are arrays. Its Table has them as empty ones.

    - kind: IMAGES, TOKENS or ARRAYS
    - arrays: X, the extras of tokens, and Y if the targets are arrays too
    - titles: the name of each in the table
    - texts: the other columns that have no numbers by their type, even if their texts are digits
    - description: what was done to images
    """

    kind: str
    arrays: Mapping[str, Any]
    titles: Mapping[str, str]
    texts: Collection[str]
    description: str = ""


def layout_of(reading: Reading, table: Table, whole: WholeColumns) -> Layout:
    """The roles of the other columns. The label is not guessed among several."""
    finder = LayoutFinder(reading.settings, table, reading.wanted)
    supplied = [place for place, name in enumerate(finder.names) if name in whole.titles.values()]
    possible_parts = [
        place for place in range(finder.width) if profile_of(finder, place).may_be_part
    ]
    layout = finder.layout(
        supplied, has_labels=Y not in whole.arrays, no_labels=possible_parts
    ).without_features(possible_parts)
    is_label_clear = layout.has_known_label or reading.settings.label or reading.wanted == TOKENS
    if layout.unused and not is_label_clear:
        others = ", ".join(name for name in layout.names if name != whole.titles[X])
        raise reading.settings.refusal(
            "label", f"expected one of the columns beside {whole.titles[X]}: {others}"
        )
    for option in ("keep", "categories", "dates"):
        if unused := set(finder.places(option)).intersection(layout.unused):
            allowed = f"{layout.title(min(unused))} cannot be a feature beside the {whole.kind} in {whole.titles[X]}"
            raise reading.settings.refusal(
                option, f"{allowed}; remove it here, or add {whole.titles[X]} to data.drop"
            )
    return layout._replace(has_known_label=True, guess="")


def owners_of(samples: Samples, owners: Owners) -> Owners:
    """The owners as an array of their names would give them: sorted, and scaled together."""
    if samples.layout.owner is not None:  # it names the owners in a test file, too
        samples.columns = samples.columns.adding({IS_PUBLIC: np.zeros(len(samples.columns), bool)})
    names = tuple(sorted(owners.names, key=lambda name: (in_order(name), name)))
    new_numbers = {name: number for number, name in enumerate(names)}
    numbers = tuple(
        NONE if old == NONE else new_numbers[owners.names[old]] for old in owners.coding.numbers
    )
    return Owners(
        replace(owners.coding, numbers=numbers),
        names,
        own_tests=not samples.columns.are_public().any(),
    )


def mark_gaps(samples: Samples, whole: WholeColumns) -> list[int]:
    """Give each column of arrays a gap where one has a mark of `data.missing`, or a target NaN.

    Returns the places of these columns. Pixels and tokens are never marks.
    """
    with_numbers = [X] if whole.kind == ARRAYS else []
    if Y in whole.arrays and samples.reading.wanted != TOKENS:
        with_numbers.append(Y)
    columns = {}
    for name in with_numbers:
        place = samples.layout.names.index(whole.titles[name])
        array = whole.arrays[name]
        is_gap = marked_numbers(array, samples.layout.missing.get(place, ()), samples.marks)
        if name == Y:
            is_gap |= np.isnan(array)
        elif samples.settings.gaps == FILL and is_gap.any():
            allowed = f"expected 'drop', since gaps within the arrays in {whole.titles[X]} cannot be filled"
            raise samples.settings.refusal("gaps", allowed)
        columns[place] = np.where(is_gap.reshape(len(array), -1).any(axis=1), np.nan, 0.0)
    samples.columns = samples.columns.adding(columns)
    return list(columns)


def planned(
    samples: Samples, whole: WholeColumns, split: Coding | float
) -> tuple[WholeSamples, Targets | None, list[str], np.ndarray]:
    """Add the arrays to the columns. Returns their plan, its phrases, and which rows lack a target."""
    layout = samples.layout
    reading = samples.reading
    titles = {Y: ", ".join(map(layout.name, layout.labels)), **whole.titles}
    part = Part(Columns(whole.arrays), titles)
    lists_labels = reading.wanted == FLAGS and titles[Y] in whole.texts
    if layout.label in samples.texts and not lists_labels:
        part = part.adding({Y: _stored_labels(samples, whole)})

    inputs.check_shape(reading, part)
    channels = FIRST if whole.kind == IMAGES else reading.settings.channels
    has_channels_last = inputs.has_channels_last(reading, part, channels)
    (part,) = inputs.shaped(reading, [part], has_channels_last)
    if Y in part.columns:
        (part,) = array_targets.shaped(reading, [part])
    samples.columns = samples.columns.adding(part.columns.arrays)

    predicted = _targets(samples, titles, split)
    has_target = have_targets(predicted, samples.columns)
    typed = inputs.planned(reading, _parts(samples.columns.only(has_target), titles, split))

    extras = f", with {', '.join(typed.extras)}" if typed.extras else ""
    phrases = [
        f"samples: {titles[X]}{extras}",
        f"labels: {titles[Y]}",
        "channels last" if has_channels_last else "",
        whole.description,
    ]
    return typed, predicted, phrases, ~has_target


def notes_on_options(settings: TableSettings, whole: WholeColumns | None) -> Iterator[str]:
    """Notes on options that are meant for another shape of samples."""
    kind = whole.kind if whole else ""
    has_three_axes = whole is not None and kind == ARRAYS and whole.arrays[X].ndim == 4
    defaults = TableSettings()
    for option, applies, shape in (
        ("image_size", kind == IMAGES, "image files"),
        ("channels", has_three_axes, "arrays with three axes"),
        ("pad_token", kind == TOKENS, "tokens"),
        ("context", whole is None, "sentences"),
        ("tokenizer", whole is None, "sentences"),
    ):
        if not applies and getattr(settings, option) != getattr(defaults, option):
            yield f"data.{option} has no effect on the samples, since they are no {shape}"


def unused_note(samples: Samples, whole: WholeColumns) -> str:
    """A note on columns beside tokens that a model seems to need; else ''."""
    names = [*map(samples.layout.name, samples.layout.unused)]
    return tokens.unused_note(names) if whole.kind == TOKENS else ""


def _targets(samples: Samples, titles: Mapping[str, str], split: Coding | float) -> Targets | None:
    layout = samples.layout
    if Y not in samples.columns:
        return targets.planned(samples, features=[])
    predicted = array_targets.planned(samples.reading, _parts(samples.columns, titles, split))
    if isinstance(predicted, Classes):
        return replace(predicted, are_exact=layout.label in layout.kept)
    return replace(predicted, names=tuple(map(layout.name, layout.labels)))


def _stored_labels(samples: Samples, whole: WholeColumns) -> np.ndarray:
    """The label of each row of the table, as a text or a number according to its type."""
    place = samples.layout.label
    codes = replace(samples.columns, rows=None)[place]
    texts = samples.texts[place].names
    if samples.layout.name(place) in whole.texts:
        return looked_up(codes, texts, of_gaps="")
    return looked_up(codes, [*map(samples.table.number, texts)], of_gaps=np.nan)


def _parts(columns: Columns, titles: Mapping[str, str], split: Coding | float) -> list[Part]:
    """The rows as one part, or as the training part and the test part if these are given."""
    if not isinstance(split, Coding):
        return [Part(columns, titles)]
    is_test = split.numbers_in(columns) == TEST
    test_titles = {name: f"{title} (test)" for name, title in titles.items()}
    return [Part(columns.only(~is_test), titles), Part(columns.only(is_test), test_titles)]
