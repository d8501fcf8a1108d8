"""Counts a rank's MPI calls, bytes and work in a cycle, with one node on each of many ranks.

    . jobs/mpi-env.sh && python jobs/benchmarks/many_ranks.py --ranks 8 64 256

Each launch runs Elevator alone, and then replays a pattern of HEAL. Wall time means nothing if ranks
outnumber cores, so mpi_meter.py counts instead. If .venv-mpich exists, all is repeated under MPICH.
To measure another version of healmpi, put its folder into PYTHONPATH.

Calls and bytes are the mean of two cycles after the hubs have emerged. What MPI forwards inside a
collective operation is not seen. A launch of 256 ranks takes five minutes and 8 GB.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

PREFIXES = {"openmpi": sys.prefix, "mpich": sys.prefix + "-mpich"}

SERVER = Path(__file__).resolve().parent / "testbed" / "fork_server.py"

HUBS, VIEW = 2, 5

CYCLES, MEASURED = 9, 2
"""Cycles of a run, and how many of the last ones are reported. The hubs emerge before these."""

NAP_S = 40e-6
"""A waiting rank sleeps this long for each rank of the launch, to leave the cores to others."""

FREE_GB = 6
"""A launch is ended if less memory than this remains."""

ENDING_S = 30
"""Time for the launcher to end. Open MPI's can hang after hundreds of ranks have left 2 cores."""

COMMON = [f"elevator.hub_count={HUBS}", f"topology.view_size={VIEW}"]
OVERLAY = [*COMMON, "run.algorithm=elevator", f"run.cycles={CYCLES}"]
HEAL = [*COMMON, "data.dataset=synthetic", "model.name=logistic", "evaluation.every=0"]

# count -> heading, factor
COLUMNS = {
    "calls": ("calls", 1),
    "bytes": ("bytes", 1),
    "collective_calls": ("collective calls", 1),
    "collective_bytes": ("their bytes", 1),
    "lines": ("lines", 1),
    "own_s": ("own us", 1e6),
    "all_s": ("all us", 1e6),
    "empty_polls": ("empty polls", 1),
}

Counts = dict[str, float]


def run_of(settings: list[str], nodes: int, out: Path) -> list[str]:
    """Return the arguments of `healmpi` for a run."""
    options = [part for one in (*settings, f"run.nodes={nodes}") for part in ("--set", one)]
    return ["run", *options, "-o", str(out)]


