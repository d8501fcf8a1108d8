"""The command `healmpi pattern`: record, replay or export the communication of a run."""

import argparse

from healmpi.cli.arguments import AS_WRITTEN, add_edited, add_exit_file
from healmpi.job import process
from healmpi.plugins.finding import path_of
from healmpi.settings import UsageError

RECORD, SIMGRID = "record", "simgrid"

HELP = """Replays the communication of a run over MPI, without training and without torch:
who sends how much to whom, and which hub groups average. `record` repeats a
finished run in lockstep, alone or under mpirun, and writes this pattern.
`simgrid` writes it as a trace for SimGrid's SMPI, with two example platforms,
and prints the command that simulates it.
docs/bench.md explains the output, and docs/formats.md the file.

  healmpi pattern record out.h5 -o pattern.csv
  mpirun -n 8 python -m mpi4py -m healmpi pattern pattern.csv
  healmpi pattern simgrid pattern.csv --ranks 8 -o trace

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
    text = "FILE.csv, the pattern to replay; or: record OUT.h5; or: simgrid FILE.csv"
    parser.add_argument("names", nargs="+", metavar="FILE", help=text)
    text = "record: the file for the pattern; simgrid: the folder for the trace"
    parser.add_argument("-o", "--out", type=path_of, metavar="OUT", help=text)
    text = "record, simgrid: replace an existing file or trace"
    parser.add_argument("--force", action="store_true", help=text)
    text = "number of timed replays, after one that checks every byte (default: 5)"
    parser.add_argument("--repeat", type=int, default=5, metavar="TIMES", help=text)
    text = "longest wait for the other ranks in a tick of a replay (default: 60)"
    parser.add_argument("--timeout", type=float, default=60.0, metavar="SECONDS", help=text)
    text = "simgrid: number of simulated ranks (default: one for each node)"
    parser.add_argument("--ranks", type=int, metavar="N", help=text)
    text = "simgrid: time that each node trains in a cycle (default: 0)"
    parser.add_argument("--training", type=float, metavar="SECONDS", help=text)
    text = "simgrid: processor time to send a message, and again to receive it (default: 0)"
    parser.add_argument("--message-cost", type=float, metavar="SECONDS", help=text)
    text = "simgrid: a group of all ranks uses SMPI's allreduce, which is simulated much faster"
    parser.add_argument("--collective", action="store_true", default=None, help=text)
    add_edited(parser)
    add_exit_file(parser)


def execute(options: argparse.Namespace) -> int:
    ranks = process.join(options, lambda: "nothing was written")
    records, exports = options.names[0] == RECORD, options.names[0] == SIMGRID
    with ranks.refuse_together():
        if len(options.names) != 1 + (records or exports):
            allowed = "expected FILE.csv, or record OUT.h5, or simgrid FILE.csv"
            raise UsageError("FILE", " ".join(options.names), allowed)
        _check_export(options, exports)
        if not exports and records != (options.out is not None):
            allowed = "`record` needs a file for the pattern, and a replay writes none"
            raise UsageError("-o", str(options.out or ""), allowed)
        if not 1 <= options.repeat <= 100_000:
            raise UsageError("--repeat", options.repeat, "expected 1 to 100000")
        if not 0 < options.timeout <= 86_400:
            raise UsageError("--timeout", options.timeout, "more than 0, and at most 86400")
    path = path_of(options.names[-1])
    if exports:
        from healmpi.bench.pattern_export import export

        times = options.training or 0.0, options.message_cost or 0.0
        chosen = options.ranks, *times, bool(options.collective), options.force
        ranks.of_first(lambda: print(export(path, options.out, *chosen)))
        return process.VALID
    if records:
        from healmpi.bench.pattern_record import record

        return record(ranks, path, options.out, options.force, options.edited)
    from healmpi.bench.pattern_replay import replay

    return replay(ranks, path, options.repeat, options.timeout)


def _check_export(options: argparse.Namespace, exports: bool) -> None:
    """Raise UsageError for an option of `simgrid` that is wrong, missing or without effect."""
    times = {"--training": options.training, "--message-cost": options.message_cost}
    for name, value in {
        "--ranks": options.ranks,
        "--collective": options.collective,
        **times,
    }.items():
        if value is not None and not exports:
            raise UsageError(name, value, "only `healmpi pattern simgrid` has this option")
        if value is not None and name in times and not 0 <= value <= 86_400:
            raise UsageError(name, value, "expected 0 to 86400 seconds")
    if exports and options.out is None:
        raise UsageError("-o", "", "`simgrid` needs a folder for the trace")
