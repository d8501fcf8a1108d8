"""Writes small results files with h5py, as docs/results.md describes them.

All expected values of the tests can be computed from them by hand. Tables that the analysis does
not use contain the values for missing data. Files have schema 1.1, or schema 1.2 if `scenario` is
given.

The run has six cycles and four nodes on two ranks (0 and 1; 2 and 3). Node 0 is the hub in cycles 1
and 2 and crashes in cycle 3, which has no hub. Node 1 is the hub from cycle 4 on. In each cycle
every live node sends 10 `cache_request` and 2 `model`, and a hub also 5 `global_model`. Each
message has 100 bytes. Node 3 accepts all of them. Each node spends 0.1 s in phase `train`, 0.05 s
in `messaging`, 0.2 s in `harness` and 0.3 s in `evaluation` per cycle; on the second rank also 0.01
s in `wait`.
"""

from __future__ import annotations

import hashlib
import json
from pathlib import Path

import h5py
import numpy as np

from healmpi.results.integrity import set_attributes, types_of
from healmpi.results.reader import _is_needed
from healmpi.results.schema import GROWING, SINCE, TABLES, Column, minor_of

NODES, CYCLES, CRASH = 4, 6, 3
MEANS = (0.5, 0.9, 0.7, 0.8, 0.9, 0.96)
KINDS = ("cache_request", "cache_reply", "model", "global_model", "news_request")
CARRIES_MODEL = (0, 0, 1, 1, 0)
PHASES = ("train", "messaging", "wait", "group", "harness", "evaluation")
_NUMBERS = np.arange(1, CYCLES + 1, dtype=np.int32)
_SCALES = {"cycles": ("cycle", "node", "kind", "phase"), "overlay": ("cycle", "node", "slot")}
SECONDS = (0.1, 0.05, 0.0, 0.0, 0.2, 0.3)
CONFIG = {
    "run": {"algorithm": "heal", "nodes": NODES, "cycles": CYCLES, "seed": 1, "warmup_cycles": 0},
    "data": {"dataset": "spambase"},
    "topology": {"name": "elevator", "view_size": 3, "hub_count": 1},
    "rule": {"name": "central", "fanout": 1},
    "model": {"name": "mlp", "hidden": [200, 200]},
    "faults": {
        "crash_cycle": CRASH, "crash_fraction": 0.0, "crash_nodes": [], "crash_hubs": "all", "crash_point": "start",
        "churn_fraction": 0.0, "churn_first_cycle": 10, "churn_last_cycle": 20, "newcomer_model": "random", "plan": [],
    },
    "evaluation": {"every": 1},
    "results": {"save_models": False},
}  # fmt: skip


def config(**changes) -> dict:
    """Return CONFIG with changed fields, such as `run__seed=2`."""
    made = json.loads(json.dumps(CONFIG))
    for name, value in changes.items():
        section, field = name.split("__")
        made.setdefault(section, {})[field] = value
    return made


def hash_of(settings: dict) -> str:
    """Return the hash under which a file stores its configuration."""
    return hashlib.sha256(json.dumps(settings).encode()).hexdigest()[:16]


