"""What must be known about the labels of a table before its columns are handed on."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from healmpi.datasets.arrow import values
from healmpi.datasets.arrow.piece import Piece
from healmpi.datasets.formats.options import CsvSettings
from healmpi.datasets.plan import Classes, Targets
from healmpi.datasets.tables import roles
from healmpi.datasets.targets import FLAGS


def declared(piece: Piece, settings: CsvSettings, wanted: str) -> str:
    """The label column if `data.label`, its name or its type clearly says so; else ''.

    Raises UsageError if several columns have the type ClassLabel and nothing decides.
    """
    names = piece.table.column_names
    if given := settings.columns("label"):
        return next(iter(chosen(piece, given)), "") if len(given) == 1 else ""
    others = chosen(piece, [*settings.drop, settings.owner])
    free = [name for name in names if name not in others]
    if called := [name for name in free if name.casefold() in roles.LABEL_NAMES]:
        return called[0] if len(called) == 1 else ""
    typed = [name for name in free if piece.classes(name)]
    if wanted == FLAGS:
        columns = zip(names, piece.table.columns, strict=True)
        lists = [name for name, column in columns if name in free and _lists_texts(column.type)]
        typed = [name for name in typed if values.is_list(piece.table[name].type)] or lists
    if len(typed) > 1:
        listed = " and ".join(map(repr, typed))
        allowed = f"{listed} could each be the label column; set data.label to one of them"
        raise settings.refusal("label", allowed)
    return next(iter(typed), "")


def _lists_texts(kind: Any) -> bool:
    return values.is_list(kind) and values.is_text(values.stored(kind).value_type)


def chosen(piece: Piece, given: Sequence[object]) -> list[str]:
    """The names of the columns that options give by name or by number."""
    names = piece.table.column_names
    known: dict[object, str] = {name: name for name in names if name}
    known.update((at, name) for at, name in enumerate(names, 1) if name)
    return [known[column] for column in given if column in known]


def are_hidden(test: Piece, train: Piece, label: str) -> bool:
    """Whether a test part has no labels: its column is absent, empty, or -1 unlike any label."""
    if test.table.column_names.count(label) != 1:
        return label not in test.table.column_names
    if not values.is_single(test.table[label].type):
        return bool(test.table[label].null_count == len(test.table))
    cells = {*values.texts(values.cells(test.table[label].unique()))} - {""}
    if cells != {"-1"} or test.classes(label):
        return cells <= {"-1"}
    return "-1" not in values.texts(values.cells(train.table[label].unique()))


def with_names(targets: Targets | None, classes: Sequence[str]) -> Targets | None:
    """The targets with the names of a ClassLabel column in place of its numbers."""
    if not isinstance(targets, Classes):
        return targets
    if not all(name.isdecimal() and int(name) < len(classes) for name in targets.names):
        return targets
    return replace(
        targets, names=tuple(classes[int(name)] for name in targets.names), are_exact=True
    )
