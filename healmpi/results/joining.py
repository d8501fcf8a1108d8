"""Joins the parts of a run, so that they can be read like its merged file.

    root = joined(run)
    root["cycles"]["alive"][10:20]      # of all nodes, whichever rank has hosted them

Merging writes these groups, and the analysis reads them if there is no merged file. They have the
cycles that all parts have. Nodes and ranks without a readable part have the value `missing`.
"""

import json
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from .integrity import plain_attributes
from .parts import FINISHED, Part, Run
from .schema import (
    CYCLE_COLUMNS,
    FAULT_COLUMNS,
    GROUP_COLUMNS,
    GROUP_OUTCOMES,
    LONGEST_SHORT_LIST,
    OF_ALL,
    PART_COLUMNS,
    PHASES,
    RANK_STATES,
    SCHEMA,
    SCHEMA_VERSION,
    Column,
    bounded,
    fact_column,
    fixed,
)


class Joined(dict[str, Any]):
    """A group: its tables or groups by name, and its attributes. Lists of texts are tuples."""

    def __init__(self, members: Mapping[str, Any], attrs: Mapping[str, Any] | None = None):
        super().__init__(members)
        self.attrs = dict(attrs or {})


class OfNodes:
    """A table [cycles, nodes, ...] that is read from the parts when its rows are asked for."""

    def __init__(self, run: Run, path: str, rows: int):
        self.run, self.path, self.column = run, path, PART_COLUMNS[path]
        lengths = run.file(run.first).lengths
        self.shape = (rows, run.nodes, *(lengths[dim] for dim in self.column.dims[2:]))

    def __getitem__(self, rows: slice) -> np.ndarray:
        start, stop, _ = rows.indices(self.shape[0])
        block = self.empty(stop - start)
        for part in self.run.parts if block.size else ():
            block[:, part.nodes] = self.run.file(part)[self.path][start:stop]
        return block

    def empty(self, rows: int) -> np.ndarray:
        """A block of rows without data."""
        return np.full((rows, *self.shape[1:]), self.column.missing, self.column.dtype)


def joined(run: Run) -> Joined:
    """The root. It lacks `partition`, `models`, `summary`, hub groups and the accuracy by class."""
    attrs, first = run.attrs, run.file(run.first)
    config = first.config | {"hash": attrs["config_hash"]}
    # The result of the audit is in the part of rank 0.
    audit = attrs if run.first.rank == 0 else {}
    root = {
        "schema": SCHEMA,
        "schema_version": SCHEMA_VERSION,
        "title": attrs["title"],
        "run_id": attrs["run_id"],
        "complete": int(_complete(run, config["json"])),
        "nodes": run.nodes,
        "ranks": len(run.states),
        "view_size": attrs["view_size"],
        "hub_count": attrs["hub_count"],
        "audited": int(audit.get("audited", 0)),
        "audit_reasons": tuple(bounded(audit.get("audit", ()))),
    }
    groups = {
        "config": Joined({}, config),
        "provenance": Joined({}, plain_attributes(first["provenance"])),
        "ranks": _ranks(run),
        "cycles": _cycles(run),
        "overlay": _overlay(run),
        "faults": _faults(run),
    }
    return Joined(groups, root)


def _complete(run: Run, config_json: str) -> bool:
    """Whether every rank has finished and recorded all configured cycles."""
    wanted = json.loads(config_json).get("run", {})
    expected = wanted.get("cycles", len(run.cycles)) + wanted.get("warmup_cycles", 0)
    if wanted.get("seconds") or wanted.get("megabytes") or wanted.get("until_goal"):
        expected = len(run.cycles)  # a rank finishes only at the budget or the goal
    lengths = {len(run.cycles), *(part.committed["cycles"] for part in run.parts)}
    return bool((run.states == FINISHED).all()) and lengths == {expected}


def _ranks(run: Run) -> Joined:
    tables = {"rank": np.arange(len(run.states)), "state": run.states}
    facts = {part.rank: part.facts | _own_facts(part) for part in run.parts}
    for rank, (_, what) in run.damage.items():
        facts.setdefault(rank, {})["damage"] = what
    known = list(_own_facts(run.first))
    others = {name for one in facts.values() for name in one} - {*known, *tables}
    for name in [*known, *sorted(others)]:
        column = fact_column(name, [one.get(name) for one in facts.values()])
        tables[name] = np.full(len(run.states), column.missing, column.dtype)
        for rank, one in facts.items():
            tables[name][rank] = _fact(one.get(name), column)
    return Joined(tables, {"states": RANK_STATES})


