"""The command `healmpi bench`: measure messages, hub groups and averages between ranks."""

from __future__ import annotations

import argparse
import math
import re
from pathlib import Path
from typing import TYPE_CHECKING

from healmpi.cli.arguments import AS_WRITTEN, add_exit_file
from healmpi.job import process
from healmpi.job.process import INVALID, USAGE, VALID, complain
from healmpi.job.ranks import Ranks
from healmpi.plugins.finding import path_of
from healmpi.settings import UsageError

if TYPE_CHECKING:
    from healmpi.bench.case import Case

COMPARE = "compare"

LARGEST = 2**30
UNITS = {"": 1, "K": 2**10, "M": 2**20, "G": 2**30}

HELP = """Measures messages, hub groups and averages between the ranks on which it is
started. It checks every byte and prints each result with a lower bound.
docs/bench.md explains the output.

  mpirun -n 2 python -m mpi4py -m healmpi bench -o new.h5
  mpirun -n 8 python -m mpi4py -m healmpi bench sparse average --time 20
  mpirun -n 2 python -m mpi4py -m healmpi bench latency --sizes 8,1024,1M
  healmpi bench --list
  healmpi bench compare old.h5 new.h5

exit codes: 0 valid, or not slower; 1 healmpi or the machine failed; 2 wrong
usage, or too few rounds to compare; 3 a message was lost or damaged, or a case
is slower
"""


def add_parser(commands: argparse._SubParsersAction) -> None:
    bench = commands.add_parser(
        "bench",
        help="measure messages, hub groups and averages between ranks",
        description=HELP,
        formatter_class=AS_WRITTEN,
    )
    text = "benchmarks to run (default: all); or: compare OLD.h5 ... NEW.h5"
    bench.add_argument("names", nargs="*", metavar="NAME", help=text)
    text = "file for the results and samples"
    bench.add_argument("-o", "--out", type=path_of, metavar="FILE.h5", help=text)
    bench.add_argument("--force", action="store_true", help="replace an existing file")
    text = "sizes of messages and vectors, such as 0,8,1024,1M (default: depends on the benchmark)"
    bench.add_argument("--sizes", metavar="BYTES", help=text)
    text = "approximate duration; up to twice as long if rounds are slow (default: 60)"
    bench.add_argument("--time", type=float, default=60.0, metavar="SECONDS", help=text)
    text = (
        "stop as soon as the confidence interval of every median is within +- this fraction "
        "(default: 0.02)"
    )
    bench.add_argument("--precision", type=float, default=0.02, metavar="SHARE", help=text)
    text = "where messages between two ranks are stored: host memory, or GPU memory (cuda)"
    bench.add_argument("--memory", choices=("host", "cuda"), default="host", help=text)
    text = (
        "longest wait for a message; after that, the job saves its results and ends (default: 60)"
    )
    bench.add_argument("--timeout", type=float, default=60.0, metavar="SECONDS", help=text)
    text = "compare: fraction by which a case may be slower (default: 0.1)"
    bench.add_argument("--margin", type=float, default=0.1, metavar="SHARE", help=text)
    text = "print the benchmarks without running them"
    bench.add_argument("--list", action="store_true", help=text)
    add_exit_file(bench)


def execute(options: argparse.Namespace) -> int:
    from healmpi.bench.benchmarks import BENCHMARKS

    if options.names[:1] == [COMPARE]:
        return VALID if process.launched_rank() else _compare(options)
    if options.list:
        if process.launched_rank() == 0:
            print("\n".join(f"{name:14}{about}" for name, about in BENCHMARKS.items()))
        return VALID
    ranks = process.join(options, lambda: "nothing was written")
    with ranks.refuse_together():
        cases, warning = _cases(options, ranks)
    from healmpi.bench.bench_run import Options, measure  # needs mpi4py

    how = Options(*(getattr(options, name) for name in Options._fields))
    return measure(ranks, cases, how, warning)


def _compare(options: argparse.Namespace) -> int:
    from healmpi.bench.comparing import compare
    from healmpi.results import bench_file
    from healmpi.results.schema import ResultsError

    if len(options.names) < 3:
        allowed = "expected two files or more: healmpi bench compare OLD.h5 [OLD.h5 ...] NEW.h5"
        raise UsageError(COMPARE, " ".join(options.names[1:]), allowed)
    if not 0 <= options.margin < math.inf:
        raise UsageError("--margin", options.margin, "expected a fraction, 0 or more, such as 0.1")
    try:
        *old, new = files = [bench_file.read(Path(name)) for name in options.names[1:]]
    except ResultsError as error:
        return complain(error)
    found = compare(old, new, options.margin)
    print(found.text(options.margin))
    good = True
    for name, file in zip(options.names[1:], files, strict=True):
        if file.facts.get("verdict") != "VALID":
            print(f"INVALID: {name}")
            good = False
    return INVALID if found.slower or not good else USAGE if found.undecided else VALID


def _cases(options: argparse.Namespace, ranks: Ranks) -> tuple[list[Case], str]:
    """Check the options. Returns the cases, and a warning about sizes or ''. Raises UsageError."""
    if ranks.size < 2:
        allowed = "at least 2 are needed; try mpirun -n 2 python -m mpi4py -m healmpi bench"
        raise UsageError("ranks", ranks.size, allowed)
    from healmpi.bench import benchmarks
    from healmpi.bench.buffers import memory  # needs mpi4py
    from healmpi.bench.case import Setting
    from healmpi.results import preflight

    benchmarks.check_names(options.names)
    for name, low, high in (("time", 0, 86_400), ("timeout", 0, 86_400), ("precision", 0, 1)):
        value = getattr(options, name)
        if not low < value <= high:
            raise UsageError(f"--{name}", value, f"more than {low}, and at most {high}")
    if options.out is not None:
        preflight.check_output(options.out, options.force, 0)
    chosen = () if options.sizes is None else sizes(options.sizes)
    found = benchmarks.cases(options.names, Setting(ranks.size, chosen, memory(options.memory)))
    if not found:
        allowed = f"too small for {', '.join(options.names)}; {benchmarks.SMALLEST}"
        raise UsageError("--sizes", options.sizes, allowed)
    return found, benchmarks.too_small(options.names, chosen, found)


def sizes(text: str) -> tuple[int, ...]:
    """Parse a text such as '8,1024,1M' into ascending sizes. Raises UsageError."""
    found = set()
    for one in text.split(","):
        match = re.fullmatch(r"([0-9]{1,10})([KMG]?)", one.strip(), re.ASCII)
        size = int(match[1]) * UNITS[match[2]] if match else -1
        if not 0 <= size <= LARGEST or (size % 8 and size not in (1, 2, 4)):
            units = "K, M and G mean 2^10, 2^20 and 2^30"
            allowed = "expected 0, 1, 2, 4 or multiples of 8 bytes up to 1G, such as 8,1024,1M"
            raise UsageError("--sizes", one, f"{allowed} ({units})")
        found.add(size)
    return tuple(sorted(found))
