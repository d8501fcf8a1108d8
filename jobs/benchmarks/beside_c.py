"""Compares `healmpi bench` with a benchmark in C under the same MPI, to show what Python costs.

    . jobs/mpi-env.sh
    python jobs/benchmarks/beside_c.py [--osu FOLDER | --imb FILE]
                                       [--rounds 5] [--sizes 8,1K] [--time 4]

- --osu FOLDER: with osu_latency and osu_bw of the OSU micro-benchmarks.
- --imb FILE: IMB-MPI1 of the Intel MPI Benchmarks, whose PingPong and Uniband are used.
- neither: jobs/benchmarks/pingpong.c, compiled with the mpicc beside mpirun.

The benchmark must have been compiled with the MPI that mpi4py uses. `pip install impi-rt` in an
environment PLACE installs Intel MPI with IMB-MPI1, which mpi4py's wheel can use:

    export LD_LIBRARY_PATH=PLACE/lib MPI4PY_LIBMPI=PLACE/lib/libmpi.so.12
    python jobs/benchmarks/beside_c.py --mpirun PLACE/bin/mpiexec.hydra --imb PLACE/bin/IMB-MPI1

The result is a ratio of times: 1.2 means that Python takes 1.2 times as long, for bandwidths, too.
OSU's and Intel's benchmarks report means and always send the same memory. healmpi and pingpong.c
report medians. Leave the cores idle.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

import h5py

LONGEST_S = 600
"""Time limit of a launch."""

UNITS = {"latency": "us", "bandwidth": "MB/s"}

Figures = dict[int, float]
"""Bytes of a message -> latency or bandwidth."""


class Baseline(NamedTuple):
    """A benchmark to compare with.

    - commands: returns its command lines for `latency` or `bandwidth`, given bytes -> messages in a
      burst.
    - column: position of the result in the lines that it prints.
    """

    name: str
    commands: Callable[[str, dict[int, int]], list[list[str]]]
    column: int


def main() -> int:
    options = _options()
    with tempfile.TemporaryDirectory() as folder:
        baseline = _baseline(options, Path(folder))
        turns = [_turn(options, baseline, Path(folder) / "ours.h5") for _ in range(options.rounds)]
    library, found = turns[0][0], {name: [turn[1][name] for turn in turns] for name in UNITS}
    print(_table(f"{library}, {baseline.name}", found))
    if options.json:
        options.json.write_text(
            json.dumps({"mpi": library, "peer": baseline.name, "turns": found}, indent=1)
        )
    return 0


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    baseline = parser.add_mutually_exclusive_group()
    baseline.add_argument(
        "--osu", type=Path, metavar="FOLDER", help="folder with osu_latency and osu_bw"
    )
    baseline.add_argument("--imb", type=Path, metavar="FILE", help="path of IMB-MPI1")
    parser.add_argument(
        "--mpirun",
        type=Path,
        default=Path(sys.prefix, "bin", "mpirun"),
        help="mpirun of the MPI that mpi4py uses",
    )
    parser.add_argument("--rounds", type=int, default=5, help="number of turns")
    parser.add_argument(
        "--sizes",
        default="8,64,512,4K,32K,256K,1M,4M",
        help="message sizes as for `healmpi bench`: powers of 2",
    )
    parser.add_argument(
        "--time", default="4", metavar="SECONDS", help="duration of `healmpi bench` in a turn"
    )
    parser.add_argument(
        "--json", type=Path, metavar="FILE", help="also write the numbers to this file"
    )
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error(f"argument --rounds: {options.rounds} is not allowed: at least 1")
    needed = [options.mpirun, *([options.imb] if options.imb else [])]
    needed += [options.osu / name for name in ("osu_latency", "osu_bw")] if options.osu else []
    for path in needed:
        if not path.is_file():
            parser.error(f"{path} does not exist")
    return options


def _baseline(options: argparse.Namespace, folder: Path) -> Baseline:
    if options.osu:
        return Baseline(
            "OSU micro-benchmarks",
            lambda name, bursts: _osu(options.osu.absolute(), name, bursts),
            1,
        )
    if options.imb:
        parts = {"latency": "PingPong", "bandwidth": "Uniband"}
        return Baseline(
            "Intel MPI Benchmarks",
            lambda name, _: [[str(options.imb.absolute()), "-npmin", "2", parts[name]]],
            2,
        )
    program = folder / "pingpong"
    _output(
        [
            options.mpirun.with_name("mpicc"),
            "-O2",
            Path(__file__).resolve().with_name("pingpong.c"),
            "-o",
            program,
        ]
    )

    def commands(name: str, bursts: dict[int, int]) -> list[list[str]]:
        return [[str(program), *(f"{size}:{count}" for size, count in bursts.items())]]

    return Baseline("jobs/benchmarks/pingpong.c", commands, 1)


def _osu(folder: Path, name: str, bursts: dict[int, int]) -> list[list[str]]:
    """Return the command lines of OSU's benchmark. osu_bw has one length of bursts for all sizes of
    a launch.
    """
    if name == "latency":
        return [[str(folder / "osu_latency")]]
    return [
        [str(folder / "osu_bw"), "-m", f"{size}:{size}", "-W", str(count)]
        for size, count in bursts.items()
    ]


def _turn(
    options: argparse.Namespace, baseline: Baseline, path: Path
) -> tuple[str, dict[str, dict[int, tuple[float, float]]]]:
    """Run both benchmarks once. Return the MPI library, and benchmark -> bytes -> (result in C,
    result of healmpi).
    """
    launch = [options.mpirun, "-n", "2", "--bind-to", "core"]
    ours = [
        "-m",
        "mpi4py",
        "-m",
        "healmpi",
        "bench",
        *UNITS,
        "--sizes",
        options.sizes,
        "--time",
        options.time,
        "-o",
        path,
        "--force",
    ]
    _output([*launch, sys.executable, *ours])
    found: dict[str, dict[int, tuple[float, float]]] = {}
    with h5py.File(path) as file:
        library, cases = str(file.attrs["mpi"]), file["cases"]
        rows = list(
            zip(
                *(cases[name][:].tolist() for name in ("benchmark", "bytes", "degree", "figure")),
                strict=True,
            )
        )
    for name in UNITS:
        mine = {
            size: (degree, figure)
            for benchmark, size, degree, figure in rows
            if benchmark.decode() == name
        }
        commands = baseline.commands(name, {size: degree for size, (degree, _) in mine.items()})
        theirs = figures(
            "".join(_output([*launch, *command]) for command in commands), baseline.column
        )
        found[name] = {
            size: (theirs[size], figure) for size, (_, figure) in mine.items() if size in theirs
        }
    return library, found


def figures(printed: str, column: int) -> Figures:
    """Return the results from those lines that begin with a number of bytes."""
    rows = [line.split() for line in printed.splitlines()]
    return {
        int(row[0]): float(row[column]) for row in rows if len(row) > column and row[0].isdigit()
    }


def _output(command: Sequence[str | Path]) -> str:
    """Return the output of a program. After a time limit, kill it and all processes that it has
    started.
    """
    words = [str(word) for word in command]
    process = subprocess.Popen(
        words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, start_new_session=True
    )
    try:
        out, err = process.communicate(timeout=LONGEST_S)
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
    if process.returncode:
        raise SystemExit(
            f"{' '.join(words)}: exit code {process.returncode}\n{out[-2000:]}{err[-2000:]}"
        )
    return out


def _table(about: str, found: dict[str, list[dict[int, tuple[float, float]]]]) -> str:
    """Return a table of medians over the turns, and the range of the ratios."""
    lines = [f"{about}. Turns: {len(found['latency'])}. Medians, with the range of the ratios."]
    for name, turns in found.items():
        lines += [
            "",
            f"| {name}: bytes | C, {UNITS[name]} | Python, {UNITS[name]} | ratio of times |",
            "|---:|---:|---:|---|",
        ]
        for size in turns[0]:
            pairs = [turn[size] for turn in turns]
            theirs, ours = (statistics.median(pair[place] for pair in pairs) for place in range(2))
            ratios = [
                other / mine if name == "bandwidth" else mine / other for other, mine in pairs
            ]
            spread = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
            lines.append(f"| {size} | {_rounded(theirs)} | {_rounded(ours)} | {spread} |")
    return "\n".join(lines)


def _rounded(figure: float) -> str:
    """Return a figure with at least three significant digits. On busy cores a bandwidth can fall to
    0.01 MB/s.
    """
    return f"{figure:.2f}" if figure >= 1 else f"{figure:#.3g}"


if __name__ == "__main__":
    sys.exit(main())
