"""The command line: `healmpi run`, `suite`, `info` and the other entries of COMMANDS.

Exit codes: 0 valid; 1 an error of healmpi or of the machine; 2 wrong usage; 3 the run is complete
but not valid; 75 (EX_TEMPFAIL) stopped early with its state saved, so that the same command can
continue it. Under mpirun only rank 0 prints.

Commands import what they need when they run, so `--help` needs neither torch nor MPI.
"""

from __future__ import annotations

import argparse
import atexit
import contextlib
import gc
import os
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import healmpi
from healmpi.cli import check_reference, jobs, ledger, pattern
from healmpi.config.configuration import Config
from healmpi.config.sections import REALTIME
from healmpi.engine import stop_conditions
from healmpi.engine.stop_conditions import Limits, Rejoining, Stopped, stop_path
from healmpi.network.urls import without_secrets
from healmpi.plugins.finding import path_of, search_here
from healmpi.results.commit import with_commit
from healmpi.runs import process, unused_options
from healmpi.runs import suite_file as suites
from healmpi.runs.process import FAULT, INVALID, STOPPED, USAGE, VALID, Ranks, Refused, complain
from healmpi.settings import UsageError

EXAMPLES = """examples:
  healmpi run -o out.h5                8 nodes in one process, no MPI needed
  mpirun -n 8 python -m mpi4py -m healmpi run -o out.h5
  mpirun -n 2 python -m mpi4py -m healmpi run --set run.nodes=100 \\
      --set data.dataset=spambase -o out.h5
  healmpi run --hosts a,b,c --set clock.kind=realtime -o out.h5
                                       on each of these hosts, without MPI
  healmpi run experiment.toml --set faults.crash_fraction=0.2 -o out.h5
  healmpi run --dry-run                all options with descriptions, as TOML
  healmpi info out.h5
  healmpi verify out/*.h5              check files for damage

faults from the command line:
  --set faults.crash_hubs=all --set faults.crash_cycle=10 \\
      --set faults.crash_point=in_reduction
  --set 'faults.plan=[{cycle=5, nodes=[1, 2]},
      {kind="churn", cycle=8, last_cycle=12, fraction=0.1}]'

exit codes: 0 valid, 1 healmpi or the machine failed, 2 wrong usage, 3 the run
is complete but not valid, 75 stopped with its state saved: the same command
with --resume continues it
"""


Command = Callable[[argparse.Namespace], int]

AS_WRITTEN = argparse.RawDescriptionHelpFormatter
"""Help formatter that keeps the line breaks of a text."""


def main(given: Sequence[str] | None = None) -> int:
    """Run a command and return its exit code.

    - given: the arguments; None: those of sys.argv
    """
    if given is None:
        process.guard_output()
        # Otherwise Python searches torch's objects for garbage when it ends: almost half a second.
        atexit.register(gc.freeze)
    search_here()
    exit_file = None
    try:
        options = _parsed(given)
        exit_file = getattr(options, "exit_file", None)
        with contextlib.suppress(OSError):
            if exit_file is not None:
                os.truncate(exit_file, 0)  # an earlier code must not remain if this job dies
        return process.leave(_execute(options), exit_file)
    except Refused as error:  # raised on all ranks
        return process.leave(complain(error), exit_file)
    except BaseException as error:
        return process.fail(error)


def _execute(options: argparse.Namespace) -> int:
    """Execute the command, and again whenever dead ranks of --hosts have returned."""
    options.begun_at, options.rejoins = time.time(), False
    while True:
        try:
            return COMMANDS[options.command][1](options)
        except Rejoining as pause:
            if process.leads():
                process.say(f"the dead ranks are back; the state {pause} is saved, and they join")
            process.leave(VALID)
            options.rejoins = options.resume = True
        except (UsageError, Refused) as error:
            if not options.rejoins:
                raise
            if process.leads():
                again = "start the command again on all hosts; `healmpi run` needs --resume"
                process.say(f"the ranks cannot join: {error}. The state is saved: {again}")
            return STOPPED


def _parsed(given: Sequence[str] | None) -> argparse.Namespace:
    """Parse the arguments. Raises Refused."""
    try:
        return parser().parse_args(given)
    except BadArguments as error:
        if process.launched():
            # The other ranks may have valid arguments and wait.
            process.join(argparse.Namespace(), lambda: "", str(error))
        raise Refused(str(error)) from None