def tables(scale: float = 1.0, lift: float = 0.0, hubs: bool = True) -> dict[str, np.ndarray]:
    """Return the tables of /cycles.

    - scale: factor for all durations.
    - lift: added to all accuracies.
    - hubs: whether the run has hubs.
    """
    cycles, shape = np.arange(1, CYCLES + 1), (CYCLES, NODES)
    alive = np.ones(shape, np.int8)
    alive[CRASH - 1 :, 0] = 0
    hub = np.zeros(shape, np.int8)
    if hubs:
        hub[: CRASH - 1, 0], hub[CRASH:, 1] = 1, 1
    # Of four live nodes two are above the mean and two below; of three, one equals the mean.
    offsets = np.where(
        alive.sum(axis=1)[:, None] == NODES, [0.02, -0.02, 0.02, -0.02], [0.0, 0.02, -0.02, 0.0]
    )
    accuracy = np.minimum(np.array(MEANS)[:, None] + offsets + lift, 1.0).astype(np.float32)
    accuracy[alive == 0] = np.nan
    messages = np.zeros((*shape, len(KINDS)), np.int32)
    messages[:, :, KINDS.index("cache_request")] = 10 * alive
    messages[:, :, KINDS.index("model")] = 2 * alive
    messages[:, :, KINDS.index("global_model")] = 5 * hub
    accepted = np.zeros_like(messages)
    accepted[:, 3] = messages.sum(axis=1)
    seconds = np.broadcast_to(np.array(SECONDS), (*shape, len(PHASES))).copy()
    seconds[:, 2:, PHASES.index("wait")] = 0.01
    crc = np.where(cycles[:, None] < 5, np.arange(1, NODES + 1), 7).astype(np.uint32)
    return {
        "accuracy": accuracy, "loss": accuracy, "train_loss": accuracy, "trained": alive, "alive": alive, "is_hub": hub,
        "incarnation": np.zeros(shape, np.int32), "staleness": np.zeros(shape, np.int32), "model_crc32": crc, "seconds": scale * seconds,
        "messages_out": messages, "messages_in": accepted, "messages_dropped": 0 * messages, "bytes_out": 100 * messages.astype(np.int64),
        "bytes_in": 100 * accepted.astype(np.int64),
    }  # fmt: skip


def views() -> np.ndarray:
    """Return the views, int32 [cycles, nodes, 3].

    Every node knows the hub, node 2 and one other. In the cycle without a hub, nodes 1, 2 and 3
    know each other.
    """
    found = np.full((CYCLES, NODES, 3), -1, np.int32)
    for row in range(CYCLES):
        first = 0 if row < CRASH - 1 else 1
        found[row] = [
            [first, 2, node] if node not in (first, 2) else [first, 2, 3] for node in range(NODES)
        ]
    return found


def write(
    path: Path,
    settings: dict | None = None,
    *,
    version: str = "1.1",
    nodes: int = NODES,
    ranks: int = 2,
    verdict: str = "VALID",
    recorded=None,
    models: np.ndarray | None = None,
    hub_count: int = 1,
    scenario: str = "",
    title: str = "",
    kinds: tuple[str, ...] = KINDS,
    run_id: str = "",
    facts: dict | None = None,
    changed: dict | None = None,
    **changes,
) -> Path:
    """Write a merged file and return its path.

    - nodes: number of nodes; the tables must be given if it is not NODES.
    - recorded: cycles that /overlay has, as indices; default: all.
    - scenario, title: make it a file of schema 1.2 with these texts; the title defaults to the
      algorithm.
    - run_id: default: the path.
    - facts: additional attributes of /provenance.
    - changed: fields that differ from their default; None: the file does not record them.
    - changes: replacements for tables, or arguments of `tables`.
    """
    options = {name: changes.pop(name) for name in ("scale", "lift", "hubs") if name in changes}
    settings = settings or config()
    is_valid = verdict == "VALID"
    reasons = [] if is_valid else ["rank 1 left no part file <&>"]
    root = {
        "schema": "healmpi-results", "schema_version": version, "complete": int(is_valid), "nodes": nodes, "ranks": ranks,
        "view_size": 3, "hub_count": hub_count, "run_id": run_id or str(path), "audited": 0, "audit_reasons": _texts([]),
    }  # fmt: skip
    attributes = {
        "config": {"json": json.dumps(settings), "toml": "", "hash": hash_of(settings)},
        "provenance": {"healmpi": "1", "python": "3", "seed": settings["run"]["seed"]}
        | (facts or {}),
        "summary": {"verdict": verdict, "reasons": _texts(reasons)},
        "groups": {"outcomes": _texts(["averaged"])},
        "ranks": {"states": _texts(["finished", "unfinished", "missing", "unreadable"])},
    }
    groups = {
        "cycles": _cycles(kinds, nodes) | tables(**options) | changes,
        "overlay": _overlay(list(range(CYCLES) if recorded is None else recorded), nodes),
        "faults": _faults(settings),
        "ranks": _ranks(ranks, nodes),
    }
    if changed is not None:
        attributes["config"]["changed"] = json.dumps(changed)
    if models is not None:
        groups["models"] = {"parameters": models}
    if scenario:
        root |= {"schema_version": "1.2", "title": title or settings["run"]["algorithm"]}
        attributes["faults"] = {"scenario": scenario}
        groups["cycles"]["carries_model"] = np.array(CARRIES_MODEL, np.int8)
    _complete(groups, root)
    with h5py.File(path, "w") as file:
        set_attributes(file, root)
        for name in attributes | groups:
            group = file.create_group(name)
            set_attributes(group, attributes.get(name, {}))
            _store(group, groups.get(name, {}), _SCALES.get(name, ()))
    return path


