"""Shows the part of a rank, of any schema version 1.x, in today's form.

    file = PartFile(opened)
    file["cycles/steps_kept"][10:20]        # -1, "not counted", if the part is older than that table

Merging, resuming and the analysis read parts through this view, and know no version. Digests are
those of the stored file, so they are checked without the view.

Up to schema 1.23, a part stored just what this view shows: a dataset for each column, and groups
with attributes. Now its columns are packed (packing.py), and its attributes are JSON (part_texts.py).
"""

import functools
import json
from collections.abc import Mapping
from typing import Any

import h5py
import numpy as np

from ..files import stored_options
from . import packing
from .integrity import PlainGroup, Wrong, member_of, plain_attributes
from .packing import PACKED, PARTITION, Layout, PackedColumn
from .part_texts import END, END_ATTRIBUTES, START, End, Start, shared
from .schema import (
    COMMITTED,
    GROWING,
    LONGEST_SHORT_LIST,
    ONCE,
    PART_COLUMNS,
    PHASES,
    SINCE,
    minor_of,
)
from .upgrade import EARLIER_KINDS

PACKED_SINCE = 24
"""Minor version of the first schema with packed parts."""


class PartFile:
    """An open part, to be read like an h5py.File; a context manager.

    It has all tables of schema.PART_TABLES. Those that are not stored have the value `missing`
    everywhere and take no memory: later ones, those with empty rows, and a partition or models
    that the run does not have.

    - file: it is closed with the view; None: the caller closes it, or there is none
    - opened: all its objects by path, if they are open or in memory; the root is ''
    - start: what its dataset `start` says, if that is not among them

    Reading raises integrity.FAULTS.
    """

    def __init__(
        self,
        file: h5py.File | None,
        opened: Mapping[str, Any] | None = None,
        start: Start | None = None,
    ):
        self._file, self._opened, self._given = file, opened or {}, start

    def __enter__(self) -> PartFile:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        if self._file is not None:
            self._file.close()

    def __getitem__(self, path: str) -> Any:
        found = self.get(path)
        if found is None:
            raise KeyError(f"{path} is missing")
        return found

    def get(self, path: str) -> Any:
        """The table or group at a path; None if the part should have it, but does not."""
        found = self._stored(path)
        return self._made(path) if found is None and path in PART_COLUMNS else found

    @functools.cached_property
    def attrs(self) -> dict[str, Any]:
        """The `plain_attributes` of the root. `run_id` and `scenario` are empty if unknown."""
        attrs = plain_attributes(self._opened.get("", self._file))
        if self._start is not None:
            attrs = self._start.root | attrs
        minor = minor_of(attrs["schema_version"])
        if minor == 0:
            attrs.setdefault("run_id", "")
        if minor < SINCE["cycles/scores"]:
            attrs |= dict.fromkeys(("scores", "score_units", "scores_to_maximize"), ())
        if minor < SINCE["cycles/rule_numbers"]:
            attrs["numbers"] = ()
        if minor < SINCE["cycles/carries_model"]:
            width = self._width("cycles/messages_out")
            unnamed = (f"kind_{number}" for number in range(len(EARLIER_KINDS), width))
            attrs["kinds"] = (*EARLIER_KINDS, *unnamed)[:width]
            attrs["kinds_carrying_models"] = tuple(filter(EARLIER_KINDS.get, attrs["kinds"]))
        if "title" not in attrs:
            attrs["title"] = json.loads(self["config"].attrs["json"])["run"]["algorithm"]
        if "scenario" not in attrs:
            attrs["scenario"] = plain_attributes(self["faults"]).get("scenario", "")
        return attrs

    @property
    def config(self) -> dict[str, str]:
        """The attributes of the group `config`: `json`, `toml` and `changed`."""
        config = plain_attributes(self["config"])
        if "changed" not in config:
            table = stored_options.read(json.loads(config["json"]))
            config["changed"] = stored_options.text_of(stored_options.changed(table))
        return config

    @functools.cached_property
    def end(self) -> End:
        """What was written after the last cycle. The part must be finished."""
        if self._start is not None:
            return End.read(self[END])
        root = {name: self.attrs[name] for name in END_ATTRIBUTES if name in self.attrs}
        return End(root, plain_attributes(self["facts"]), {})

    @functools.cached_property
    def lengths(self) -> dict[str, int]:
        """The lengths of the dimensions that are fixed at the start of a run."""
        attrs = self.attrs
        return {
            "node": attrs["node_count"],
            "boundary": attrs["node_count"] + 1,
            "kind": len(attrs["kinds"]),
            "phase": len(PHASES),
            "score": len(attrs["scores"]),
            "number": len(attrs["numbers"]),
            "slot": attrs["view_size"],
            "label": self._width("partition/label_counts"),
        }

    def members(self, committed: Mapping[str, int]) -> list[np.ndarray]:
        """The members of each valid report, see schema.MEMBERS. Long lists may share an array."""
        stored = self["groups/members"][: committed["members"]]
        lists: list[np.ndarray] = []
        is_earlier = minor_of(self.attrs["schema_version"]) < PACKED_SINCE
        start, longest_whole = 0, LONGEST_SHORT_LIST if is_earlier else 1
        for size in self["groups/size"][: committed["groups"]].tolist():
            is_repeated = size > longest_whole and stored[start] < 0
            lists.append(lists[stored[start]] if is_repeated else stored[start : start + size])
            start += 1 if is_repeated else size
        return lists

    def start_of_copy(self) -> Start:
        """What `start` says in a part whose rows are those that `packed` returns."""
        columns = {kind: layout.text for kind, layout in self._layouts.items()}
        if self._start is not None:
            return self._start._replace(root=self.attrs, columns=columns)
        config, provenance = (plain_attributes(self[name]) for name in ("config", "provenance"))
        return Start(shared(self.attrs), shared(config), shared(provenance), columns)

    def layout(self, kind: str) -> Layout:
        """The layout of the rows that `packed` returns. kind: an entry of COMMITTED."""
        return self._layouts[kind]

    def has_todays_layout(self, kind: str) -> bool:
        """Whether this kind of rows is stored in `layout`. Its columns then need no checks."""
        return (
            self._start is not None and self._packed_table(kind)[0].text == self.layout(kind).text
        )

    def packed(self, kind: str, rows: slice) -> np.ndarray:
        """All columns of some valid rows, in today's `layout`: uint8 [rows, bytes]."""
        layout = self.layout(kind)
        if self.has_todays_layout(kind):
            return np.asarray(self[PACKED[kind]][rows])
        blocks = {path: self[path][rows] for path in layout.fields}
        return layout.pack(rows.stop - rows.start, blocks)

    @functools.cached_property
    def _layouts(self) -> Mapping[str, Layout]:
        return packing.layouts_of(self.lengths)

    @functools.cached_property
    def _start(self) -> Start | None:
        """None for a part up to schema 1.23."""
        table = self._object(START)
        return self._given if table is None else Start.read(table)

    def _stored(self, path: str) -> Any:
        if self._start is None:
            return self._object(path)
        if path in ("config", "provenance"):
            return PlainGroup(getattr(self._start, path))
        if path == "models/sha256" and self._object(END) is not None:
            return np.array(self.end.models["sha256"], PART_COLUMNS[path].dtype)
        if path.startswith(f"{PARTITION}/") and PARTITION in self._start.columns:
            column = self._column(PARTITION, path)
            return None if column is None else column[0]
        return self._column(GROWING[path].in_parts, path) if path in GROWING else self._object(path)

    def _column(self, kind: str, path: str) -> PackedColumn | None:
        layout, table = self._packed_table(kind)
        return PackedColumn(table, layout.fields[path]) if path in layout.fields else None

    def _packed_table(self, kind: str) -> tuple[Layout, Any]:
        """The stored layout and the table of a kind of rows, or of the partition."""
        assert self._start is not None
        path, layout = PACKED.get(kind, kind), packing.parsed(self._start.columns[kind])
        if (table := self._object(path)) is None:
            raise Wrong(f"/{path}", "is missing")
        if table.dtype != np.uint8 or table.shape[1:] != (layout.width,):
            raise Wrong(f"/{path}", f"does not have rows of {layout.width} bytes")
        return layout, table

    def _object(self, path: str) -> Any:
        try:
            return self._opened[path] if self._opened else member_of(self._file, path)
        except KeyError:
            return None

    def _width(self, path: str) -> int:
        table = self._stored(path)
        return 0 if table is None else int(table.shape[-1])

    def _made(self, path: str) -> Any:
        """A table that is not stored under its name."""
        # Up to schema 1.1, three tables had another place or form.
        if path == "models/sha256" and self._stored("sha256") is not None:
            return self["sha256"]
        if path == "models/parameters" and isinstance(self._stored("models"), h5py.Dataset):
            return self["models"]
        if path == "partition/node_offsets" and self._stored("partition/node_sizes") is not None:
            return np.cumsum([0, *self["partition/node_sizes"][:]])
        column, group = PART_COLUMNS[path], path.partition("/")[0]
        shape = [self.lengths.get(dim, 0) for dim in column.dims]
        is_later = SINCE.get(path, 0) > minor_of(self.attrs["schema_version"])
        is_unused = column.in_parts == ONCE and self._stored(group) is None
        if not (is_later or is_unused or 0 in shape[1:]):
            return None
        if column.in_parts in COMMITTED:
            shape[0] = len(self[f"{group}/cycle"])
        return np.broadcast_to(np.array(column.missing, column.dtype), shape)