class BadArguments(Exception):
    """The command line is wrong. The text says why."""


class _Parser(argparse.ArgumentParser):
    """Raises BadArguments instead of printing, so that only one process prints the error."""

    def error(self, message: str):
        raise BadArguments(f"{without_secrets(message)}; see `{self.prog} --help`")


def parser() -> argparse.ArgumentParser:
    """Return the parser of all commands.

    The attribute `command` of its result names the command.
    """
    made = _Parser(
        prog="healmpi",
        description="Benchmarks decentralized learning under node failures, over MPI.",
        epilog=EXAMPLES,
        formatter_class=AS_WRITTEN,
    )
    version = f"healmpi {with_commit(healmpi.__version__)}"
    made.add_argument("--version", action="version", version=version)
    commands = made.add_subparsers(required=True, metavar="COMMAND", dest="command")
    for add, _ in COMMANDS.values():
        add(commands)
    return made


# healmpi run


def _add_run(commands: argparse._SubParsersAction) -> None:
    run = commands.add_parser(
        "run", help="run one experiment", epilog=EXAMPLES, formatter_class=AS_WRITTEN
    )
    text = "configuration; default: all options at their defaults"
    either = run.add_mutually_exclusive_group()
    either.add_argument("file", nargs="?", metavar="FILE.toml", help=text)
    jobs.add_preset(either)
    _add_overrides(run, "set an option (repeatable)")
    text = "results file; required except with --dry-run"
    run.add_argument("-o", "--out", type=path_of, metavar="OUT.h5", help=text)
    text = (
        "replace an existing file and the parts of a killed run; with --resume, replace them "
        "even if they belong to another configuration"
    )
    run.add_argument("--force", action="store_true", help=text)
    text = (
        "continue a stopped run from its checkpoint, or start again if there is none. run.cycles "
        "may be increased, even for a complete run. learner.threads and the options in [limits], "
        "[results] and [evaluation] may also differ, since they do not affect the results"
    )
    run.add_argument("--resume", action="store_true", help=text)
    _add_limits(run, "OUT.h5.stop")
    text = (
        "keep the state in OUT.h5.parts, so that --resume with more run.cycles continues from it "
        "instead of repeating the run"
    )
    run.add_argument("--keep-state", action="store_true", help=text)
    text = "print the complete configuration and its hash without running it"
    run.add_argument("--dry-run", action="store_true", help=text)
    _add_world(run)
    _add_exit_file(run)


def _run(options: argparse.Namespace) -> int:
    options.file = options.preset or options.file
    if options.dry_run and options.world == "auto" and not process.launched():
        from healmpi.runs.preparation import data_summary

        config = Config.load(options.file, options.overrides).resolve()
        unused_options.check_all(config)
        return _show(config, data_summary(config))
    key_file = _key_file(options, lambda out: out.with_name(f".{out.name}.key"))
    ranks = process.join(options, lambda: _left(options.out), key_file=key_file)
    from healmpi.runs import earlier_defaults, preparation, run_one
    from healmpi.runs.final_lines import conclude
    from healmpi.runs.progress import RunBar

    usual_nodes = ranks.of_first(lambda: _usual_nodes(options, ranks.size))
    with ranks.refuse_together():
        config, limits = _resolved_run(options, usual_nodes)
    table = config.to_table()
    ranks.check_same(
        {f"{title}.{name}": table[title][name] for title in table for name in table[title]}
    )
    if options.dry_run:
        data = ranks.of_first(lambda: preparation.data_summary(config))
        return _show(config, data) if ranks.rank == 0 else VALID
    ranks.of_first(lambda: _check_out(options))
    ranks.check_shared(options.out.parent)
    if options.resume:
        config = earlier_defaults.continued(config, options.out, ranks)
    if (
        options.resume
        and not options.rejoins
        and ranks.of_first(lambda: _is_done(options.out, config))
    ):
        return ranks.exit_code(conclude(options.out) if ranks.rank == 0 else None)
    limits = limits.with_files(stop_path(options.out))
    how = run_one.Options(options.force, options.resume, limits=limits)
    try:
        prepared = run_one.prepare(config, ranks)
        with contextlib.closing(RunBar(prepared, ranks, options.out)) as bar:
            done = run_one.execute(prepared, ranks, options.out, bar.watch, how, bar.start)
    except run_one.RunFailed as error:
        if ranks.leads:
            process.say(f"the run has failed: {error}")
        return FAULT
    except Stopped as stop:
        if ranks.leads:
            again = "the same command with --resume continues the run"
            process.say(f"stopped {stop}. The state is saved; {again}")
        return STOPPED
    return ranks.exit_code(None if done is None else conclude(done, new=True))


