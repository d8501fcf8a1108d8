"""Compares SimGrid's replay of a pattern with `healmpi pattern` on this machine.

    . jobs/mpi-env.sh && python jobs/benchmarks/simgrid_check.py [--hosts 8] [--mbit 100]

Each of several test hosts (testbed/hosts.py, which needs root) has one rank, and a link that
the kernel limits. SimGrid gets the rate of these links, and the time of an empty tick as latency.
Then two ranks share memory. For them, artificial patterns also give the rate and the cost of a
message. Nothing is fitted to the patterns that are compared, which are cycles of recorded runs.
"""

from __future__ import annotations

import argparse
import re
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path

from simgrid_cycles import (
    ALGORITHMS,
    LENET_BYTES,
    exported,
    scaled,
    settled_cycle,
    simulated_s,
    written,
)
from testbed import launching
from testbed.hosts import Hosts

from healmpi.bench.pattern import Row
from healmpi.messages import HEADER_BYTES

NODES, WARMUP_CYCLES = 32, 12

PAYLOAD = 1448 / 1514
"""The share of an Ethernet frame that TCP leaves for data."""

YIELDING = {"openmpi": ("--mca", "mpi_yield_when_idle", "1"), "mpich": ()}
"""Open MPI does not know that the hosts share cores. A waiting rank would hold up the others."""

TICKS, BURST, LARGE = 20, 50, 1_000_000  # of the artificial patterns

PLATFORM = """<?xml version="1.0"?>
<!DOCTYPE platform SYSTEM "https://simgrid.org/simgrid.dtd">
<platform version="4.1">
  <cluster id="here" prefix="host" suffix="" radical="0-{last}" speed="1Gf"
           bw="{rate}Bps" lat="{half_s}s" sharing_policy="SPLITDUPLEX"/>
</platform>
"""

Launcher = Sequence[str | Path]


def real_s(launcher: Launcher, path: Path, repeat: int) -> float:
    """The median time of the replays of a pattern."""
    command = [*launcher, "-m", "mpi4py", "-m", "healmpi", "pattern", path, "--repeat", str(repeat)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False)
    found = re.search(r"FOM replay_s (\S+)", done.stdout)
    if done.returncode or not found:
        raise SystemExit(f"the replay of {path.name} has failed:\n{done.stdout}{done.stderr}")
    return float(found[1])


def predicted_s(path: Path, ranks: int, rate: float, trip_s: float, message_s: float) -> float:
    """SimGrid's time for a pattern. rate: bytes per second of each link."""
    platform = PLATFORM.format(last=ranks - 1, rate=rate, half_s=trip_s / 2)
    path.with_name("here.xml").write_text(platform)
    return simulated_s(exported(path, ranks, message_s), "../here.xml")


def print_row(where: str, path: Path, real: float, simulated: float) -> None:
    cells = f"{1e3 * real:.1f} | {1e3 * simulated:.1f} | {simulated / real:.2f}"
    print(f"| {where} | {path.stem} | {cells} |", flush=True)


def tick_s(launcher: Launcher, folder: Path, count: int, size: int, repeat: int) -> float:
    """The time of a tick in which the first and last rank send this many messages to each other."""
    ends = [(0, NODES - 1), (NODES - 1, 0)] * count or [(0, 0)]
    rows = [Row(1, tick, "model", *pair, size) for tick in range(TICKS) for pair in ends]
    return real_s(launcher, written(folder / "artificial.csv", NODES, rows), repeat) / TICKS


def on_hosts(paths: list[Path], flavour: str, count: int, mbit: float) -> None:
    with Hosts(count) as hosts:
        for name in hosts.names:
            hosts.limit(name, mbit)
        launcher = hosts.mpirun(flavour, count, *YIELDING[flavour])
        empty_s = tick_s(launcher, paths[0].parent, 0, HEADER_BYTES, 5)
        where = f"{flavour}, {count} hosts, {mbit:g} Mbit/s, ticks of {1e3 * empty_s:.1f} ms"
        for path in paths:
            simulated = predicted_s(path, count, PAYLOAD * mbit * 1e6 / 8, empty_s, 0.0)
            print_row(where, path, real_s(launcher, path, 5), simulated)


def in_shared_memory(paths: list[Path], flavour: str) -> None:
    launcher = launching.mpirun(flavour, 2)
    empty_s, burst_s, large_s = (
        tick_s(launcher, paths[0].parent, count, size, 30)
        for count, size in ((0, HEADER_BYTES), (BURST, HEADER_BYTES), (1, LARGE))
    )
    message_s = (burst_s - empty_s) / (2 * BURST)
    rate = LARGE / (large_s - empty_s - 2 * message_s)
    where = f"{flavour}, shared memory, {rate / 1e9:.1f} GB/s, {1e6 * message_s:.1f} us a message"
    for path in paths:
        simulated = predicted_s(path, 2, rate, empty_s, message_s)
        print_row(where, path, real_s(launcher, path, 30), simulated)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--hosts", type=int, default=8, choices=range(2, NODES + 1), metavar="N")
    parser.add_argument("--mbit", type=float, nargs="*", default=[100], help="rates of links")
    parser.add_argument("--mpi", nargs="+", choices=YIELDING, default=[*YIELDING])
    options = parser.parse_args()
    print("| network | algorithm | real, ms | simulated, ms | ratio |\n|---|---|---:|---:|---:|")
    with tempfile.TemporaryDirectory() as folder:
        cycles = {one: settled_cycle(one, NODES, WARMUP_CYCLES) for one in ALGORITHMS}
        paths = [
            written(Path(folder, f"{name}.csv"), NODES, scaled(rows, LENET_BYTES))
            for name, rows in cycles.items()
        ]
        for flavour in options.mpi:
            for mbit in options.mbit:
                on_hosts(paths, flavour, options.hosts, mbit)
            in_shared_memory(paths, flavour)


if __name__ == "__main__":
    main()
