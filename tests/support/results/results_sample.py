"""Writes parts and results files from random rows, without a run."""

from __future__ import annotations

from pathlib import Path

import h5py
import numpy as np
from support.results.digests import unseal

from healmpi import messages
from healmpi.config.configuration import Config
from healmpi.files.stored_options import hash_of
from healmpi.results.folder import PartsFolder
from healmpi.results.schema import (
    PHASES,
)
from healmpi.results.writer import CycleRows, GroupRow, PartWriter

ASK, TOTAL = messages.kind("test_ask"), messages.kind("test_total", carries_model=True)
KINDS = (ASK, messages.MODEL, TOTAL, messages.kind("test_answer"))
VIEW, KIND_COUNT = 3, len(KINDS)
TESTED = np.array([7, 3])  # number of test samples of each label


def config(cycles: int, nodes: int, warmup: int = 0) -> Config:
    return Config.from_table(
        {"run": {"cycles": cycles, "nodes": nodes, "warmup_cycles": warmup, "algorithm": "ring"}}
    ).resolve(1)


def open_writer(
    out: Path,
    rank: int,
    ranks: int,
    nodes: range,
    total: int,
    settings: Config,
    flush_every: int = 2,
    **changes,
) -> PartWriter:
    samples = [np.arange(node + 1) * 3 for node in nodes]
    known = {
        "rank": rank,
        "ranks": ranks,
        "nodes": nodes,
        "total_nodes": total,
        "config_json": settings.to_json(),
        "config_toml": "# as TOML",
        "config_hash": hash_of(settings.to_json()),
        "title": "a ring",
        "scenario": "no faults",
        "kinds": KINDS,
        "view_size": VIEW,
        "hub_count": 2,
        "flush_every": flush_every,
        "provenance": {"healmpi": "0", "started": "2000-01-01T00:00:00", "seed": 1},
        "partition": (samples, np.array([[len(one), 0] for one in samples]), TESTED),
    }
    return PartWriter(PartsFolder(out).part(rank), **(known | changes))


def make_rows(rng: np.random.Generator, cycle: int, count: int, views: bool = True) -> CycleRows:
    """Return random values that a valid run could have. Each node accepts its own messages."""
    messages = rng.integers(0, 50, (count, KIND_COUNT))
    return CycleRows(
        cycle=cycle,
        ticks=int(rng.integers(1, 20)),
        accuracy=rng.random(count, np.float32),
        loss=rng.random(count, np.float32),
        own_accuracy=rng.random(count, np.float32),
        train_loss=rng.random(count, np.float32),
        trained=rng.random(count) < 0.5,
        alive=np.ones(count, bool),
        is_hub=rng.random(count) < 0.3,
        incarnation=rng.integers(0, 3, count, np.int32),
        staleness=rng.integers(-1, 5, count, np.int32),
        model_crc32=rng.integers(0, 2**32, count, np.uint32),
        seconds=rng.random((count, len(PHASES))),
        messages_out=messages,
        messages_in=messages.copy(),
        messages_dropped=np.zeros_like(messages),
        bytes_out=messages * 2**33,
        bytes_in=messages * 2**33,
        class_hits=rng.integers(0, count * TESTED + 1),
        views=rng.integers(-1, 2, (count, VIEW), np.int32) if views else None,
    )


def finish(writer: PartWriter, count: int, **changes) -> None:
    facts = {"host": "näme", "pid": 7, "wall_s": 2.0}
    known = {
        "model_digests": ["0f" * 32] * count,
        "models": None,
        "rank_facts": facts,
        "audit": [],
        "audited": True,
        "survivors_finished": True,
    }
    writer.finish(**(known | changes))
    writer.close()


def write_run(
    out: Path,
    rows: list[list[CycleRows]],
    groups=(),
    faults=(),
    *,
    asked: int | None = None,
    **changes,
) -> Path:
    """Write the parts of a complete run.

    - rows: by rank, then by cycle.
    - groups, faults: all are written by rank 0, each with its cycle.
    """
    counts = [len(one[0].alive) for one in rows]
    total = sum(counts)
    settings = config(asked or len(rows[0]), max(2, total))
    first = 0
    for rank, (mine, count) in enumerate(zip(rows, counts, strict=True)):
        writer = open_writer(out, rank, len(rows), range(first, first + count), total, settings)
        for one in mine:
            here = rank == 0
            writer.append(
                one,
                [g for g in groups if here and g.cycle == one.cycle],
                [f for f in faults if here and f.cycle == one.cycle],
            )
        finish(writer, count, **changes)
        first += count
    return out


def random_run(out: Path, counts=(2, 1), cycles: int = 3, seed: int = 0) -> list[list[CycleRows]]:
    rng = np.random.default_rng(seed)
    return [[make_rows(rng, cycle, count) for cycle in range(1, cycles + 1)] for count in counts]


def group_row(
    cycle: int = 1,
    epoch: int = 5,
    members=(0, 1),
    outcome: int = 0,
    reused: bool = False,
    node: int = 0,
) -> GroupRow:
    return GroupRow(cycle, 0, epoch, node, members[0], outcome, reused, 1, 0.25, tuple(members))


def older(path: Path, version: str) -> Path:
    """Turn a file into one of an earlier version."""
    with h5py.File(path, "r+") as file:
        unseal(file, version)
        del (
            file["cycles/own_accuracy"],
            file["cycles/class_accuracy"],
            file["cycles/label"],
            file["partition/test_counts"],
        )
        if version == "1.2":
            return path
        del file.attrs["title"], file["cycles/carries_model"], file["faults"].attrs["scenario"]
        if version == "1.0":
            del file.attrs["run_id"]
    return path