def _usual_nodes(options: argparse.Namespace, ranks: int) -> int:
    """The number of ranks from which run.nodes = 0 takes its value. Raises UsageError."""
    from healmpi.runs.resume import nodes_to_resume

    if not options.resume or options.out is None:
        return ranks
    return nodes_to_resume(Config.load(options.file, options.overrides), ranks, options.out)


def _resolved_run(options: argparse.Namespace, ranks: int) -> tuple[Config, Limits]:
    """Check the options. Raises UsageError."""
    limits = _limits(options)
    config = Config.load(options.file, options.overrides).resolve(ranks)
    # A run that has begun with such options can be completed.
    if not (options.resume and options.out and _has_begun(options.out)):
        unused_options.check_all(config)
    if options.keep_state and config.clock.kind == REALTIME:
        why = "because its ranks never pause together to save their state"
        allowed = f"not possible with clock.kind = {REALTIME!r}, {why}"
        raise UsageError("--keep-state", True, allowed)
    if options.hosts is not None and config.clock.kind != REALTIME:
        allowed = f"expected {REALTIME!r} with --hosts; the other clocks need MPI or one process"
        raise config.clock.refusal("kind", allowed)
    return config, limits


def _has_begun(out: Path) -> bool:
    from healmpi.results.folder import PartsFolder

    return out.exists() or PartsFolder(out).path.exists()


def _check_out(options: argparse.Namespace) -> None:
    from healmpi.results import preflight

    if options.out is None:
        raise UsageError("-o", "", "name a results file, for example -o out.h5")
    # Create only the last folder, so that a misspelt path is still reported below.
    with contextlib.suppress(OSError):
        options.out.parent.mkdir()
    # With --resume, existing files are checked again later.
    preflight.check_output(options.out, options.force or options.resume, 0)


def _is_done(out: Path, config: Config) -> bool:
    """Whether OUT contains the complete results of this run."""
    from healmpi.results import info
    from healmpi.results.schema import ResultsError

    try:
        complete, there = info.identity(out) if out.exists() else (False, None)
    except ResultsError:
        return False
    return complete and there is not None and not config.identity().difference(there)


def _left(out: Path | None) -> str:
    """Describe the files that a run leaves behind if a signal ends it now."""
    from healmpi.results.folder import PartsFolder

    if out is None or not PartsFolder(out).path.exists():
        return "nothing was written"
    where = f"the data written so far are in {PartsFolder(out).path}"
    saved = PartsFolder(out).index.exists()
    then = "--resume continues the run" if saved else "no checkpoint was saved"
    return f"{where}; `healmpi merge {out}` makes a file from them; {then}"


def _show(config: Config, data: str) -> int:
    """Print the resolved configuration, the data summary `data` and the configuration's hash."""
    print(config.to_toml())
    print(f"# data: {data}")
    print(f"# configuration hash: {config.hash()}")
    return VALID


# healmpi suite


SUITE_HELP = """Runs a set of experiments and writes FOLDER/NAME.h5 for each. Experiments that
are done are skipped, so the same command continues a suite that was stopped. If
it is started several times, the processes share the work. If an experiment
fails, the others still run.

  healmpi suite S -o out/S
  mpirun -n 2 python -m mpi4py -m healmpi suite W -o out/W
  healmpi suite A --list
  healmpi suite A --only 'spambase-heal-*' -o out/A

exit codes: 0 all valid, 1 an experiment failed, 2 wrong usage, 3 an experiment
is complete but not valid, 75 stopped: the same command continues the suite
"""


