"""Finds the owner and the part of each row of a table: from its file, or from a column.

A column that clearly assigns samples to the training or test part determines the split. Any other
column that seems to give a sample's part, fold or client (roles.py) must be named by an option.
All functions raise UsageError.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping

import numpy as np

from healmpi.datasets.columns import FILE
from healmpi.datasets.plan import TEST, TRAIN, Coding, Owners
from healmpi.datasets.splits.labels import plain
from healmpi.datasets.tables import roles, selection, targets
from healmpi.datasets.tables.decisions import Question, undecided
from healmpi.datasets.tables.layout import column_and_value
from healmpi.datasets.tables.samples import Samples
from healmpi.datasets.user_files import in_order, part_of

_SHOWN = 5


def owners(samples: Samples) -> Owners | None:
    """The owners of the files, or those in the column that `data.owner` names."""
    files = samples.files
    place = samples.layout.owner
    if files.owners and place is not None:
        allowed = "the folder already has one file per owner; leave this option empty"
        raise samples.settings.refusal("owner", allowed)
    if files.owners:
        coding = Coding.of(FILE, dict(enumerate(files.owner_numbers)))
        return Owners(coding, files.owners, files.file_order(samples.reading))
    if place is None:
        return None

    texts = samples.texts[place].names
    if place not in samples.layout.kept and not all(map(str.isdecimal, texts)):
        targets.check_spelling(samples, place)
    # pandas writes whole numbers as 3.0 if a cell is empty.
    texts = [re.sub(r"^(\d+)[.,]0+$", r"\1", text) for text in texts]
    names = sorted(set(texts), key=lambda name: (in_order(name), name))
    numbers = {name: number for number, name in enumerate(names)}
    return Owners(
        Coding.of(place, {code: numbers[text] for code, text in enumerate(texts)}), tuple(names)
    )


def split(samples: Samples) -> Coding | float:
    """`Plan.split`. A column that is found to have the parts becomes `layout.part`."""
    by_column = _named_column(samples) or _clear_column(samples)
    files = samples.files.files
    if files[0].is_test is None:
        return by_column or samples.settings.test_fraction
    if samples.settings.split != "":
        allowed = "the files already are a training and a test part; leave this option empty"
        raise samples.settings.refusal("split", allowed)
    return Coding.of(
        FILE, {index: TEST if file.is_test else TRAIN for index, file in enumerate(files)}
    )


def _named_column(samples: Samples) -> Coding | None:
    layout = samples.layout
    place = layout.part
    if place is None:
        return None
    texts = samples.texts[place].names
    _, test_value = column_and_value(samples.settings.split, layout.names)
    if test_value is not None:
        parts = {text: "test" if plain(text) == plain(test_value) else "train" for text in texts}
    else:
        by_words = {text: part_of(re.sub(r"[\W\d_]", "", text)) for text in texts}
        parts = roles.flags(layout.name(place), texts) or by_words
    if "train" in parts.values() and {"test", "val"}.intersection(parts.values()):
        return _coding(place, dict(enumerate(texts)), parts)

    values = sorted(texts, key=in_order)
    shown = ", ".join(map(repr, values[:_SHOWN])) + (" ..." if len(values) > _SHOWN else "")
    allowed = (
        f"expected a column with both parts, but {layout.title(place)} has {shown or 'nothing'}"
    )
    if len(values) > 1:
        example = f"data.split={layout.named(place)}={values[-1]}"
        allowed += f"; name the value of the test part, as in --set {shlex.quote(example)}"
    raise samples.settings.refusal("split", allowed)


def _clear_column(samples: Samples) -> Coding | None:
    layout = samples.layout
    for place in layout.features:
        if place in layout.kept or place == layout.owner:
            continue
        if place in samples.texts:
            texts = dict(enumerate(samples.texts[place].names))
        elif roles.may_have_role(layout.name(place)) and not selection.is_own_id(samples, place):
            texts = {int(text): text for text in _samples_by_value(samples, place)}
        else:
            continue
        if parts := roles.parts(layout.name(place), texts.values()):
            samples.layout = layout._replace(part=place)
            return _coding(place, texts, parts)
    return None


def _coding(place: int, texts: Mapping[int, str], parts: Mapping[str, str]) -> Coding:
    """texts: what each cell stands for. parts: 'train', 'test' or 'val' for each text."""
    test = "test" if "test" in parts.values() else "val"
    numbers = {"train": TRAIN, test: TEST}
    return Coding.of(
        place,
        {cell: numbers[parts[text]] for cell, text in texts.items() if parts[text] in numbers},
    )


def check_other_columns(samples: Samples) -> None:
    """Ask about features, and a guessed label, that assign samples to a part or client."""
    layout = samples.layout
    settled = {*layout.kept, layout.owner, layout.part}
    if layout.has_known_label:
        settled.update(layout.labels)
    suspects = {}
    for place in layout.places:
        if place in settled or (place not in layout.labels and selection.is_own_id(samples, place)):
            continue
        if roles.may_have_role(layout.name(place)):
            counts = _samples_by_value(samples, place)
        else:
            counts = dict.fromkeys(samples.texts[place].names, 1) if place in samples.texts else {}
        if role := roles.role(layout.name(place), counts):
            suspects[place] = role
    if suspects:
        raise undecided(samples.settings, _about_roles(samples, suspects))


def _about_roles(samples: Samples, suspects: Mapping[int, str]) -> Question:
    layout = samples.layout
    them = "them" if len(suspects) > 1 else "it"
    ways = [f"{samples.settings.extended('drop', suspects)} to leave {them} out"]
    if features := [place for place in suspects if place != layout.label]:
        use = "to use them as features" if len(features) > 1 else "to use it as a feature"
        ways.append(f"{samples.settings.extended('keep', features)} {use}")
    clients = [place for place, role in suspects.items() if role not in (roles.PART, roles.FOLD)]
    if layout.owner is None and len(clients) == 1 and not samples.peers.is_local:
        ways.append(
            f"data.owner = {clients[0] + 1} with data.partition = 'natural' to give each owner a node"
        )
    if layout.label in suspects:
        ways.append(f"data.label = {layout.label + 1} to use column {layout.label + 1} as labels")

    answer: dict[str, object] = {"drop": tuple(map(layout.named, suspects))}
    effect = "left out"
    if len(suspects) == 1 and layout.part is None and samples.files.is_single:
        ((place, role),) = suspects.items()
        if role == roles.PART:
            answer = {"split": layout.named(place)}
            effect = "the training and test parts"
        elif role == roles.FOLD:
            ways.append(f"data.split = '{layout.named(place)}=VALUE' to test on one fold")
    problem = ", ".join(f"{layout.title(place)} names {role}" for place, role in suspects.items())
    return Question(problem, f"set {', or '.join(ways)}", answer, effect)


def _samples_by_value(samples: Samples, place: int) -> dict[str, int]:
    """Number of samples for each text or whole number; empty if there are other numbers."""
    column = samples[place]
    filled = column[~np.isnan(column)]
    if samples.peers.any("checks", (filled != np.floor(filled)).any()):
        return {}
    values = samples.peers.union("categories and classes", np.unique(filled).tolist())
    codes = np.where(np.isnan(column), -1, np.searchsorted(values, column))
    texts = samples.texts.get(place)
    names = [texts.names[int(value)] if texts else str(int(value)) for value in values]
    return dict(zip(names, samples.spread.sizes(codes, len(values)).tolist(), strict=True))