def _store(group: h5py.Group, arrays: dict[str, np.ndarray], scales: tuple[str, ...]) -> None:
    """Like `group.update(arrays)`, which takes several times as long."""
    untimed = h5py.h5p.create(h5py.h5p.DATASET_CREATE)
    untimed.set_obj_track_times(False)
    for name, values in arrays.items():
        array = np.asarray(values, order="C")
        on_disk, in_memory = types_of(array.dtype)
        space = h5py.h5s.create_simple(array.shape)
        table = h5py.h5d.create(group.id, name.encode(), on_disk, space, untimed)
        table.write(space, space, array, in_memory)
        if name in scales:
            h5py.h5ds.set_scale(table, name.encode())


def _complete(groups: dict[str, dict], root: dict) -> None:
    """Add the tables that are still missing in a file with these root attributes."""
    minor = minor_of(root["schema_version"])
    for group, columns in TABLES.items():
        made = groups.setdefault(group, {})
        lengths = {"node": root["nodes"], "rank": root["ranks"]}
        lengths |= {"boundary": lengths["node"] + 1, "slot": root["view_size"]}
        for column in columns:
            if column.name in made:
                lengths |= dict(zip(column.dims, np.shape(made[column.name]), strict=True))
        for column in columns:
            needed = _is_needed(group, column, minor) or column.name in lengths
            if needed and column.name not in made:
                shape = [lengths.get(dim, 0) for dim in column.dims]
                made[column.name] = (
                    np.arange(*shape) if column.is_scale else _missing(column, shape)
                )


def _missing(column: Column, shape: list[int]) -> np.ndarray:
    return np.full(shape, column.missing, column.dtype)


def _cycles(kinds: tuple[str, ...], nodes: int) -> dict[str, np.ndarray]:
    return {
        "cycle": _NUMBERS,
        "node": np.arange(nodes, dtype=np.int32),
        "kind": _bytes(kinds),
        "phase": _bytes(PHASES),
        "ticks": np.full(CYCLES, 9, np.int32),
    }


def _overlay(rows: list[int], nodes: int) -> dict[str, np.ndarray]:
    return {
        "cycle": _NUMBERS[rows],
        "node": np.arange(nodes, dtype=np.int32),
        "slot": np.arange(3),
        "views": np.minimum(views()[rows, :nodes], nodes - 1),
    }


def _texts(texts: list[str]) -> np.ndarray:
    return np.array(texts, h5py.string_dtype())


def _bytes(names) -> np.ndarray:
    return np.array([name.encode() for name in names])


def _faults(settings: dict) -> dict[str, np.ndarray]:
    count = int(settings["faults"]["crash_hubs"] == "all")
    return {
        "cycle": np.full(count, CRASH, np.int32),
        "tick": np.full(count, 20, np.int32),
        "node": np.zeros(count, np.int32),
        "kind": np.full(count, b"crash"),
        "detail": np.full(count, b"start"),
    }