def _own_facts(part: Part) -> dict[str, Any]:
    """Facts about a rank that come from the attributes and row counts of its part."""
    return {
        "survivors_finished": int(part.attrs.get("survivors_finished", 0)),
        "first_node": part.first,
        "node_count": part.count,
        "cycles": part.committed["cycles"],
    }


def _fact(value: str | int | float | None, column: Column) -> str | int | float | bytes:
    if value is None:
        return column.missing
    return fixed(str(value), int(column.dtype[1:])) if column.dtype.startswith("S") else value


def _cycles(run: Run) -> Joined:
    attrs, first, count = run.attrs, run.file(run.first), len(run.cycles)
    kinds, scores = attrs["kinds"], attrs["scores"]
    tables = {
        "cycle": run.cycles,
        "node": np.arange(run.nodes),
        "kind": kinds,
        "phase": PHASES,
        "label": np.arange(first.lengths["label"]),
        "score": scores,
        "number": attrs["numbers"],
        "score_unit": attrs["score_units"],
        "higher_is_better": np.array([one in attrs["scores_to_maximize"] for one in scores]),
        "carries_model": np.array([one in attrs["kinds_carrying_models"] for one in kinds]),
        **{name: first[f"cycles/{name}"][:count] for name in OF_ALL},
        **{one.name: OfNodes(run, f"cycles/{one.name}", count) for one in CYCLE_COLUMNS},
    }
    return Joined(tables)


def _overlay(run: Run) -> Joined:
    recorded = run.file(run.first)["overlay/cycle"][: run.first.committed["views"]]
    cycles = recorded[recorded <= run.last_cycle]
    tables = {
        "cycle": cycles,
        "node": np.arange(run.nodes),
        "slot": np.arange(run.attrs["view_size"]),
        "views": OfNodes(run, "overlay/views", len(cycles)),
    }
    return Joined(tables)


def _faults(run: Run) -> Joined:
    tables, order = _ordered(run, "faults", FAULT_COLUMNS)
    return Joined({"fault": np.arange(len(order)), **tables}, {"scenario": run.attrs["scenario"]})


def hub_groups(run: Run) -> tuple[Joined, list[np.ndarray]]:
    """The group `groups` without its table `members`, and the members for each row of that."""
    tables, order = _ordered(run, "groups", GROUP_COLUMNS)
    is_long = tables["size"] > LONGEST_SHORT_LIST
    width = max(run.attrs["hub_count"], int(tables["size"][~is_long].max(initial=0)))
    scales = {"report": np.arange(len(order)), "member": np.arange(width)}
    lists: list[np.ndarray] = []
    for part in run.parts:
        if part.committed["groups"]:
            lists += run.file(part).members(part.committed)
    lists = [lists[at] for at in order]
    if is_long.any():
        tables |= _long_lists(lists)
        lists = [members[:0] if len(members) > LONGEST_SHORT_LIST else members for members in lists]
    return Joined(scales | tables, {"outcomes": GROUP_OUTCOMES}), lists


def _long_lists(lists: Sequence[np.ndarray]) -> dict[str, np.ndarray]:
    """The tables of schema.LONG_LISTS. lists: the members of each report."""
    arrays = {id(members): members for members in lists if len(members) > LONGEST_SHORT_LIST}
    rows: dict[bytes, int] = {}
    row_of = {key: rows.setdefault(members.tobytes(), len(rows)) for key, members in arrays.items()}
    table = np.full((len(rows), max(map(len, arrays.values()))), -1, np.int32)
    for key, members in arrays.items():
        table[row_of[key], : len(members)] = members
    return {
        "list": np.arange(table.shape[0]),
        "place": np.arange(table.shape[1]),
        "long_lists": table,
        "long_list": np.array([row_of.get(id(members), -1) for members in lists]),
    }


def _ordered(
    run: Run, source: str, columns: Sequence[Column]
) -> tuple[dict[str, np.ndarray], np.ndarray]:
    """The rows of all parts up to the last common cycle, by cycle, attempt and node.

    Also returns the original index of each row in the concatenated parts.
    """
    found: dict[str, list[np.ndarray]] = {column.name: [] for column in columns}
    # The first part gives the types, even if no part has a row.
    for part in [run.first, *(one for one in run.parts[1:] if one.committed[source])]:
        file = run.file(part)
        for name, pieces in found.items():
            pieces.append(file[f"{source}/{name}"][: part.committed[source]])
    values = {name: np.concatenate(pieces) for name, pieces in found.items()}
    # This order does not depend on which rank hosts which node.
    order = np.lexsort([values[key] for key in ("node", "attempt", "cycle") if key in values])
    order = order[values["cycle"][order] <= run.last_cycle]
    return {name: column[order] for name, column in values.items()}, order