def _add_suite(commands: argparse._SubParsersAction) -> None:
    suite = commands.add_parser(
        "suite", help="run a set of experiments", description=SUITE_HELP, formatter_class=AS_WRITTEN
    )
    text = "a suite file, or one of the included suites: " + ", ".join(suites.shipped())
    suite.add_argument("file", metavar="SUITE", help=text)
    text = "folder for the results, one file per experiment"
    suite.add_argument("-o", "--out", type=path_of, metavar="FOLDER", help=text)
    text = "print the experiments and their states without running them"
    suite.add_argument("--list", action="store_true", help=text)
    text = "run only these experiments; * and ? are wildcards"
    suite.add_argument("--only", nargs="+", action="extend", default=[], metavar="NAME", help=text)
    text = "run the trials of the suite's table `tuning`, and keep the best values in FOLDER"
    suite.add_argument("--tune", action="store_true", help=text)
    _add_overrides(suite, "set an option in all experiments (repeatable)")
    text = "replace files and parts that are damaged or belong to another configuration"
    suite.add_argument("--force", action="store_true", help=text)
    _add_no_verify(suite)
    _add_world(suite)
    _add_limits(suite, "FOLDER/STOP")
    _add_exit_file(suite)


def _suite(options: argparse.Namespace) -> int:
    if options.list and not process.launched():
        return _list(options)
    ranks = process.join(
        options,
        lambda: "the same command continues with the remaining experiments",
        key_file=_key_file(options, lambda out: out / ".key"),
    )
    with ranks.refuse_together():
        limits = _limits(options)
        if options.out is None and not options.list:
            raise UsageError("-o", "", "name a folder for the results, for example -o out/S")
    try:
        run = _tune if options.tune and not options.list else _experiments
        return run(options, ranks, limits)
    except Stopped as stop:
        if ranks.leads:
            process.say(f"stopped {stop}. The same command continues the suite")
        return STOPPED


def _tune(options: argparse.Namespace, ranks: Ranks, limits: Limits) -> int:
    with ranks.refuse_together():
        trials = suites.Trials(
            options.file, options.overrides, ranks.size, options.only, options.out
        )
    first = (trials.experiment(key, {}) for key in trials.steps)
    ranks.check_same({f"trial {one.name}": one.config.hash() for one in first})
    from healmpi.runs.run_tuning import tune

    return ranks.exit_code(tune(trials, ranks, options.out, options.force, limits, options.verify))


def _experiments(options: argparse.Namespace, ranks: Ranks, limits: Limits) -> int:
    with ranks.refuse_together():
        suite = suites.load(options.file, options.overrides, ranks.size, options.only, options.out)
    ranks.check_same({f"experiment {one.name}": one.config.hash() for one in suite.experiments})
    if options.list:
        return _list(options) if ranks.rank == 0 else VALID
    from healmpi.runs import run_suite
    from healmpi.runs.final_lines import conclude_suite

    outcomes = run_suite.run(suite, ranks, options.out, options.force, limits, options.verify)
    code = conclude_suite(outcomes, options.out, options.verify) if ranks.leads else None
    return ranks.exit_code(code)


def _list(options: argparse.Namespace) -> int:
    from healmpi.runs.final_lines import listing

    if options.tune:
        raise UsageError("--tune", True, "it cannot be combined with --list")
    suite = suites.load(options.file, options.overrides, only=options.only, out=options.out)
    print(listing(suite, options.out, options.verify))
    return VALID


# Commands that read files


def _by_first_rank(read: Command) -> Command:
    """Decorator: only one process executes the command, even if a launcher has started several."""

    def execute(options: argparse.Namespace) -> int:
        from healmpi.results.schema import ResultsError

        if process.launched_rank() != 0:
            return VALID
        try:
            return read(options)
        except ResultsError as error:
            return complain(error)

    return execute


def _add_info(commands: argparse._SubParsersAction) -> None:
    info = commands.add_parser("info", help="summarize a results file")
    info.add_argument("file", type=path_of, metavar="OUT.h5")
    _add_no_verify(info)


@_by_first_rank
def _info(options: argparse.Namespace) -> int:
    from healmpi.results import info

    print(info.describe(options.file, verify=options.verify))
    return VALID


def _add_export_model(commands: argparse._SubParsersAction) -> None:
    text = (
        "Writes the trained network as named tensors, with its input scaling and class names. "
        "The run must have used results.save_models = true, and its data and custom files must "
        "still be available."
    )
    export = commands.add_parser(
        "export-model", help="write the network of a run for use with torch", description=text
    )
    export.add_argument("file", type=path_of, metavar="OUT.h5")
    text = (
        "output file: .safetensors, or .pt for torch.load; for a Hugging Face model, this can "
        "also be a folder for from_pretrained"
    )
    export.add_argument("-o", "--out", type=path_of, required=True, metavar="FILE", help=text)
    text = (
        "export the model of this node (default: the average over the nodes that are alive and not "
        "Byzantine)"
    )
    export.add_argument("--node", type=int, metavar="N", help=text)
    export.add_argument("--force", action="store_true", help="replace an existing file")