@contextlib.contextmanager
def forking(folder: Path) -> Iterator[list[str]]:
    """Context manager: yields the options with which Python is forked from one process.

    So the ranks share their imports, which would take most of the time and memory of a launch.
    """
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(folder / "socket"))
        listener.listen(socket.SOMAXCONN)
        command = [sys.executable, SERVER, "serve", str(listener.fileno())]
        server = subprocess.Popen(
            command, pass_fds=[listener.fileno()], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
    with server:  # it ends, with all that it has forked, when its standard input is closed
        assert server.stdout is not None and server.stdout.read(5) == b"ready"
        yield ["-I", "-S", str(SERVER), str(folder / "socket")]


def pattern_of(nodes: int, seed: int, folder: Path, forked: list[str]) -> Path:
    """Record the last cycles of HEAL in one process, unless the folder has them already."""
    path, out = (folder / f"heal-{nodes}-{seed}.{ending}" for ending in ("csv", "h5"))
    if path.exists():
        return path
    settings = [*HEAL, f"run.seed={seed}", f"run.cycles={CYCLES}", f"data.samples={20 * nodes}"]
    for arguments in run_of(settings, nodes, out), ["pattern", "record", out, "-o", path]:
        command = [sys.executable, *forked, "-m", "healmpi", *arguments]
        subprocess.run(command, stdout=subprocess.DEVNULL, timeout=600, check=True)
    lines = path.read_text().splitlines(keepends=True)
    # The first and the last cycle of a replay are not counted.
    kept = [line for line in lines[2:] if int(line.split(",")[0]) > CYCLES - MEASURED - 2]
    path.write_text("".join(lines[:2] + kept))
    return path


def launch(python: list[str], ranks: int, plan: dict, folder: Path, timeout_s: float) -> None:
    """Run counted_rank.py with this launcher and Python, until all ranks have written their counts.

    Raises RuntimeError if it fails, or lacks time or memory.
    """
    (folder / "plan.json").write_text(json.dumps(plan))
    program = ["-m", "mpi4py", Path(__file__).with_name("counted_rank.py"), folder / "plan.json"]
    deadline, log = time.monotonic() + timeout_s, folder / "log"
    with log.open("w") as file:
        job = subprocess.Popen(
            [*python, *program], stdin=subprocess.DEVNULL, stdout=file, stderr=file
        )
    try:
        while not all((folder / f"{rank}.json").exists() for rank in range(ranks)):
            if job.poll():
                raise RuntimeError(f"exit code {job.returncode}\n{log.read_text()[-2000:]}")
            if time.monotonic() > deadline:
                raise RuntimeError(
                    f"not finished within {timeout_s:g} s\n{log.read_text()[-2000:]}"
                )
            if free_gb() < FREE_GB:
                raise RuntimeError(f"less than {FREE_GB} GB of memory were left")
            time.sleep(0.2)
    except BaseException:
        job.terminate()  # mpirun then ends its ranks
        raise
    finally:
        with contextlib.suppress(subprocess.TimeoutExpired):
            job.wait(ENDING_S)
        job.kill()
        job.wait()


def free_gb() -> float:
    return int(Path("/proc/meminfo").read_text().split("MemAvailable:")[1].split()[0]) / 2**20


def per_cycle(folder: Path, ranks: int, name: str) -> list[Counts]:
    """Return each rank's mean counts in the last cycles of a command."""
    found = []
    for rank in range(ranks):
        cycles = json.loads((folder / f"{rank}.json").read_text())[name][-MEASURED:]
        values = {key: [one[key] for one in cycles if key in one] for key in (*COLUMNS, "messages")}
        # Times and lines are each taken in every second cycle. Other counts are missing if zero.
        halves = ("lines", "own_s", "all_s")
        found.append(
            {
                key: sum(some) / len(some if key in halves else cycles)
                for key, some in values.items()
            }
        )
    return found


def rows(counts: list[Counts]) -> dict[str, Counts]:
    """Return the counts of rank 0, the median of the ranks, and the mean of the hubs."""
    hubs = sorted(sorted(range(len(counts)), key=lambda rank: counts[rank]["messages"])[-HUBS:])
    return {
        "rank 0": counts[0],
        "median": {key: statistics.median(one[key] for one in counts) for key in COLUMNS},
        f"hubs {hubs}": {key: statistics.mean(counts[hub][key] for hub in hubs) for key in COLUMNS},
    }


def measure(mpi: str, ranks: int, forked: list[str], options: argparse.Namespace) -> None:
    """Launch the ranks once, and print their rows."""
    limits = {place: json.loads(value) for place, value in options.limit}
    pattern = pattern_of(ranks, options.seed, options.patterns, forked)
    replay = ["pattern", str(pattern), "--timeout", "600"]
    python = [f"{PREFIXES[mpi]}/bin/mpirun", "-n", str(ranks), f"{PREFIXES[mpi]}/bin/python"]
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        overlay = run_of([*OVERLAY, f"run.seed={options.seed}"], ranks, folder / "overlay.h5")
        commands = {"overlay": (CYCLES, overlay), "pattern": (MEASURED + 1, replay)}
        plan = {"commands": commands, "limits": limits, "nap_s": NAP_S * ranks}
        launch([*python, *forked], ranks, plan, folder, options.timeout)
        for work in commands:
            for who, counts in rows(per_cycle(folder, ranks, work)).items():
                cells = [f"{counts[key] * factor:.0f}" for key, (_, factor) in COLUMNS.items()]
                print(f"| {mpi} | {ranks} | {work} | {who} | {' | '.join(cells)} |", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    installed = [mpi for mpi, prefix in PREFIXES.items() if Path(prefix, "bin", "mpirun").exists()]
    parser.add_argument("--ranks", type=int, nargs="+", default=[8, 64, 256])
    parser.add_argument("--mpi", nargs="+", choices=installed, default=installed)
    parser.add_argument("--seed", type=int, default=1, help="decides which ranks become hubs")
    parser.add_argument("--timeout", type=float, default=900, help="seconds for each launch")
    parser.add_argument("--patterns", type=Path, help="folder that keeps the recorded patterns")
    text = "give a constant of healmpi another value, such as the choice of how ticks are closed"
    names = ("MODULE:NAME", "JSON")
    parser.add_argument("--limit", nargs=2, action="append", default=[], metavar=names, help=text)
    options = parser.parse_args()
    if min(options.ranks) <= VIEW:
        parser.error(f"--ranks {min(options.ranks)}: expected more than the view of {VIEW}")
    headings = ["MPI", "ranks", "work", "who", *(heading for heading, _ in COLUMNS.values())]
    print(f"| {' | '.join(headings)} |\n{'|---' * len(headings)}|", flush=True)
    code = 0
    with tempfile.TemporaryDirectory() as name, forking(Path(name)) as forked:
        options.patterns = options.patterns or Path(name)
        options.patterns.mkdir(parents=True, exist_ok=True)
        for ranks in options.ranks:
            for mpi in options.mpi:
                try:
                    measure(mpi, ranks, forked, options)
                except RuntimeError as error:
                    print(f"{ranks} ranks of {mpi}: {error}", file=sys.stderr)
                    code = 1
    return code


if __name__ == "__main__":
    sys.exit(main())
