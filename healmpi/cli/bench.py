"""The command `healmpi bench`: measure messages, hub groups and averages between ranks."""

from __future__ import annotations

import argparse

from healmpi.cli.arguments import (
    AS_WRITTEN,
    add_exit_file,
)
from healmpi.plugins.finding import path_of

HELP = """Measures messages, hub groups and averages between the ranks on which it is
started. It checks every byte and prints each result with a lower bound.
docs/performance.md explains the output.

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
    from healmpi.runs.bench_run import bench

    return bench(options)
