"""The command `healmpi run`: run one experiment."""

import argparse
from pathlib import Path

from healmpi.api import running
from healmpi.cli import job_scripts
from healmpi.cli.arguments import (
    AS_WRITTEN,
    add_edited,
    add_exit_file,
    add_limits,
    add_overrides,
    add_world,
    key_file_of,
    limits_of,
    overrides_of,
)
from healmpi.config.configuration import Config
from healmpi.config.effects.notes import notes_on
from healmpi.engine.guard import RunFailed
from healmpi.engine.stop_conditions import Stopped
from healmpi.job import process
from healmpi.job.process import FAULT, STOPPED, VALID
from healmpi.job.ranks import Ranks, Refused
from healmpi.plugins.finding import path_of
from healmpi.runs import unused_options
from healmpi.runs.options import Options
from healmpi.runs.trace.request import request_of
from healmpi.settings import UsageError
from healmpi.transport.placement import placed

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
with --resume continues it, as it does after Ctrl-C (130) and SIGTERM (143)
"""


def add_parser(commands: argparse._SubParsersAction) -> None:
    run = commands.add_parser(
        "run", help="run one experiment", epilog=EXAMPLES, formatter_class=AS_WRITTEN
    )
    text = "configuration; default: all options at their defaults"
    either = run.add_mutually_exclusive_group()
    either.add_argument("file", nargs="?", metavar="FILE.toml", help=text)
    text = "an included configuration instead of FILE.toml; main: all hubs crash in cycle 10"
    either.add_argument("--preset", type=_preset, metavar="NAME", help=text)
    add_overrides(run, "set an option (repeatable)")
    text = "results file; required except with --dry-run"
    run.add_argument("-o", "--out", type=path_of, metavar="OUT.h5", help=text)
    text = (
        "replace an existing file and the parts of a killed run; with --resume, replace them "
        "even if they belong to another configuration"
    )
    run.add_argument("--force", action="store_true", help=text)
    text = (
        "continue a stopped run from its checkpoint, or start again if there is none. run.cycles "
        "may be increased, even for a complete run. run.placement, learner.threads and the "
        "options in [limits], [results] and [evaluation] may also differ, since they do not affect "
        "the results"
    )
    run.add_argument("--resume", action="store_true", help=text)
    add_limits(run, "OUT.h5.stop")
    text = (
        "keep the state in OUT.h5.parts, so that --resume with more run.cycles continues from it "
        "instead of repeating the run"
    )
    run.add_argument("--keep-state", action="store_true", help=text)
    text = (
        "write a timeline of all ranks in the Chrome trace format, which Perfetto opens; --force "
        "replaces an existing one"
    )
    run.add_argument("--trace", metavar="FILE", help=text)
    text = "trace only these cycles, such as 10, 10-12 or 10-; default: all"
    run.add_argument("--trace-cycles", metavar="FIRST-LAST", help=text)
    text = "print the complete configuration, its memory and its hash without running it"
    run.add_argument("--dry-run", action="store_true", help=text)
    add_edited(run)
    add_world(run)
    add_exit_file(run)


def _preset(name: str) -> str:
    """The path of the configuration that `--preset` selects."""
    if name not in job_scripts.PRESETS:
        names = ", ".join(job_scripts.PRESETS)
        allowed = f"expected {names}; --set run.algorithm=... selects an algorithm"
        raise argparse.ArgumentTypeError(f"{name!r} is not allowed: {allowed}")
    try:
        return str(job_scripts.source() / f"{name}.toml")
    except UsageError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def execute(options: argparse.Namespace) -> int:
    options.file = options.preset or options.file
    if options.dry_run and options.world == "auto" and not process.launched():
        request_of(options.trace, options.trace_cycles)
        given = Config.load(options.file, overrides_of(options)).with_local_files(is_preview=True)
        config = given.resolve()
        unused_options.check_all(config)
        for text in notes_on([config]):
            process.note(text)
        return _dry_run(config, Ranks())
    key_file = key_file_of(options, lambda out: out.with_name(f".{out.name}.key"))
    ranks = process.join(options, lambda: _left(options.out), key_file=key_file)
    from healmpi.cli.final_lines import conclude
    from healmpi.runs import run_one
    from healmpi.runs.output_path.owner import OutputPath
    from healmpi.runs.progress import RunBar
    from healmpi.suites import classes

    out = None if options.out is None else OutputPath(options.out)
    with ranks.refuse_together():
        trace = request_of(options.trace, options.trace_cycles)
        how = Options(
            options.force,
            options.resume,
            limits=limits_of(options),
            rejoins=options.rejoins,
            trace=trace,
        )
        given = Config.load(options.file, overrides_of(options))
    config = running.resolved(given, ranks, out, how)
    if options.dry_run:
        return _dry_run(config, ranks)
    if out is None:
        raise Refused(str(UsageError("-o", "", "name a results file, for example -o out.h5")))
    if job_scripts.is_main_job(options.file):
        config = classes.judged_main_job(config, job_scripts.source() / "main.toml", ranks)
    try:
        results, is_new = run_one.run(config, ranks, out, how, RunBar)
    except RunFailed as error:
        if ranks.leads:
            process.say(f"the run has failed: {error}")
        return FAULT
    except Stopped as stop:
        if ranks.leads:
            again = "the same command with --resume continues the run"
            process.say(f"stopped {stop}. The state is saved; {again}")
        return process.exit_code_of(ranks, STOPPED)
    return process.exit_code_of(ranks, None if results is None else conclude(results, new=is_new))


def _left(out: Path | None) -> str:
    """Describe the files that a run leaves behind if a signal ends it now."""
    from healmpi.results.folder import PartsFolder

    return "nothing was written" if out is None else PartsFolder(out).left_behind()


def _dry_run(config: Config, ranks: Ranks) -> int:
    """Check the data and the memory, and print them with the resolved configuration and its hash."""
    from healmpi.runs import local_data, memory_need, preparation

    where = placed(config.run.nodes, ranks.size)
    if config.data.local and ranks.job is not None:
        where = local_data.placement(config, ranks)
        local_data.sources(config, ranks, where)
        with ranks.refuse_together():
            data, sizes = preparation.preview(config, ranks)
    else:
        data, sizes = ranks.of_first(lambda: preparation.preview(config))
    memory = "unknown until the run has loaded its data and model"
    if not ranks.anywhere(sizes is None):
        assert sizes is not None
        need = memory_need.check(config, sizes, len(where.hosted[ranks.rank]), ranks)
        memory = memory_need.described(need, ranks.size)
    if ranks.rank == 0:
        print(config.to_toml())
        print(f"# data: {data}")
        print(f"# configuration hash: {config.hash()}", flush=True)
        process.say(f"memory: {memory}")  # it is measured, so it must stay out of a saved file
    return VALID
