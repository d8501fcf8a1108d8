"""What a part says about its run, in its datasets `start` and `end`.

They have JSON objects, whose members stand for groups with attributes. HDF5 would take longer to read
these eighty attributes than all numbers of a small part.

    start       root          the rank, its nodes, the title and the kinds of messages
                columns       the text of the packing.Layout of each kind of rows, and of the
                              partition if there is one
                Then come a newline, and a second object that is compressed with zlib. It is the
                same in most parts of a run, and so is read only once:
                config        the configuration
                provenance    where the run comes from. `rank_of_nodes` is null if the ranks have got
                              the nodes in turn, since that list grows with the job
    end         root          the audit, and whether the survivors have finished
                facts         facts about the rank
                models        `sha256`: the digest of each final model
"""

import functools
import json
import sys
import zlib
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
        own, _, common = table[:].tobytes().partition(b"\n")
        root, columns = _groups(own, ("root", "columns"))
        config, provenance = _common_groups(common)
        if provenance.get(RANK_OF_NODES, "") is None:
            provenance = provenance | {RANK_OF_NODES: _in_turn(root)}
        return cls(root, config, provenance, columns)

    def stored(self) -> np.ndarray:
        """The contents of the dataset."""
        provenance = self.provenance
        if RANK_OF_NODES in provenance and provenance[RANK_OF_NODES] == _in_turn(self.root):
            provenance = provenance | {RANK_OF_NODES: None}
        own = _json({"root": self.root, "columns": self.columns})
        common = zlib.compress(_json({"config": self.config, "provenance": provenance}), 1)
        return np.frombuffer(own + b"\n" + common, np.uint8)


def _in_turn(root: Attributes) -> str:
    return hosting.in_turn(root["total_nodes"], root["ranks"])


@functools.lru_cache(maxsize=16)
def _common_groups(compressed: bytes) -> list[Attributes]:
    try:
        return _groups(zlib.decompress(compressed), ("config", "provenance"))
    except zlib.error as error:
        raise ValueError(str(error)) from None


class End(NamedTuple):
    root: Attributes
    facts: Attributes
    models: Attributes

    @classmethod
    def read(cls, table: Any) -> End:
        """Raises integrity.FAULTS."""
        return cls(*_groups(table[:].tobytes(), cls._fields))

    def stored(self) -> np.ndarray:
        """The contents of the dataset."""
        return np.frombuffer(_json(self._asdict()), np.uint8)


def shared(attributes: Mapping[str, Any]) -> Attributes:
    """The attributes with tuples for lists. Equal texts of all parts take their memory only once."""
    return {sys.intern(name): _shared(value) for name, value in attributes.items()}


def _shared(value: Any) -> Any:
    if type(value) is str:
        return sys.intern(value)
    return tuple(map(_shared, value)) if type(value) is list else value


def _groups(text: bytes, names: tuple[str, ...]) -> list[Attributes]:
    groups = json.loads(text)
    return [shared(groups[name]) for name in names]


def _json(groups: Mapping[str, Attributes]) -> bytes:
    plain = {
        group: {name: _plain(value) for name, value in attributes.items()}
        for group, attributes in groups.items()
    }
    return json.dumps(plain).encode()


def _plain(value: Any) -> Any:
    if isinstance(value, list | tuple):
        return [_plain(one) for one in value]
    return value.item() if isinstance(value, np.number) else storable(value)
