"""The runs of jobs/main.sh. They share their ranks, which import torch only once.

    mpirun -n 8 python -m mpi4py jobs/main.py -o NAME.h5 [OPTION of `healmpi run` ...]

This writes NAME.h5 with HEAL as published, and NAME-plus.h5 with heal+ unless the options set
run.algorithm. What each run prints goes to a file of the same name that ends in .txt.
"""

import contextlib
import sys
from collections.abc import Iterator
from pathlib import Path

import healmpi
from healmpi.cli import dispatch

CONFIGURATION = Path(__file__).with_suffix(".toml")


def commands(first: Path, options: list[str]) -> Iterator[list[str]]:
    """Yield the arguments of each run, and keep its log while it runs."""
    yield from _logged(first, options)
    if not any("run.algorithm" in option for option in options):
        if healmpi.rank() == 0:
            print("\nThe same with heal+, healmpi's variant of HEAL:", file=sys.stderr)
        second = first.with_stem(f"{first.stem}-plus")
        yield from _logged(second, ["--set", "run.algorithm=heal+", *options])


def _logged(out: Path, options: list[str]) -> Iterator[list[str]]:
    with contextlib.ExitStack() as stack:
        if healmpi.rank() == 0:
            log = out.with_suffix(".txt").open("w", 1, "utf-8", "backslashreplace")
            stack.enter_context(contextlib.redirect_stdout(stack.enter_context(log)))
        yield ["run", str(CONFIGURATION), "-o", str(out), *options]


if __name__ == "__main__":
    if sys.argv[1:2] != ["-o"] or len(sys.argv) < 3:
        print(__doc__, file=sys.stderr)
        sys.exit(2)
    sys.exit(dispatch.main_of_several(commands(Path(sys.argv[2]), sys.argv[3:])))
