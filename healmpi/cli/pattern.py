"""The command `healmpi pattern`: record or replay the communication of a run."""

from __future__ import annotations

import argparse

from healmpi.cli.arguments import AS_WRITTEN, add_exit_file
from healmpi.plugins.finding import path_of
from healmpi.runs import process
from healmpi.settings import UsageError

RECORD = "record"

HELP = """Replays the communication of a run over MPI, without training and without torch:
who sends how much to whom, and which hub groups average. `record` repeats a
finished run in lockstep, alone or under mpirun, and writes this pattern.
docs/bench.md explains the output, and docs/formats.md the file.

  healmpi pattern record out.h5 -o pattern.csv
  mpirun -n 8 python -m mpi4py -m healmpi pattern pattern.csv

exit codes: 0 valid, 1 healmpi or the machine failed, 2 wrong usage, 3 a message
was lost or damaged, or the repeated run sent other messages than OUT.h5 counts
"""


def add_parser(commands: argparse._SubParsersAction) -> None:
    parser = commands.add_parser(
        "pattern",
        help="replay the communication of a run without training",
        description=HELP,
        formatter_class=AS_WRITTEN,
    )
    text = "FILE.csv, the pattern to replay; or: record OUT.h5"
    parser.add_argument("names", nargs="+", metavar="FILE", help=text)
    text = "record: the file for the pattern"
    parser.add_argument("-o", "--out", type=path_of, metavar="FILE.csv", help=text)
    parser.add_argument("--force", action="store_true", help="record: replace an existing file")
    text = "number of timed replays, after one that checks every byte (default: 5)"
    parser.add_argument("--repeat", type=int, default=5, metavar="TIMES", help=text)
    text = "longest wait for the other ranks in a tick of a replay (default: 60)"
    parser.add_argument("--timeout", type=float, default=60.0, metavar="SECONDS", help=text)
    add_exit_file(parser)


def execute(options: argparse.Namespace) -> int:
    ranks = process.join(options, lambda: "nothing was written")
    records = options.names[0] == RECORD
    with ranks.refuse_together():
        if len(options.names) != 1 + records:
            raise UsageError("FILE", " ".join(options.names), "expected FILE.csv, or record OUT.h5")
        if records != (options.out is not None):
            allowed = "`record` needs a file for the pattern, and a replay writes none"
            raise UsageError("-o", str(options.out or ""), allowed)
        if not 1 <= options.repeat <= 100_000:
            raise UsageError("--repeat", options.repeat, "expected 1 to 100000")
        if not 0 < options.timeout <= 86_400:
            raise UsageError("--timeout", options.timeout, "more than 0, and at most 86400")
    path = path_of(options.names[-1])
    if records:
        from healmpi.runs.pattern_record import record

        return record(ranks, path, options.out, options.force)
    from healmpi.runs.pattern_replay import replay

    return replay(ranks, path, options.repeat, options.timeout)
