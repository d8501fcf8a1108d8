"""Merging and verifying the parts of many ranks: processor time and peak memory.

One process writes the parts with the writer of a run: each has one node, the message kinds of HEAL,
and random values. Each command then runs in a process of its own, which may open 256 files.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import numpy as np

from healmpi.config.configuration import Config, hash_of
from healmpi.results.folder import PartsFolder
from healmpi.results.schema import PHASES
from healmpi.results.writer import CycleRows, PartWriter

PARTS, CYCLES, OPEN_FILES = (250, 1000), 1000, 256

VIEW, TESTED = 20, np.full(10, 100)


def measure(rounds: int) -> dict:
    """Each size runs once, whatever the number of rounds."""
    found = {}
    for count in PARTS:
        with tempfile.TemporaryDirectory() as folder:
            out = Path(folder, "run.h5")
            write_parts(out, count, CYCLES)
            found[count] = {
                "merge": cost("merge", out),
                "verify": cost("verify", PartsFolder(out).path),
            }
    return found


def write_parts(out: Path, count: int, cycles: int) -> None:
    """Write the parts of a finished run with one node on each of `count` ranks."""
    config = Config.load(None, [f"run.nodes={count}", f"run.cycles={cycles}"]).resolve()
    kinds, text, toml = config.chosen.kinds, config.to_json(), config.to_toml()
    rng, folder = np.random.default_rng(0), PartsFolder(out)
    rows = [_rows(rng, cycle, len(kinds)) for cycle in range(1, cycles + 1)]
    folder.path.mkdir()
    for rank in range(count):
        writer = PartWriter(
            folder.part(rank), rank=rank, ranks=count, nodes=[rank], total_nodes=count,
            config_json=text, config_toml=toml, config_hash=hash_of(text), title=config.title,
            scenario="no faults", kinds=kinds, view_size=VIEW, hub_count=5, flush_every=cycles,
            provenance={"seed": 0}, partition=([np.arange(50)], np.full((1, 10), 5), TESTED),
        )  # fmt: skip
        for one in rows:
            writer.append(one, [], [])
        writer.finish(
            model_digests=["0" * 64], models=None, rank_facts={"wall_s": 1.0}, audit=[],
            audited=True, survivors_finished=True,
        )  # fmt: skip
        writer.close()


def _rows(rng: np.random.Generator, cycle: int, kinds: int) -> CycleRows:
    messages, zero = rng.integers(0, 50, (1, kinds)), np.zeros(1, np.int32)
    accuracy, loss = rng.random((2, 1), np.float32)
    return CycleRows(
        cycle=cycle, ticks=12, accuracy=accuracy, loss=loss, own_accuracy=accuracy, train_loss=loss,
        trained=zero == 0, alive=zero == 0, is_hub=zero > 0, incarnation=zero, staleness=zero,
        model_crc32=rng.integers(0, 2**32, 1, np.uint32), seconds=rng.random((1, len(PHASES))),
        messages_out=messages, messages_in=messages, messages_dropped=0 * messages,
        bytes_out=100 * messages, bytes_in=100 * messages, class_hits=rng.integers(0, TESTED),
        views=np.arange(VIEW, dtype=np.int32)[None],
    )  # fmt: skip


def cost(command: str, path: Path) -> dict:
    """Run a command of healmpi. Returns its processor seconds and its peak memory in bytes."""
    limited = "bash", "-c", f'ulimit -n {OPEN_FILES} && exec "$@"', "bash"
    words = [*limited, sys.executable, "-P", "-m", "healmpi", command, str(path)]
    with subprocess.Popen(words, stdout=subprocess.DEVNULL) as process:
        _, status, used = os.wait4(process.pid, 0)
    if status:
        raise RuntimeError(f"healmpi {command} {path} has failed")
    return {"seconds": used.ru_utime + used.ru_stime, "bytes": 1024 * used.ru_maxrss}


def table(found: dict) -> list[str]:
    lines = ["| parts | merge: seconds | MB | verify: seconds | MB |", "|---:|---:|---:|---:|---:|"]
    for count, commands in found.items():
        cells = (f"{one['seconds']:.0f} | {one['bytes'] / 1e6:.0f}" for one in commands.values())
        lines.append(f"| {count} | {' | '.join(cells)} |")
    return lines
