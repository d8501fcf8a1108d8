"""What a part says about its run, in its datasets `start` and `end`.

Each has the bytes of a JSON object, whose members stand for groups with attributes. HDF5 would take
longer to read these eighty attributes than all numbers of a small part.

    start       root          the rank, its nodes, the title and the kinds of messages
                config        the configuration
                provenance    where the run comes from. `rank_of_nodes` is null if the ranks have got
                              the nodes in turn, since that list grows with the job
                columns       the text of the packing.Layout of each kind of rows, and of the
                              partition if there is one
    end         root          the audit, and whether the survivors have finished
                facts         facts about the rank
                models        `sha256`: the digest of each final model
"""

import json
import sys
from collections.abc import Mapping
from typing import Any, NamedTuple

import numpy as np

from . import hosting
from .hosting import RANK_OF_NODES
from .integrity import storable

START, END = "start", "end"

END_ATTRIBUTES = ("audit", "audited", "survivors_finished")

type Attributes = dict[str, Any]
"""Numbers, texts and tuples of texts, by name."""


class Start(NamedTuple):
    root: Attributes
    config: Attributes
    provenance: Attributes
    columns: dict[str, str]

    @classmethod
    def read(cls, table: Any) -> Start:
        """Raises integrity.FAULTS."""
        start = cls(*_groups(table, cls._fields))
        if start.provenance.get(RANK_OF_NODES, "") is None:
            start.provenance[RANK_OF_NODES] = start._in_turn()
        return start

    def stored(self) -> np.ndarray:
        """The contents of the dataset."""
        groups = self._asdict()
        if RANK_OF_NODES in self.provenance and self.provenance[RANK_OF_NODES] == self._in_turn():
            groups["provenance"] = self.provenance | {RANK_OF_NODES: None}
        return _stored(groups)

    def _in_turn(self) -> str:
        return hosting.in_turn(self.root["total_nodes"], self.root["ranks"])


class End(NamedTuple):
    root: Attributes
    facts: Attributes
    models: Attributes

    @classmethod
    def read(cls, table: Any) -> End:
        """Raises integrity.FAULTS."""
        return cls(*_groups(table, cls._fields))

    def stored(self) -> np.ndarray:
        """The contents of the dataset."""
        return _stored(self._asdict())


def shared(attributes: Mapping[str, Any]) -> Attributes:
    """The attributes with tuples for lists. Equal texts of all parts take their memory only once."""
    return {sys.intern(name): _shared(value) for name, value in attributes.items()}


def _shared(value: Any) -> Any:
    if type(value) is str:
        return sys.intern(value)
    return tuple(map(_shared, value)) if type(value) is list else value


def _groups(table: Any, names: tuple[str, ...]) -> list[Attributes]:
    groups = json.loads(table[:].tobytes())
    return [shared(groups[name]) for name in names]


def _stored(groups: Mapping[str, Attributes]) -> np.ndarray:
    plain = {
        group: {name: _plain(value) for name, value in attributes.items()}
        for group, attributes in groups.items()
    }
    return np.frombuffer(json.dumps(plain).encode(), np.uint8)


def _plain(value: Any) -> Any:
    if isinstance(value, list | tuple):
        return [_plain(one) for one in value]
    return value.item() if isinstance(value, np.number) else storable(value)