@_by_first_rank
def _export_model(options: argparse.Namespace) -> int:
    from healmpi.cli import export_model

    print(export_model.export(options.file, options.out, options.node, options.force))
    return VALID


def _add_verify(commands: argparse._SubParsersAction) -> None:
    text = (
        "Checks that results files, part files and OUT.h5.parts folders are intact, "
        "and names the first damaged table of each. Exit codes: 0 all are intact, 2 a file does "
        "not exist, 3 a file is damaged."
    )
    verify = commands.add_parser("verify", help="check files for damage", description=text)
    text = "OUT.h5, OUT.h5.parts, or a part"
    verify.add_argument("files", type=path_of, nargs="+", metavar="FILE", help=text)


@_by_first_rank
def _verify(options: argparse.Namespace) -> int:
    from healmpi.results import verify
    from healmpi.results.integrity import printable

    code = VALID
    for path in options.files:
        try:
            for found in verify.look(path):
                print(printable(found.line, most=None), flush=True)
                code = code if found.good else INVALID
        except OSError as error:
            process.say(str(error))
            code = code or USAGE
    return code


def _add_merge(commands: argparse._SubParsersAction) -> None:
    title = "make a results file from the parts of a killed run"
    text = (
        "Makes a results file from the parts of a killed run. The parts are kept. The exit code is "
        "0 if a file was written, valid or not."
    )
    merge = commands.add_parser("merge", help=title, description=text)
    text = "results file of the run; its parts are in OUT.h5.parts"
    merge.add_argument("file", type=path_of, metavar="OUT.h5", help=text)
    merge.add_argument("--force", action="store_true", help="replace an existing file")


@_by_first_rank
def _merge(options: argparse.Namespace) -> int:
    from healmpi.results import info, merge
    from healmpi.results.folder import PartsFolder
    from healmpi.runs.final_lines import print_verdict

    folder = PartsFolder(options.file)
    folder.refuse_running()
    path = merge.merge(options.file, remove_parts=False, force=options.force, note=process.note)
    resumes = "and `healmpi run --resume` continues from them"
    use = resumes if folder.index.exists() else "but are no longer needed"
    print(f"wrote {path}; its parts are still in {folder.path}, {use}")
    print_verdict(*info.conclusion(path))
    return VALID


def _add_replay(commands: argparse._SubParsersAction) -> None:
    text = (
        "Feeds the recorded events of a run with clock.kind = 'realtime' to its nodes again, and "
        "checks whether all models are the same bit by bit. If so, every average of the run was "
        "right. Needs neither MPI nor the cluster."
    )
    codes = "0 all models are the same, 2 wrong usage, 3 models differ, or the record is incomplete"
    title = "recompute a real-time run, and compare the models"
    replay = commands.add_parser(
        "replay", help=title, description=text, epilog=f"exit codes: {codes}"
    )
    text = "the results file; the recorded events are in OUT.h5.journal"
    replay.add_argument("file", type=path_of, metavar="OUT.h5", help=text)


@_by_first_rank
def _replay(options: argparse.Namespace) -> int:
    from healmpi.cli import replay

    found = replay.replay(options.file)
    print(found.text)
    return VALID if found.good else INVALID


# healmpi bench


