"""Shows a merged results file of any schema version 1.x in today's form.

    file = Upgraded(open_results(path))
    file["cycles/steps_kept"][10:20]        # -1, "not counted", if the file is older than that table

Readers go through this view and know no version. docs/formats.md lists what each version has added.
Digests are those of the stored file, so they are checked first and without the view.

A table that was not recorded has the value `missing` of its column everywhere, and takes no memory.
"""

import functools
from collections.abc import Iterator, Mapping
from typing import Any

import h5py
import numpy as np

from ..files import stored_options
from .integrity import FixedGroup
from .schema import SINCE, TABLES, Column

EARLIER_KINDS = {
    "cache_request": False, "cache_reply": False, "backward_request": False, "backward_reply": False, "model": True, "global_model": True,
    "group_propose": False, "group_promise": False, "group_commit": False, "group_reduction": True, "news_request": False,
    "news_reply": False,
}  # fmt: skip
"""Message kinds in files before schema 1.2, and whether they carry models. Parts do not name them."""

_LATER_TABLES = {
    group: {one.name: one for one in columns if f"{group}/{one.name}" in SINCE}
    for group, columns in TABLES.items()
}
"""Group -> name -> a table that the first version did not have."""


class Upgraded(Mapping[str, Any]):
    """An open merged file, to be read like an h5py.File. Its owner closes it.

    It has all tables of schema.TABLES, except those that can be absent from a new file too. It has
    the attributes `title`, `run_id` and, in `faults`, `scenario`; the last two are empty if unknown.
    Tables can be indexed, and have `shape`, `ndim` and `dtype`.

    - file: the file, or its root. What a FixedGroup has opened and read is used again
    """

    def __init__(self, file: h5py.Group):
        self._root = file if isinstance(file, FixedGroup) else FixedGroup(file.id)
        self._groups: dict[str, _Group] = {}

    def __getitem__(self, path: str) -> Any:
        name, _, rest = path.partition("/")
        if name not in self._groups:
            self._groups[name] = _Group(name, self._root.member(name))
        return self._groups[name][rest] if rest else self._groups[name]

    def __contains__(self, path: object) -> bool:
        name, _, rest = str(path).partition("/")
        return name in self._root.names and (not rest or rest in self[name])

    def __iter__(self) -> Iterator[str]:
        return iter(self._root)

    def __len__(self) -> int:
        return len(self._root.names)

    @functools.cached_property
    def attrs(self) -> dict[str, Any]:
        attrs = {"run_id": ""} | self._root.attributes
        if not attrs.get("title"):
            config = stored_options.of_file(self)
            attrs["title"] = config["run"]["algorithm"]
        return attrs


class _Group(Mapping[str, Any]):
    """A group of an `Upgraded` file."""

    def __init__(self, name: str, stored: FixedGroup):
        self._name, self._stored = name, stored
        self._later = _LATER_TABLES.get(name, {})
        self._tables = _moved_to_dead_rank(stored) if name == "ranks" else {}

    def __getitem__(self, name: str) -> Any:
        if name not in self._tables:
            is_missing = name in self._later and name not in self._stored.names
            self._tables[name] = (
                self._made(self._later[name]) if is_missing else self._stored.member(name)
            )
        return self._tables[name]

    def __contains__(self, name: object) -> bool:
        return name in self._later or name in self._stored.names

    def __iter__(self) -> Iterator[str]:
        return iter(dict.fromkeys([*self._stored, *self._later]))

    def __len__(self) -> int:
        return sum(1 for _ in self)

    @functools.cached_property
    def attrs(self) -> dict[str, Any]:
        return ({"scenario": ""} if self._name == "faults" else {}) | self._stored.attributes

    def _made(self, column: Column) -> Any:
        """A table that the file does not have."""
        if column.name == "carries_model":
            kinds = [kind.decode(errors="replace") for kind in self["kind"][:]]
            return np.array([EARLIER_KINDS.get(kind, False) for kind in kinds], column.dtype)
        if column.name == "link_bytes":
            return _RealBytes(self["bytes_out"])
        shape = [0] if column.is_scale else [len(self[dim]) for dim in column.dims]
        return np.broadcast_to(np.array(column.missing, column.dtype), shape)


class _RealBytes:
    """`link_bytes` before schema 1.15, when models were only counted with their real size."""

    ndim, dtype = 2, np.dtype(np.float64)

    def __init__(self, bytes_out: h5py.Dataset):
        self._bytes_out, self.shape = bytes_out, bytes_out.shape[:2]

    def __getitem__(self, rows: int | slice) -> np.ndarray:
        return np.asarray(self._bytes_out[rows].sum(axis=-1), self.dtype)


def _moved_to_dead_rank(ranks: FixedGroup) -> dict[str, Any]:
    """`noticed_us` and `healed_us`, with a value in the row of the rank that has died first.

    Before schema 1.13 each survivor had its own times. So has a new file from parts of that age.
    """
    if "died_us" not in ranks.names or not (died := ranks.member("died_us")[:]).any():
        return {}
    first = np.argmin(np.where(died > 0, died, died.max() + 1))
    survives = ranks.member("killed")[:] != 1 if "killed" in ranks.names else True
    tables = {}
    for name, of_all in (("noticed_us", np.max), ("healed_us", np.min)):
        if name in ranks.names and not (times := ranks.member(name)[:])[first]:
            later = times[survives & (times > died[first])]
            times[first] = of_all(later) if later.size else 0
            tables[name] = times
    return tables
