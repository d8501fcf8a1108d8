"""What a team trains, and how: all that a hub or a checkpoint knows of a model whose code it lacks."""

import json
import math
from collections.abc import Mapping
from typing import Any, NamedTuple

from healmpi.files.nesting import parse_json
from healmpi.peer.protocol import records
from healmpi.peer.protocol.layout import Layout
from healmpi.settings import UsageError

SHAPE = "the shape of "

MOST_FRAGMENTS = 2**14
MOST_AXES = 64
LARGEST = 2**48
"""Limit of all counts of values and bytes."""


class SchemaMismatch(UsageError):
    """A team or a checkpoint has another description.

    A peer may follow it (training/model/carried/buffer_roles.py).
    """

    ours: Mapping[str, str] = {}
    theirs: Mapping[str, str] = {}

    def between(self, ours: Mapping[str, str], theirs: Mapping[str, str]) -> SchemaMismatch:
        self.ours = ours
        self.theirs = theirs
        return self


class Schema(NamedTuple):
    """The shapes of a team's model and its options, as plain data.

    - description: what all peers must have in common (description.py)
    - options: the tables of options, as the user has given them
    - shapes: of the tensors in the vector, by name and in its order
    - tied: further names of these tensors -> the name in `shapes`
    - buffers: how many values at the end of the vector are buffers
    - most_carried: the most bytes of the numbered records in its carried state
    - fragments: their number
    """

    description: dict[str, str]
    options: dict[str, dict[str, Any]]
    shapes: dict[str, list[int]]
    tied: dict[str, str]
    buffers: int
    most_carried: int
    fragments: int

    @property
    def size(self) -> int:
        """The number of values in the vector."""
        return sum(map(math.prod, self.shapes.values()))

    @property
    def longest_carried(self) -> int:
        """The most bytes of a carried state, with its named records."""
        return self.most_carried + records.MOST_BYTES

    @property
    def of_model(self) -> dict[str, str]:
        """The part of the description that is not about options."""
        return {name: text for name, text in self.description.items() if name.startswith(SHAPE)}

    def layout(self) -> Layout:
        places = {}
        start = 0
        for name, shape in self.shapes.items():
            stop = start + math.prod(shape)
            places[name] = start, stop, tuple(shape)
            start = stop
        return Layout.of(self.size, self.buffers, places, self.fragments)

    def as_json(self) -> str:
        return json.dumps(self._asdict(), separators=(",", ":"), default=str)

    @staticmethod
    def from_json(text: str) -> Schema:
        """Read any text. Raises ValueError."""
        fields = parse_json(text)
        if type(fields) is not dict or fields.keys() != {*Schema._fields}:
            raise ValueError("the terms of the team do not have the expected fields")
        schema = Schema(**fields)
        if not (_has_types(schema) and _is_consistent(schema)):
            raise ValueError("the terms of the team have a value that is not allowed")
        return schema


def _has_types(schema: Schema) -> bool:
    return (
        _is_table_of(str, schema.description)
        and _is_table_of(dict, schema.options)
        and _is_table_of(list, schema.shapes)
        and _is_table_of(str, schema.tied)
        and all(map(_is_shape, schema.shapes.values()))
        and all(map(_is_count, (schema.buffers, schema.most_carried, schema.fragments)))
    )


def _is_consistent(schema: Schema) -> bool:
    return (
        schema.buffers <= schema.size <= LARGEST
        and 0 < schema.fragments <= min(schema.size, MOST_FRAGMENTS)
        and all(name in schema.shapes for name in schema.tied.values())
    )


def _is_table_of(kind: type, table: Any) -> bool:
    return type(table) is dict and all(type(value) is kind for value in table.values())


def _is_shape(shape: list[Any]) -> bool:
    return len(shape) <= MOST_AXES and all(map(_is_count, shape))


def _is_count(value: Any) -> bool:
    return type(value) is int and 0 <= value <= LARGEST
