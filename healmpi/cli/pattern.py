"""The commands `healmpi pattern` and `healmpi pattern record`.

A results file counts the traffic of each node, but does not say who sent to whom. A run in lockstep
is deterministic, so `record` repeats it and watches its transport. Other runs pay nothing for that.
"""

from __future__ import annotations

import argparse
import statistics
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, cast

from healmpi.cli.arguments import (
    AS_WRITTEN,
    add_exit_file,
)
from healmpi.config.configuration import Config
from healmpi.config.identity import Identity
from healmpi.config.sections import LOCKSTEP
from healmpi.engine.guard import RunFailed
from healmpi.messages import GROUP_REDUCTION
from healmpi.plugins.finding import path_of
from healmpi.runs import process
from healmpi.runs.process import FAULT, INVALID, VALID, Ranks
from healmpi.settings import UsageError, plural
from healmpi.transport.clock import Lockstep
from healmpi.transport.interface import Transport

if TYPE_CHECKING:
    from healmpi.bench.pattern import Player, Row

RECORD = "record"

MOST_MESSAGES = 10_000_000
"""Largest run that is recorded. The first rank needs about 300 bytes for each message."""

HELP = """Replays the communication of a run over MPI, without training and without torch:
who sends how much to whom, and which hub groups average. `record` repeats a
finished run in lockstep, alone or under mpirun, and writes this pattern.
docs/performance.md describes the file and the output.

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
    """Run the command and return its exit code. Raises UsageError and Refused."""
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
        return _record(ranks, path, options.out, options.force)
    return _replay(ranks, path, options.repeat, options.timeout)


# healmpi pattern record


def _record(ranks: Ranks, results: Path, out: Path, force: bool) -> int:
    from healmpi.bench import pattern
    from healmpi.results import preflight
    from healmpi.results.folder import write_whole

    with ranks.refuse_together():
        config, counted = _finished_run(results, ranks.size)
        if out.exists() and out.samefile(results):
            raise UsageError("-o", str(out), "expected another file than the results")
    ranks.of_first(lambda: preflight.check_output(out, force, 0))
    try:
        of_ranks = _repeat(config, ranks)
    except RunFailed as error:
        if ranks.leads:
            process.say(f"the run has failed: {error}")
        return FAULT
    if of_ranks is None:
        return ranks.exit_code(None)
    rows, sent = pattern.merged(of_ranks), Counter[tuple[int, str]]()
    for row in rows:
        if not row.members:
            sent[row.source, row.kind] += row.bytes
    if sent != counted:
        why = "its version of healmpi or its platform may differ. Run it again here"
        process.say(f"the repeated run has sent other messages than {results} counts; {why}")
        return ranks.exit_code(INVALID)
    write_whole(out, pattern.lines(config.run.nodes, rows))
    groups = sum(bool(row.members) for row in rows)
    print(f"wrote {out}: {plural(len(rows) - groups, 'message')}, {plural(groups, 'reduction')}")
    return ranks.exit_code(VALID)


def _finished_run(results: Path, ranks: int) -> tuple[Config, Counter[tuple[int, str]]]:
    """The configuration of a run, and its bytes by sender and kind. Raises UsageError."""
    from healmpi.results import final_models, info
    from healmpi.results.schema import ResultsError

    try:
        complete, identity = info.identity(results)
        with info.open_run(results, verify=False) as file:
            folder = final_models.folder_of(file["provenance"].attrs)
            kinds = file["cycles/kind"].asstr()[:].tolist()
            messages = int(file["cycles/messages_out"][:].sum())
            sizes = file["cycles/bytes_out"][:].sum(axis=0).tolist()
    except ResultsError as error:
        raise UsageError("OUT.h5", str(results), str(error)) from None
    # Evaluation and audit send no messages.
    table = {title: dict(values) for title, values in identity.config.items()}
    table["evaluation"], table["results"] = {"every": 0}, {"audit": "off"}
    clock = table.get("clock", {}).get("kind", LOCKSTEP)
    if clock != LOCKSTEP or not complete:
        found = f"this one has clock.kind = {clock!r}" if complete else "this one is incomplete"
        raise UsageError("OUT.h5", str(results), f"expected a complete run in lockstep; {found}")
    if messages > MOST_MESSAGES:
        allowed = f"at most {MOST_MESSAGES} messages, but it has {messages}; use fewer run.cycles"
        raise UsageError("OUT.h5", str(results), allowed)
    config = Config.from_table(table, folder).resolve(ranks)
    if changed := Identity(identity.config, config.identity().sources).difference(identity):
        allowed = f"the run's input files must be unchanged, but {changed}"
        raise UsageError("OUT.h5", str(results), allowed)
    counted = {
        (node, kind): size
        for node, row in enumerate(sizes)
        for kind, size in zip(kinds, row, strict=True)
        if size and kind != GROUP_REDUCTION.name
    }
    return config, Counter(counted)


def _repeat(config: Config, ranks: Ranks) -> list[list[Row]] | None:
    """Run without results. Returns the rows of each rank on the first one. Raises RunFailed."""
    from healmpi.bench.pattern import Tap
    from healmpi.clocks.choose import transport_of
    from healmpi.engine.host import Host
    from healmpi.runs.preparation import prepare

    prepared = prepare(config, ranks)
    run, size, average = config.run, prepared.vector_size, config.chosen.average.among_hubs
    timeout_s = config.limits.step_timeout_s
    transport = transport_of(Lockstep(), ranks.job, run.nodes, size, average, timeout_s)
    tap = Tap(transport, 4 * size, 1 - run.warmup_cycles)
    with ranks.fail_together((Exception,)):
        tapped, learner = cast(Transport, tap), prepared.learner
        host = Host(config, tapped, prepared.nodes, learner, lambda *rows: None, lambda _: None)
    host.run()
    found = transport.gather(tap.rows())
    host.finish()
    return found


# healmpi pattern


def _replay(ranks: Ranks, path: Path, repeat: int, timeout_s: float) -> int:
    from healmpi.algorithms.averages.mean import Mean
    from healmpi.bench import pattern
    from healmpi.clocks.choose import transport_of
    from healmpi.machine import allocator

    with ranks.refuse_together():
        nodes, rows = pattern.read(path)
        player = pattern.Player(nodes, rows, ranks.rank, ranks.size)
        if not player.counts:
            raise UsageError("FILE.csv", str(path), "expected at least one message or group")
        if not 2 <= ranks.size <= nodes:
            how = f"try mpirun -n 2 python -m mpi4py -m healmpi pattern {path}"
            raise UsageError(
                "ranks", ranks.size, f"at least 2, and at most one per node ({nodes}); {how}"
            )
    ranks.check_same({"FILE.csv": pattern.digest(path)})
    allocator.keep_freed_memory()
    allocator.collect_rarely(True)
    times, wrong = [], 0
    for number in range(1 + repeat):
        size = player.vector_size
        transport = transport_of(Lockstep(), ranks.job, nodes, size, Mean(), timeout_s)
        seconds, errors = zip(*ranks.allgather(player.play(transport, number == 0)), strict=True)
        times.append(max(seconds))
        wrong += sum(errors)
    if ranks.leads:
        assert ranks.job is not None
        library = " ".join(ranks.job.mpi_version().split())
        print(f"{path}: {nodes} nodes on {ranks.size} ranks, {library}\n")
        print(_report(player, times[1:], wrong))
    return INVALID if wrong else VALID


def _report(player: Player, times: Sequence[float], wrong: int) -> str:
    """The table of the traffic, the verdict and the figures of merit."""
    lines = [f"{'kind':<18}{'count':>10}{'between ranks':>15}{'their bytes':>16}"]
    lines += [
        f"{kind:<18}{count:>10}{player.crossing[kind]:>15}{player.moved[kind]:>16}"
        for kind, count in sorted(player.counts.items())
    ]
    cycles, median_s = len(set(player.cycles.values())), statistics.median(times)
    lines += [
        f"\n{plural(cycles, 'cycle')}, {plural(len(player.groups), 'hub group')}; "
        f"{plural(len(times), 'replay')} of {min(times):.4g} to {max(times):.4g} s",
        f"INVALID: {wrong} messages or averages were wrong or missing" if wrong else "VALID",
        f"FOM replay_s {median_s:.6g} s",
        f"FOM cycles_per_s {cycles / median_s:.6g} 1/s",
        f"FOM bytes_per_s {player.moved.total() / median_s:.6g} B/s",
    ]
    return "\n".join(lines)
