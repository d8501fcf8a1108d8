"""Measures how long the first rank takes to merge the parts of a large job, and how large they are.

    python jobs/benchmarks/merge_of_many_parts.py out/parts [PARTS]

One process runs HEAL with a node for each part; the default is 2,000. The run has the cycles and the
crash of class C, but a tiny model, small views and four hubs. Each node's rows are then given to a
writer of their own, as if a rank had hosted only that node. Parts that exist are kept.

The last line is for comparison: h5py opens each part and reads all of it, and nothing is checked
or written. The parts are in the page cache, so a cluster's file system adds its time for each open.
"""

import ctypes
import dataclasses
import os
import resource
import struct
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any

import h5py
import numpy as np

from healmpi.config.configuration import Config
from healmpi.results import info, merge, rewriting
from healmpi.results.folder import PartsFolder
from healmpi.results.integrity import plain_attributes
from healmpi.results.parts import examine, open_part
from healmpi.results.rows import CycleRows, FaultRow, GroupRow
from healmpi.results.writer import PartWriter

PARTS = 2000

RUN = (
    *("run.warmup_cycles=3", "run.cycles=63", "faults.crash_cycle=61", "faults.crash_hubs=all"),
    *("elevator.hub_count=4", "topology.view_size=8", "rule.hubs_train=true"),
    *("data.dataset=synthetic", "data.features=100", "data.classes=10", "data.test_samples=40"),
    *("model.name=mlp", "model.hidden=[8]", "learner.optimizer=sgd", "learner.local_steps=1"),
    *("learner.batch_size=8", "evaluation.every=63"),
    *("results.headline=true", "results.views_every=0"),
)

IN_OPEN, IN_CLOSE = 0x20, 0x18
EVENT = struct.Struct("iIII")
"""An event of inotify for a file: the watch, the mask, a cookie and a length of 0."""


class Cycles:
    """Takes the place of a writer, and keeps the cycles that it is given."""

    def __init__(self) -> None:
        self.kept: list[tuple[CycleRows, list[GroupRow], list[FaultRow]]] = []

    def append(self, rows: CycleRows, groups: list[GroupRow], faults: list[FaultRow]) -> None:
        self.kept.append((rows, groups, faults))


def rows_of_node(rows: CycleRows, node: int) -> CycleRows:
    """The rows that a rank with only this node has. The first rank gets all hits by class."""
    values = {field.name: getattr(rows, field.name) for field in dataclasses.fields(rows)}
    mine = slice(node, node + 1)
    changed: dict[str, Any] = {
        name: one[mine] for name, one in values.items() if isinstance(one, np.ndarray)
    }
    changed["simulated"] = {name: one[mine] for name, one in values["simulated"].items()}
    changed["class_hits"] = rows.class_hits * (node == 0)
    return dataclasses.replace(rows, **changed)


def write_parts(whole: Path, out: Path, count: int) -> None:
    """Run all nodes in one process, whose results are `whole`. Then write the parts of `out`."""
    options = [*RUN, f"run.nodes={count}", f"data.samples={100 * count}"]
    command = [sys.executable, "-m", "healmpi", "run", "-o", str(whole), "--keep-state", "--resume"]
    subprocess.run([*command, *(f"--set={one}" for one in options)], check=True, stdout=sys.stderr)

    part, cycles = examine(PartsFolder(whole).part(0)), Cycles()
    with open_part(part.path) as file:
        texts, provenance = file.config, plain_attributes(file["provenance"])
        samples, labels, tested = rewriting.partition_of(file)
        digests = file["models/sha256"][:]
    layout = rewriting.Layout(part.hosted, part.attrs["kinds"], tested)
    rewriting.copy_rows([part], cycles, layout)  # type: ignore[arg-type]

    config = Config.load(None, options).resolve()
    names = "total_nodes", "config_hash", "title", "scenario", "view_size", "hub_count", "run_id"
    for node in range(count):
        writer = PartWriter(
            PartsFolder(out).part(node),
            rank=node,
            ranks=count,
            nodes=[node],
            config_json=texts["json"],
            config_toml=texts["toml"],
            config_changed=texts["changed"],
            kinds=config.chosen.kinds,
            flush_every=config.results.flush_every,
            provenance=provenance | {"ranks": count},
            partition=([samples[node]], labels[node : node + 1], tested),
            **{name: part.attrs[name] for name in names},
        )
        for rows, groups, faults in cycles.kept:
            own_groups = [one for one in groups if one.node == node]
            own_faults = [one for one in faults if max(0, one.node) == node]
            writer.append(rows_of_node(rows, node), own_groups, own_faults)
        writer.finish(
            model_digests=[digests[node].decode()],
            models=None,
            rank_facts=part.facts,
            audit=part.attrs["audit"],
            audited=part.attrs["audited"],
            survivors_finished=True,
        )
        writer.close()


def watch(path: Path) -> Callable[[], int]:
    """Start to count how often the kernel opens a file. The returned function ends the count."""
    libc = ctypes.CDLL(None)
    events = libc.inotify_init1(os.O_NONBLOCK)
    # Equal events in a row count as one, so closing is watched too.
    assert libc.inotify_add_watch(events, bytes(path), IN_OPEN | IN_CLOSE) >= 0

    def count() -> int:
        with open(events, "rb") as stream:
            return sum(bool(mask & IN_OPEN) for _, mask, _, _ in EVENT.iter_unpack(stream.read()))

    return count


def read_plainly(paths: list[Path]) -> None:
    def read(name: str, one: h5py.Group | h5py.Dataset) -> None:
        dict(one.attrs)
        if isinstance(one, h5py.Dataset):
            one[...]

    for path in paths:
        with h5py.File(path) as file:
            read("/", file)
            file.visititems(read)


def timed(work: Callable[[], object]) -> str:
    wall_s, processor_s = time.perf_counter(), time.process_time()
    work()
    wall_s, processor_s = time.perf_counter() - wall_s, time.process_time() - processor_s
    return f"{wall_s:.1f} s of wall time, {processor_s:.1f} s of processor time"


def main(folder: Path, count: int) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    out = folder / f"ranks-{count}.h5"
    if len(PartsFolder(out).parts()) != count:
        PartsFolder(out).remove()
        with ProcessPoolExecutor(1) as other:  # so that its memory does not count
            other.submit(write_parts, folder / f"nodes-{count}.h5", out, count).result()
    paths = PartsFolder(out).parts()
    sizes_kb = [path.stat().st_size / 1000 for path in paths]
    print(
        f"parts: {count}, of {np.median(sizes_kb):.0f} kB; the largest has {max(sizes_kb):.0f} kB"
    )

    opens = watch(paths[-1])
    print(f"merge: {timed(lambda: merge.merge(out, remove_parts=False, force=True))}")
    print(f"opens of a part: {opens()}")
    print(f"peak memory: {resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024 / 1e6:.0f} MB")
    verdict = "INVALID" if info.conclusion(out)[0] else "VALID"
    print(f"results: {out.stat().st_size / 1e6:.1f} MB, {verdict}")
    print(f"opening and reading with h5py: {timed(lambda: read_plainly(paths))}")


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    main(Path(sys.argv[1]), int(sys.argv[2]) if sys.argv[2:] else PARTS)
