"""Elevator alone, with a thousand to a million nodes in one process: time and memory of a cycle.

It is computed on arrays, for all nodes at once, with views of 20 ids and 10 hubs. Small sizes are
also computed node by node.
"""

from __future__ import annotations

import multiprocessing
import time
from pathlib import Path

import numpy as np

from healmpi.clocks.lockstep.host import LockstepHost
from healmpi.clocks.lockstep.transport import LocalTransport
from healmpi.config.configuration import Config
from healmpi.engine.overlay_only import OverlayOnlyHost
from healmpi.job.ranks import Ranks
from healmpi.runs.preparation import prepare

from .common import spread

CROWDS = {1_000: (12, 6), 10_000: (12, 3), 100_000: (12, 0), 1_000_000: (8, 0)}
"""Nodes -> (cycles computed with arrays, cycles computed node by node)."""


def measure(rounds: int) -> dict:
    """Each size runs once, whatever the number of rounds: its cycles are the samples."""
    return {nodes: _crowd(nodes) for nodes in CROWDS}


def _crowd(nodes: int) -> dict:
    """Measure each implementation in a process of its own, whose memory it alone uses."""
    found = {}
    for form, cycles in zip(("together", "one_by_one"), CROWDS[nodes], strict=True):
        if cycles:
            with multiprocessing.get_context("spawn").Pool(1) as pool:
                found[form] = pool.apply(_cycles_of, (nodes, cycles, form == "together"))
    return found


def _cycles_of(nodes: int, cycles: int, together: bool) -> dict:
    """Return the seconds of each cycle of Elevator, results included, and the peak memory
    in bytes.
    """
    overrides = [
        "run.algorithm=elevator",
        f"run.nodes={nodes}",
        f"run.cycles={cycles}",
        "elevator.hub_count=10",
        "results.views_every=0",
    ]
    config = Config.load(None, overrides).resolve()
    prepared = prepare(config, Ranks())
    world = LocalTransport(prepared.vector_size, config.chosen.average, False)
    ended = []

    def sink(rows, groups, faults) -> None:
        ended.append(time.perf_counter())

    if together:
        host = OverlayOnlyHost(config, world, prepared.nodes, sink, lambda progress: None)
    else:
        host = LockstepHost(
            config, world, prepared.nodes, prepared.learner, sink, lambda progress: None
        )
    ended.append(time.perf_counter())
    host.run()
    return {"seconds": np.diff(ended).tolist(), "bytes": _most_memory()}


def _most_memory() -> int:
    """Return the peak memory of this process in bytes. The value of getrusage includes that of its
    parent.
    """
    (line,) = (
        line
        for line in Path("/proc/self/status").read_text().splitlines()
        if line.startswith("VmHWM:")
    )
    return 1024 * int(line.split()[1])


def table(found: dict) -> list[str]:
    lines = ["| nodes | seconds per cycle | GB | node by node | GB |", "|---:|---|---:|---|---:|"]
    for nodes, forms in found.items():
        cells = [
            f"{spread(one['seconds'], 3)} | {one['bytes'] / 1e9:.2f}" for one in forms.values()
        ]
        lines.append(f"| {nodes} | {' | '.join(cells + ['- | -'] * (2 - len(cells)))} |")
    return lines