def set_faults(path: Path, *rows: tuple[int, int, int, str, str]) -> Path:
    """Replace the faults of a file by rows of (cycle, tick, node, kind, detail)."""
    with h5py.File(path, "a") as file:
        file["faults"].pop("fault")
        file["faults/fault"] = np.arange(len(rows))
        for place, name in enumerate(("cycle", "tick", "node", "kind", "detail")):
            del file[f"faults/{name}"]
            values = [row[place] for row in rows]
            file[f"faults/{name}"] = np.array(
                [value.encode() if isinstance(value, str) else value for value in values]
            )
    return path


def _ranks(ranks: int, nodes: int) -> dict[str, np.ndarray]:
    share = nodes // ranks
    return {
        "state": np.zeros(ranks, np.int8),
        "first_node": np.arange(ranks, dtype=np.int32) * share,
        "node_count": np.full(ranks, share, np.int32),
        "host": _bytes(f"machine {rank}" for rank in range(ranks)),
        "wall_s": np.full(ranks, 10.0),
    }


def write_parts(
    out: Path,
    committed: tuple[int, ...] = (6, 4),
    extra_kinds: int = 9,
    ranks: int = 2,
    scenario: str = "",
) -> Path:
    """Write OUT.h5.parts as a killed run leaves it, and return the folder.

    The tables are longer than the committed cycles, and message kinds have no names. With
    `scenario` the parts have schema 1.2: they name their kinds, and store the scenario in /faults
    on rank 0 and in the root attributes on other ranks.
    """
    folder = out.parent / f"{out.name}.parts"
    folder.mkdir()
    for rank, cycles in enumerate(committed):
        nodes = slice(2 * rank, 2 * rank + 2)
        with h5py.File(folder / f"rank-{rank:05d}.h5", "w") as file:
            sizes = {
                "rank": rank,
                "ranks": ranks,
                "first_node": nodes.start,
                "node_count": 2,
                "total_nodes": NODES,
            }
            file.attrs.update({"schema": "healmpi-results-part", "schema_version": "1.1", **sizes})
            file.attrs.update(
                {"view_size": 3, "hub_count": 1, "config_hash": hash_of(config()), "run_id": "a"}
            )
            file.create_group("config").attrs.update({"json": json.dumps(config()), "toml": ""})
            file.create_group("provenance").attrs.update({"healmpi": "1"})
            for name, table in tables().items():
                mine = table[:, nodes]
                if name.startswith(("messages_", "bytes_")) and not scenario:
                    mine = np.concatenate(
                        [mine, np.zeros((CYCLES, 2, extra_kinds), mine.dtype)], axis=2
                    )
                file[f"cycles/{name}"] = np.concatenate([mine, np.zeros_like(mine)])
            file["cycles/cycle"] = np.arange(1, 2 * CYCLES + 1, dtype=np.int32)
            file["overlay/cycle"] = np.arange(1, 2 * CYCLES + 1, dtype=np.int32)
            file["overlay/views"] = np.concatenate([views()[:, nodes], views()[:, nodes]])
            file["committed"] = np.array([cycles, cycles, 0, 0, 1 - rank])
            for name, value in (
                ("cycle", CRASH),
                ("tick", 20),
                ("node", 0),
                ("kind", b"crash"),
                ("detail", b"start"),
            ):
                file[f"faults/{name}"] = np.array([value, value])
            if scenario:
                carrying = [
                    kind for kind, carries in zip(KINDS, CARRIES_MODEL, strict=True) if carries
                ]
                texts = {"kinds": KINDS, "kinds_carrying_models": carrying}
                file.attrs.update({"schema_version": "1.2", "title": "heal"})
                file.attrs.update(
                    {
                        name: np.array(values, dtype=h5py.string_dtype())
                        for name, values in texts.items()
                    }
                )
                (file if rank else file["faults"]).attrs["scenario"] = scenario
            for name, column in GROWING.items():
                if name not in file and SINCE.get(name, 0) <= minor_of(
                    file.attrs["schema_version"]
                ):
                    rows = 2 * CYCLES if column.in_parts == "cycles" else 0
                    file[name] = _missing(column, [rows])
    return folder