BENCH_HELP = """Measures messages, hub groups and averages between the ranks on which it is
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


def _add_bench(commands: argparse._SubParsersAction) -> None:
    bench = commands.add_parser(
        "bench",
        help="measure messages, hub groups and averages between ranks",
        description=BENCH_HELP,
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
    _add_exit_file(bench)


def _bench(options: argparse.Namespace) -> int:
    from healmpi.cli import bench as run_bench

    return run_bench.bench(options)


COMMANDS: dict[str, tuple[Callable[[argparse._SubParsersAction], None], Command]] = {
    "run": (_add_run, _run),
    "suite": (_add_suite, _suite),
    "info": (_add_info, _info),
    "export-model": (_add_export_model, _export_model),
    "verify": (_add_verify, _verify),
    "merge": (_add_merge, _merge),
    "replay": (_add_replay, _replay),
    "ledger": (ledger.add_parser, _by_first_rank(ledger.execute)),
    "bench": (_add_bench, _bench),
    "pattern": (lambda made: _add_exit_file(pattern.add_parser(made)), pattern.execute),
    "check-reference": (check_reference.add_parser, _by_first_rank(check_reference.execute)),
    "jobs": (jobs.add_parser, _by_first_rank(jobs.execute)),
}
"""For each command: a function that adds its parser, and one that executes it."""


# Arguments of several commands


def _add_no_verify(parser: argparse.ArgumentParser) -> None:
    text = "do not check the digests of existing files: faster, but damage goes unnoticed"
    parser.add_argument("--no-verify", action="store_false", dest="verify", help=text)


def _add_overrides(parser: argparse.ArgumentParser, text: str) -> None:
    name = "SECTION.FIELD=VALUE"
    parser.add_argument(
        "--set", action="append", default=[], metavar=name, dest="overrides", help=text
    )


def _add_world(parser: argparse.ArgumentParser) -> None:
    text = "whether to use MPI; auto uses it if an MPI launcher started this process"
    parser.add_argument("--world", choices=("auto", "local", "mpi"), default="auto", help=text)
    text = (
        "connect the ranks by TCP instead of MPI, so that the run survives the death of hosts; "
        "needs clock.kind=realtime. Start the same command once for each entry of this list, on "
        "the host of that entry"
    )
    parser.add_argument("--hosts", metavar="HOST[:PORT],...", help=text)
    text = (
        "how long ranks wait for each other at the start; with --hosts also how long a host may "
        f"be silent until it counts as dead (default: {process.HOST_TIMEOUT_S:g})"
    )
    default = process.HOST_TIMEOUT_S
    parser.add_argument(
        "--host-timeout", type=_host_timeout, default=default, metavar="SECONDS", help=text
    )


def _host_timeout(text: str) -> float:
    with contextlib.suppress(ValueError):
        if 2 <= float(text) <= 86400:
            return float(text)
    raise argparse.ArgumentTypeError(f"{text!r} is not allowed: expected 2 to 86400 seconds")


def _key_file(options: argparse.Namespace, beside: Callable[[Path], Path]) -> Path | None:
    """The file through which the ranks of --hosts get their key; None without --hosts.

    - beside: returns that file, given the value of -o
    """
    if options.hosts is None:
        return None
    if options.out is None or not options.out.absolute().name:
        raise UsageError("-o", "", "with --hosts, expected a path in a folder that all hosts share")
    return beside(options.out.absolute())


def _add_exit_file(parser: argparse.ArgumentParser) -> None:
    text = (
        "write the exit code to this file at the end, after any results or state have been "
        "saved. Scripts should read it, because mpirun can report success for a job that has "
        "died"
    )
    parser.add_argument("--exit-file", type=path_of, metavar="FILE", help=text)


def _add_limits(parser: argparse.ArgumentParser, file: str) -> None:
    text = (
        "save the state and stop (exit code 75) within this time: seconds, 30m, 2h or HH:MM:SS. "
        "The run also stops before its Slurm job ends (SLURM_JOB_END_TIME). To stop after "
        f"the current cycle, create the file {file}"
    )
    parser.add_argument("--time-limit", metavar="TIME", help=text)
    text = "also save the state every CYCLES cycles, in case the run is killed"
    parser.add_argument("--checkpoint-every", type=int, default=0, metavar="CYCLES", help=text)


def _limits(options: argparse.Namespace) -> Limits:
    """Return when to stop and to save. Raises UsageError."""
    every, environment = options.checkpoint_every, dict(os.environ)
    if every < 0:
        raise UsageError(
            "--checkpoint-every", every, "at least 0 (0 saves the state only when the run stops)"
        )
    left = stop_conditions.slurm_left(environment)
    if left is not None and left <= 0:
        end = f"{stop_conditions.SLURM_END}={environment[stop_conditions.SLURM_END]}"
        process.note(f"{end} is in the past and is ignored")
    keep = getattr(options, "keep_state", False)  # suites have no such option
    used_s = time.time() - options.begun_at if options.rejoins else 0.0
    deadline = stop_conditions.deadline(options.time_limit, environment, used_s)
    return Limits(deadline, every, keep=keep)
